/**
 * Removes a permanently lost machine from the cluster. Every step is idempotent. After a crash between two steps, the
 * machine is either still a member or marked as leaving, and repeating the command completes the removal.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import { listMembers } from '../../etcd/index.ts'
import { parseEtcdAddress } from '../../journal/etcd/address.ts'
import { removeMachine as endAppends } from '../../journal/etcd/claim.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import { currentEpoch, regionOf } from '../model/epochs.ts'
import { fence } from './fence.ts'
import { machineName } from '../members/credentials.ts'
import { silentMsMax } from '../../liveness/silence.ts'
import type { RemoteMachine } from '../members/remote-machine.ts'
import { removalWarning } from '../model/quorum.ts'
import { holdersOf, withoutMachine, type Registry } from '../model/registry.ts'

export interface RemovalOptions {
  readonly machine: number
  readonly others: readonly RemoteMachine[]
  readonly registry: () => Registry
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
  const { machine, others, change, etcdAddress, onProgress } = options
  const name = machineName(machine)
  const other = others.find(({ entry }) => entry.machine === machine)
  if (other === undefined) {
    throw new AllwriteError('configuration', `there is no other machine ${name}`, {
      detail: `Other machines: ${others.map(({ entry }) => machineName(entry.machine)).join(', ') || 'none'}.`,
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
  requireRemovable(options.registry(), machine)
  const leaving = await change((registry) => ({
    ...registry,
    machines: registry.machines.map((entry) => (entry.machine === machine ? { ...entry, leaving: true } : entry)),
  }))
  onProgress(`fencing ${name} off from the journal`)
  // A follower has neither a claim nor a member in etcd.
  const isHolder = holdersOf(leaving).some((entry) => entry.machine === machine)
  if (isHolder) await endAppends(etcdAddress(), machine)
  const nodes = options.registry().members.filter((member) => member.machine === machine)
  for (const { node } of nodes) await fence(options.journalSocket, node)
  if (isHolder && options.isOwnEtcd) {
    onProgress(`removing the etcd member of ${name}`)
    await memberIsGone(etcdAddress(), name)
  }
  const remaining = await change((registry) => withoutMachine(registry, machine))
  const list = nodes.map(({ node }) => `n${node}`).join(', ')
  onProgress(
    `removed ${name}${list === '' ? '' : ` and its nodes (${list})`}; its certificate and all existing join tokens are revoked`,
  )
  const warning = isHolder && options.isOwnEtcd ? removalWarning(holdersOf(remaining).length) : undefined
  if (warning !== undefined) onProgress(`warning: ${warning}`)
}

const requireRemovable = (registry: Registry, machine: number): void => {
  if (registry.holders?.every((holder) => holder === machine) === true) {
    throw new AllwriteError('configuration', `cannot remove ${machineName(machine)}: it holds the journal`, {
      hint: 'If it is lost, run "allwrite region failover" first.',
    })
  }
  const { region } = currentEpoch(registry)
  if (
    registry.rpoMs !== undefined &&
    registry.machines.every((one) => one.machine === machine || regionOf(one) === region)
  ) {
    throw new AllwriteError(
      'configuration',
      `cannot remove ${machineName(machine)}: the RPO bound needs a secondary region`,
      {
        hint: 'Run "allwrite region rpo off" first.',
      },
    )
  }
}

/**
 * Waits until the machine that manages the membership has removed the member (managed-etcd.ts).
 * @throws AllwriteError unavailable if the member cannot be removed yet
 */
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
