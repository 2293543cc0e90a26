/**
 * Hides conflicts between nodes (40001) from the client. PostgreSQL's own serialization failures are reported.
 * The transaction is rolled back and replayed, and the error is
 * dropped if the replay reproduces everything that the client has already received. The number of replays is bounded,
 * and the last conflict is reported unchanged. The rejected import of another node's snapshot is hidden in the same way
 * (snapshot-import.ts), and so is an agent's declining of a request (router.ts).
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import type { ErrorFields } from '../../../wire/pgwire/errors.ts'
import { Status } from '../../../wire/pgwire/messages.ts'
import { declinedStates } from '../../../wire/pgwire/placement.ts'
import { exporterOf } from './snapshot-import.ts'

/**
 * After this many conflicts, the error is reported. The application is then better placed than the pool to decide on a
 * retry.
 */
const conflictsMax = 5
/** The maximum random backoff per conflict so far, in ms. It keeps the same transactions from colliding again. */
const pauseMs = 20

/** The parts of a session that conflict handling needs. */
interface Owner {
  readonly poolKey: { readonly user: string; readonly database: string }
  readonly context: {
    readonly settings: { readonly replay: boolean; readonly maskConflicts: readonly string[] }
    readonly routes: { at(node: number): unknown }
  }
  readonly transaction: {
    readonly recording: { readonly lost: boolean }
    readonly changes: ReadonlySet<string>
    readonly lockRequest: unknown
  }
  readonly state: { readonly pins: ReadonlySet<string> }
  readonly mayHaveCommitted: boolean
  mustReportConflict(): boolean
  sendError(error: AllwriteError): void
  readonly router: { follows(sqlState: string): boolean; lostConflict(table?: string): void }
}

/**
 * Returns true if conflicts are hidden from this role and database. A pattern is `role@database`, and either part can
 * be `*`.
 */
const masksConflicts = (patterns: readonly string[], user: string, database: string): boolean =>
  patterns.some((pattern) => {
    const [, role, name] = patternForm.exec(pattern) ?? []
    return (role === '*' || role === user) && (name === '*' || name === database)
  })

export const isConflictPattern = (text: string): boolean => patternForm.test(text)

const patternForm = /^(.+)@([^@]+)$/

/** Returns true for a serialization failure that one PostgreSQL would report too. Allwrite's SQL functions use RAISE. */
const isFromServer = ({ routine }: ErrorFields): boolean => routine !== undefined && routine !== 'exec_stmt_raise'

const cannotMoveError = (): AllwriteError =>
  new AllwriteError('conflict', 'the statement must run on the write node', {
    detail: 'The transaction began on another node, and the pool cannot replay it.',
    hint: 'Retry the transaction.',
  })

/** The conflicts of one session's transaction. */
export class ConflictMasker {
  /** The ReadyForQuery status of a request that ended with a hidden conflict. Otherwise undefined. */
  ended: number | undefined
  /** The node whose snapshot the transaction imports, once another node has rejected the import. */
  exporter: number | undefined
  /** True if an agent has declined the request, which must move before its replay. */
  isDeclined = false
  /** The status with which the running request would have ended, if the client had received its last conflict. */
  statusIfReported: number | undefined
  #isHiding = false
  #count = 0
  #lastHidden: ErrorFields | undefined

  /**
   * Returns true if the error is a conflict to hide from the client, or has been replaced. An error ends its request, so only a
   * ReadyForQuery follows.
   */
  intercept(session: Owner, fields: ErrorFields): boolean {
    const { context, poolKey, state } = session
    const { recording, changes, lockRequest } = session.transaction
    // The router must also learn of a request that cannot be replayed, so that the client's retry is not declined again.
    const isDeclined = session.router.follows(fields.sqlState)
    const isConflict = fields.sqlState === '40001' && !isFromServer(fields)
    if (isConflict) session.router.lostConflict(fields.table)
    if (recording.lost) {
      if (fields.sqlState !== declinedStates.mayWrite) return false
      session.sendError(cannotMoveError())
      return true
    }
    if (isDeclined) {
      this.isDeclined = true
      this.#isHiding = true
      return true
    }
    if (this.#count >= conflictsMax || session.mayHaveCommitted) return false
    // A rollback does not return a cursor of an earlier transaction to its previous position.
    if (changes.has('cursor') && state.pins.has('a WITH HOLD cursor')) return false
    const { replay, maskConflicts } = context.settings
    const exporter = this.exporter === undefined ? exporterOf(fields, state.pins) : undefined
    if (exporter !== undefined && context.routes.at(exporter) !== undefined) this.exporter = exporter
    else if (!isConflict || !replay || !masksConflicts(maskConflicts, poolKey.user, poolKey.database)) return false
    // The rollback has released the locks that the client relies on.
    else if (lockRequest !== undefined || session.mustReportConflict()) return false
    this.#isHiding = true
    if (fields.sqlState === '40001') this.#lastHidden = fields
    this.#count++
    return true
  }

  /** Returns true if this ReadyForQuery ends a request with a hidden conflict. */
  isEnd(status: number): boolean {
    if (!this.#isHiding) return false
    this.#isHiding = false
    this.ended = status
    return true
  }

  /** Prepares a replay. @returns whether a failed transaction must be rolled back first, and the backoff in ms */
  prepareReplay(): { readonly open: boolean; readonly ms: number } {
    const open = this.ended !== Status.idle
    this.ended = undefined
    return { open, ms: Math.random() * pauseMs * this.#count }
  }

  /** True if an error is hidden, and the ReadyForQuery of its request has not arrived yet. */
  get isHiding(): boolean {
    return this.#isHiding
  }

  /** True if at least one conflict of this transaction has been hidden. */
  get any(): boolean {
    return this.#count > 0
  }

  /** Returns the error for a replay that produced different results. It keeps the hidden conflict's cause and advice. */
  mismatchError(): AllwriteError {
    const { message, detail, hint, schema, table } = this.#lastHidden ?? {}
    const replayed = 'The transaction was replayed, and its statements returned different results.'
    const retry = 'Retry the transaction.'
    return new AllwriteError('conflict', message ?? 'could not serialize access due to concurrent update', {
      detail: detail === undefined ? replayed : `${detail} ${replayed}`,
      hint: hint?.startsWith(retry) === true ? hint : retry,
      about: schema === undefined || table === undefined ? undefined : { schema, table },
    })
  }
}
