/**
 * Removes a permanently lost machine from the cluster (removal-steps.ts). After a crash, repeating the command completes the removal.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import { listMembers } from '../../etcd/index.ts'
import { parseEtcdAddress } from '../../journal/etcd/address.ts'
import { removeMachine as endAppends } from '../../journal/etcd/claim.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import { fence } from './fence.ts'
import { machineName } from '../members/credentials.ts'
import { silentMsMax } from '../../liveness/silence.ts'
import type { RemoteMachine } from '../members/remote-machine.ts'
import { removalWarning } from '../model/quorum.ts'
import { holdersOf, withoutMachine, type Registry } from '../model/registry.ts'
import { markLeaving, removalSteps, type RemovalStep } from './removal-steps.ts'

export interface RemovalOptions {
  readonly machine: number
  readonly others: readonly RemoteMachine[]
  readonly change: (edit: (registry: Registry) => Registry) => Promise<Registry>
  readonly etcdAddress: () => string
  /** True if the cluster's own machines run etcd. */
  readonly isOwnEtcd: boolean
  readonly journalSocket: string
  readonly onProgress: ProgressCallback
}

/** The timeout for the removal of the machine's etcd member, in ms. */
const leaveWithinMsMax = 60_000
const pollMs = 500

/**
 * @throws AllwriteError configuration if the machine does not exist or is running; unavailable if its etcd member
 * cannot be removed yet
 */
export const removeMachine = async (options: RemovalOptions): Promise<void> => {
  const { machine, others, change, onProgress } = options
  const name = machineName(machine)
  const other = others.find(({ entry }) => entry.machine === machine)
  if (other === undefined) {
    throw new AllwriteError('configuration', `there is no other machine ${name}`, {
      detail: `Other machines: ${others.map(({ entry }) => machineName(entry.machine)).join(', ') || 'none'}.`,
      hint: 'To remove this machine, stop it, and run the command on another one.',
    })
  }
  // A machine that has just stopped counts as live until its reports are overdue.
  const overdue = performance.now() + silentMsMax
  while (other.isLive && performance.now() < overdue) await delay(pollMs)
  if (other.isLive) {
    throw new AllwriteError('configuration', `cannot remove ${name} while it is running`, {
      hint: `Run "allwrite stop" on that machine first. To remove a single node from a running machine, pass the node name to "allwrite remove".`,
    })
  }
  const leaving = await change((registry) => markLeaving(registry, machine))
  onProgress(`fencing ${name} off from the journal`)
  const steps = removalSteps(leaving, machine, options.isOwnEtcd)
  for (const step of steps) await perform(options, step)
  const list = steps.flatMap((step) => (step.kind === 'fence' ? `n${step.node}` : [])).join(', ')
  onProgress(
    `removed ${name}${list === '' ? '' : ` and its nodes (${list})`}; its certificate and all existing join tokens are revoked`,
  )
  const hadVote = steps.some(({ kind }) => kind === 'awaitMemberRemoval')
  const warning = hadVote ? removalWarning(holdersOf(withoutMachine(leaving, machine)).length) : undefined
  if (warning !== undefined) onProgress(`warning: ${warning}`)
}

function perform(options: RemovalOptions, step: RemovalStep): Promise<unknown> {
  const { machine, etcdAddress } = options
  switch (step.kind) {
    case 'endAppends':
      return endAppends(etcdAddress(), machine)
    case 'fence':
      return fence(options.journalSocket, step.node)
    case 'awaitMemberRemoval':
      options.onProgress(`removing the etcd member of ${machineName(machine)}`)
      return memberIsGone(etcdAddress(), machineName(machine))
    case 'unregister':
      return options.change((registry) => withoutMachine(registry, machine))
  }
}

/** @throws AllwriteError unavailable if the member cannot be removed yet */
const memberIsGone = async (address: string, name: string): Promise<void> => {
  const until = performance.now() + leaveWithinMsMax
  const etcd = parseEtcdAddress(address)
  while ((await listMembers(etcd)).members.some((member) => member.name === name)) {
    if (performance.now() > until) {
      throw new AllwriteError('unavailable', `cannot remove the etcd member of ${name} yet`, {
        hint: 'If another machine is down, start it or join a new one, and then repeat the command.',
      })
    }
    await delay(pollMs)
  }
}
