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
  noData,
  parse,
  readBind,
  readExecute,
  readParse,
  readTarget,
  sync,
} from '../../../wire/pgwire/messages.ts'
import { conflictError, encodingChangedError, errorFrame } from '../protocol/errors.ts'
import {
  BatchReader,
  batchBytesMax,
  batchTypes,
  collectBatch,
  statementKindOf,
  type Batch,
} from '../transaction/batch.ts'
import { commitPlaceholder } from '../backend/agent-statements.ts'
import { hiddenRoundTrip, withoutNotice, type RoundTripResult, type RoundTripOptions } from '../backend/channel.ts'
import type { Conflict } from '../../contract.ts'
import { CopyWatch } from '../transaction/copy.ts'
import type { Core } from '../core/core.ts'
import {
  sendPlans,
  Execution,
  isOnlyLagging,
  reportPendingError,
  type Step,
  type Steps,
} from '../transaction/executor.ts'
import { recordPlanningEffects } from '../transaction/effects.ts'
import { statementOfPortal, withParameterTypes } from '../core/bound-statement.ts'
import { decodeAndClassify, dependsOnSettings, isEncodable } from '../core/decode-sql.ts'
import { classifyAhead } from './long-sql.ts'
import { runRequest, done, type RequestResult } from '../transaction/retry.ts'
import type { UnnamedStatement } from '../protocol/names.ts'
import { Segment, type ParsedNames } from '../transaction/segment.ts'
import { errorForClient } from '../transaction/response-rewriting.ts'
import type { ClassifiedStatement } from '../../statement/contract.ts'
import { isJournaled, ownCommitOf, planOf, type EndPlan, type Plan, type ProcedurePlan } from '../../statement/plan.ts'
import { sentText } from '../../statement/sent-text.ts'
import { TransactionAborted } from '../core/state.ts'
import type { ProcedureRunner } from '../procedures/runner.ts'
import { forbidsBlock, ineffectiveCommandOf } from '../core/implicit.ts'
import { Commit } from '../transaction/commit.ts'

const type = batchTypes

/** The number of requests after a conflict that do not pipeline the capture call. Contended rows stay contended for a while. */
const unpipelinedRequests = 64

/** Runs one batch, from its first message to the response to its Sync. */
export async function runPipeline(core: Core, first: ClientFrame, procedures: ProcedureRunner): Promise<void> {
  const batch = collectBatch(core, first)
  const request = new BatchRequest(core, procedures, batch instanceof Promise ? await batch : batch)
  // If an abort arrived meanwhile, the batch's first executed statement must report it, not its first Parse.
  if (core.aborting && !core.hasLostImplicit) await core.aborted()
  await runRequest(core, () => request.attempt())
  // If an abort has withheld a ParseComplete, the client will use that name again.
  const closing = request.closeStatements('unacknowledged')
  if (closing) await core.raw(closing, hiddenRoundTrip)
  core.names.settled()
  if (core.state === 'idle') core.names.transactionEnded()
}

class BatchRequest extends Execution {
  readonly #procedures: ProcedureRunner
  readonly #batch: Batch
  readonly #parsed: ParsedNames = new Map()
  #segment = new Segment(this.#parsed)
  /** The Execute message of the current plan. */
  #bytes: Buffer = nothing
  /** True if this attempt has sent a segment. */
  #sent = false
  readonly #reader: BatchReader
  #attempts = 0
  /** Whether the batch has first used the unnamed statement of an earlier request, or replaced it. */
  #unnamed: 'used' | 'replaced' | undefined
  /** The client's unnamed statement before the batch. */
  readonly #unnamedBefore: UnnamedStatement | undefined
  /** Set if the capture call may have been sent with the last segment. */
  #commit: Commit | undefined

  constructor(core: Core, procedures: ProcedureRunner, batch: Batch) {
    super(core, batch.complete)
    this.#procedures = procedures
    this.#batch = batch
    this.#unnamedBefore = core.names.unnamed
    this.#reader = new BatchReader(core)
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
      core.work.pendingConflict = undefined
      return await this.#report(conflict)
    } finally {
      this.#commit?.close()
      this.#commit = undefined
      if (lost) core.unpipelinedRequests = unpipelinedRequests
    }
  }

  async #run(): Promise<RequestResult> {
    const { core } = this
    if (this.#attempts > 1) this.#segment = new Segment(this.#parsed)
    this.#sent = false
    this.#reader.start(this.#batch)
    // A retry discards the responses of the previous attempt.
    if (core.names.unnamed !== this.#unnamedBefore) core.names.deferUnnamed(this.#unnamedBefore)
    // Prepared statements survive a rollback, so a retry would find their names taken.
    const closing = this.closeStatements('all')
    if (closing) await core.exchange(closing, hiddenRoundTrip)
    for (;;) {
      const next = this.#reader.next()
      const frame = next instanceof Promise ? await next : next
      this.#reader.synced = frame.type === type.sync
      // No response is outstanding, so the error of an abort must wait for the next message.
      if (frame.type === type.flush && this.#segment.empty) {
        core.out.flush()
        continue
      }
      const classifying = classifyAhead(core, frame)
      if (classifying) await classifying
      if (core.needsSafeguards) await core.restoreSafeguards()
      const catchingUp = readsData(frame) && core.beforeStatement()
      if (catchingUp) await catchingUp
      // A Query must receive such an error itself, because its client waits for ReadyForQuery.
      if (core.hasLostImplicit && frame.type !== type.query && frame.type !== type.call) throw new TransactionAborted()
      const step = this.#frame(frame)
      const result = step && (await step)
      if (result) return result
      const isFull = this.#segment.bytes > batchBytesMax && !this.#batch.complete
      const stop = isFull && (await this.flush())
      if (stop) return stop
    }
  }

  /** Forgets named statements that the batch has prepared, and returns the messages that close them. */
  closeStatements(which: 'all' | 'unacknowledged'): Buffer[] | undefined {
    if (this.#parsed.size === 0) return undefined
    const names = [...this.#parsed.keys()].filter((name) => which === 'all' || !this.#parsed.get(name))
    this.#parsed.clear()
    for (const name of names) this.core.names.forget(name)
    return names.length === 0 ? undefined : [...names.map((name) => close('S', name, 'latin1')), sync]
  }

  /** Reports a conflict to a client that is waiting in the middle of its batch, before it sends Sync. */
  #report(conflict: Conflict): Promise<RequestResult> {
    this.core.out.push(errorFrame(conflictError(conflict, this.core.request.procedureCommits)))
    return this.skip()
  }

  /** Reports a pending conflict or failure if this message executes something. Returns a result if it did. */
  async #reportPending(frame: ClientFrame): Promise<Step> {
    const ran = statementKindOf(this.core, frame)
    if (ran === 'nothing' || (ran === 'setting' && isOnlyLagging(this.core))) return undefined
    // A ROLLBACK gets no error. Send the preceding Parse messages first, while they can still succeed.
    if (ran === 'rollback') return this.#segment.empty || !this.#segment.onlyPrepares ? undefined : this.#send()
    return (await reportPendingError(this.core, ran === 'commit' ? ran : undefined)) ? this.skip() : undefined
  }

  /** Handles one message. A defined result ends the batch. */
  #frame(frame: ClientFrame): Steps {
    if (this.core.work.pendingConflict ?? this.core.request.failure)
      return this.#reportPending(frame).then((stop) => stop ?? this.#message(frame))
    return this.#message(frame)
  }

  #message(frame: ClientFrame): Steps {
    const { bytes } = frame
    const segment = this.#segment
    switch (frame.type) {
      case type.parse:
        return this.#parse(bytes)
      case type.bind:
        return this.#bind(bytes)
      case type.describe:
        return this.#describe(bytes)
      case type.close: {
        const { kind, name } = readTarget(bytes)
        segment.usesPortal ||= kind === 'P'
        if (kind === 'S' && name === '') this.#replaceUnnamed()
        segment.push(bytes, { kind: 'close', name: kind === 'S' ? name : undefined })
        return undefined
      }
      case type.execute:
        return this.#execute(bytes)
      case type.flush:
        return this.#clientFlush()
      case type.sync:
        return this.#finish()
      case type.query:
      case type.call:
        return this.#query(frame)
      case type.copyData:
      case type.copyDone:
      case type.copyFail:
        return undefined
      default:
        throw new AllwriteError('protocol', `unexpected message type ${frame.type} in an extended query`)
    }
  }

  #bind(bytes: Buffer): Steps {
    const { core } = this
    const segment = this.#segment
    const { portal, statement } = readBind(bytes)
    const prepared = core.names.statement(statement)
    const declined = core.placement.declines([prepared])
    if (declined) return this.refuse(declined)
    if (statement === '') this.#useUnnamed()
    for (const hook of core.hooks.onBind) hook(bytes)
    const isFirst = core.state === 'idle' && core.implicit.block === 'none' && !core.implicit.hasPortal
    this.#analyzes(prepared, 'bind')
    core.names.bind(portal, statementOfPortal(core, prepared, bytes))
    const bindsCommit =
      core.state === 'explicit' &&
      segment.empty &&
      portal === '' &&
      core.names.withoutParameters(statement)?.kind === 'commit' &&
      bindsNothing(bytes, 0)
    segment.usesPortal = true
    segment.push(bytes, { kind: 'bind' })
    if (bindsCommit) segment.knownResponses = [bindComplete]
    if (isFirst && !this.#batch.complete && (prepared?.kind === 'empty' || forbidsBlock(planOf(prepared))))
      segment.repeatableBind = bytes
    return undefined
  }

  #describe(bytes: Buffer): Steps {
    const segment = this.#segment
    const { kind, name } = readTarget(bytes)
    const known = segment.knownResponses
    if (kind === 'S') {
      const described = this.core.names.statement(name)
      const declined = this.core.placement.declines([described])
      if (declined) return this.refuse(declined)
      if (name === '') this.#useUnnamed()
      this.#analyzes(described)
    }
    segment.usesPortal ||= kind === 'P'
    segment.push(bytes, { kind: 'describe' })
    if (known && kind === 'P' && name === '') segment.knownResponses = [...known, noData]
    return undefined
  }

  /** Ensures that the backend has the client's unnamed statement before the next message, or none if the client has none. */
  #useUnnamed(): void {
    const { names } = this.core
    this.#unnamed ??= 'used'
    if (this.#segment.replacesUnnamed) return
    const { unnamed } = names
    if (unnamed === undefined) return this.#segment.push(close('S', ''), { kind: 'close', isHidden: true })
    if (!names.isUnnamedDeferred) return
    names.unnamedLive = true
    this.#segment.push(unnamed.message, { kind: 'parse', name: '', unnamed, isHidden: true })
  }

  #replaceUnnamed(): void {
    // A retry would bind the new statement in place of the earlier one.
    if (this.#unnamed === 'used') this.#neverRepeat()
    this.#unnamed = 'replaced'
  }

  /** Records that the server will analyze or plan the statement, which may take the snapshot and run user code. */
  #analyzes(statement: ClassifiedStatement | undefined, kind: 'analyze' | 'bind' = 'analyze'): void {
    recordPlanningEffects(this.core, statement)
    this.core.step({ kind, statement })
  }

  #parse(bytes: Buffer): Steps {
    const { core } = this
    const { name, sql, types } = readParse(bytes)
    // The server reports a changed setting only at the end of a round trip.
    if (this.#segment.mayChangeSettings && dependsOnSettings(sql))
      return Promise.resolve(this.flush()).then((stop) => stop ?? this.#parse(bytes))
    const { text, statements } = decodeAndClassify(core, sql)
    const [only, second] = statements
    // The server rejects a Parse with several statements. Mark it invalid so that it never runs, whatever the server
    // responds.
    const classified: ClassifiedStatement = only && !second ? only : { kind: 'invalid', text, tag: '', offset: 0 }
    const declined = core.placement.declines([withParameterTypes(classified, types)])
    if (declined) return this.refuse(declined)
    const mayAsk =
      core.state !== 'failed' || core.work.pendingConflict !== undefined || core.request.failure !== undefined
    const refused = mayAsk && classified.kind === 'refused' ? planOf(classified) : undefined
    if (refused?.kind === 'refuse') return this.#refuseParse(name, refused.error)
    const parsed = (statement: ClassifiedStatement, sent: string): undefined => {
      const kept = withParameterTypes(statement.kind === 'begin' ? { ...statement, text: sent } : statement, types)
      if (name === '') {
        this.#replaceUnnamed()
        this.#segment.beforeUnnamedParse(core)
      }
      core.names.parsing(name, kept, types, !core.work.code && !core.work.hasSetParseSetting)
      this.#analyzes(kept)
      const message =
        sent === text ? bytes : parse(name, Buffer.from(sent, core.encoding).toString('latin1'), types, 'latin1')
      const unnamed = name === '' ? { statement: kept, message, types } : undefined
      this.#segment.push(message, { kind: 'parse', name, statement: kept, unnamed })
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
    if (this.#hasUnsentStatements) return Promise.resolve(this.flush()).then((stop) => stop ?? this.#parse(bytes))
    return this.#procedures.instrument(classified).then((instrumented) => {
      if (instrumented instanceof AllwriteError) return this.#refuseParse(name, instrumented)
      if (instrumented === undefined) return asWritten(ordinary)
      return parsed({ ...classified, instrumentedAs: instrumented }, instrumented)
    })
  }

  /** An empty statement does not count: it has no effect, and starts no transaction that would keep later portals. */
  get #hasUnsentStatements(): boolean {
    return this.#segment.runs.some(({ statement }) => statement?.kind !== 'empty')
  }

  async #refuseParse(name: string, error: AllwriteError): Promise<RequestResult> {
    const stop = await this.flush()
    if (stop) return stop
    if (name === '') this.core.names.forget(name)
    return (await reportPendingError(this.core, undefined)) ? this.skip() : this.refuse(error)
  }

  #execute(bytes: Buffer): Steps {
    const { core } = this
    const segment = this.#segment
    const plan = planOf(core.names.portal(readExecute(bytes)))
    // Each statement may need a different session_replication_role. Before a journaled one, the agent checks what the
    // earlier ones have written. The locks of DDL must not precede a statement that fails or sets lock_timeout.
    if (
      segment.runs.length > 0 &&
      (core.settings.mayBeReplica ||
        segment.runs.at(-1)?.changes?.replicaRole === true ||
        isJournaled(plan) ||
        segment.excludes(plan) ||
        core.ddlReservation.isNeededFor([plan]))
    )
      return Promise.resolve(this.flush()).then((stop) => stop ?? this.#execute(bytes))
    const usesText = isJournaled(plan) || plan.kind === 'outside' || plan.kind === 'procedure'
    if (usesText && plan.statement && !isEncodable(core, plan.statement)) return this.refuse(encodingChangedError())
    this.#bytes = bytes
    if (!plan.repeatable) this.#neverRepeat()
    const executed = (stop: Step): Step => {
      // A command that has not committed internally commits at its end.
      const hasEnded = plan.kind === 'outside' && core.request.hasSkippedCommand
      if (!stop) core.step(hasEnded ? { kind: 'end' } : { kind: 'executed', plan })
      return stop
    }
    const step = this.execute(plan)
    return step instanceof Promise ? step.then(executed) : executed(step)
  }

  /**
   * Adds the plan's Execute to the segment. Sends the segment if the agent has work to do before the batch can
   * continue.
   */
  protected run(plan: Plan, notice?: Buffer): Steps {
    const { core } = this
    // The server skips the rest of the batch, unless this statement ends the transaction.
    if (core.state === 'failed') {
      this.#segment.usesPortal = true
      // Of these statements, only ROLLBACK TO can succeed, so only its effects are recorded.
      if (plan.statement?.kind === 'rollback_to') this.#segment.execute(this.#bytes, plan)
      else this.#segment.push(this.#bytes, { kind: 'execute', plan })
      return this.#send()
    }
    if (plan.kind === 'procedure') return this.#runInTransaction(plan)
    this.#segment.execute(this.#bytes, plan, {
      notice,
      ineffective: this.hidesWarnings ? undefined : ineffectiveCommandOf(core.implicit, plan),
    })
    if (plan.kind === 'copy') return this.#send(new CopyWatch(core))
    // Send it before a later statement needs a transaction.
    if (ownCommitOf(plan)) return this.#send()
    if (!this.hasFollowUp(plan)) return undefined
    return this.#send().then((failed) => failed ?? this.followUp(plan))
  }

  /** Runs a procedure that cannot commit here. Its prepared statement still calls the copies, which must be current. */
  async #runInTransaction(plan: ProcedurePlan): Promise<Step> {
    const stop = this.#hasUnsentStatements ? await this.flush() : undefined
    if (stop) return stop
    const renewed = await this.#procedures.instrument(plan.statement, true)
    if (renewed instanceof AllwriteError) return this.refuse(renewed)
    this.#segment.execute(this.#bytes, plan)
    return undefined
  }

  protected runNow(plan: Plan): Promise<Step> {
    const sql = this.#replacementOf(plan)
    // The server warns if a failed transaction ends with a portal that has not run.
    if (sql !== undefined && this.core.state === 'failed')
      this.#segment.push(close('P', readExecute(this.#bytes), 'latin1'), { kind: 'close', isHidden: true })
    if (sql === undefined) this.#segment.execute(this.#bytes, plan)
    else this.#segment.executeOwn(sql, plan)
    return this.#send()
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
    if (this.#segment.empty) return undefined
    this.core.step({ kind: 'flush' })
    return this.#send()
  }

  /** A portal survives the agent's Sync only in a transaction block. If its statement cannot run in one, it is bound again. */
  async #clientFlush(): Promise<Step> {
    const { repeatableBind } = this.#segment
    const stop = await (repeatableBind ? this.#send() : this.flush())
    if (repeatableBind) {
      this.#segment.push(repeatableBind, { kind: 'bind', isHidden: true })
      this.#segment.usesPortal = true
      this.#segment.repeatableBind = repeatableBind
    }
    this.core.out.flush()
    return stop
  }

  #neverRepeat(): void {
    this.repeatable = false
    // Without a possible retry, there is no reason to buffer rows.
    this.core.out.release()
  }

  /**
   * Sends the segment and waits for its response. Returns a result if the batch is over, for example because the segment
   * failed and the client has received the error.
   */
  async #send(copy?: CopyWatch): Promise<Step> {
    const { core } = this
    const segment = this.#segment
    this.#segment = new Segment(this.#parsed)
    if (core.work.pendingConflict && segment.onlyPrepares) {
      const options = { show: true, track: segment.track(core), error: () => undefined }
      if (!(await core.prepare(segment.take(true), options)).error) return undefined
      // The abort may have caused the error, so the client receives the conflict instead.
      await reportPendingError(core, undefined)
      return this.skip()
    }
    const sending = { holds: this.repeatable && !this.#sent, hasMore: false }
    const answer = await sendPlans(core, segment.runs, sending, (locking) => {
      this.#sent = true
      const options: RoundTripOptions = {
        show: true,
        track: segment.track(core, locking),
        error: (fields, frame) => errorForClient(core, 0, fields, frame),
        // The client's BEGIN runs inside the agent's implicit transaction. Hide the resulting warning.
        ...(core.state === 'implicit' ? hidesBegin : {}),
      }
      const answer = this.#exchange(segment, options, segment.take(!copy), copy)
      const precedesCommit = this.#reader.synced && core.state === 'implicit'
      if (precedesCommit && this.repeatable && this.#attempts === 1) {
        if (core.unpipelinedRequests > 0) core.unpipelinedRequests--
        else (this.#commit = new Commit(core)).pipelineCapture(segment.runs)
      }
      return answer
    })
    if (!answer) return await this.skip()
    if (answer.error) return await this.failed(answer)
    core.followStatus(answer)
    return undefined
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

  /** Handles a Query or FunctionCall before the Sync, as JDBC's autosave sends it. It becomes the next request. */
  async #query(frame: ClientFrame): Promise<RequestResult> {
    const { core } = this
    core.step({ kind: 'query', hasSeveral: false })
    const stop = this.#segment.empty ? undefined : await this.#send()
    if (stop) return stop
    if (!core.inImplicit && core.implicit.block === 'none') core.step({ kind: 'end' })
    core.input.putBack(frame)
    core.request.isInterrupted = true
    return { kind: 'done', staysOpen: true }
  }

  /** Handles the client's Sync, which ends an implicit transaction. */
  async #finish(): Promise<RequestResult> {
    const stop = this.#segment.empty ? undefined : await this.#send()
    if (stop || !this.core.inImplicit) return stop ?? done
    const failure = await (this.#commit ?? this.core).end(false, [])
    return failure ? this.failure(failure) : done
  }

  protected override flushBeforeCommit(): Steps {
    const { knownResponses } = this.#segment
    if (!knownResponses) return this.#flushUnlessAborted()
    this.core.out.postpone(knownResponses)
    this.#segment = new Segment(this.#parsed)
    return undefined
  }

  async #flushUnlessAborted(): Promise<Step> {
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
    const failed = this.#hasUnsentStatements ? await this.#send() : undefined
    return failed ?? super.leave(plan)
  }

  protected async procedure(plan: ProcedurePlan): Promise<Step> {
    // The called procedure may have changed since the statement was prepared. If so, its instrumented copy is
    // recreated.
    const renewed = await this.#procedures.instrument(plan.statement, true)
    if (renewed instanceof AllwriteError) return this.refuse(renewed)
    const stop = await this.prepareProcedure(plan)
    if (stop) return stop
    const segment = this.#segment
    this.#segment = new Segment(this.#parsed)
    const batch = { segment, execute: this.#bytes, plan, mayHold: this.repeatable, staysOpen: !this.#reader.isAtSync }
    const result = await this.#procedures.runBatch(batch)
    if (!result) this.#neverRepeat()
    if (!batch.staysOpen) this.core.step({ kind: 'end' })
    return result?.kind === 'done' ? this.skip() : result
  }

  protected reportSyntaxError(plan: Plan): Steps {
    if (this.core.state === 'failed') return this.run(plan)
    return this.refuse(new AllwriteError('unsupported', 'cluster could not parse this statement'))
  }

  protected skip(): Promise<RequestResult> {
    return this.#reader.skip().then(() => done)
  }
}

const readsData = ({ type: kind }: ClientFrame): boolean =>
  kind === type.parse || kind === type.bind || kind === type.describe || kind === type.execute

const nothing = Buffer.alloc(0)

const hidesBegin = { notice: withoutNotice('25001') }
