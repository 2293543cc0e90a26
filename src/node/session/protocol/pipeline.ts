/**
 * The extended-protocol framing of plans (executor.ts). The messages up to Sync form one batch. Outside a transaction
 * block, a batch is one implicit transaction.
 *
 * A batch is sent in *segments*, each of which ends with a Sync. If all statements are provably read-only, there is one
 * segment with the client's own bytes. Otherwise the agent prepends a BEGIN and ends the segment with its own Sync,
 * which portals survive inside a transaction. The outcome of the commit then determines the response to the client's
 * Sync. A statement that the session must handle itself ends a segment early.
 *
 * After an error, all messages up to the client's Sync are skipped, as the server would do (PostgreSQL manual,
 * "Extended Query").
 *
 * A pending conflict error is reported by the first message that executes something (`statementKindOf`).
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import { bindsNothing } from '../../../wire/pgwire/calls.ts'
import {
  bindComplete,
  close,
  commandComplete,
  noData,
  parse,
  readBind,
  readExecute,
  readParse,
  readTarget,
  type TextEncoding,
} from '../../../wire/pgwire/messages.ts'
import {
  conflictError,
  errorFrame,
  needsTransactionBlockError,
  noTransactionNotice,
  queryInBatchError,
} from './errors.ts'
import { BatchReader, batchBytesMax, batchTypes, collectBatch, statementKindOf, type Batch } from './batch.ts'
import { commitPlaceholder } from '../backend/agent-statements.ts'
import { withoutNotice, type RoundTripResult, type RoundTripOptions } from '../backend/channel.ts'
import type { Conflict } from '../../contract.ts'
import { CopyWatch } from './copy.ts'
import type { Core } from '../core.ts'
import {
  sendPlans,
  Execution,
  isOnlyLagging,
  reportPendingError,
  type Step,
  type Steps,
} from '../transaction/executor.ts'
import { LeftoverStatements } from './leftover-statements.ts'
import { waitForLockPosition } from '../transaction/locking-statements.ts'
import { recordPlanningEffects } from '../transaction/effects.ts'
import { statementOfPortal, withParameterTypes } from './bound-statement.ts'
import { decodeAndClassify } from './decode-sql.ts'
import { answered, runRequest, unanswered, type RequestResult } from '../transaction/retry.ts'
import { prepareWithPendingError, Segment } from './segment.ts'
import { rewriteNoticeOf, errorForClient, sendRewriteNotice, wantsNotices } from './response-rewriting.ts'
import type { ClassifiedStatement } from '../../statement/contract.ts'
import {
  involvesReadOnlySetting,
  isJournaled,
  ownCommitOf,
  planOf,
  type EndPlan,
  type Plan,
  type ProcedurePlan,
} from '../../statement/plan.ts'
import { sentText } from '../../statement/sent-text.ts'
import { TransactionAborted } from '../transaction/state.ts'
import type { ProcedureRunner } from '../procedures/runner.ts'

const type = batchTypes

/** Runs one batch, from its first message to the response to its Sync. */
export async function runPipeline(core: Core, first: ClientFrame, procedures: ProcedureRunner): Promise<void> {
  const batch = collectBatch(core, first)
  const unit = new BatchRequest(core, procedures, batch instanceof Promise ? await batch : batch)
  // If an abort arrived meanwhile, the batch's first executed statement must report it, not its first Parse.
  if (core.aborting) await core.aborted()
  await runRequest(core, () => unit.attempt())
  if (unit.leftovers.any) await unit.leftovers.closeUnacknowledged()
  core.names.settled()
  if (core.state === 'idle') core.names.transactionEnded()
}

class BatchRequest extends Execution {
  readonly #procedures: ProcedureRunner
  readonly #batch: Batch
  #segment = new Segment()
  /** The Execute message of the current plan. */
  #bytes: Buffer = nothing
  /** True if this attempt has sent a segment. */
  #sent = false
  /** True if a statement has run in the open implicit transaction. */
  #executed = false
  /** True if the current statement is the first in its implicit transaction. */
  #first = false
  /** True if the batch ended with a Query instead of a Sync. Its portals then need not survive the agent's Sync. */
  #queried = false
  readonly #reader: BatchReader
  #attempts = 0
  readonly leftovers: LeftoverStatements

  constructor(core: Core, procedures: ProcedureRunner, batch: Batch) {
    super(core, batch.complete && core.state === 'idle')
    this.#procedures = procedures
    this.#batch = batch
    this.#reader = new BatchReader(core)
    this.leftovers = new LeftoverStatements(core)
  }

  /** Makes one attempt at the whole batch. */
  async attempt(): Promise<RequestResult> {
    const { core } = this
    this.#attempts += 1
    let lost = true
    try {
      const result = await this.#run()
      lost = result.kind === 'conflict'
      return result.kind === 'conflict' && !this.#reader.hasSync ? await this.#report(result.conflict) : result
    } catch (thrown) {
      if (!(thrown instanceof TransactionAborted) || this.#reader.hasSync) throw thrown
      const conflict = await core.aborted()
      if (!conflict) throw thrown
      core.pendingConflict = undefined
      return await this.#report(conflict)
    } finally {
      core.ending.discardPipelinedCapture(lost)
    }
  }

  async #run(): Promise<RequestResult> {
    const { core } = this
    if (this.#attempts > 1) this.#segment = new Segment()
    this.#sent = false
    this.#executed = false
    this.#queried = false
    this.#reader.start(this.#batch)
    if (core.guardBroken) await core.restoreGuard()
    if (this.leftovers.any) await this.leftovers.closeAll()
    for (;;) {
      const next = this.#reader.next()
      const step = this.#frame(next instanceof Promise ? await next : next)
      const result = step && (await step)
      if (result) return result
    }
  }

  /** Reports a conflict to a client that is waiting in the middle of its batch, before it sends Sync. */
  #report(conflict: Conflict): Promise<RequestResult> {
    this.core.out.push(errorFrame(conflictError(conflict)))
    return this.skip()
  }

  /** Reports a pending conflict or failure if this message executes something. Returns a result if it did. */
  async #owing(frame: ClientFrame): Promise<Step> {
    const ran = statementKindOf(this.core, frame)
    if (ran === 'nothing' || (ran === 'setting' && isOnlyLagging(this.core))) return undefined
    // A ROLLBACK gets no error. Send the preceding Parse messages first, while they can still succeed.
    if (ran === 'rollback') return this.#segment.empty || !this.#segment.onlyPrepares ? undefined : this.#send(false)
    return (await reportPendingError(this.core, ran === 'commit' ? ran : undefined)) ? this.skip() : undefined
  }

  /** Handles one message. A defined result ends the batch. */
  #frame(frame: ClientFrame): Steps {
    if (this.core.pendingConflict ?? this.core.failure)
      return this.#owing(frame).then((answered) => answered ?? this.#message(frame))
    return this.#message(frame)
  }

  #message(frame: ClientFrame): Steps {
    const { bytes } = frame
    const segment = this.#segment
    switch (frame.type) {
      case type.parse:
        return this.#parse(bytes)
      case type.bind: {
        const { portal, statement } = readBind(bytes)
        const prepared = this.core.names.statement(statement)
        const declined = this.core.placement.declines([prepared])
        if (declined) return this.refuse(declined)
        for (const hook of this.core.hooks.onBind) hook(bytes)
        this.#analyzes(prepared)
        this.core.names.bind(portal, statementOfPortal(this.core, prepared))
        const bindsCommit =
          segment.empty &&
          portal === '' &&
          this.core.names.withoutParameters(statement)?.kind === 'commit' &&
          bindsNothing(bytes, 0)
        segment.usesPortal = true
        segment.push(bytes, { kind: 'bind' })
        if (bindsCommit) segment.knownResponses = [bindComplete]
        break
      }
      case type.describe: {
        const { kind, name } = readTarget(bytes)
        const known = segment.knownResponses
        if (kind === 'S') {
          const described = this.core.names.statement(name)
          const declined = this.core.placement.declines([described])
          if (declined) return this.refuse(declined)
          this.#analyzes(described)
        }
        segment.usesPortal ||= kind === 'P'
        segment.push(bytes)
        if (known && kind === 'P' && name === '') segment.knownResponses = [...known, noData]
        break
      }
      case type.close: {
        const { kind, name } = readTarget(bytes)
        segment.usesPortal ||= kind === 'P'
        segment.push(bytes, { kind: 'close', statementName: kind === 'S' ? name : undefined })
        break
      }
      case type.execute:
        return this.#execute(bytes)
      case type.flush:
        return this.flush()
      case type.sync:
        this.#reader.synced = true
        return this.#finish(bytes)
      case type.query:
        return this.#query(frame)
      default:
        // PostgreSQL also accepts a FunctionCall here. Clients do not send one, and its effect on a batch is unclear.
        throw new AllwriteError('protocol', `unexpected message type ${frame.type} in an extended query`)
    }
    if (segment.bytes > batchBytesMax && !this.#batch.complete) return this.#send(false)
    return undefined
  }

  /** Records that the server will analyze or plan the statement, which may take the snapshot and run user code. */
  #analyzes(statement: ClassifiedStatement | undefined): void {
    recordPlanningEffects(this.core, statement)
    this.#segment.analyzes(statement)
  }

  #parse(bytes: Buffer): Steps {
    const { core } = this
    const { name, sql, types } = readParse(bytes)
    const { text, statements } = decodeAndClassify(core, sql)
    const [only, second] = statements
    // The server rejects a Parse with several statements. Mark it invalid so that it never runs, whatever the server
    // responds.
    const classified: ClassifiedStatement = only && !second ? only : { kind: 'invalid', text, tag: '', offset: 0 }
    const declined = core.placement.declines([withParameterTypes(classified, types)])
    if (declined) return this.refuse(declined)
    const mayAsk = core.state !== 'failed' || core.pendingConflict !== undefined || core.failure !== undefined
    const refused = mayAsk && isRefusable(classified) ? planOf(classified) : undefined
    if (refused?.kind === 'refuse') return this.#refuseParse(refused.error)
    const parsed = (statement: ClassifiedStatement, sent: string): undefined => {
      const kept = withParameterTypes(statement.kind === 'begin' ? { ...statement, text: sent } : statement, types)
      core.names.parsing(name, kept, types)
      this.#analyzes(kept)
      const message = sent === text ? bytes : parseOf(name, sent, types, core.encoding)
      this.#segment.push(message, { kind: 'parse', name, statement: kept })
    }
    const asWritten = (statement: ClassifiedStatement) =>
      parsed(
        statement,
        statement.kind === 'commit' ? commitPlaceholder : sentText(statement, text, core.readOnlySetting.value),
      )
    if (classified.kind !== 'write' || classified.endsTransactions !== true) return asWritten(classified)
    // Only instrumented SQL may run outside the agent's transactions, however the procedures change later.
    const { endsTransactions: _, ...ordinary } = classified
    if (core.state === 'failed') return asWritten(ordinary)
    return this.#procedures.instrument(classified).then((instrumented) => {
      if (instrumented instanceof AllwriteError) return this.#refuseParse(instrumented)
      return instrumented === undefined ? asWritten(ordinary) : parsed(classified, instrumented)
    })
  }

  async #refuseParse(error: AllwriteError): Promise<RequestResult> {
    return (await reportPendingError(this.core, undefined)) ? this.skip() : this.refuse(error)
  }

  #execute(bytes: Buffer): Steps {
    const { core } = this
    // The guard may need restoring after a ROLLBACK in this same batch.
    if (core.guardBroken && core.state !== 'failed') return core.restoreGuard().then(() => this.#executeNow(bytes))
    return this.#executeNow(bytes)
  }

  #executeNow(bytes: Buffer): Steps {
    const { core } = this
    const plan = planOf(core.names.portal(readExecute(bytes)))
    // Each statement may need a different session_replication_role. Before a journaled one, the agent checks what the
    // earlier ones have written.
    if ((core.settings.mayBeReplica || isJournaled(plan)) && this.#segment.runs.length > 0)
      return this.#send(false).then((stop) => stop ?? this.#executeNow(bytes))
    this.#segment.usesPortal = true
    // The earlier messages share a transaction with this statement. On its own, the server would start that transaction
    // under the read-only guard.
    this.#segment.needsImplicit ||= actsOnTransaction(plan) && this.#segment.hasOtherStatementThan(plan)
    this.#bytes = bytes
    if (!plan.repeatable) this.#neverRepeat()
    this.#first = !this.#executed
    // After a statement that ends the implicit transaction, the next one starts a new one.
    this.#executed = plan.kind !== 'end' && plan.kind !== 'outside' && ownCommitOf(plan) !== 'atEnd'
    return this.execute(plan)
  }

  protected get inImplicit(): boolean {
    return this.core.state === 'implicit' || (this.core.state === 'idle' && this.#segment.needsImplicit)
  }

  protected get alone(): boolean {
    return this.#first
  }

  /**
   * Adds the plan's Execute to the segment. Sends the segment if the agent has work to do before the batch can
   * continue.
   */
  protected run(plan: Plan): Steps {
    const { core } = this
    const segment = this.#segment
    // The server skips the rest of the batch, unless this statement ends the transaction.
    if (core.state === 'failed') {
      segment.push(this.#bytes, { kind: 'execute', plan })
      return this.#send(false)
    }
    const needsBlock = plan.kind === 'run' && plan.needsBlock && this.#first && core.state !== 'explicit'
    if (needsBlock) return this.refuse(needsTransactionBlockError(plan.statement?.tag ?? ''))
    const rewriting = rewriteNoticeOf(core, plan)
    if (rewriting === undefined) return this.#add(plan)
    return wantsNotices(core).then((wanted) => {
      if (wanted) sendRewriteNotice(core, rewriting)
      return this.#add(plan)
    })
  }

  #add(plan: Plan): Steps {
    const segment = this.#segment
    segment.needsImplicit ||= plan.opensImplicit
    segment.execute(this.#bytes, plan)
    if (plan.kind === 'copy') return this.#send(false, new CopyWatch(this.core))
    if (ownCommitOf(plan)) {
      // The server must reject it after another statement. Otherwise, send it before a later one needs a transaction.
      segment.needsImplicit ||= !this.#first
      return this.#send(false)
    }
    if (plan.kind !== 'run' || plan.followUp === undefined) return undefined
    return this.#send(false).then((failed) => failed ?? this.followUp(plan))
  }

  protected runNow(plan: Plan): Promise<Step> {
    const sql = this.#replacementOf(plan)
    // The server warns if a failed transaction ends with a portal that has not run.
    if (sql !== undefined && this.core.state === 'failed')
      this.#segment.push(close('P', readExecute(this.#bytes), 'latin1'), { kind: 'hidden' })
    if (sql === undefined) this.#segment.execute(this.#bytes, plan)
    else this.#segment.executeInstead(sql, plan)
    return this.#send(false)
  }

  /** Returns the SQL that must run in place of the plan's portal, if any. */
  #replacementOf({ statement }: Plan): string | undefined {
    if (statement?.kind === 'commit') return statement.chain ? 'COMMIT AND CHAIN' : 'COMMIT'
    if (statement?.kind !== 'begin') return undefined
    // A BEGIN was prepared to start a transaction with the default access mode of that time, which may not apply now.
    const sql = sentText(statement, statement.text, this.defaultReadOnly)
    return sql === statement.text ? undefined : sql
  }

  protected flush(): Steps {
    return this.#segment.empty ? undefined : this.#send(false)
  }

  #neverRepeat(): void {
    this.repeatable = false
    // Without a possible retry, there is no reason to buffer rows.
    this.core.out.release()
  }

  /**
   * Sends the segment and waits for its response. If `last`, the segment ends with the client's own Sync, whose
   * ReadyForQuery is forwarded. Returns a result if the batch is over, for example because the segment failed and the
   * client has received the error.
   */
  async #send(last: boolean, copy?: CopyWatch, ends = false): Promise<Step> {
    const { core } = this
    const segment = this.#segment
    this.#segment = new Segment()
    if (core.pendingConflict && segment.onlyPrepares)
      return (await prepareWithPendingError(core, segment)) ? undefined : this.skip()
    // If the batch continues, its portals need a transaction that survives the agent's Sync.
    const opensImplicit =
      core.state === 'idle' &&
      (segment.needsImplicit || (!last && !this.#queried && segment.usesPortal && !segment.controls))
    let locks: (() => void) | undefined
    try {
      const sending = { opensImplicit, holds: this.repeatable && !this.#sent, goesOn: false }
      const answer = await sendPlans(core, segment.runs, sending, (locking) => {
        locks = locking
        this.#sent = true
        if (last) core.reportReadOnlySetting()
        const options: RoundTripOptions = {
          show: true,
          ready: last && !segment.runs.some(involvesReadOnlySetting),
          track: segment.track(core, locking),
          error: (fields, frame) => errorForClient(core, 0, fields, frame),
          // The client's BEGIN runs inside the agent's implicit transaction. Hide the resulting warning.
          ...(core.state === 'implicit' ? hidesBegin : {}),
        }
        const answer = this.#exchange(segment, options, segment.take(!last && !copy), copy)
        if (ends && this.repeatable && this.#attempts === 1) core.ending.pipelineCapture(segment.runs)
        return answer
      })
      if (!answer) return await this.skip()
      const failed = answer.error ? await this.failed(answer) : undefined
      if (!failed) core.followStatus(answer)
      // Wait only after following the status: an abort during the wait leaves a state that is newer than this answer.
      if (locks) await waitForLockPosition(core)
      if (failed || !last) return failed
      return answer.readyShown ? answered : unanswered
    } finally {
      this.leftovers.add(segment)
    }
  }

  #exchange(
    segment: Segment,
    options: RoundTripOptions,
    bytes: Buffer | readonly Buffer[],
    copy: CopyWatch | undefined,
  ): Promise<RoundTripResult> {
    const { core } = this
    if (segment.onlyPrepares) return core.prepare(bytes, options)
    if (!copy) return core.exchange(bytes, options)
    return copy.during(core.exchange(bytes, copy.options(options)), () => this.#reader.take())
  }

  /**
   * Handles a Query before the Sync, which JDBC's autosave sends after BEGIN. It becomes the next request. PostgreSQL
   * would continue an open implicit transaction in it.
   */
  async #query(frame: ClientFrame): Promise<RequestResult> {
    const { core } = this
    const opensImplicit = this.inImplicit
    this.#queried = true
    const failed = await this.flush()
    if (failed) return failed
    if (!opensImplicit) {
      core.input.putBack(frame)
      return answered
    }
    await core.rollbackImplicit()
    core.out.push(errorFrame(queryInBatchError()))
    return unanswered
  }

  /** Handles the client's Sync, which ends an implicit transaction. */
  async #finish(bytes: Buffer): Promise<RequestResult> {
    const { core } = this
    const segment = this.#segment
    if (this.inImplicit) {
      const failed = segment.empty ? undefined : await this.#send(false, undefined, true)
      if (failed) return failed
      const failure = await core.end(false, [])
      return failure ? this.failure(failure) : unanswered
    }
    if (segment.empty) return unanswered
    if (core.pendingConflict && segment.onlyPrepares) return (await this.#send(false)) ?? unanswered
    segment.push(bytes)
    return (await this.#send(true)) ?? answered
  }

  protected override async commit(chain: boolean): Promise<Step> {
    const { knownResponses } = this.#segment
    if (knownResponses) {
      this.core.out.postpone(knownResponses)
      this.#segment = new Segment()
      return super.commit(chain)
    }
    return (await this.#flushBeforeEnd()) ?? super.commit(chain)
  }

  async #flushBeforeEnd(): Promise<Step> {
    const alone = this.#segment.runs.length === 0
    try {
      return await this.flush()
    } catch (thrown) {
      // Only the COMMIT's own Parse and Bind were in flight. Let the COMMIT fail, which ends the transaction block.
      if (thrown instanceof TransactionAborted && alone) return undefined
      throw thrown
    }
  }

  protected override async leave(plan: EndPlan): Promise<Step> {
    // Send earlier statements first: their effect on the transaction determines how the rest is handled.
    const failed = this.#segment.runs.length > 0 ? await this.#send(false) : undefined
    return failed ?? super.leave(plan)
  }

  /**
   * Sends the "no transaction in progress" warning from the agent. The server cannot produce it, because the portal
   * ends with the transaction.
   */
  protected async endImplicit({ statement: { kind, chain } }: EndPlan): Promise<Step> {
    const { core } = this
    const tag = kind === 'commit' ? 'COMMIT' : 'ROLLBACK'
    if (chain) return this.refuse(needsTransactionBlockError(`${tag} AND CHAIN`))
    const failed = await (kind === 'commit' ? this.#flushBeforeEnd() : this.flush())
    if (failed) return failed
    if (kind === 'commit') {
      const failure = await core.end()
      if (failure) return this.failure(failure)
    } else await core.rollbackImplicit()
    core.out.push(noTransactionNotice())
    core.out.push(commandComplete(tag))
    core.channel.undefer()
    return undefined
  }

  protected async procedure(plan: ProcedurePlan): Promise<Step> {
    // The called procedure may have changed since the statement was prepared. If so, its instrumented copy is
    // recreated.
    const renewed = await this.#procedures.instrument(plan.statement, true)
    if (renewed instanceof AllwriteError) return this.refuse(renewed)
    const segment = this.#segment
    this.#segment = new Segment()
    this.#executed = false
    const batch = { segment, execute: this.#bytes, plan, mayHold: this.repeatable }
    const result = await this.#procedures.runBatch(batch)
    this.leftovers.add(segment)
    if (!result) this.#neverRepeat()
    return result?.kind === 'done' ? this.skip() : result
  }

  protected prove(plan: Plan): Steps {
    if (this.core.state === 'failed') return this.run(plan)
    return this.refuse(new AllwriteError('unsupported', 'cluster could not parse this statement'))
  }

  protected skip(): Promise<RequestResult> {
    return this.#reader.skip().then(() => unanswered)
  }
}

const nothing = Buffer.alloc(0)

/** Returns a Parse message for different SQL, with the client's statement name and parameter types. */
function parseOf(name: string, sql: string, types: Buffer, encoding: TextEncoding): Buffer {
  const head = parse('', sql, types, encoding)
  const whole = Buffer.concat([head.subarray(0, 5), Buffer.from(name, 'latin1'), head.subarray(5)])
  whole.writeUInt32BE(whole.length - 1, 1)
  return whole
}

/** Returns true if the statement's plan may be a rejection. */
const isRefusable = ({ kind }: ClassifiedStatement): boolean => kind === 'refused' || kind === 'guard_setting'

/** Returns true if the statement begins or ends a transaction, or sets or shows its access mode. */
const actsOnTransaction = ({ kind, statement, readOnlyEffect }: Plan): boolean =>
  kind === 'begin' ||
  kind === 'end' ||
  (statement?.kind === 'setting' && statement.modes?.readOnly !== undefined) ||
  (readOnlyEffect?.kind === 'show' && !readOnlyEffect.always)

const hidesBegin = { notice: withoutNotice('25001') }
