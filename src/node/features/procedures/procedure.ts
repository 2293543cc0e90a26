/**
 * CALL and DO of what ends transactions by itself, outside of a transaction block (ADR 48). It can't run in a transaction of ours, so each
 * of its own is held back when it commits: features/procedures/schema.sql has the server's side, and the order of steps.
 *
 * Contract
 * 1. As for any other transaction (ending.ts): `late` is sampled while its locks are held, which the capture message proves; it is
 *    committed when the journal says so, and its COMMIT is answered for to the node.
 * 2. What is committed stays so when a later transaction fails: the client hears an error, as in PostgreSQL, and nothing is run again. While
 *    nothing is committed it may be, as any single statement (retry.ts).
 * 3. Who loses a conflict ends with it: a COMMIT that fails can't be caught in PL/pgSQL.
 *
 * Failure cases: a cancel or a timeout while the journal decides ends the command; the transaction may be committed all the same, then it
 * is applied from the journal. The client leaves: the command ends behind the commit that is under way.
 *
 * @module
 */
import { deferred, type Deferred } from '../../../core/deferred.ts'
import { AllwriteError } from '../../../core/errors.ts'
import { tellCommitted } from '../../session/pool-words.ts'
import type { Position } from '../../../core/ids.ts'
import { commandComplete } from '../../../wire/pgwire/messages.ts'
import { parameterStatus } from '../../../wire/pgwire/login-messages.ts'
import { isCancel, type ErrorFields } from '../../../wire/pgwire/errors.ts'
import { procedureNoticeState } from './sql.ts'
import { conflictError, errorFrame } from '../../session/answers.ts'
import type { Answer, CycleOptions } from '../../session/channel.ts'
import type { Conflict, Outcome } from '../../session/contract.ts'
import type { Core } from '../../session/core.ts'
import { terminateMsMax } from '../../session/abort.ts'
import { askCommitted, submit } from '../../session/ending.ts'
import type { CommitGates } from '../../session/session-options.ts'
import { unanswered, type UnitResult } from '../../session/retry.ts'
import { newRange, sequenceExhausted } from '../sequences/session.ts'
import { freshWork, TransactionAborted, type ProcedureEnd } from '../../session/transaction.ts'
import { withoutTwins } from './twins.ts'

/** How it came out. `unbegun`: nothing of it has run, and its error was not shown; only where that is asked for. */
export type ProcedureResult =
  | { readonly kind: 'done'; readonly complete: Buffer | undefined }
  | { readonly kind: 'unbegun' }
  /** To a conflict, and nothing of it is committed. */
  | { readonly kind: 'lost'; readonly conflict: Conflict }
  /** `fields`: of the server's own error. */
  | { readonly kind: 'failed'; readonly frame: Buffer; readonly fields?: ErrorFields }

/** How its answer is followed, and its error shown. */
type ProcedureOptions = Pick<CycleOptions, 'track' | 'error'>

/**
 * @param tag of the command, for the client
 * @param wantsUnbegun the caller can run it like any other statement, for the server's error about what the client has sent
 * @throws as Core.exchange, but never TransactionAborted; OutcomeUnknown
 */
export async function runProcedure(
  core: Core,
  tag: string,
  bytes: Buffer | readonly Buffer[],
  options: ProcedureOptions,
  wantsUnbegun: boolean,
): Promise<ProcedureResult> {
  const gates = await core.options.procedures.open(core.backendPid, core.pooled ?? '')
  const procedure = new Procedure(core, gates, tag, wantsUnbegun)
  // Whoever loses this node must know that it can't always be run again.
  if (core.pooled !== undefined) core.out.pass(parameterStatus('allwrite.session', 'procedure'))
  core.procedure = procedure
  try {
    return await procedure.run(bytes, options)
  } finally {
    core.procedure = undefined
    await gates.close()
  }
}

/** Tells the client what is left to be told. undefined: nothing has run. */
export async function procedureAnswered(core: Core, result: ProcedureResult): Promise<UnitResult | undefined> {
  if (result.kind === 'unbegun') return undefined
  if (result.kind === 'lost') return { kind: 'conflict', conflict: result.conflict, retryable: core.out.holding }
  if (result.kind === 'done') {
    if (result.complete) core.out.push(result.complete)
    return unanswered
  }
  core.out.push(result.frame)
  // Part of it may be committed: the client's next attempt finds room.
  if (result.fields?.sqlState === sequenceExhausted) await newRange(core, result.fields)
  return unanswered
}

/** Why the command is ended by us. */
type Cause = { readonly error: AllwriteError } | { readonly conflict: Conflict }

interface Commit {
  readonly number: number
  readonly xid: string
  /** Own positions whose COMMITs were on their way, and what was applied, when its gate was opened. */
  readonly committing: Position
  readonly applied: Position
  /** Whether it is committed here. */
  readonly done: Deferred<boolean>
}

/**
 * What was applied here when the next transaction began: its locks are those of a transaction behind this one's place in the order, if it has one.
 * Without, `outcome` tells a position that may be later.
 */
const earlyBehind = ({ committing, applied }: Commit, outcome: Outcome): Position =>
  outcome.kind === 'committed' && outcome.position === committing ? committing : applied

class Procedure implements ProcedureEnd {
  readonly #core: Core
  readonly #gates: CommitGates
  readonly #tag: string
  readonly #wantsUnbegun: boolean
  /** The command is over, its locks are gone. */
  readonly #over = deferred<void>()
  #isOver = false
  /** What the notices ask for, one after the other. */
  #steps: Promise<void> = Promise.resolve()
  /** A step that failed: the session ends. */
  #broken: unknown
  #hasBegun = false
  #committed = 0
  #nonce: string | undefined
  #late: Position
  #submitted: { readonly number: number; readonly xid: string } | undefined
  /** It may commit: its gate is open. */
  #commit: Commit | undefined
  #cause: Cause | undefined
  /** The transaction that ends the command is committed, whatever became of it here. */
  #isComplete = false
  #afterCommit: (() => void)[] = []

  constructor(core: Core, gates: CommitGates, tag: string, wantsUnbegun: boolean) {
    this.#core = core
    this.#gates = gates
    this.#tag = tag
    this.#wantsUnbegun = wantsUnbegun
    this.#late = core.options.gate.applied()
  }

  async run(bytes: Buffer | readonly Buffer[], options: ProcedureOptions): Promise<ProcedureResult> {
    const core = this.#core
    this.#begin(core.options.gate.applied())
    let answer: Answer
    try {
      const writable = await core.hidden('SET default_transaction_read_only = off')
      if (writable.errorFrame) return await this.#ended({ kind: 'failed', frame: writable.errorFrame })
      answer = await core.exchange(bytes, {
        ...options,
        show: true,
        ready: false,
        keepComplete: true,
        notice: (fields, frame) => this.#notice(fields, frame),
        // Told when it is known what became of the transaction.
        error: () => undefined,
      })
    } catch (thrown) {
      await this.#finish(undefined)
      if (!(thrown instanceof TransactionAborted)) throw this.#broken ?? thrown
      const conflict = await core.aborted()
      if (!conflict) throw thrown
      await core.mendGuard()
      return this.#lostTo(conflict)
    }
    await this.#finish(answer)
    if (this.#broken !== undefined) throw this.#broken
    return this.#ended(this.#resultOf(answer, options))
  }

  #resultOf({ complete, error, errorFrame: frame }: Answer, options: ProcedureOptions): ProcedureResult {
    if (!error || !frame) return { kind: 'done', complete }
    if (this.#isComplete) return { kind: 'done', complete: commandComplete(this.#tag) }
    if (this.#cause && 'error' in this.#cause) return { kind: 'failed', frame: errorFrame(this.#cause.error) }
    if (this.#cause) return this.#lostTo(this.#cause.conflict)
    if (this.#wantsUnbegun && !this.#hasBegun && !isCancel(error)) return { kind: 'unbegun' }
    return { kind: 'failed', frame: options.error?.(error, frame) ?? frame, fields: error }
  }

  #lostTo(conflict: Conflict): ProcedureResult {
    if (this.#committed === 0) return { kind: 'lost', conflict }
    return { kind: 'failed', frame: errorFrame(conflictError(conflict, this.#committed)) }
  }

  /** The backend is idle: nothing of the command is left. */
  async #ended(result: ProcedureResult): Promise<ProcedureResult> {
    const core = this.#core
    await core.brute.cancelsOver()
    // Somebody needed its locks in the very moment in which it ended.
    if (core.aborting) await core.aborted()
    else core.follow('ended')
    await core.mendGuard()
    return result
  }

  #notice({ sqlState, message }: ErrorFields, frame: Buffer): Buffer | undefined {
    if (sqlState === procedureNoticeState && this.#told(message)) return undefined
    return withoutTwins(frame, this.#core.shownSchemas)
  }

  /** A notice of ours; false: somebody else's, who has guessed its SQLSTATE and not the token. */
  #told(message: string): boolean {
    const [token, what, digits, ...rest] = message.split(' ')
    if (token !== this.#gates.token) return false
    const number = Number(digits)
    if (what === 'begun') {
      this.#hasBegun = true
      if (this.#commit?.number === number - 1) this.#commit.done.resolve(true)
    } else if (what === 'ending') this.#step(() => this.#letCapture(number))
    else if (what === 'captured') this.#step(() => this.#submit(number, rest))
    return true
  }

  #step(run: () => Promise<void>): void {
    this.#steps = this.#steps.then(run).catch((thrown: unknown) => {
      this.#broken ??= thrown
      this.#core.channel.destroy()
    })
  }

  /** Its transaction, the first one or the next. */
  #begin(early: Position): void {
    const core = this.#core
    core.follow('wrapped')
    core.work = {
      ...freshWork('BEGIN READ WRITE'),
      early,
      since: core.options.gate.walPassed(),
      unseen: true,
      mayLock: true,
      sessionState: true,
    }
  }

  async #letCapture(number: number): Promise<void> {
    const { gate } = this.#core.options
    // As in ending.ts: what an own transaction has just released must count.
    const committing = gate.committing()
    if (committing > gate.applied()) await gate.whenApplied(committing)
    this.#late = gate.applied()
    this.#nonce = gate.captureNonce(`${this.#gates.token}${number}`)
    await this.#gates.letCapture(number)
  }

  async #submit(number: number, [place, count, xid = '', locks = '']: readonly string[]): Promise<void> {
    const core = this.#core
    const nonce = this.#nonce
    // It is being ended, and its locks may be gone.
    if (nonce === undefined || core.aborting || this.#isOver) return
    this.#nonce = undefined
    this.#submitted = { number, xid }
    const { early = this.#late } = core.work
    core.follow('submitted')
    const outcome = await submit(core, { nonce, early, late: this.#late, locks })
    const commit = this.#commit
    this.#submitted = undefined
    this.#commit = undefined
    core.channel.attend(false)
    core.follow('ended')
    if (outcome.kind === 'committed') {
      this.#committed++
      this.#isComplete = place === 'last'
      core.out.release()
      tellCommitted(core, count === '-' ? undefined : count)
    }
    this.#begin(commit ? earlyBehind(commit, outcome) : this.#late)
    if (outcome.kind === 'aborted') this.#stop({ conflict: outcome.conflict })
    else if (outcome.kind === 'refused') this.#stop({ error: AllwriteError.from(outcome.error) })
    const after = this.#afterCommit
    this.#afterCommit = []
    for (const call of after) call()
  }

  /** The order has come to the transaction that was submitted. */
  async commit(): Promise<boolean> {
    const { channel, options } = this.#core
    if (this.#isOver || channel.lost || this.#cause || !this.#submitted) {
      await this.#over.promise
      return false
    }
    const { gate } = options
    const commit: Commit = {
      ...this.#submitted,
      committing: gate.committing(),
      applied: gate.applied(),
      done: deferred<boolean>(),
    }
    this.#commit = commit
    // All that follows in the journal waits for it, whether the client reads or not.
    channel.attend(true)
    await this.#gates.letCommit(commit.number)
    return commit.done.promise
  }

  /** A certified change needs locks of the transaction that was submitted; it will be applied from the journal. */
  abortSubmitted(conflict: Conflict): Promise<void> {
    const commit = this.#commit
    if (commit === undefined) {
      this.#stop({ conflict })
      return this.#over.promise
    }
    const { brute, channel } = this.#core
    const done = commit.done.promise.then(() => undefined)
    brute.insist(done, conflict, () => channel.busy, terminateMsMax)
    return done
  }

  /** What must wait for the commit that is under way. */
  afterCommit(call: () => void): void {
    this.#afterCommit.push(call)
  }

  #stop(cause: Cause): void {
    const { brute, channel } = this.#core
    this.#cause ??= cause
    if (this.#isOver) return
    brute.sendCancel()
    brute.insist(this.#over.promise, 'conflict' in cause ? cause.conflict : undefined, () => channel.busy)
  }

  /** The command was answered, or its backend is gone. */
  async #finish(answer: Answer | undefined): Promise<void> {
    const core = this.#core
    this.#isOver = true
    if (answer === undefined && core.channel.lost) await this.#gates.end()
    const commit = this.#commit
    if (commit) {
      const isDone = answer !== undefined && !answer.error ? true : await askCommitted(core, commit.xid)
      commit.done.resolve(isDone)
    }
    this.#over.resolve()
    await this.#steps
    if (this.#nonce !== undefined) core.options.gate.discardNonce(this.#nonce)
  }
}
