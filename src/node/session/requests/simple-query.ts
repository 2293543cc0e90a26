/**
 * The simple-protocol framing of plans (executor.ts): one Query message, one or more statements, one ReadyForQuery. A
 * FunctionCall message runs like a Query with one statement.
 *
 * PostgreSQL runs the statements of one Query as one implicit transaction, delimited by any BEGIN, COMMIT or ROLLBACK
 * among them (PostgreSQL manual, "Multiple Statements in a Simple Query"). Here the agent opens that transaction and
 * sends each statement separately, so that no unclassified statement can run.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import { backendType } from '../../../wire/pgwire/frames.ts'
import { parse, query, readQuery, sync } from '../../../wire/pgwire/messages.ts'
import { withoutNotice, type RoundTripResult, type RoundTripOptions } from '../backend/channel.ts'
import { firstResult } from '../../util/hooks.ts'
import { runBulkLoad } from './bulk-load.ts'
import { encodingChangedError, errorFrame, noBlockNotice } from '../protocol/errors.ts'
import { runCopy } from '../transaction/copy.ts'
import type { Core } from '../core/core.ts'
import { sendPlans, Execution, isOnlyLagging, reportPendingError, type Step } from '../transaction/executor.ts'
import { recordEffects, recordSuccess } from '../transaction/effects.ts'
import { characterOffsetOf, decodeAndClassify, isEncodable } from '../core/decode-sql.ts'
import { runRequest, done, requestBytesMax, type RequestResult } from '../transaction/retry.ts'
import { errorForClient, originalCompletionOf } from '../transaction/response-rewriting.ts'
import type { SessionBatching } from '../batching/session.ts'
import { exchangeSingle } from '../transaction/single-statement.ts'
import { opaquePlan, planOf, type Plan, type ProcedurePlan } from '../../statement/plan.ts'
import { isPoolQuery } from '../../statement/read-only-proof.ts'
import { sentText } from '../../statement/sent-text.ts'
import type { ProcedureRunner } from '../procedures/runner.ts'
import { endsWithQuery, ineffectiveCommandOf } from '../core/implicit.ts'

/** Runs one Query, up to its ReadyForQuery. */
export async function runSimpleQuery(
  core: Core,
  frame: ClientFrame,
  batching: SessionBatching,
  procedures: ProcedureRunner,
): Promise<void> {
  const sql = readQuery(frame.bytes)
  const { text, statements } = decodeAndClassify(core, sql)
  const declined = core.placement.declines(statements)
  if (declined) return decline(core, declined)
  core.names.queried()
  const [only] = statements
  if (only?.kind === 'write' && only.sharedTargets && statements.length === 1 && (await batching.query(only, sql)))
    return core.ready()
  const request = new QueryRequest(core, procedures, frame, text, statements.map(planOf))
  return runRequest(core, () => request.attempt())
}

/** The offset of a FunctionCall's OID, after the message's type and length. */
const oidAt = 5

/** Runs one FunctionCall, up to its ReadyForQuery. Unless a feature knows the function, it is opaque code. */
export function runFunctionCall(core: Core, frame: ClientFrame, procedures: ProcedureRunner): Promise<void> {
  const declined = core.placement.declines([undefined])
  if (declined) return decline(core, declined)
  const oid = frame.bytes.length >= oidAt + 4 ? frame.bytes.readUInt32BE(oidAt) : 0
  const request = new QueryRequest(core, procedures, frame, '', [firstResult(core.hooks.planOfCall, oid) ?? opaquePlan])
  return runRequest(core, () => request.attempt())
}

function decline(core: Core, error: AllwriteError): Promise<void> {
  return runRequest(core, async () => {
    core.out.push(errorFrame(error))
    await core.failTransaction()
    return done
  })
}

type Changeable<Type> = { -readonly [Field in keyof Type]: Type[Field] }

class QueryRequest extends Execution {
  readonly #procedures: ProcedureRunner
  readonly #frame: ClientFrame
  readonly #whole: string
  readonly #plans: readonly Plan[]
  readonly #hasSeveral: boolean
  /** The last statement's CommandComplete, withheld until the outcome is known. */
  #complete: Buffer | undefined

  constructor(core: Core, procedures: ProcedureRunner, frame: ClientFrame, whole: string, plans: readonly Plan[]) {
    super(core, frame.bytes.length <= requestBytesMax && plans.every(isRepeatable))
    this.#procedures = procedures
    this.#frame = frame
    this.#whole = whole
    this.#plans = plans
    this.#hasSeveral = plans.length > 1
  }

  /** Makes one attempt at the whole Query. */
  async attempt(): Promise<RequestResult> {
    const { core } = this
    this.#complete = undefined
    if (isOnlyLagging(core) && this.#plans.every(readsNoData)) core.request.failure = undefined
    if ((core.work.pendingConflict ?? core.request.failure) && (await reportPendingError(core, ends(this.#plans[0]))))
      return done
    for (const plan of this.#plans) {
      if (core.needsSafeguards) await core.restoreSafeguards()
      const catchingUp = plan !== this.#plans[0] && plan.kind !== 'end' && !readsNoData(plan) && core.beforeStatement()
      if (catchingUp) await catchingUp
      if (catchingUp && core.request.failure && (await reportPendingError(core, undefined))) return done
      core.step({ kind: 'query', hasSeveral: this.#hasSeveral })
      if (plan.statement && !isEncodable(core, plan.statement)) return this.refuse(encodingChangedError())
      const step = this.execute(plan)
      const stop = step && (await step)
      if (stop) return stop
      if (plan.kind === 'begin' || plan.kind === 'end') core.step({ kind: 'end' })
    }
    const commits = endsWithQuery(core.implicit, this.#hasSeveral)
    if (commits && core.state === 'implicit') {
      const failure = await core.end(false, this.#complete ? [this.#complete] : [])
      if (failure) return this.failure(failure)
    }
    if (this.#complete) core.out.push(this.#complete)
    return commits ? done : { kind: 'done', staysOpen: true }
  }

  protected flush(): undefined {
    return undefined
  }

  protected skip(): RequestResult {
    return done
  }

  protected runNow(plan: Plan): Promise<Step> {
    return this.run(plan)
  }

  protected async run(plan: Plan, notice?: Buffer): Promise<Step> {
    const { core } = this
    const precedesCommit = plan === this.#plans.at(-1) && core.inImplicit
    const hasFollowUp = this.hasFollowUp(plan)
    const ineffective = core.inImplicit ? ineffectiveCommandOf(core.implicit, plan) : undefined
    const sending = { holds: this.repeatable, hasMore: this.#hasSeveral, allPlans: this.#plans }
    const answer = await sendPlans(core, [plan], sending, (locking) => {
      if (notice) core.out.push(notice)
      if (ineffective && !this.hidesWarnings) core.out.push(noBlockNotice(ineffective))
      return this.#exchange(plan, hasFollowUp || precedesCommit, locking)
    })
    if (!answer) return done
    if (answer.error) return this.failed(answer)
    recordSuccess(core, plan)
    core.followStatus(answer)
    const stop = hasFollowUp ? await this.followUp(plan) : undefined
    if (precedesCommit) this.#complete = answer.complete
    else if (answer.complete && !stop) core.out.push(answer.complete)
    return stop
  }

  #exchange(plan: Plan, keepComplete: boolean, locking: (() => void) | undefined): Promise<RoundTripResult> {
    const { core } = this
    const { statement } = plan
    if (statement === undefined)
      return core.exchange(this.#frame.bytes, {
        show: true,
        keepComplete,
        error: (fields, frame) => errorForClient(core, 0, fields, frame),
      })
    const text = sentText(statement, this.#hasSeveral ? statement.text : this.#whole, this.defaultReadOnly)
    const isUnchanged = !this.#hasSeveral && text === this.#whole
    const bytes = isUnchanged ? this.#frame.bytes : query(text, core.encoding)
    const options: Changeable<RoundTripOptions> = {
      show: true,
      keepComplete,
      error: (fields, frame) =>
        errorForClient(core, isUnchanged ? 0 : characterOffsetOf(statement, this.#whole), fields, frame),
    }
    // The server is already in the agent's transaction, but for the client this is the first BEGIN. Hide the warning.
    if (plan.kind === 'begin' && core.state === 'implicit') options.notice = withoutNotice('25001')
    const completion = originalCompletionOf(plan)
    if (completion || locking)
      options.track = (kind) => {
        if (kind === backendType.row || kind === backendType.complete) locking?.()
        return kind === backendType.complete ? completion : undefined
      }
    const load = firstResult(core.hooks.planLoad, statement)
    if (load) return runBulkLoad(core, bytes, options, load)
    if (plan.kind === 'copy') return runCopy(core, bytes, options, (watch) => watch.relay())
    return exchangeSingle(core, bytes, options)
  }

  protected async procedure(plan: ProcedurePlan): Promise<Step> {
    const { core } = this
    const text = await this.#procedures.instrument(plan.statement)
    if (text instanceof AllwriteError) return this.refuse(text)
    if (text === undefined) return this.run(plan)
    const stop = await this.prepareProcedure(plan)
    if (stop) return stop
    recordEffects(core, plan)
    if (this.repeatable) core.out.hold()
    return (await this.#procedures.runQuery(plan, text)) ?? this.run(plan)
  }

  /** Has the server parse the statement without running it, to get the server's own error. */
  protected async reportSyntaxError({ statement }: Plan): Promise<Step> {
    const { core } = this
    const text = statement?.text ?? ''
    const raw = this.#whole === text ? this.#frame.bytes.subarray(5, -1) : Buffer.from(text, core.encoding)
    const message = parse('', raw.toString('latin1'), Buffer.alloc(2), 'latin1')
    const answer = await core.exchange([message, sync], { show: true, track: () => Buffer.alloc(0) })
    if (answer.error) return this.failed(answer)
    core.followStatus(answer)
    return this.refuse(
      new AllwriteError('unsupported', 'cluster could not parse this statement', {
        detail: 'The server accepts the statement, but the agent’s parser does not.',
      }),
    )
  }
}

const isRepeatable = ({ repeatable }: Plan): boolean => repeatable

const readsNoData = ({ statement }: Plan): boolean =>
  statement?.kind === 'setting' || (statement?.kind === 'readOnly' && isPoolQuery(statement.text))

/** Returns how a plan ends the transaction, for `reportPendingError`. */
const ends = (plan: Plan | undefined): 'commit' | 'rollback' | undefined =>
  plan?.kind === 'end' ? plan.statement.kind : undefined
