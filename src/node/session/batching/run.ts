/**
 * Runs the statements of several clients in one transaction, on the backend of one of them. BEGIN, the statements and
 * the capture call take a single round trip. The transaction is then submitted, ordered and committed like any other.
 *
 * Contract
 * - If `answered`, every member has its response. Otherwise the batch had no effect: a statement failed, a lock was not
 *   available at once, or the batch kept losing conflicts. Each statement must then run alone, which gives its client
 *   the right result. If the batch had only one statement, its error is usually its response.
 * - It rejects only with errors that end the session that owns the backend: BackendLost before submission, or
 *   OutcomeUnknown.
 *
 * @module
 */
import { parseLsn } from '../../../core/ids.ts'
import { backendType } from '../../../wire/pgwire/frames.ts'
import {
  bindUnnamed,
  describeUnnamed,
  executeUnnamed,
  noParameters,
  textParameters,
} from '../../../wire/pgwire/batches.ts'
import { isCancel, type ErrorFields } from '../../../wire/pgwire/errors.ts'
import { close, describe, parse } from '../../../wire/pgwire/messages.ts'
import { captureWithRowLocks, exchangePrepared, FirstColumns, pushCapture } from '../transaction/capture-call.ts'
import { watchClassification } from '../transaction/classification-watch.ts'
import type { RoundTripResult } from '../backend/channel.ts'
import { waitForLocalCommits, type Conflict } from '../../contract.ts'
import type { Core } from '../core/core.ts'
import { PreparedBatch } from '../backend/prepared.ts'
import type { Settings } from '../backend/settings-cache.ts'
import { catchUpAfterError, mayBeStaleReadError } from '../transaction/retry.ts'
import { errorForClient } from '../transaction/response-rewriting.ts'
import { TransactionAborted, type Captured } from '../core/state.ts'
import { lockMs } from './description.ts'
import type { BatchedStatement } from './member.ts'
import { firstResult } from '../../util/hooks.ts'
import { Commit } from '../transaction/commit.ts'

/** The number of lost conflicts after which a batch is abandoned. Some of its statements may succeed when run alone. */
const triesMax = 10

const serializationFailure = '40001'
const constraintViolations = '23'

const noTypes = Buffer.alloc(2)
const beginSql = Buffer.from('BEGIN READ WRITE')
const timeoutSql = Buffer.from(`SET LOCAL lock_timeout = ${lockMs}`)
const immediateSql = Buffer.from('SET CONSTRAINTS ALL IMMEDIATE')
const boundarySql = Buffer.from('SELECT allwrite.raw_pg_current_wal_insert_lsn() AS allwrite_boundary')
/** Counts the transaction for its pooled connections, unless it wrote nothing. */
const countSql = Buffer.from(
  'SELECT CASE WHEN allwrite.raw_pg_current_xact_id_if_assigned() IS NOT NULL THEN allwrite.count_transactions($1) END',
)
const textType = Buffer.from([0, 1, 0, 0, 0, 25])
/** The temporary statement name for SQL that the client has not prepared under a name. */
const passing = 'allwrite'
const closePassing = close('S', passing)
const describePassing = describe('S', passing)

/** Receives the response to one statement. */
interface Recipient {
  take(kind: number, buffer: Buffer, start: number, end: number): void
}

const discarded: Recipient = { take: () => undefined }

/** Statements for one round trip. Their responses arrive in the same order. */
class Pipeline {
  readonly batch = new PreparedBatch()
  readonly #recipients: Recipient[] = []
  #answered = 0
  /** The results of the agent's final statements, which have no other recipient. */
  readonly results = new FirstColumns()

  /** The recipient of the statement that is running, or that has failed. */
  get current(): Recipient | undefined {
    return this.#recipients[this.#answered]
  }

  /** Executes the statement that was bound last. */
  execute(recipient: Recipient): void {
    this.batch.messages.push(executeUnnamed)
    this.#recipients.push(recipient)
  }

  readonly take = (kind: number, buffer: Buffer, start: number, end: number): void => {
    // The agent sent the Parse and Close messages, not the clients.
    if (kind === backendType.parseComplete || kind === backendType.closeComplete) return
    const recipient: Recipient = this.#recipients[this.#answered] ?? this.results
    if (kind === backendType.complete || kind === backendType.empty) this.#answered += 1
    recipient.take(kind, buffer, start, end)
  }
}

interface SharedError {
  readonly fields: ErrorFields
  readonly frame: Buffer
}

interface Exchanged {
  readonly answer: RoundTripResult
  /** The results of the agent statements at the end of the batch. */
  readonly values: readonly (string | undefined)[]
}

export class BatchTransaction {
  readonly #core: Core
  readonly #members: readonly BatchedStatement[]
  readonly #settings: Settings
  readonly #recordsBoundaries: boolean
  /** The LSNs between the statements of the current attempt. */
  #boundaries = new FirstColumns()
  /** True if the current attempt runs one statement, which may wait and fail as it would on its own backend. */
  #isLikeAlone = false
  /** The server's error for one of the statements. */
  #error: SharedError | undefined
  #pipeline: Pipeline | undefined

  /**
   * @param settings the settings that all members share
   * @param recordsBoundaries true if an undo must be able to reverse each statement alone
   */
  constructor(core: Core, members: readonly BatchedStatement[], settings: Settings, recordsBoundaries: boolean) {
    this.#core = core
    this.#members = members
    this.#settings = settings
    this.#recordsBoundaries = recordsBoundaries
  }

  /**
   * Runs the batch, with retries. @param pipelined pipeline the capture call with the statements. That saves one backend
   * wake-up, but waiting for a row lock then causes a conflict
   */
  async run(pipelined: boolean): Promise<{ readonly answered: boolean; readonly conflicts: number }> {
    let conflicts = 0
    for (; conflicts < triesMax; conflicts++) {
      const result = await this.#attempt(pipelined && conflicts === 0)
      if (result === 'answered') return { answered: true, conflicts }
      if (result === 'failed') break
      this.#core.options.nodeApi.countRetry()
      if (result.position !== undefined) await this.#core.options.nodeApi.whenApplied(result.position)
    }
    return { answered: false, conflicts }
  }

  /** The statement that was running when the batch failed, if it was one of the members. */
  get interrupted(): BatchedStatement | undefined {
    return this.#members.find((member) => member === this.#pipeline?.current)
  }

  /** The server's error, if a cancel or a statement timeout has ended the batch. */
  get cancelError(): Buffer | undefined {
    return this.#error && isCancel(this.#error.fields) ? this.#error.frame : undefined
  }

  async #attempt(pipelined: boolean): Promise<'answered' | 'failed' | Conflict> {
    const core = this.#core
    const committing = waitForLocalCommits(core.options.nodeApi)
    if (committing) await committing
    // A trigger may have been created while the statements were queued.
    const state = core.options.catalogState()
    if (this.#members.some(({ catalogState }) => catalogState !== state)) return 'failed'
    this.#begin()
    const stopWatching = watchClassification(core, this.#members)
    try {
      const captured = await (pipelined ? this.#capture(this.#statements()) : this.#inSteps())
      if (captured === undefined) {
        await core.rollbackImplicit()
        return this.#error === undefined ? 'failed' : await this.#report(this.#error)
      }
      const failure = await new Commit(core).endCaptured(captured)
      if (failure === undefined) return 'answered'
      return failure.kind === 'conflict' ? failure.conflict : await this.#report(failure)
    } catch (thrown) {
      if (!(thrown instanceof TransactionAborted)) throw thrown
      return (await core.aborted()) ?? 'failed'
    } finally {
      stopWatching()
    }
  }

  async #report({ fields, frame }: SharedError): Promise<'answered' | 'failed'> {
    const [only] = this.#members
    // Only the unbatched path applies a remedy, or retries after a recent remote change.
    if (only === undefined || !this.#isLikeAlone || firstResult(this.#core.hooks.remedyOf, fields)) return 'failed'
    // The transaction was aborted from outside, for an unknown reason. It had no effect.
    if (fields.sqlState === serializationFailure) return 'failed'
    // The copy of a prepared statement may have been parsed under another schema than its original.
    if (fields.routine === 'RevalidateCachedQuery') return 'failed'
    // A deferred constraint was checked early, possibly before a cascade had reached its rows.
    if (fields.sqlState.startsWith(constraintViolations) && this.#core.options.hasDeferrable()) return 'failed'
    if (mayBeStaleReadError(fields) && (await catchUpAfterError(this.#core))) return 'failed'
    only.fail(errorForClient(this.#core, 0, fields, frame) ?? frame)
    return 'answered'
  }

  #begin(): void {
    const core = this.#core
    this.#error = undefined
    this.#boundaries = new FirstColumns()
    core.beginRequest()
    core.began()
    core.work.batched = true
    core.recordEarlyPosition()
    core.follow('openedImplicit')
    for (const member of this.#members) member.begin()
  }

  async #inSteps(): Promise<Captured | undefined> {
    const { answer } = await this.#exchange(this.#statements())
    return answer.error === undefined ? this.#capture(new Pipeline()) : undefined
  }

  /** Sends these messages followed by the capture call. Returns undefined if the transaction must be rolled back. */
  async #capture(pipeline: Pipeline): Promise<Captured | undefined> {
    const { nodeApi } = this.#core.options
    const nonce = nodeApi.captureNonce()
    let captured: Captured | undefined
    try {
      const late = nodeApi.applied()
      this.#count(pipeline.batch)
      const { answer, values, capture } = await this.#exchangeCapturing(nonce, pipeline)
      if (answer.error !== undefined || this.#members.some(({ mustRunAlone }) => mustRunAlone)) return undefined
      if (this.#core.bruteForce.passing) await this.#core.waitForCancels()
      const [xid, locks] = capture?.split(' ') ?? []
      if (xid !== undefined) this.#counted(values[0])
      const boundaries = this.#boundaries.values.map((text = '') => Number(parseLsn(text)))
      captured = { nonce, late, xid, locks, batch: { statements: this.#members.length, boundaries } }
      return captured
    } finally {
      if (captured === undefined) nodeApi.discardNonce(nonce)
    }
  }

  /** Sends the batch and the capture call in one write. */
  async #exchangeCapturing(
    nonce: string,
    pipeline: Pipeline,
  ): Promise<Exchanged & { readonly capture: string | undefined }> {
    const core = this.#core
    if (!this.#members.some(({ statement }) => statement.mayLock)) {
      pushCapture(core.prepared, nonce, this.#settings.context, pipeline.batch)
      const exchanged = await this.#exchange(pipeline)
      return { ...exchanged, capture: exchanged.values.at(-1) }
    }
    core.channel.cork()
    const exchanging = this.#exchange(pipeline)
    const capturing = captureWithRowLocks(
      core,
      nonce,
      this.#members.some(({ statement }) => statement.skipsWrites),
    )
    core.channel.uncork()
    const [{ answer, values }, captured] = await Promise.all([exchanging, capturing])
    return { answer: answer.error ? answer : captured, values, capture: captured.value ?? undefined }
  }

  /**
   * The members on pooled connections. Their transactions are counted, so that any node can determine the outcome (ADR
   * 29).
   */
  get #pooled(): readonly BatchedStatement[] {
    return this.#members.filter(({ core }) => core.pooled)
  }

  #count(batch: PreparedBatch): void {
    const ids = this.#pooled.map(({ core }) => core.pooled)
    if (ids.length === 0) return
    this.#core.prepared.bind(countSql, textType, textParameters(ids.join(' ')), batch)
    batch.messages.push(executeUnnamed)
  }

  #counted(counts = ''): void {
    const each = counts.split(' ')
    for (const [i, member] of this.#pooled.entries()) member.announce(each[i] ?? '')
  }

  #statements(): Pipeline {
    const { prepared } = this.#core
    const pipeline = (this.#pipeline = new Pipeline())
    const { batch } = pipeline
    const { messages } = batch
    const executeOwn = (sql: Buffer, recipient: Recipient): void => {
      prepared.bind(sql, noTypes, noParameters, batch)
      pipeline.execute(recipient)
    }
    const scope = `${this.#core.options.catalogState()} ${this.#settings.fingerprint}`
    // Parsing a copy takes the table locks before the parameters are checked.
    const needsCopy = ({ sql, types, description }: BatchedStatement): boolean =>
      description !== undefined && !prepared.has(sql, types, scope)
    this.#isLikeAlone = this.#members.length === 1 && !this.#members.some(needsCopy)
    for (const sql of this.#first()) executeOwn(sql, discarded)
    for (const member of this.#members) {
      const { sql, types, values, describes, checksColumns, preparedAs, description } = member
      if (this.#recordsBoundaries && member !== this.#members[0]) executeOwn(boundarySql, this.#boundaries)
      if (description !== undefined && preparedAs !== '') prepared.bind(sql, types, values, batch, scope)
      else {
        // Close it first, because a failed batch may have left it behind. Close it again immediately, because the
        // portal keeps the plan.
        const parsed = parse(passing, sql.toString('latin1'), types, 'latin1')
        messages.push(
          closePassing,
          parsed,
          ...(member.parses ? [describePassing] : []),
          bindUnnamed(passing, values),
          closePassing,
        )
      }
      if (describes || checksColumns) messages.push(describeUnnamed)
      pipeline.execute(member)
    }
    return pipeline
  }

  /**
   * Returns the statements that precede the members. Deferrable constraints are checked after each statement, as if it
   * ran alone.
   */
  #first(): readonly Buffer[] {
    return [
      beginSql,
      ...(this.#isLikeAlone ? [] : [timeoutSql]),
      ...(this.#core.options.hasDeferrable() ? [immediateSql] : []),
    ]
  }

  async #exchange({ batch, take, results }: Pipeline): Promise<Exchanged> {
    const answer = await exchangePrepared(this.#core, batch, take)
    if (answer.error !== undefined && answer.errorFrame !== undefined)
      this.#error = { fields: answer.error, frame: answer.errorFrame }
    return { answer, values: results.values }
  }
}
