/**
 * Executes plans (statement/plan.ts). This is the only module that defines how BEGIN, COMMIT, a write and other
 * statements affect a session. The simple and extended protocols are *framings* of it. A framing defines how a plan's
 * SQL reaches the server, when its response is awaited, and which part of a request is skipped after an error.
 *
 * A plan runs in the client's explicit transaction, or in its implicit one (implicit.ts).
 *
 * @module
 */
import { AllwriteError, assert, unreachable } from '../../../core/errors.ts'
import { commandComplete } from '../../../wire/pgwire/messages.ts'
import {
  conflictError,
  errorFrame,
  executesControlError,
  needsTransactionBlockError,
  noTransactionNotice,
} from '../protocol/errors.ts'
import { noticeResponse, type ErrorFields } from '../../../wire/pgwire/errors.ts'
import { waitOrCancel } from '../core/cancellable-wait.ts'
import type { RoundTripResult } from '../backend/channel.ts'
import type { Conflict } from '../../contract.ts'
import type { Core } from '../core/core.ts'
import { lockTablesInAdvance, needsLocksInAdvance } from './lock-first.ts'
import { awaitsLockPosition, recordLockingPosition, waitForLockPosition } from './locking-statements.ts'
import { ineffectiveCommandOf } from '../core/implicit.ts'
import { admitStatement } from './external-calls.ts'
import { recordEffects, reportPrepared } from './effects.ts'
import { catchUpBriefly, retriesMax, mayBeStaleReadError, type RequestResult } from './retry.ts'
import { isWithheld, wantsNotices, withheldError } from './response-rewriting.ts'
import {
  isJournaled,
  isMaintenance,
  setsAccessMode,
  ownCommitOf,
  planOf,
  type BeginPlan,
  type EndPlan,
  type NonTransactionalPlan,
  type Plan,
  type ProcedurePlan,
  type RunPlan,
} from '../../statement/plan.ts'
import type { ClassifiedStatement, TransactionModes } from '../../statement/contract.ts'
import { beginText, modesText } from '../../statement/transaction.ts'
import { TransactionAborted, type EndResult } from '../core/state.ts'
import { firstResult } from '../../util/hooks.ts'
import { recordStatement } from '../core/activity.ts'

/** The outcome of one step of a request. A defined result ends the request. */
export type Step = RequestResult | undefined
/** A step's outcome, as a promise only if the step must wait. */
export type Steps = Step | Promise<Step>

/** How plans are sent together. */
export interface SendOptions {
  /** Buffer the response, so that it can be discarded for a retry. */
  readonly holds: boolean
  /** True if the request has further statements that are sent separately. */
  readonly hasMore: boolean
  /** All plans known to run in the implicit transaction. */
  readonly allPlans?: readonly Plan[]
}

export abstract class Execution {
  protected readonly core: Core
  /**
   * True if everything that this request has run can be retried after a rollback, and the agent has the whole request.
   */
  protected repeatable: boolean
  /** The number of times the request collided with a concurrent change from another node (see `collisionsOf`). */
  #collisions = 0
  #caughtUp = false
  /** True if `client_min_messages` suppresses the warning that the agent would send in place of the server. */
  protected hidesWarnings = false

  constructor(core: Core, repeatable: boolean) {
    this.core = core
    this.repeatable = repeatable && core.state === 'idle' && core.implicit.block === 'none' && !core.inImplicit
  }

  // --- the framing ---

  /** Runs the plan on the server, either now or together with the following plans. @param notice precedes its response */
  protected abstract run(plan: Plan, notice?: Buffer): Steps
  /** Runs the plan now and waits for its response. */
  protected abstract runNow(plan: Plan): Promise<Step>
  /** Sends the plans collected so far. */
  protected abstract flush(): Steps
  /** Like `flush`, before a COMMIT that the agent runs. */
  protected flushBeforeCommit(): Steps {
    return this.flush()
  }
  /** Runs a procedure as the first statement, outside any transaction. */
  protected abstract procedure(plan: ProcedurePlan): Promise<Step>
  /** Gets the server's own error for SQL that the agent could not parse. */
  protected abstract reportSyntaxError(plan: Plan): Steps
  /** Skips the rest of the request after an error has been sent. */
  protected abstract skip(): RequestResult | Promise<RequestResult>

  // --- what plans do ---

  /** The access mode to add to a BEGIN that runs now. Undefined if a transaction is open, which must keep its mode. */
  protected get defaultReadOnly(): boolean | undefined {
    return this.core.state === 'idle' && !this.core.inImplicit ? this.core.readOnlySetting.value : undefined
  }

  /** Executes a plan. A defined result ends the request. */
  protected execute(plan: Plan): Steps {
    const { core } = this
    const { state, inImplicit } = core
    const isInBlock = core.inExplicit || core.implicit.block !== 'none'
    if (core.hasLostImplicit) throw new TransactionAborted()
    recordStatement(core, plan.statement)
    core.step({ kind: 'statement', plan })
    const rejection = state === 'failed' ? undefined : admitStatement(core, plan.statement)
    if (rejection) return this.refuse(rejection)
    switch (plan.kind) {
      case 'run':
        if (plan.needsBlock && !isInBlock) return this.refuse(needsTransactionBlockError(plan.statement?.tag ?? ''))
        return state === 'failed' ? this.run(plan) : this.#run(plan)
      case 'copy':
        return this.run(plan)
      case 'begin':
        return this.#begin(plan)
      case 'end':
        return this.#end(plan)
      case 'savepoint':
        return core.inExplicit ? this.run(plan) : this.refuse(needsTransactionBlockError(plan.command))
      case 'procedure':
        // In any other context, its COMMIT fails with PostgreSQL's own error (2D000).
        return !isInBlock && !inImplicit && !core.readOnlySetting.value ? this.procedure(plan) : this.run(plan)
      case 'outside':
        return state === 'failed' ? this.run(plan) : this.#outside(plan, isInBlock)
      case 'prove':
        return this.reportSyntaxError(plan)
      case 'refuse':
        return this.refuse(plan.error)
      default:
        return unreachable(plan)
    }
  }

  #run(plan: RunPlan): Steps {
    const control = executedControlOf(this.core, plan)
    if (control) return this.refuse(executesControlError(control.tag))
    if (!this.core.inExplicit && ineffectiveCommandOf(this.core.implicit, plan))
      return this.#readMessageLevel().then(() => this.run(plan))
    const message = plan.statement?.kind === 'write' ? plan.statement.notice : undefined
    if (message === undefined) return this.run(plan)
    const notice = noticeResponse({ severity: 'NOTICE', sqlState: '00000', message })
    return wantsNotices(this.core).then((isWanted) => this.run(plan, isWanted ? notice : undefined))
  }

  async #readMessageLevel(): Promise<void> {
    this.hidesWarnings = (await this.core.show('client_min_messages')).value === 'error'
  }

  async #begin(plan: BeginPlan): Promise<Step> {
    const { core } = this
    const before = core.inImplicit ? 'implicit' : core.state
    const stop = await this.runNow(plan)
    if (stop) return stop
    if (before === 'implicit') core.follow('adopted')
    else if (before === 'idle') core.began()
    // PostgreSQL also applies the modes of a redundant BEGIN.
    core.work.modes = { ...core.work.modes, ...plan.statement.modes }
    return undefined
  }

  /** In an implicit transaction, PostgreSQL warns about COMMIT and ROLLBACK, but ends it. */
  async #end(plan: EndPlan): Promise<Step> {
    const { core } = this
    const { inImplicit } = core
    const { kind, chain, tag } = plan.statement
    if (!inImplicit && (kind === 'rollback' || core.state !== 'explicit')) return this.leave(plan)
    if (inImplicit && chain) return this.refuse(needsTransactionBlockError(`${tag} AND CHAIN`))
    const pending = kind === 'commit' ? this.flushBeforeCommit() : this.flush()
    const stop = pending && (await pending)
    if (stop) return stop
    if (inImplicit) await this.#readMessageLevel()
    if (inImplicit && !this.hidesWarnings) core.out.push(noTransactionNotice())
    if (kind === 'rollback') await core.rollbackImplicit()
    const failure = kind === 'commit' && (await core.end(chain))
    if (failure) return this.failure(failure)
    core.out.push(commandComplete(tag))
    core.channel.undefer()
    return undefined
  }

  /** Forwards a COMMIT or ROLLBACK that does not involve the node. The server ends any open transaction. */
  protected async leave(plan: EndPlan): Promise<Step> {
    const { core } = this
    const chained = plan.statement.chain && core.state !== 'idle' ? modesAfterRollback(core) : undefined
    const hasFailed = core.state === 'failed'
    const stop = await core.leave(() => this.runNow(plan))
    if (stop || chained === undefined) return stop
    core.follow('ended')
    core.follow('T')
    core.began(chained)
    if (hasFailed) await repairChained(core)
    return undefined
  }

  async #outside(plan: NonTransactionalPlan, isInBlock: boolean): Promise<Step> {
    const { statement } = plan
    const pending = this.flush()
    const stop = pending && (await pending)
    if (stop) return stop
    if (this.core.state === 'idle' ? this.core.readOnlySetting.value : this.core.work.modes.readOnly) {
      const text = `cannot execute ${statement.tag} in a read-only transaction`
      return this.refuse(new AllwriteError('protocol', text, { sqlState: '25006' }))
    }
    if (isInBlock) {
      const concurrently = ownCommitOf(plan) === 'atEnd' ? '' : ' CONCURRENTLY'
      const text = `${statement.tag}${concurrently} cannot run inside a transaction block`
      return this.refuse(new AllwriteError('protocol', text, { sqlState: '25001' }))
    }
    this.#logCommand(statement)
    const running = firstResult(this.core.hooks.runCommand, statement)
    assert(running, 'the feature that classified a command also runs it')
    const error = await running
    return error && this.refuse(error)
  }

  #logCommand({ tag, text, request }: NonTransactionalPlan['statement']): void {
    const { options, settings, clientAddress } = this.core
    const { host, port } = clientAddress() ?? {}
    // The options of a subscription may contain a password.
    const statement = request.kind === 'subscription' ? `${tag} ${request.name}` : text
    options.logCommand?.({ host, port, application: settings.reported.get('application_name'), statement })
  }

  /** Call it before a procedure that commits. The agent cannot retry it, so its sequences must be ready. */
  protected async prepareProcedure(plan: ProcedurePlan): Promise<Step> {
    const failed = await prepareFeatures(this.core, [plan])
    return failed === 'cancelled' ? this.skip() : failed && this.failed(failed)
  }

  // --- responses ---

  protected hasFollowUp(plan: Plan): plan is RunPlan {
    if (plan.kind !== 'run') return false
    return plan.followUp !== undefined || firstResult(this.core.hooks.checkAfter, plan.statement) !== undefined
  }

  /** Runs a plan's follow-up call in the same transaction: for effects that the server does not produce by itself, or a feature's check. */
  protected async followUp({ followUp, statement }: RunPlan): Promise<Step> {
    const { core } = this
    const { journalSecret } = core.options
    const name = followUp === 'restarts' ? 'truncate_restarted' : firstResult(core.hooks.checkAfter, statement)
    const answer = await (followUp === 'journal'
      ? core.call('journal_statement', [journalSecret, statement?.text ?? '', '{}'])
      : followUp === 'prepared'
        ? reportPrepared(core, statement)
        : name === undefined
          ? undefined
          : core.call(name, []))
    if (!answer?.error || !answer.errorFrame) return undefined
    if (!isWithheld(core, answer.error)) core.out.push(answer.errorFrame)
    return this.failed(answer)
  }

  /** Handles a server error that was forwarded or withheld. */
  protected async failed(answer: RoundTripResult): Promise<RequestResult> {
    const { core } = this
    const { error, errorFrame: frame } = answer
    assert(error && frame, 'a failed statement has an error')
    if (core.state === 'implicit') {
      await core.rollbackImplicit()
      if (this.repeatable && core.mayRetry && this.#collisions++ < collisionsOf(error))
        return { kind: 'conflict', conflict: collision, retryable: true, isServerError: true }
      if (this.#mayBeBehind(error)) return { kind: 'behind' }
      const remedy = firstResult(core.hooks.remedyOf, error)
      if (remedy && this.repeatable && core.mayRetry) return { kind: 'remediable', remedy }
      // The error was forwarded and the agent cannot retry. The remedy helps the client's next attempt.
      if (remedy) await remedy()
      return this.skip()
    }
    const withheld = isWithheld(core, error)
    core.followStatus(answer)
    if (withheld) core.out.push(await withheldError(core, error, frame))
    return this.skip()
  }

  /**
   * Returns true, at most once per request, if the error may be due to this node lagging behind an acknowledged commit.
   */
  #mayBeBehind(error: ErrorFields): boolean {
    if (!this.repeatable || !this.core.mayRetry || this.#caughtUp || !mayBeStaleReadError(error)) return false
    this.#caughtUp = true
    return true
  }

  /** Handles a failed commit. A conflict is not reported to the client yet. */
  protected async failure(failure: NonNullable<EndResult>): Promise<RequestResult> {
    const { core } = this
    if (failure.kind === 'conflict') return { kind: 'conflict', conflict: failure.conflict, retryable: this.repeatable }
    const { fields, frame } = failure
    const remedy = this.repeatable && core.mayRetry ? firstResult(core.hooks.remedyOf, fields) : undefined
    core.out.push(remedy ? frame : await withheldError(core, fields, frame))
    if (remedy) return { kind: 'remediable', remedy }
    // A deferred constraint may have failed just now. Its error is still in the output buffer.
    return this.#mayBeBehind(fields) ? { kind: 'behind' } : this.skip()
  }

  /** Sends an agent error, in order with the server's responses. */
  protected async refuse(error: AllwriteError): Promise<RequestResult> {
    const { core } = this
    const pending = this.flush()
    const stop = pending && (await pending)
    if (stop) return stop
    core.out.push(errorFrame(error))
    await core.failTransaction()
    return this.skip()
  }
}

/** Returns the prepared transaction control statement that the plan runs with an SQL EXECUTE, if it does. */
function executedControlOf({ names, encoding }: Core, { statement }: Plan): ClassifiedStatement | undefined {
  if (statement?.kind !== 'write' || !statement.execute) return undefined
  const prepared = names.statement(Buffer.from(statement.execute.name, encoding).toString('latin1'))
  const { kind } = planOf(prepared)
  return kind === 'begin' || kind === 'end' || kind === 'savepoint' ? prepared : undefined
}

/**
 * Repairs a transaction that is chained to a failed one. It may have inherited the read-only guard as its access mode.
 * If a safeguard must be restored, that happens outside the transaction, because it would take the snapshot.
 */
async function repairChained(core: Core): Promise<void> {
  const { modes } = core.work
  if (!core.needsSafeguards) return core.followStatus(await core.runEssential(`SET TRANSACTION ${modesText(modes)}`))
  await core.rollback()
  await core.restoreSafeguards()
  core.followStatus(await core.runEssential(beginText(modes)))
}

/** Returns the modes that ROLLBACK AND CHAIN passes on: those outside all savepoints, unless an error has reset them. */
const modesAfterRollback = ({ state, work }: Core): TransactionModes =>
  work.savepoints[0]?.modes ?? (state === 'failed' ? work.initialModes : work.modes)

/** The PostgreSQL routines that report that a row has moved to another partition. */
const rowMovers: ReadonlySet<string> = new Set(['heapam_tuple_lock', 'ExecMergeMatched'])

const collision: Conflict = { table: '', key: undefined, winner: undefined, position: undefined, reason: 'brute_force' }

/**
 * Identifies errors caused by a concurrent change that a retry will see.
 *
 * - PostgreSQL checks for an existing name before it creates an object. If only a catalog index rejects the name, the
 *   object appeared meanwhile, usually from a node that acknowledged it before this statement began. A retry finds the
 *   object.
 * - The same applies to an IF NOT EXISTS statement that still fails on an existing relation or its row type. Any other
 *   statement just gets the same error again.
 * - If a row moved to another partition while the statement waited for it, a retry finds it there.
 * - GRANT and REVOKE take no lock that excludes the applier, which may update the same catalog row (ADR 47).
 *
 * @returns the number of retries allowed for this error before it is reported to the client
 */
function collisionsOf({ sqlState, schema, routine }: ErrorFields): number {
  if (sqlState === '40001' && rowMovers.has(routine ?? '')) return retriesMax
  if (sqlState === 'XX000' && routine === 'simple_heap_update') return retriesMax
  if (sqlState === '23505' && schema === 'pg_catalog') return 5
  return sqlState === '42P07' || sqlState === '42710' ? 2 : 0
}

/**
 * Sends plans in the transaction that they need. Returns undefined if the client cancelled first and has received the
 * error.
 */
export function sendPlans(
  core: Core,
  plans: readonly Plan[],
  sending: SendOptions,
  send: Send,
): Promise<RoundTripResult | undefined> {
  const waits =
    catchesUp(core, plans) ||
    isDelayed(core, plans) ||
    awaitsLockPosition(core) ||
    (mustBegin(core) && (core.request.isRetry || plans.some(mayLiftGuard))) ||
    core.ddlReservation.isNeededFor(plans)
  return waits ? waitAndSend(core, plans, sending, send) : sendNow(core, plans, sending, send)
}

const mustBegin = ({ state, implicit }: Core): boolean => state === 'idle' && implicit.needsBegin

/** An instrumented procedure sets READ WRITE after each COMMIT. */
const mayLiftGuard = (plan: Plan): boolean => plan.kind === 'procedure' || setsAccessMode(plan)

const catchesUp = ({ state, work }: Core, plans: readonly Plan[]): boolean =>
  (state === 'idle' || (state !== 'failed' && !work.ddl)) && plans.some(needsLatestSchema)

/** If it returns a result, the client has received an error. */
async function prepareFeatures(core: Core, plans: readonly Plan[]): Promise<RoundTripResult | 'cancelled' | undefined> {
  for (const hook of isDelayed(core, plans) ? core.hooks.beforeStatements : []) {
    const failed = await hook(plans)
    if (failed) return failed
  }
  return undefined
}

function isDelayed({ state, hooks }: Core, plans: readonly Plan[]): boolean {
  if (state === 'failed') return false
  for (const { statement } of plans) if (firstResult(hooks.delays, statement)) return true
  return false
}

/**
 * Returns true for DDL and DO blocks. DDL depends on which objects exist (IF NOT EXISTS), and a client that runs
 * statements in sequence, on any nodes, relies on the previous one. The first such statement of a transaction therefore
 * waits for all acknowledged commits.
 */
const needsLatestSchema = ({ changes, statement }: Plan): boolean => changes?.schema === true || statement?.tag === 'DO'

/** Catches up, lets features prepare, and reserves and locks tables, as far as the plans need it. Then sends them. */
async function waitAndSend(
  core: Core,
  plans: readonly Plan[],
  sending: SendOptions,
  send: Send,
): Promise<RoundTripResult | undefined> {
  const opensImplicit = mustBegin(core)
  const allPlans = (opensImplicit && sending.allPlans) || plans
  await waitForLockPosition(core)
  if (catchesUp(core, plans) && (await waitOrCancel(core, 'CatchUp', catchUpBriefly(core.options.nodeApi))))
    return undefined
  const failed = await prepareFeatures(core, plans)
  if (failed) return failed === 'cancelled' ? undefined : failed
  const isRetry = opensImplicit && core.request.isRetry
  const reserves = !isRetry && core.ddlReservation.isNeededFor(plans)
  if (reserves && (await core.ddlReservation.acquireOrCancel(plans))) return undefined
  const locks = (isRetry || reserves) && needsLocksInAdvance(allPlans)
  // If a cancel hit a pipelined BEGIN, READ WRITE would apply to the server's own transaction.
  if (opensImplicit && (locks || plans.some(mayLiftGuard))) {
    if (sending.holds) core.out.hold()
    await core.openImplicit()
  }
  return (locks && (await lockTablesInAdvance(core, allPlans))) || sendNow(core, plans, sending, send)
}

const usesReadOnlySetting = ({ readOnlyEffect }: Plan): boolean => readOnlyEffect?.kind === 'use'

/**
 * Writes the plans to the backend in the current tick. It must call `locking` at the first row and at each statement's
 * end.
 */
type Send = (locking: (() => void) | undefined) => Promise<RoundTripResult>

/** A journaled statement may write catalogs. That must not hide what earlier code has written to them. */
const findEarlierWrites = (core: Core, plans: readonly Plan[]): Promise<unknown> | undefined =>
  core.work.mayHaveUndecodedWrites &&
  (core.state === 'implicit' || core.state === 'explicit') &&
  isJournaled(plans.at(-1))
    ? core.call('find_earlier_writes', [])
    : undefined

function sendNow(
  core: Core,
  plans: readonly Plan[],
  { holds, hasMore }: SendOptions,
  send: Send,
): Promise<RoundTripResult> {
  const locking =
    core.state === 'explicit' && plans.length > 0 ? recordLockingPosition(core, plans, hasMore) : undefined
  const opensImplicit = mustBegin(core)
  core.channel.cork()
  if (holds && (opensImplicit || plans.some(({ statement }) => isMaintenance(statement)))) core.out.hold()
  const begun = opensImplicit ? core.sendImplicitBegin() : undefined
  const isObserved = (core.state === 'implicit' || core.state === 'explicit') && plans.some(usesReadOnlySetting)
  const exposingSql = isObserved ? core.readOnlySetting.exposingSql : undefined
  const exposed = exposingSql === undefined ? undefined : core.runHidden(exposingSql, true)
  let sentWith: Promise<unknown> | undefined = findEarlierWrites(core, plans)
  for (const hook of core.hooks.withStatements) {
    const sent = hook(plans)
    if (sent) sentWith = Promise.all([sentWith, sent])
  }
  for (const plan of plans) recordEffects(core, plan)
  // DDL is not decoded (ADR 53), so the write throttle need not flush the WAL to look for its rows.
  if (plans.length === 1 && plans[0]?.changes?.outlasts === 'incidental') core.options.nodeApi.wrote(core)
  const answer = send(locking)
  core.channel.uncork()
  if (!begun && !isObserved && !sentWith) return answer
  return Promise.all([answer, begun, exposed, sentWith]).then(([result, begin]) => {
    if (result.error) return result
    if (begin?.error) return core.reopenImplicitIfCancelled(result)
    if (isObserved) core.readOnlySetting.observe()
    return result
  })
}

/**
 * Returns true if the only pending error is that the node could not catch up. Statements that read no data, such as SET,
 * run despite it. Otherwise a session could not lower `allwrite.consistency`, and a pool could not read or reset it.
 */
export const isOnlyLagging = ({ request, work }: Core): boolean =>
  request.failure?.code === 'conflict' && work.pendingConflict === undefined

/**
 * Reports a pending error, such as an abort between two statements. Every statement except ROLLBACK receives it. COMMIT
 * fails and ends the transaction. Returns true if an error was sent, which ends the request.
 * @param runs the statement about to run; undefined for any other code
 */
export async function reportPendingError(core: Core, runs: 'commit' | 'rollback' | undefined): Promise<boolean> {
  const { failure } = core.request
  core.request.failure = undefined
  // COMMIT and ROLLBACK read nothing, so the failure does not apply to them, unless it has already failed the
  // transaction to be committed.
  const applies = failure !== undefined && (runs !== 'commit' || core.state === 'failed')
  const conflict = core.work.pendingConflict
  const error = applies ? failure : conflict && conflictError(conflict)
  if (error === undefined || runs === 'rollback') return false
  if (!applies) core.work.pendingConflict = undefined
  core.out.push(errorFrame(error))
  // Another abort may arrive meanwhile. This COMMIT already has its error, and must still end the transaction block.
  if (runs === 'commit') core.followStatus(await core.leave(() => core.runHidden('ROLLBACK')))
  else await core.failTransaction()
  return true
}
