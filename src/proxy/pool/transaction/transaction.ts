/**
 * The state of a pooled session that ends with its transaction. If a request ends one transaction and begins another, both share it.
 *
 * @module
 */
import type { AllwriteError } from '../../../core/errors.ts'
import { isParseSetting } from '../../../wire/pgwire/parse-settings.ts'
import type { LockKind, Report, SessionChange } from '../../../wire/pgwire/report.ts'
import type { Traces } from '../../../wire/pgwire/traces.ts'
import { ConflictMasker } from '../conflicts/conflict.ts'
import { Recording, type RecordedRequest, type ReplayComparison } from './recording.ts'

export type Change = SessionChange | 'procedure' | 'locksChanged'

/** Returns true if the agent's reports describe the change completely, so that the pool need not read the session's state. */
export const isReportedChange = (change: Change): boolean =>
  change === 'locks' || change === 'locksChanged' || change === 'pid'

export class Transaction {
  /** The `performance.now()` time of its first request. */
  beganAt = 0
  /** The connection's commit count before it. */
  countedBefore: number
  /** The running request. */
  request: RecordedRequest | undefined
  readonly recording = new Recording()
  readonly conflicts = new ConflictMasker()
  /** During a replay, the comparison with the request's original response. */
  comparison: ReplayComparison | undefined
  /** How it may have changed the session, as agents have reported. */
  readonly changes = new Set<Change>()
  /** Its statements that may name a custom setting. */
  readonly texts = new Set<string>()
  /** The earlier values of the reported parameters that it has changed. */
  parametersBefore: Map<string, string> | undefined
  hasFailedRequest = false
  /** True if an earlier transaction of its chain may have changed the session. */
  mayHaveCommittedState = false
  /** The number of connections that it has lost. */
  losses = 0
  lastLoss: { readonly node: number; readonly at: number } | undefined
  /** The term in which it has started or last been replayed (transaction/lock-recovery.ts). */
  term: number | undefined
  /** The lock that the next result may show to the client. */
  unreportedLock: LockKind | undefined
  /** The last request that has shown the client a row or table lock. */
  lockRequest: RecordedRequest | undefined
  /** The last request that has shown the client a change of its session-level advisory locks. */
  lockChangeRequest: RecordedRequest | undefined
  /** True if it has run code that may act outside the database. */
  hasExternalCode = false
  /** Set if other transactions wait for its replay. */
  endLockRecovery: (() => void) | undefined
  /** True if it has ended, and its last ReadyForQuery is withheld until the session's state has been read. */
  ended = false
  /** If it is the failed replacement of a lost transaction, that one's error. */
  lostError: AllwriteError | undefined
  /** The error of a lost transaction until the application has seen it, and the status that the client assumes. */
  pendingError: { readonly error: AllwriteError; readonly status: number } | undefined
  /** True if its isolation level and access mode may survive an error, because it has a savepoint or is chained. */
  mayKeepModes = false
  /** The number of reports for which `changes` has `incidental`. It is NaN if that has another cause. */
  #incidentals = Number.NaN
  #hasLocalParseSetting = false

  constructor(countedBefore: number) {
    this.countedBefore = countedBefore
  }

  /** True if it may have changed the session-level advisory locks, which a rollback does not undo. */
  get hasChangedLocks(): boolean {
    return this.changes.has('locksChanged')
  }

  /** True if a Parse may have other settings now than at its start (wire/pgwire/parse-settings.ts). */
  get mayHaveChangedParseSettings(): boolean {
    const mayChange = (what: Change): boolean =>
      what.includes(' ')
        ? isParseSetting(what.slice(what.indexOf(' ') + 1))
        : !isReportedChange(what) && what !== 'prepare'
    return this.#hasLocalParseSetting || this.changes.values().some(mayChange)
  }

  /** Call it when the client receives a result. From then on, it may rely on the locks that were reported. */
  recordResult(): void {
    if (this.unreportedLock === 'advisory') this.recording.forbid('transaction lock')
    else if (this.unreportedLock === 'local') this.lockRequest = this.request ?? this.lockRequest
    this.unreportedLock = undefined
  }

  recordReport({ change, revokes, effect, lock, isExternalCode, setsParseSetting, pid }: Report & Traces): void {
    this.#hasLocalParseSetting ||= setsParseSetting === true
    // The replay of a completed request shows the client nothing.
    if (lock && this.unreportedLock !== 'advisory' && this.comparison?.open !== false) this.unreportedLock = lock
    this.hasExternalCode ||= isExternalCode === true
    if (change === 'incidental') this.#incidentals = this.changes.has(change) ? this.#incidentals + 1 : 1
    if (change) this.changes.add(change)
    if (pid) this.changes.add('pid')
    // Code that an earlier attempt or transaction has run may have left state.
    if (revokes === this.#incidentals) this.changes.delete('incidental')
    if (effect === undefined) return
    if (effect === 'externalCall') this.recording.forbid('external call')
    else if (effect !== 'locksRestored') this.changes.add(effect)
    // If an earlier request has changed a lock, the recording is lost, and that change remains.
    else if (!this.recording.lost) this.changes.delete('locksChanged')
  }

  /** Records the tag of a command that the running request has completed for the first time. */
  recordTag(request: RecordedRequest, tag: string): void {
    const control = tag === 'START TRANSACTION' ? 'BEGIN' : tag
    if (control === 'BEGIN' || control === 'COMMIT' || control === 'ROLLBACK') {
      request.controlTags = [...request.controlTags.filter((other) => other !== control), control]
      request.lastControlAt = request.view.completed
      this.pendingError = this.conflicts.statusIfReported = undefined
    }
    this.recording.hasCommitTag ||= tag === 'COMMIT'
    this.mayKeepModes ||= tag === 'SAVEPOINT' || tag === 'COMMIT' || tag === 'ROLLBACK'
  }
}
