/**
 * Checks under the disruption lease whether this machine may stop. `allwrite stop --wait` repeats its check until the cluster can serve
 * without the machine (ADR 103), and does not hold the lease in between.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import { refuseUnlessForced } from '../model/copies.ts'
import { missingQuorum } from '../model/quorum.ts'
import { BusyError, suggestForce, type DisruptionLease, type DisruptionLeaseOptions } from './lease.ts'
import { whyMachineIsNeeded, whyStopHarms } from './view.ts'

export interface StopCoordinatorOptions extends Pick<DisruptionLeaseOptions, 'status' | 'pause'> {
  readonly lease: DisruptionLease
  /** Brings the votes in the status up to date. They cannot change while this machine has the lease. */
  readonly pollVotes: () => Promise<unknown>
}

/** An election or a container restart takes fewer attempts. After that, a stop costs nothing, and may be part of the repair. */
export const attemptsWithoutQuorumMax = 30
const retryMeanMs = 1_000
const action = 'a stop'

export class StopCoordinator {
  readonly #options: StopCoordinatorOptions
  #waits = 0

  constructor(options: StopCoordinatorOptions) {
    this.#options = options
  }

  /** True from the start of a wait, unless it is cancelled. */
  get isRequested(): boolean {
    return this.#waits > 0
  }

  /** True while no other machine may rely on this one. */
  get isAnnounced(): boolean {
    return this.#options.lease.announced.some((one) => one.action === action)
  }

  /**
   * Resolves if the caller must stop this machine, which then keeps the lease until it exits.
   * @throws AllwriteError if the stop would harm the other machines, or another action has the lease
   */
  async begin(): Promise<void> {
    const { lease, status, pollVotes } = this.#options
    const { machines = [], state } = status()
    if (machines.length < 2 || state === 'stopping') return
    using stack = new DisposableStack()
    const held = stack.use(await lease.hold(action).catch(suggestForce))
    await pollVotes().catch(() => undefined)
    refuseUnlessForced('stop this machine', whyStopHarms(await held.observe().catch(suggestForce)))
    stack.move()
  }

  /**
   * Resolves when the caller must stop this machine.
   * @throws AllwriteError cancelled if `gone` resolves first
   */
  async wait(onProgress: ProgressCallback, gone: Promise<unknown>): Promise<void> {
    const cancel = new AbortController()
    void gone.then(() => cancel.abort())
    const reported = new Set<string>()
    let [attemptsWithoutQuorum, waiting] = [0, 1]
    this.#waits++
    while (!cancel.signal.aborted) {
      const { reason, othersWaiting = waiting - 1 } = await this.#check(cancel.signal)
      const { machines = [], state } = this.#options.status()
      attemptsWithoutQuorum = missingQuorum(machines) === undefined ? 0 : attemptsWithoutQuorum + 1
      if (reason === undefined || state === 'stopping' || attemptsWithoutQuorum > attemptsWithoutQuorumMax) return
      if (!reported.has(reason)) onProgress(`waiting to stop: ${reason}`)
      reported.add(reason)
      // The chart's preStop hook reads this message.
      if (othersWaiting + 1 !== waiting) onProgress(`machines that wait to stop: ${(waiting = othersWaiting + 1)}`)
      await this.#options.pause(retryMeanMs)
    }
    this.#waits--
    throw new AllwriteError('cancelled', 'the stop was cancelled')
  }

  /** If there is no reason to wait, the machine keeps the lease until it exits. */
  async #check(signal: AbortSignal): Promise<{ readonly reason: string | undefined; readonly othersWaiting?: number }> {
    using stack = new DisposableStack()
    try {
      const { lease, status, pollVotes } = this.#options
      const held = stack.use(await lease.hold(action))
      // Without a quorum, the poll would only time out.
      if (missingQuorum(status().machines ?? []) === undefined) await pollVotes().catch(() => undefined)
      const view = await held.observe()
      const reason = signal.aborted ? 'the stop was cancelled' : whyMachineIsNeeded(view)
      if (reason === undefined) stack.move()
      return { reason, othersWaiting: view.others.filter(({ isWaitingToStop }) => isWaitingToStop).length }
    } catch (thrown) {
      if (thrown instanceof BusyError) return { reason: thrown.message }
      throw thrown
    }
  }
}
