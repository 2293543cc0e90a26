/**
 * Runs a CALL or DO that ends its own transactions, outside a transaction block (ADR 48). It cannot run in a
 * transaction that the agent opened, so each of its transactions pauses at COMMIT (transaction/paused-commit.ts).
 * procedures.sql has the server side.
 *
 * Contract
 * 1. As for any other transaction (commit.ts), `late` is sampled while the locks are held, which the capture message
 *    proves. The transaction commits when the journal says so, and the result of its COMMIT is reported to the node.
 * 2. If a later transaction fails, earlier commits remain. As in PostgreSQL, the client gets an error, and nothing is
 *    retried. If nothing has committed yet, the command may be retried like any autocommit statement (retry.ts).
 * 3. A lost conflict ends the command, because PL/pgSQL cannot catch a failed COMMIT.
 * 4. If the batch continues, the last transaction becomes an ordinary implicit one, and ends with the batch.
 *
 * Failure cases: a cancel or timeout while the journal decides ends the command. The transaction may still commit, and
 * is then applied from the journal. If the client disconnects, the command ends after the commit in progress.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { reportCommit } from '../core/pool-reports.ts'
import { position, type Position } from '../../../core/ids.ts'
import { commandComplete, Status } from '../../../wire/pgwire/messages.ts'
import { isCancel, type ErrorFields } from '../../../wire/pgwire/errors.ts'
import { conflictError, errorFrame } from '../protocol/errors.ts'
import type { RoundTripResult, RoundTripOptions } from '../backend/channel.ts'
import { pausedCommitConflict, unserializableReadError, type Conflict, type Outcome } from '../../contract.ts'
import type { Core } from '../core/core.ts'
import { terminateMsMax } from '../core/abort.ts'
import { askCommitted, submit } from '../transaction/commit.ts'
import { closeCursors, PausedCommit } from '../transaction/paused-commit.ts'
import { procedureNoticeState } from '../../catalog/sql/builtins.ts'
import type { Registration } from './services.ts'
import { done, type RequestResult } from '../transaction/retry.ts'
import { TransactionAborted, type Committer, type RunningProcedure } from '../core/state.ts'
import { hideInstrumentedCopies, type ProcedureSession } from './instrumented-copies.ts'
import { firstResult } from '../../util/hooks.ts'

/**
 * The result of the command. `notStarted`: none of it ran and its error was withheld. That result is returned only if the
 * caller asks for it.
 */
export type ProcedureResult =
  | { readonly kind: 'done'; readonly complete: Buffer | undefined }
  | { readonly kind: 'notStarted' }
  /** Lost a conflict, with nothing committed. */
  | { readonly kind: 'lost'; readonly conflict: Conflict }
  /** `fields` is set if the error came from the server. */
  | { readonly kind: 'failed'; readonly frame: Buffer; readonly fields?: ErrorFields }

/** Callbacks that track the response and transform its error. */
type ProcedureOptions = Pick<RoundTripOptions, 'track' | 'error'>

/**
 * How the command is sent. `query`: the caller can rerun it as an ordinary statement, to get the server's error for the
 * client's original SQL. `synced`: it ends its batch. `open`: the agent's BEGIN follows it.
 */
type Framing = 'query' | 'synced' | 'open'

/**
 * Runs the command, and certifies each of its transactions.
 * @param tag the command tag for the client
 * @throws as Core.exchange, with TransactionAborted only for an `open` transaction; OutcomeUnknown
 */
export async function runProcedure(
  session: ProcedureSession,
  tag: string,
  bytes: Buffer | readonly Buffer[],
  options: ProcedureOptions,
  framing: Framing,
): Promise<ProcedureResult> {
  const { core, services } = session
  const registration = await services.register(core.backendPid, core.pooled ?? '')
  const procedure = new Procedure(session, registration, tag, framing)
  // If this node fails, the pool must know that the command may not be safe to replay.
  core.out.reportNow({ effect: 'procedure' })
  core.procedure = procedure
  core.onCommitStep = (words) => procedure.handleCommitStep(words)
  try {
    return await procedure.run(bytes, options)
  } finally {
    core.procedure = core.onCommitStep = undefined
    const cleanUp = async (): Promise<void> => {
      if (core.channel.lost) await registration.end()
      await registration.close()
    }
    // An open transaction has locked the registration's row.
    if (core.state === 'implicit' && !core.channel.lost) core.work.cleanUp = cleanUp
    else await cleanUp()
  }
}

/** Sends the client the rest of the response. Returns undefined if nothing ran. */
export async function sendProcedureResult(core: Core, result: ProcedureResult): Promise<RequestResult | undefined> {
  if (result.kind === 'notStarted') return undefined
  if (result.kind === 'lost') return { kind: 'conflict', conflict: result.conflict, retryable: core.out.holding }
  if (result.kind === 'done') {
    if (result.complete) core.out.push(result.complete)
    return done
  }
  core.out.push(result.frame)
  // Part of the command may have committed, so do not retry. Apply any remedy for the client's next attempt.
  if (result.fields) await firstResult(core.hooks.remedyOf, result.fields)?.()
  return done
}

/** The reason why the agent stops the command. */
type Cause = { readonly error: AllwriteError } | { readonly conflict: Conflict }

interface Commit {
  readonly number: number
  readonly xid: string
  /** The node's committing and applied positions when the commit was permitted. */
  readonly committing: Position
  readonly applied: Position
  /** Resolves to true if the transaction committed on this backend. */
  readonly done: PromiseWithResolvers<boolean>
}

/**
 * Returns the early position of the procedure's next transaction. It takes its locks after this transaction's position
 * in the commit order, if there is one. If there is none, the position in `outcome` may be too late, so the applied
 * position is used.
 */
const earlyAfter = ({ committing, applied }: Commit, outcome: Outcome): Position =>
  outcome.kind === 'committed' && outcome.position === committing ? committing : applied

class Procedure implements Committer, RunningProcedure {
  readonly #core: Core
  readonly #shownSchemas: ReadonlyMap<string, string>
  readonly #registration: Registration
  readonly #tag: string
  readonly #framing: Framing
  /** Resolves when the command has ended and released its locks. */
  readonly #over = Promise.withResolvers<void>()
  #isOver = false
  /** The steps that the backend's notices request, run in order. */
  #steps: Promise<void> = Promise.resolve()
  /** The error of a failed step. It ends the session. */
  #broken: unknown
  /** The number of the current transaction, or 0 before the first. */
  #number = 0
  #paused: PausedCommit | undefined
  #nonce: string | undefined
  #submitted: { readonly number: number; readonly xid: string } | undefined
  /** The transaction whose commit is permitted. */
  #commit: Commit | undefined
  #cause: Cause | undefined
  /** True if the command's last transaction has committed in the journal, whatever happened to it on this backend. */
  #isComplete = false
  #isAppliedFromJournal = false
  #afterCommit: (() => void)[] = []
  /** Identifies the WITH HOLD cursors of a transaction whose COMMIT has run them but has not succeeded. */
  #cursorsSince: string | undefined

  constructor({ core, shownSchemas }: ProcedureSession, registration: Registration, tag: string, framing: Framing) {
    this.#core = core
    this.#shownSchemas = shownSchemas
    this.#registration = registration
    this.#tag = tag
    this.#framing = framing
  }

  async run(bytes: Buffer | readonly Buffer[], options: ProcedureOptions): Promise<ProcedureResult> {
    const core = this.#core
    this.#begin(core.options.nodeApi.applied(), core.options.nodeApi.walPassed())
    core.readOnlySetting.mayChange()
    let answer: RoundTripResult
    try {
      const writable = await core.runHidden('SET default_transaction_read_only = off')
      if (writable.errorFrame) return await this.#ended({ kind: 'failed', frame: writable.errorFrame })
      answer = await core.exchange(bytes, {
        ...options,
        show: true,
        keepComplete: this.#framing !== 'open',
        notice: (fields, frame) => this.#notice(fields, frame),
        // Withhold the error until the transaction's outcome is known.
        error: () => undefined,
      })
    } catch (thrown) {
      await this.#finish(undefined)
      if (!(thrown instanceof TransactionAborted)) throw this.#broken ?? thrown
      const conflict = await core.aborted()
      if (!conflict) throw thrown
      await this.#cleanUp()
      return this.#lostTo(conflict)
    }
    await this.#finish(answer)
    if (this.#broken !== undefined) throw this.#broken
    if (answer.status === Status.idle) return this.#ended(this.#resultOf(answer, options))
    await core.bruteForce.waitForCancels()
    if (!answer.error) answer = await core.call('end_procedure', [core.options.journalSecret])
    if (!answer.error) return { kind: 'done', complete: undefined }
    await core.rollbackImplicit()
    return this.#ended(this.#resultOf(answer, options))
  }

  #resultOf({ complete, error, errorFrame: frame }: RoundTripResult, options: ProcedureOptions): ProcedureResult {
    if (!error || !frame) return { kind: 'done', complete }
    if (this.#isComplete) return { kind: 'done', complete: commandComplete(this.#tag) }
    if (this.#cause && 'error' in this.#cause) return { kind: 'failed', frame: errorFrame(this.#cause.error) }
    if (this.#cause) return this.#lostTo(this.#cause.conflict)
    // The server's error would not say that the transaction has committed.
    if (this.#isAppliedFromJournal && error.sqlState === '40001') return this.#lostTo(pausedCommitConflict)
    if (this.#framing === 'query' && this.#number === 0 && !isCancel(error)) return { kind: 'notStarted' }
    return { kind: 'failed', frame: options.error?.(error, frame) ?? frame, fields: error }
  }

  #lostTo(conflict: Conflict): ProcedureResult {
    if (this.#core.request.procedureCommits === 0) return { kind: 'lost', conflict }
    return { kind: 'failed', frame: errorFrame(conflictError(conflict, this.#core.request.procedureCommits)) }
  }

  /** Cleans up once the backend is idle and the command has ended. */
  async #ended(result: ProcedureResult): Promise<ProcedureResult> {
    const core = this.#core
    await core.bruteForce.waitForCancels()
    // An abort may have arrived just as the command ended.
    if (core.aborting) await core.aborted()
    else core.follow('ended')
    await this.#cleanUp()
    return result
  }

  async #cleanUp(): Promise<void> {
    await this.#core.restoreSafeguards()
    if (this.#cursorsSince !== undefined) await closeCursors(this.#core, this.#cursorsSince)
  }

  #notice({ sqlState, message }: ErrorFields, frame: Buffer): Buffer | undefined {
    if (sqlState === procedureNoticeState && this.#handleAgentNotice(message)) return undefined
    return hideInstrumentedCopies(frame, this.#shownSchemas)
  }

  /**
   * Handles a notice for the agent. Returns false for a notice from other code, which has the right SQLSTATE but not
   * the token.
   */
  #handleAgentNotice(message: string): boolean {
    const [token, what, digits, ...rest] = message.split(' ')
    if (token !== this.#registration.token) return false
    const number = Number(digits)
    if (what === 'begun') {
      this.#number = number
      if (this.#commit?.number === number - 1) this.#commit.done.resolve(true)
    } else if (what === 'cursors') this.#step(async () => void (this.#cursorsSince = rest[0]))
    return true
  }

  /** Handles an upcall of a COMMIT, once the previous transaction has its outcome. Resolves to true if the backend may continue. */
  async handleCommitStep(words: readonly string[]): Promise<boolean> {
    const number = this.#number
    if (words[0] === 'reads') return this.#admitReads()
    if (words[0] === 'ending') {
      this.#step(async () => this.#prepareCapture(number))
      await this.#steps
    }
    const paused = this.#paused
    if (paused === undefined) return false
    if (words[0] === 'captured') this.#step(() => this.#submit(number, paused))
    return paused.step(words)
  }

  /** Checks the snapshot of a read-only SERIALIZABLE transaction (ADR 95). */
  async #admitReads(): Promise<boolean> {
    // This transaction sends no notice that would show the end of the previous one.
    this.#commit?.done.resolve(true)
    await this.#steps
    const { options, work } = this.#core
    const isAdmitted = (await options.region?.admitSerializableRead(work.early ?? position(0))) !== false
    if (!isAdmitted) this.#cause ??= { error: unserializableReadError() }
    return isAdmitted
  }

  #step(run: () => Promise<void>): void {
    this.#steps = this.#steps.then(run).catch((thrown: unknown) => {
      this.#broken ??= thrown
      this.#core.channel.destroy()
    })
  }

  /** Starts tracking the procedure's first or next transaction. */
  #begin(early: Position, since: bigint): void {
    const core = this.#core
    core.began()
    const { work } = core
    work.early = early
    work.since = since
    work.mayHaveUndecodedWrites = work.mayLock = work.sessionState = true
    work.committer = this
    core.follow('openedImplicit')
  }

  #prepareCapture(number: number): void {
    this.#paused = new PausedCommit(this.#core)
    this.#nonce = this.#core.options.nodeApi.captureNonce(`${this.#registration.token}${number}`)
  }

  async #submit(number: number, paused: PausedCommit): Promise<void> {
    const core = this.#core
    const { late, isLast, count, value } = await paused.captured
    const [xid = '', locks = ''] = value.split(' ')
    const nonce = this.#nonce
    // The transaction is being aborted, and its locks may already be released.
    if (nonce === undefined || core.aborting || this.#isOver) return
    this.#nonce = undefined
    this.#submitted = { number, xid }
    const { early = late } = core.work
    core.follow('submitted')
    const isSchemaStable = (): boolean | Promise<boolean> => core.schemaCheck.confirm(core.work)
    const nextSince = core.options.nodeApi.walPassed()
    const runStep = (): Promise<boolean> => {
      // Other SERIALIZABLE transactions wait for the probe, so it must not depend on the client.
      core.channel.overrideBackPressure(true)
      return paused.probe(this.#over.promise)
    }
    const outcome = await submit(core, { nonce, early, late, locks, isSchemaStable, runStep, isPaused: true })
    const commit = this.#commit
    this.#submitted = undefined
    this.#commit = undefined
    core.channel.overrideBackPressure(false)
    core.follow('ended')
    if (outcome.kind === 'committed') {
      this.#core.request.procedureCommits++
      this.#cursorsSince = undefined
      this.#isComplete = isLast
      this.#isAppliedFromJournal = !outcome.local
      core.out.release()
      reportCommit(core, count)
    }
    this.#begin(commit ? earlyAfter(commit, outcome) : late, nextSince)
    if (outcome.kind === 'aborted') this.#stop({ conflict: outcome.conflict })
    else if (outcome.kind === 'refused')
      this.#stop(outcome.isRolledBack ? undefined : { error: AllwriteError.from(outcome.error) })
    const after = this.#afterCommit
    this.#afterCommit = []
    for (const call of after) call()
  }

  /** Commits the submitted transaction when it is next in the commit order. */
  async commit(): Promise<boolean> {
    const { channel, options } = this.#core
    if (this.#isOver || channel.lost || this.#cause || !this.#submitted) {
      await this.#over.promise
      return false
    }
    const { nodeApi } = options
    const commit: Commit = {
      ...this.#submitted,
      committing: nodeApi.committing(),
      applied: nodeApi.applied(),
      done: Promise.withResolvers<boolean>(),
    }
    this.#commit = commit
    // All later journal entries wait for this commit, so read from the backend even if the client does not read.
    channel.overrideBackPressure(true)
    this.#paused?.permit(true)
    return commit.done.promise
  }

  /**
   * Aborts the submitted transaction because a certified change needs its locks. If it commits, it is applied from the
   * journal.
   */
  abortSubmitted(conflict: Conflict): Promise<void> {
    const commit = this.#commit
    if (commit === undefined) {
      this.#stop({ conflict })
      return this.#over.promise
    }
    const { bruteForce, channel } = this.#core
    const ended = commit.done.promise.then(() => undefined)
    bruteForce.cancelUntilDone(ended, conflict, () => channel.busy, terminateMsMax)
    return ended
  }

  /** Defers a call until the commit in progress has finished. */
  afterCommit(call: () => void): void {
    this.#afterCommit.push(call)
  }

  /** @param cause undefined if the client should get the server's own error */
  #stop(cause: Cause | undefined): void {
    const { bruteForce, channel } = this.#core
    this.#cause ??= cause
    if (this.#isOver) return
    bruteForce.sendCancel()
    const conflict = cause && 'conflict' in cause ? cause.conflict : undefined
    bruteForce.cancelUntilDone(this.#over.promise, conflict, () => channel.busy)
  }

  /** Called when the command has completed or its backend connection is gone. */
  async #finish(answer: RoundTripResult | undefined): Promise<void> {
    const core = this.#core
    this.#isOver = true
    if (answer === undefined && core.channel.lost) await this.#registration.end()
    const commit = this.#commit
    if (commit) {
      const isDone = answer !== undefined && !answer.error ? true : await askCommitted(core, commit.xid)
      commit.done.resolve(isDone)
    }
    this.#over.resolve()
    await this.#steps
    if (this.#nonce !== undefined) core.options.nodeApi.discardNonce(this.#nonce)
  }
}
