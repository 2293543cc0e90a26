/**
 * Carries plans out (statement/plan.ts): the one place where it is said what a BEGIN, a COMMIT, a write … do to a session. The two protocols are *framings* of it:
 * they say how a plan's text gets to the server, when its answer is waited for, and what of a unit is skipped behind an error.
 *
 * A plan goes to the server in a transaction: the client's, or one of ours around it (a *wrap*), which ends with the unit. What can't write needs none.
 *
 * @module
 */
import { assert, unreachable, type AllwriteError } from '../../core/errors.ts'
import { commandComplete } from '../../wire/pgwire/messages.ts'
import { conflictError, errorFrame, needsBlockError } from './answers.ts'
import type { ErrorFields } from '../../wire/pgwire/errors.ts'
import { cancelledBefore } from './before-sending.ts'
import type { Answer } from './channel.ts'
import type { Conflict } from './contract.ts'
import { takeReplicaRole } from '../features/replica-role/replica-role.ts'
import { keyError, mayBeTaken } from '../features/taken-keys/taken-keys.ts'
import { runOutside } from './concurrent.ts'
import type { Core } from './core.ts'
import { lockFirst, locksFirst } from './lock-first.ts'
import { touchLocking } from './locking.ts'
import { note } from './note.ts'
import { answered, catchUpBriefly, retriesMax, tellsOfOthers, type UnitResult } from './retry.ts'
import { beforeDrawing, newRange, sequenceExhausted, waitsToDraw } from '../features/sequences/session.ts'
import { isWithheld, withheldError } from './shown.ts'
import {
  isUpkeep,
  type BeginPlan,
  type EndPlan,
  type OutsidePlan,
  type Plan,
  type ProcedurePlan,
  type RunPlan,
} from '../statement/plan.ts'
import type { EndResult } from './transaction.ts'

/** What a step of a unit came to: a result ends the unit. */
export type Step = UnitResult | undefined
/** A promise only where something is waited for. */
export type Steps = Step | Promise<Step>

/** How plans are sent together. */
export interface Sending {
  /** In a wrap, if no transaction is open. */
  readonly wraps: boolean
  /** The answer may be taken back: it is held. */
  readonly holds: boolean
  /** More statements come with them, and are sent by themselves. */
  readonly goesOn: boolean
  /** All that runs in the wrap, as far as is known. */
  readonly wrapped?: readonly Plan[]
}

export abstract class Execution {
  protected readonly core: Core
  /** All that has run in this unit may run again after a rollback, and all of it is here. */
  protected repeatable: boolean
  /** How often it ran into what another node was just making. */
  #collisions = 0
  #caughtUp = false

  constructor(core: Core, repeatable: boolean) {
    this.core = core
    this.repeatable = repeatable
  }

  // --- the framing ---

  /** What runs next does so in a wrap. */
  protected abstract get inWrap(): boolean
  /** Nothing else runs in its implicit transaction, as far as is known. */
  protected abstract get alone(): boolean
  /** Has the server run it: now, or together with what follows. */
  protected abstract run(plan: Plan): Steps
  /** The same, up to its answer. */
  protected abstract runNow(plan: Plan): Promise<Step>
  /** Sends what was put together so far. */
  protected abstract flush(): Steps
  /** COMMIT, ROLLBACK in a wrap: there is no transaction block, and PostgreSQL warns. */
  protected abstract endWrap(plan: EndPlan): Promise<Step>
  /** Outside of a transaction, as the first. */
  protected abstract procedure(plan: ProcedurePlan): Promise<Step>
  /** Asks the server for its error about a text that is not understood here. */
  protected abstract prove(plan: Plan): Steps
  /** An error was told: the rest of the unit is forgotten. */
  protected abstract skip(): UnitResult | Promise<UnitResult>

  // --- what plans do ---

  /** Carries a plan out. A result ends the unit. */
  protected execute(plan: Plan): Steps {
    const { state } = this.core
    switch (plan.kind) {
      case 'run':
      case 'copy':
        return this.run(plan)
      case 'begin':
        return this.#begin(plan)
      case 'end':
        return this.#end(plan)
      case 'savepoint':
        return this.inWrap ? this.refuse(needsBlockError(plan.command)) : this.run(plan)
      case 'procedure':
        // Elsewhere its COMMIT fails as PostgreSQL says (2D000).
        return state === 'idle' && this.alone && !this.core.wish.value ? this.procedure(plan) : this.run(plan)
      case 'outside':
        return state === 'failed' ? this.run(plan) : this.#outside(plan)
      case 'prove':
        return this.prove(plan)
      case 'refuse':
        return state === 'failed' && plan.harmless ? this.run(plan) : this.refuse(plan.error)
      default:
        return unreachable(plan)
    }
  }

  async #begin(plan: BeginPlan): Promise<Step> {
    const { core } = this
    const before = this.inWrap ? 'wrap' : core.state
    const stop = await this.runNow(plan)
    if (stop) return stop
    const { text } = plan.statement
    if (before === 'wrap') {
      core.follow('adopted')
      core.work.begin = text
    } else if (before === 'idle') core.began(text)
    return undefined
  }

  #end(plan: EndPlan): Promise<Step> {
    if (this.inWrap) return this.endWrap(plan)
    const { kind, chain } = plan.statement
    return kind === 'commit' && this.core.state === 'client' ? this.commit(chain) : this.leave(plan)
  }

  /** The end of a transaction that may have written. */
  protected async commit(chain: boolean): Promise<Step> {
    const { core } = this
    const pending = this.flush()
    const stop = pending && (await pending)
    if (stop) return stop
    const failure = await core.end(chain)
    if (failure) return this.failure(failure)
    core.out.push(commandComplete('COMMIT'))
    core.channel.undefer()
    return undefined
  }

  /** COMMIT and ROLLBACK that need nothing of us: the server ends what there is. */
  protected async leave(plan: EndPlan): Promise<Step> {
    const { core } = this
    const chained = plan.statement.chain && core.state !== 'idle' ? core.work.begin : undefined
    const stop = await core.leave(() => this.runNow(plan))
    if (stop || chained === undefined) return stop
    core.follow('ended')
    core.follow('T')
    core.began(chained)
    return undefined
  }

  async #outside({ statement }: OutsidePlan): Promise<Step> {
    const { alone } = this
    const pending = this.flush()
    const stop = pending && (await pending)
    if (stop) return stop
    const error = await runOutside(this.core, statement, alone)
    return error && this.refuse(error)
  }

  // --- what the server says ---

  /** What the server does not do by itself behind a plan, in its transaction. */
  protected async followUp({ followUp, statement }: RunPlan): Promise<Step> {
    const { core } = this
    const { functions, journalSecret } = core.options
    const answer = await (followUp === 'journal'
      ? core.call(functions.journalStatement, [journalSecret, statement?.text ?? '', '{}'])
      : core.call(functions.truncateRestarted, []))
    if (!answer.error || !answer.errorFrame) return undefined
    core.out.push(answer.errorFrame)
    return this.failed(answer)
  }

  /** The server's error was shown, or withheld. */
  protected async failed(answer: Answer): Promise<UnitResult> {
    const { core } = this
    const { error, errorFrame: frame } = answer
    assert(error && frame, 'a failed statement has an error')
    const exhausted = error.sqlState === sequenceExhausted
    if (core.state === 'wrap') {
      await core.rollbackWrap()
      if (this.repeatable && core.out.holding && this.#collisions++ < collisionsOf(error))
        return { kind: 'conflict', conflict: collision, retryable: true }
      if (this.#mayBeBehind(error)) return { kind: 'behind' }
      if (exhausted && this.repeatable && core.out.holding) return { kind: 'exhausted', fields: error }
      // Was shown, and can't be run again by us: the client's next attempt finds room.
      if (exhausted) await newRange(core, error)
      return this.skip()
    }
    const withheld = isWithheld(core, error)
    core.followStatus(answer)
    if (withheld) core.out.push(await withheldError(core, error, frame))
    return answer.readyShown ? answered : this.skip()
  }

  /** Once a unit: whether others may have been told of what it is refused for. */
  #mayBeBehind(error: ErrorFields): boolean {
    if (!this.repeatable || !this.core.out.holding || this.#caughtUp || !tellsOfOthers(error)) return false
    this.#caughtUp = true
    return true
  }

  /** A transaction's end failed; for a conflict nothing is said yet. */
  protected async failure(failure: NonNullable<EndResult>): Promise<UnitResult> {
    const { core } = this
    if (failure.kind === 'conflict') return { kind: 'conflict', conflict: failure.conflict, retryable: this.repeatable }
    const { fields, frame } = failure
    core.out.push(mayBeTaken(core, fields) ? await keyError(core, fields, frame) : frame)
    // A constraint that was checked now. What is said of it is held.
    return this.#mayBeBehind(fields) ? { kind: 'behind' } : this.skip()
  }

  /** An error of ours, in its place among the server's answers. */
  protected async refuse(error: AllwriteError): Promise<UnitResult> {
    const { core } = this
    const pending = this.flush()
    const stop = pending && (await pending)
    if (stop) return stop
    core.out.push(errorFrame(error))
    if (core.state === 'wrap') await core.rollbackWrap()
    else await core.failClient()
    return this.skip()
  }
}

/** Of PostgreSQL, where they say that a row has moved to another partition. */
const rowMovers: ReadonlySet<string> = new Set(['heapam_tuple_lock', 'ExecMergeMatched'])

const collision: Conflict = { table: '', key: undefined, winner: undefined, position: undefined, reason: 'brute_force' }

/**
 * PostgreSQL looks whether there is one of a name before it makes another. What only its catalogs' indexes refuse came meanwhile, as a rule from a node whose client
 * was told so before this one began: run again, the statement finds it. So does one with IF NOT EXISTS that was told of a relation, or of its row type, all the same;
 * any other is told again. A row that went to another partition while the statement waited for it is there when the statement begins anew.
 * @returns how often an error may be taken for that, until the client hears of it
 */
function collisionsOf({ sqlState, schema, routine }: ErrorFields): number {
  if (sqlState === '40001' && rowMovers.has(routine ?? '')) return retriesMax
  if (sqlState === '23505' && schema === 'pg_catalog') return 5
  return sqlState === '42P07' || sqlState === '42710' ? 2 : 0
}

/**
 * Sends plans in the transaction that they need. undefined: the client has cancelled before, and was told.
 */
export function carry(core: Core, plans: readonly Plan[], sending: Sending, send: Send): Promise<Answer | undefined> {
  if ((core.state === 'idle' || (core.state !== 'failed' && !core.work.ddl)) && plans.some(asksForNames))
    return cancelledBefore(core, catchUpBriefly(core.options.gate)).then((told) =>
      told ? undefined : carryNumbered(core, plans, sending, send),
    )
  return carryNumbered(core, plans, sending, send)
}

/**
 * A schema change says what is there, and skips what is (IF NOT EXISTS): whoever gives one after another, at whatever nodes, counts on the one before. So the first of
 * a transaction waits for all that others were told.
 */
const asksForNames = ({ changes, statement }: Plan): boolean => changes?.schema === true || statement?.tag === 'DO'

function carryNumbered(core: Core, plans: readonly Plan[], sending: Sending, send: Send): Promise<Answer | undefined> {
  if (core.state !== 'failed' && plans.some(({ statement }) => waitsToDraw(core, statement))) {
    const statements = plans.map(({ statement }) => statement)
    return beforeDrawing(core, statements).then((failed) =>
      failed === 'cancelled' ? undefined : (failed ?? carryInTurn(core, plans, sending, send)),
    )
  }
  return carryInTurn(core, plans, sending, send)
}

function carryInTurn(core: Core, plans: readonly Plan[], sending: Sending, send: Send): Promise<Answer | undefined> {
  if (sending.wraps && core.hasLost) return carryBehindLocks(core, plans, sending, send)
  if (!core.turn.wants(plans)) return carryNow(core, plans, sending, send)
  return core.turn.cancelled(plans).then((told) => (told ? undefined : carryBehindLocks(core, plans, sending, send)))
}

async function carryBehindLocks(core: Core, plans: readonly Plan[], sending: Sending, send: Send): Promise<Answer> {
  const { wraps, holds, wrapped = plans } = sending
  if (!locksFirst(wrapped)) return carryNow(core, plans, sending, send)
  if (wraps && holds) core.out.hold()
  if (wraps) await core.openWrap()
  return (await lockFirst(core, wrapped)) ?? carryNow(core, plans, { ...sending, wraps: false }, send)
}

const asksForGuard = ({ wish }: Plan): boolean => wish?.kind === 'ask' && wish.of === 'session'

/** Writes plans, in this very tick. `locking` is to be told of the first row, and of each end. */
type Send = (locking: (() => void) | undefined) => Promise<Answer>

function carryNow(core: Core, plans: readonly Plan[], { wraps, holds, goesOn }: Sending, send: Send): Promise<Answer> {
  const locking = core.state === 'client' && plans.length > 0 ? touchLocking(core, plans, goesOn) : undefined
  core.channel.cork()
  if (holds && (wraps || plans.some(({ statement }) => isUpkeep(statement)))) core.out.hold()
  const begun = wraps ? core.wrap() : undefined
  const lifted = plans.some(asksForGuard) ? core.liftGuard() : undefined
  const role = takeReplicaRole(core, plans)
  for (const plan of plans) note(core, plan)
  const answer = send(locking)
  core.channel.uncork()
  if (!begun && !lifted && !role) return answer
  return Promise.all([answer, begun, lifted, role]).then(([first, begin]) =>
    begin?.error && !first.error ? core.keepWrapped(first) : first,
  )
}

/**
 * The client is told of a transaction that it lost between its statements: by the next one, whatever it is, except ROLLBACK.
 * COMMIT fails and ends it. True: told, the unit is over.
 * @param runs what is about to run; undefined: unknown code
 */
export async function tellOwed(core: Core, runs: 'commit' | 'rollback' | undefined): Promise<boolean> {
  const { failure } = core
  core.failure = undefined
  // What ends a transaction reads nothing; but the failure may have ended it.
  if (failure && runs !== 'rollback' && (runs !== 'commit' || core.state === 'failed')) {
    core.out.push(errorFrame(failure))
    if (runs === 'commit') core.followStatus(await core.leave(() => core.hidden('ROLLBACK')))
    else await core.failClient()
    return true
  }
  const conflict = core.owed
  if (!conflict || runs === 'rollback') return false
  core.owed = undefined
  core.out.push(errorFrame(conflictError(conflict)))
  // Another abort may come meanwhile: this COMMIT has had its error, and ends the block all the same.
  if (runs === 'commit') core.followStatus(await core.leave(() => core.hidden('ROLLBACK')))
  return true
}
