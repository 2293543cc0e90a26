/**
 * Tracks how one request changes its session's session-level advisory locks (ADR 49). A rollback does not undo such a
 * change, so a retry would make it twice.
 *
 * The lock functions send one notice before they change a lock, and one with the result. A cancel can arrive between the
 * change and the second notice, so a call without a result counts as a change.
 *
 * A client may also rely on the locks of its transaction, such as the row of a job. A pool must know of those before it replays (ADR 106).
 *
 * @module
 */
import type { ErrorFields } from '../../../wire/pgwire/errors.ts'
import type { LockKind, Report } from '../../../wire/pgwire/report.ts'
import { upcallSqlState } from '../../catalog/sql/builtins.ts'
import type { BufferedOutput } from '../protocol/output-buffer.ts'
import type { Transaction } from './state.ts'

/** Once a request has changed this many locks, it counts as a change even if it restores all of them. */
export const trackedLocksMax = 1_000

const noticeContext = 'PL/pgSQL function allwrite.lock_taken('

/** The name in the notice of pg_advisory_unlock_all(). */
const allLocks = '0:0:f'

type Reporter = (report: Pick<Report, 'effect' | 'lockChange'>) => void

export class SessionLockChanges {
  readonly #report: Reporter
  /** The net change of each lock's count, unless it is zero. */
  readonly #changes = new Map<string, number>()
  #callsWithoutResult = 0

  /** @param report called whenever a notice changes {@link isUnchanged} or a lock's count, and before each setval() */
  constructor(report: Reporter) {
    this.#report = report
  }

  /** True if the session holds the same locks as before the request, and each of them as many times. */
  get isUnchanged(): boolean {
    return this.#callsWithoutResult === 0 && this.#changes.size === 0
  }

  /** Returns false if the notice is not about a session-level lock. */
  handleNotice(notice: ErrorFields): boolean {
    const { sqlState, message, where } = notice
    // No rollback undoes this change either. A replay would set the sequence back after other sessions have used it (ADR 118).
    if (isSetvalNotice(notice)) this.#report({ effect: 'externalCall' })
    if (sqlState !== upcallSqlState || where?.startsWith(noticeContext) !== true) return false
    const [, lock, change] = message.split(' ')
    if (lock === undefined) return false
    const wasUnchanged = this.isUnchanged
    if (change === undefined) this.#callsWithoutResult++
    else if (this.#changes.size < trackedLocksMax) this.#recordResult(lock, Number(change))
    if (this.isUnchanged !== wasUnchanged) this.#report({ effect: wasUnchanged ? 'locksChanged' : 'locksRestored' })
    if (lock === allLocks) this.#report({ lockChange: 'none' })
    else if (change !== undefined && change !== '0') this.#report({ lockChange: { lock, by: Number(change) } })
    return true
  }

  #recordResult(lock: string, change: number): void {
    this.#callsWithoutResult--
    const net = (this.#changes.get(lock) ?? 0) + change
    if (net === 0) this.#changes.delete(lock)
    else this.#changes.set(lock, net)
  }
}

/** The parts of a session's core that {@link recordLock} uses. */
interface LockingSession {
  readonly work: Transaction
  readonly request: object
  readonly out: BufferedOutput
}

/** Records that the transaction has a lock, or is about to request one. A pool learns of it with the statement's result. */
export function recordLock({ work, request, out }: LockingSession, lock: LockKind): void {
  work.holdsLocalLocks ||= lock === 'local'
  const reported = (work.reportedLocks ??= {})
  if (reported[lock] === request) return
  reported[lock] = request
  out.reportWithNext({ lock })
}

/** Returns true for the notice of a transaction-level advisory lock (features/advisory-locks/schema.sql). */
export const isTransactionLockNotice = ({ sqlState, detail, where }: ErrorFields): boolean =>
  sqlState === upcallSqlState &&
  detail === 'transaction' &&
  where?.startsWith('PL/pgSQL function allwrite.lock_held(') === true

/** Returns true for the upcall that precedes a setval() which no rollback undoes (features/sequences/setval.sql). */
const isSetvalNotice = ({ sqlState, message }: ErrorFields): boolean =>
  sqlState === upcallSqlState && message.split(' ', 4)[3] === 'setval'
