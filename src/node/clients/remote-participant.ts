/**
 * Stands for a session thread's transactions in the commit order.
 *
 * A submission and an abort can cross between the threads. The session then leaves its transaction open, and the abort
 * starts again here, where it now finds the submission. A record is thus never appended by a node that has already
 * rolled its transaction back.
 *
 * @module
 */
import type { AllwriteError } from '../../core/errors.ts'
import type { Position } from '../../core/ids.ts'
import type { Remote } from '../../threads/link.ts'
import type { Conflict, NodeApi, Outcome, Participant, Submission } from '../contract.ts'
import type { Submissions } from '../order/submissions.ts'
import type { SharedStatus } from '../session/core/shared-status.ts'
import type { SessionControl, SubmitRequest } from './protocol.ts'

export interface RemoteParticipantOptions {
  readonly backendPid: number
  readonly control: Remote<SessionControl>
  readonly status: SharedStatus
  readonly nodeApi: Pick<NodeApi, 'submit' | 'schemaEpoch'>
  readonly submissions: Pick<Submissions, 'abort'>
}

export class RemoteParticipant implements Participant {
  readonly backendPid: number
  /** The latest submitted transaction. Only the session knows whether a later one has begun. */
  readonly work = { beganMs: 0 }
  readonly #options: RemoteParticipantOptions
  #submissions = 0

  constructor(options: RemoteParticipantOptions) {
    this.backendPid = options.backendPid
    this.#options = options
  }

  get openSince(): Position | undefined {
    return this.#options.status.openSince
  }

  submit(request: SubmitRequest, user: string, conditions: Submission['conditions']): Promise<Outcome> {
    const { nodeApi, control } = this.#options
    const { nonce, early, late, locks, keepsState, isUncounted, isPaused, batch, stableIn } = request
    this.#submissions += 1
    this.work.beganMs = request.beganMs
    return nodeApi.submit({
      nonce,
      early,
      late,
      locks,
      keepsState,
      isUncounted,
      isPaused,
      batch,
      user,
      conditions,
      participant: this,
      isSchemaStable: () => stableIn === nodeApi.schemaEpoch() || control.call('isSchemaStable'),
      runStep: (step) => control.call('runStep', step),
    })
  }

  commit(): Promise<boolean> {
    return this.#options.control.call('commit')
  }

  async abort(conflict: Conflict, askedMs = Infinity): Promise<void> {
    const { control, submissions } = this.#options
    const latestMs = Math.min(askedMs, performance.now())
    if ((await control.call('abort', conflict, latestMs, this.#submissions)) === 'crossed')
      await submissions.abort(this.backendPid, conflict, latestMs)
  }

  endFor(error: AllwriteError): void {
    this.#options.control.notify('endFor', error)
  }

  answered(): Promise<void> {
    return this.#options.control.call('answered')
  }
}
