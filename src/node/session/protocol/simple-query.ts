/**
 * The simple-protocol framing of plans (executor.ts): one Query message, one or more statements, one ReadyForQuery.
 *
 * PostgreSQL runs the statements of one Query as one implicit transaction, delimited by any BEGIN, COMMIT or ROLLBACK
 * among them (PostgreSQL manual, "Multiple Statements in a Simple Query"). Here the agent opens that transaction and
 * sends each statement separately, so that no unclassified statement can run.
 *
 * @module
 */
import { AllwriteError, assert } from '../../../core/errors.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import { backendType } from '../../../wire/pgwire/frames.ts'
import { parse, query, readQuery, sync } from '../../../wire/pgwire/messages.ts'
import { withoutNotice, type RoundTripResult, type RoundTripOptions } from '../backend/channel.ts'
import { firstResult } from '../../util/hooks.ts'
import { runBulkLoad } from './bulk-load.ts'
import { errorFrame } from './errors.ts'
import { runCopy } from './copy.ts'
import type { Core } from '../core.ts'
import {
  sendPlans,
  Execution,
  isOnlyLagging,
  reportPendingError,
  type Step,
  type Steps,
} from '../transaction/executor.ts'
import { waitForLockPosition } from '../transaction/locking-statements.ts'
import { recordEffects, recordSuccess } from '../transaction/effects.ts'
import { decodeAndClassify } from './decode-sql.ts'
import { answered, runRequest, unanswered, requestBytesMax, type RequestResult } from '../transaction/retry.ts'
import {
  errorForClient,
  rewriteResponse,
  rewritesResponse,
  rewriteNoticeOf,
  sendRewriteNotice,
  wantsNotices,
} from './response-rewriting.ts'
import type { SessionBatching } from '../batching/session.ts'
import { exchangeSingle } from '../backend/single-statement.ts'
import type { ClassifiedStatement } from '../../statement/contract.ts'
import { involvesReadOnlySetting, planOf, type EndPlan, type Plan, type ProcedurePlan } from '../../statement/plan.ts'
import { isPoolQuery } from '../../statement/read-only-proof.ts'
import { sentText } from '../../statement/sent-text.ts'
import type { ProcedureRunner } from '../procedures/runner.ts'

/** Runs one Query, up to its ReadyForQuery. */
export async function runSimpleQuery(
  core: Core,
  frame: ClientFrame,
  shared: SessionBatching,
  procedures: ProcedureRunner,
): Promise<void> {
  const sql = readQuery(frame.bytes)
  const { text, statements } = decodeAndClassify(core, sql)
  const declined = core.placement.declines(statements)
  if (declined) {
    core.out.push(errorFrame(declined))
    return runRequest(core, () => core.failClient().then(() => unanswered))
  }
  core.names.queried()
  const [only] = statements
  if (only?.kind === 'write' && only.sharedTargets && statements.length === 1 && (await shared.query(only, sql)))
    return core.ready()
  const unit = new QueryRequest(core, procedures, frame, text, statements)
  return runRequest(core, () => unit.attempt())
}

type Changeable<Type> = { -readonly [Field in keyof Type]: Type[Field] }

class QueryRequest extends Execution {
  readonly #procedures: ProcedureRunner
  readonly #frame: ClientFrame
  readonly #whole: string
  readonly #plans: readonly Plan[]
  /** The index of the running plan. */
  #index = 0
  /** The last statement's CommandComplete, withheld until the outcome is known. */
  #complete: Buffer | undefined

  constructor(
    core: Core,
    procedures: ProcedureRunner,
    frame: ClientFrame,
    whole: string,
    statements: readonly ClassifiedStatement[],
  ) {
    const plans = statements.map(planOf)
    super(core, core.state === 'idle' && frame.bytes.length <= requestBytesMax && plans.every(isRepeatable))
    this.#procedures = procedures
    this.#frame = frame
    this.#whole = whole
    this.#plans = plans
  }

  /** Makes one attempt at the whole Query. */
  async attempt(): Promise<RequestResult> {
    const { core } = this
    this.#complete = undefined
    if (isOnlyLagging(core) && this.#plans.every(readsNoData)) core.failure = undefined
    if ((core.pendingConflict ?? core.failure) && (await reportPendingError(core, ends(this.#plans[0]))))
      return unanswered
    for (this.#index = 0; this.#index < this.#plans.length; this.#index++) {
      const plan = this.#plans[this.#index]
      assert(plan, 'the index must refer to a plan of this request')
      if (core.guardBroken) await core.restoreGuard()
      const step = this.execute(plan)
      const stop = step && (await step)
      if (stop) return stop
    }
    if (core.state === 'implicit') {
      const failure = await core.end(false, this.#complete ? [this.#complete] : [])
      if (failure) return this.failure(failure)
    }
    if (this.#complete) core.out.push(this.#complete)
    return unanswered
  }

  protected get inImplicit(): boolean {
    return this.core.state === 'implicit'
  }

  protected get alone(): boolean {
    return this.#plans.length === 1
  }

  protected flush(): undefined {
    return undefined
  }

  protected skip(): RequestResult {
    return unanswered
  }

  protected runNow(plan: Plan): Promise<Step> {
    return this.run(plan)
  }

  /**
   * Sends a statement, in an implicit transaction if it needs one. If the agent has nothing to add, the server's
   * response completes the request.
   */
  protected async run(plan: Plan): Promise<Step> {
    const { core, alone } = this
    const opensImplicit = core.state === 'idle' && this.#needsImplicit(plan)
    const last = this.#index === this.#plans.length - 1
    const followUp = plan.kind === 'run' && plan.followUp !== undefined && core.state !== 'failed'
    const ready = alone && !opensImplicit && !followUp && answersItself(plan)
    const notice = rewriteNoticeOf(core, plan)
    const rewriting = notice !== undefined && (await wantsNotices(core)) ? notice : undefined
    let locks: (() => void) | undefined
    const sending = {
      opensImplicit,
      holds: this.repeatable,
      goesOn: !alone,
      ...(opensImplicit ? { wrapped: this.#plans } : {}),
    }
    const answer = await sendPlans(core, [plan], sending, (locking) => {
      locks = locking
      if (rewriting !== undefined) sendRewriteNotice(core, rewriting)
      if (ready) core.reportReadOnlySetting()
      return this.#exchange(plan, ready, followUp || (last && core.state === 'implicit'), locking)
    })
    if (!answer) return unanswered
    const step = answer.error ? this.failed(answer) : this.#succeeded(plan, answer, last)
    const stop = step && (await step)
    // Wait only after following the status: an abort during the wait leaves a state that is newer than this answer.
    if (locks) await waitForLockPosition(core)
    return stop
  }

  #succeeded(plan: Plan, answer: RoundTripResult, last: boolean): Steps {
    const { core } = this
    recordSuccess(core, plan)
    core.followStatus(answer)
    if (answer.readyShown) return answered
    const complete = (): undefined => {
      if (last && core.state === 'implicit') this.#complete = answer.complete
      else if (answer.complete) core.out.push(answer.complete)
    }
    if (plan.kind !== 'run' || !plan.followUp || core.state === 'failed') return complete()
    return this.followUp(plan).then((stop) => stop ?? complete())
  }

  #exchange(
    plan: Plan,
    ready: boolean,
    keepComplete: boolean,
    locking: (() => void) | undefined,
  ): Promise<RoundTripResult> {
    const { core, alone } = this
    const { statement } = plan
    assert(statement, 'the plan must have a classified statement')
    const text = sentText(statement, this.#textOf(statement), this.defaultReadOnly)
    const asItCame = alone && text === this.#whole
    const bytes = asItCame ? this.#frame.bytes : query(text, core.encoding)
    const offset = asItCame ? 0 : statement.offset
    const options: Changeable<RoundTripOptions> = {
      show: true,
      ready,
      keepComplete,
      error: (fields, frame) => errorForClient(core, offset, fields, frame),
    }
    // The server is already in the agent's transaction, but for the client this is the first BEGIN. Hide the warning.
    if (plan.kind === 'begin' && core.state === 'implicit') options.notice = withoutNotice('25001')
    const shows = rewritesResponse(plan)
    if (shows || locking)
      options.track = (kind) => {
        if (kind === backendType.row || kind === backendType.complete) locking?.()
        return shows ? rewriteResponse(core, plan, kind) : undefined
      }
    const load = firstResult(core.hooks.planLoad, statement)
    if (load) return runBulkLoad(core, bytes, options, load)
    if (plan.kind === 'copy') return runCopy(core, bytes, options, (watch) => watch.relay())
    return exchangeSingle(core, bytes, options)
  }

  #textOf(statement: ClassifiedStatement): string {
    return this.alone ? this.#whole : statement.text
  }

  /**
   * Returns true if the statements from here to the next BEGIN, COMMIT or ROLLBACK need an implicit transaction.
   * PostgreSQL runs the statements of one Query as a transaction, so their settings are rolled back together and SET
   * TRANSACTION applies to it.
   */
  #needsImplicit(first: Plan): boolean {
    if (this.alone)
      return (
        first.opensImplicit && !ends(first) && first.kind !== 'begin' && !(first.kind === 'run' && first.needsBlock)
      )
    let onlyReads = true
    for (let index = this.#index; index < this.#plans.length; index++) {
      const plan = this.#plans[index]
      // A BEGIN adopts the earlier statements' transaction, including its snapshot.
      if (plan?.kind === 'begin') return index > this.#index
      if (!plan || plan.kind === 'end') break
      if (plan.opensImplicit) return true
      onlyReads &&= plan.statement?.kind === 'readOnly' || plan.statement?.kind === 'empty'
    }
    return !onlyReads
  }

  protected async endImplicit(plan: EndPlan): Promise<Step> {
    const { core } = this
    const { kind, chain } = plan.statement
    // PostgreSQL also ends the implicit transaction, with a warning. AND CHAIN is an error in it.
    if (kind === 'commit' && !chain) {
      const failure = await core.end()
      if (failure) return this.failure(failure)
    } else await core.rollbackImplicit()
    return this.leave(plan)
  }

  protected async procedure(plan: ProcedurePlan): Promise<Step> {
    const { core } = this
    const text = await this.#procedures.instrument(plan.statement)
    if (text instanceof AllwriteError) return this.refuse(text)
    if (text === undefined) return this.run(plan)
    recordEffects(core, plan)
    if (this.repeatable) core.out.hold()
    return (await this.#procedures.runQuery(plan, text)) ?? this.run(plan)
  }

  /** Has the server parse the statement without running it, to get the server's own error. */
  protected async prove({ statement }: Plan): Promise<Step> {
    const { core } = this
    const text = statement?.text ?? ''
    const raw = this.#whole === text ? this.#frame.bytes.subarray(5, -1) : Buffer.from(text, core.encoding)
    const message = Buffer.concat([parse('', '', Buffer.alloc(0), 'latin1').subarray(0, 6), raw, Buffer.alloc(3)])
    message.writeUInt32BE(message.length - 1, 1)
    const answer = await core.exchange([message, sync], { show: true, ready: false, track: () => Buffer.alloc(0) })
    if (answer.error) return this.failed(answer)
    core.followStatus(answer)
    return this.refuse(
      new AllwriteError('unsupported', 'cluster could not parse this statement', {
        detail: 'The server accepts the statement, but the agent’s parser does not.',
      }),
    )
  }
}

const answersItself = (plan: Plan): boolean =>
  (plan.kind === 'run' || plan.kind === 'savepoint' || plan.kind === 'procedure') && !involvesReadOnlySetting(plan)

const isRepeatable = ({ repeatable }: Plan): boolean => repeatable

const readsNoData = ({ statement }: Plan): boolean =>
  statement?.kind === 'setting' || (statement?.kind === 'readOnly' && isPoolQuery(statement.text))

/** Returns how a plan ends the transaction, for `reportPendingError`. */
const ends = (plan: Plan | undefined): 'commit' | 'rollback' | undefined =>
  plan?.kind === 'end' ? plan.statement.kind : undefined
