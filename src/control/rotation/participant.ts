/**
 * Executes each phase of a rotation on this machine when it is due, and confirms it. Every step can be repeated, so a supervisor
 * that starts during a rotation continues it.
 *
 * Agents and proxies read their configuration files whenever they need a key, and the link reloads its certificates, so they keep
 * their connections. etcd reads the trusted CAs only when it starts, and so does a node's server the agent's password.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import type { OpenClusterDir } from '../data-dir/cluster-dir.ts'
import { runController } from '../controller.ts'
import { BusyError, type DisruptionLease } from '../disruption/lease.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import { issueMachineCertificate, readAuthority } from '../members/credentials.ts'
import type { Machines } from '../machines/machines.ts'
import type { Child } from '../processes/child.ts'
import type { NodeSlot } from '../processes/node-slot.ts'
import type { Operations } from '../operations/operations.ts'
import { enterPhase } from './keys.ts'
import { advance, nextOwnStep, recordOutcome, type Step } from '../model/rotation-phases.ts'
import type { RecordStore } from './record.ts'

export interface ParticipantOptions {
  readonly cluster: OpenClusterDir
  readonly machines: Pick<Machines, 'link' | 'registry' | 'others' | 'restartEtcd' | 'version'>
  readonly slots: ReadonlyMap<number, NodeSlot>
  readonly proxy: Child
  readonly operations: Pick<Operations, 'restart'>
  readonly lease: DisruptionLease
  /** Returns false once the supervisor is stopping. */
  readonly isUp: () => boolean
  /** Writes to the supervisor's output. */
  readonly onProgress: ProgressCallback
}

/** The interval between checks whether a step is due, in ms. */
const pollEveryMs = 250
/** The delay before a failed step is repeated, in ms. */
const retryMs = 2_000

/** Runs until the supervisor stops. */
export async function participate(options: ParticipantOptions, store: RecordStore): Promise<void> {
  const { cluster, isUp, onProgress } = options
  /** The restarts are not repeated if a later part of their step, or its confirmation, fails. */
  let attempt = { step: '', restartedNodes: new Set<number>(), isDone: false }

  const next = (): Step | 'advance' | undefined => {
    const { record, machines } = store.now()
    return nextOwnStep(record, machines, cluster.file.machine ?? 1)
  }

  const perform = async (step: Step | 'advance'): Promise<unknown> => {
    if (step === 'advance') return store.change((state) => advance(state.record, state.machines))
    if (attempt.step !== JSON.stringify(step))
      attempt = { step: JSON.stringify(step), restartedNodes: new Set(), isDone: false }
    let problem: string | undefined
    try {
      attempt.isDone ||= await execute(options, step, attempt.restartedNodes)
      if (!attempt.isDone) return undefined
    } catch (thrown) {
      // This machine has no problem, so the command keeps waiting.
      if (thrown instanceof BusyError) return delay(retryMs, undefined, { ref: false })
      problem = AllwriteError.from(thrown).message
    }
    // A node that was stopped with its supervisor may have been skipped, and may be left running for the next one.
    if (!isUp()) return undefined
    if (problem === undefined || problem !== store.now().record?.problem?.message) {
      onProgress(`key rotation: phase "${step.phase}" ${problem === undefined ? 'is complete' : `failed: ${problem}`}`)
      await store.change((state) => recordOutcome(state.record, step, state.machines, problem))
    }
    return problem === undefined ? undefined : delay(retryMs, undefined, { ref: false })
  }

  // The journal reports an etcd or a primary region that does not respond.
  await runController({ everyMs: pollEveryMs, next, perform }, (ms) => delay(ms, undefined, { ref: false }).then(isUp))
}

/** @returns false if the keys have not arrived yet, or another action has the disruption lease */
async function execute(options: ParticipantOptions, step: Step, restartedNodes: Set<number>): Promise<boolean> {
  const { cluster, machines, slots, proxy, operations, lease, onProgress } = options
  const hasKeys = enterPhase(cluster, step)
  if (step.phase === 'distribute') return hasKeys
  if (!hasKeys) throw new AllwriteError('configuration', 'the new keys are missing from the data directory')
  if (lease.seemsHeld) return false
  using held = await lease.hold('a key rotation')
  for (const slot of slots.values()) slot.writeConfig()
  proxy.writeConfig()
  // The restart also ends the sessions that were opened with the old keys. It precedes the link's reload, which would
  // close their tunnels without waiting for their transactions.
  for (const { id, child } of step.phase === 'drop' ? slots.values() : []) {
    if (!child.wanted || restartedNodes.has(id)) continue
    await operations.restart([id], undefined, onProgress, held.id)
    restartedNodes.add(id)
  }
  const { dir, file } = cluster
  if (file.machine === undefined) return true
  if (step.phase === 'use')
    await issueMachineCertificate(dir, file.machine, machines.registry.self().host, readAuthority(dir))
  if (!(await machines.link.reopen())) throw new AllwriteError('unavailable', 'the link is restarting')
  // etcd reads its own certificate at each handshake.
  if (step.phase !== 'use') await machines.restartEtcd()
  return true
}
