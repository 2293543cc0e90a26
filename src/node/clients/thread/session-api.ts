/**
 * The node as one session sees it (contract.ts). A read sends no message to the main thread. A write transaction sends its
 * submission and the result of its COMMIT.
 *
 * @module
 */
import type { AgentWait } from '../../../core/activity/load.ts'
import { assert } from '../../../core/errors.ts'
import type { Remote } from '../../../threads/link.ts'
import type { Conflict, Outcome, Participant, SessionNodeApi, Submission, TableReservation } from '../../contract.ts'
import type { SharedStatus } from '../../session/core/shared-status.ts'
import type { SessionControl, SessionService } from '../protocol.ts'
import type { ThreadDatabase } from './database.ts'
import type { NodeView } from './node-view.ts'
import { RemoteReservation } from './reservation.ts'

type Database = Pick<ThreadDatabase, 'service' | 'numbers' | 'takeNonce' | 'writeWatch'>

export class RemoteNodeApi implements SessionNodeApi {
  readonly applied: NodeView['applied']
  readonly committing: NodeView['committing']
  readonly visible: NodeView['visible']
  readonly whenApplied: NodeView['whenApplied']
  readonly waitBrieflyFor: NodeView['waitBrieflyFor']
  readonly catchUp: NodeView['catchUp']
  /** What the main thread reported when it last asked for the session's activity. */
  commitWait: AgentWait | undefined
  readonly #view: NodeView
  readonly #database: Database
  readonly #service: Remote<SessionService>
  readonly #status: SharedStatus
  #participant: Participant | undefined
  #submission: Submission | undefined
  #submissions = 0
  #reservations = 0
  #isWriting = false

  constructor(view: NodeView, database: Database, service: Remote<SessionService>, status: SharedStatus) {
    this.applied = view.applied
    this.committing = view.committing
    this.visible = view.visible
    this.whenApplied = view.whenApplied
    this.waitBrieflyFor = view.waitBrieflyFor
    this.catchUp = view.catchUp
    this.#view = view
    this.#database = database
    this.#service = service
    this.#status = status
  }

  get paused(): boolean {
    return this.#view.paused
  }

  get serving(): boolean {
    return this.#view.serving
  }

  get isSecondary(): boolean {
    return this.#view.isSecondary
  }

  get isCutOff(): boolean {
    return this.#view.isCutOff
  }

  schemaEpoch(): number {
    return this.#database.numbers.get('schemaEpoch')
  }

  walPassed(): bigint {
    return BigInt(this.#database.numbers.get('walPassed'))
  }

  captureNonce(given?: string): string {
    return given === undefined ? this.#database.takeNonce() : this.#database.service.callSync('watchNonce', given)
  }

  discardNonce(nonce: string): void {
    this.#database.service.notify('discardNonce', nonce)
  }

  submit(submission: Submission): Promise<Outcome> {
    const { nonce, early, late, locks, keepsState, isUncounted, isPaused, batch, participant } = submission
    const epoch = this.schemaEpoch()
    const stableIn = epoch % 2 === 0 && submission.isSchemaStable?.() === true ? epoch : undefined
    const beganMs = participant.work?.beganMs ?? 0
    this.#submission = submission
    this.#submissions += 1
    const request = { nonce, early, late, locks, keepsState, isUncounted, isPaused, batch, beganMs, stableIn }
    return this.#service.call('submit', request)
  }

  countRetry(): void {
    this.#database.service.notify('countRetry')
  }

  countAbort(conflict: Conflict): void {
    this.#database.service.notify('countAbort', conflict)
  }

  commitWaitOf(): AgentWait | undefined {
    return this.commitWait
  }

  writes(participant: Participant): void {
    if (this.#isWriting) return
    this.#isWriting = true
    this.#status.writingSince = performance.now()
    this.#database.writeWatch?.began(participant)
  }

  wrote(participant: Participant): void {
    if (!this.#isWriting) return
    this.#isWriting = false
    this.#status.writingSince = undefined
    this.#database.writeWatch?.ended(participant)
  }

  createReservation(): TableReservation {
    return new RemoteReservation(this.#service, ++this.#reservations)
  }

  /** The main thread has registered the backend already, so that it never takes it for a stranger. */
  register(participant: Participant): () => void {
    this.#participant = participant
    return () => this.#service.notify('unregister')
  }

  /** Returns the calls through which the commit order drives the registered participant. */
  participantControl(): Pick<
    SessionControl,
    'commit' | 'abort' | 'endFor' | 'answered' | 'isSchemaStable' | 'runStep'
  > {
    const participant = this.#participant
    assert(participant !== undefined, 'a session registers when it starts')
    return {
      commit: () => participant.commit(),
      abort: (conflict, askedMs, submissions) => {
        if (submissions !== this.#submissions) return 'crossed'
        return (participant.work?.beganMs ?? 0) > askedMs ? undefined : participant.abort(conflict)
      },
      endFor: (error) => participant.endFor?.(error),
      answered: async () => participant.answered?.(),
      isSchemaStable: () => this.#submission?.isSchemaStable?.() ?? false,
      runStep: (step) => this.#submission?.runStep?.(step) ?? false,
    }
  }
}
