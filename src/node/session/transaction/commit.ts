/**
 * Ends a transaction according to the contract with the node: checks, capture, submission, COMMIT and outcome.
 *
 * Contract
 * 1. `late` is sampled before the capture call is sent. The call's response proves that the locks are still held.
 * 2. After `submit`, only the outcome determines the client's response (RULES 2). The session does not close the
 *    backend until then.
 * 3. `commit` returns false only if the backend did not commit: it never received a COMMIT, or the server reported the
 *    failure.
 * 4. If COMMIT runs the queries of cursors, or triggers that may write, it is sent first and pauses at the capture
 *    (paused-commit.ts).
 * 5. If the node has a SERIALIZABLE transaction prepared, the node also ends it (ADR 95).
 *
 * @module
 */
import { AllwriteError, assert, cancelledError } from '../../../core/errors.ts'
import type { Position } from '../../../core/ids.ts'
import { fieldsOfError } from '../../../wire/pgwire/errors.ts'
import { Status } from '../../../wire/pgwire/messages.ts'
import { terminateMsMax } from '../core/abort.ts'
import { errorFrame, outcomeUnknownError, settingsKeptError, undecodableWriteError } from '../protocol/errors.ts'
import { captureFast, captureWithRowLocks } from './capture-call.ts'
import { watchClassification } from './classification-watch.ts'
import type { Plan } from '../../statement/plan.ts'
import { captureDeferred, closeCursors, mayTriggersWrite, PausedCommit } from './paused-commit.ts'
import { isInReadOnlySavepoint, releaseSavepoints } from './read-only-savepoints.ts'
import { BackendLost, hiddenRoundTrip, type RoundTripResult } from '../backend/channel.ts'
import {
  becameReadOnlyError,
  unpreparedConflict,
  waitForLocalCommits,
  type Conflict,
  type Outcome,
  type SerializableStep,
  type Submission,
} from '../../contract.ts'
import { encodeAgentStatement } from '../backend/agent-statements.ts'
import { announceCommit, reportCommit, reportSequenceValues } from '../core/pool-reports.ts'
import type { Core } from '../core/core.ts'
import type { TransactionModes } from '../../statement/contract.ts'
import { beginText } from '../../statement/transaction.ts'
import {
  TransactionAborted,
  type Captured,
  type Committer,
  type EndResult,
  type Failure,
  type Transaction,
} from '../core/state.ts'
import { firstResult } from '../../util/hooks.ts'
import { preparedName } from '../../server/prepared-transactions.ts'
import { catchUpBriefly } from './retry.ts'

/** After this wait for a lagging node, a LISTEN takes effect anyway. */
const listenCatchUpMsMax = 5_000

/** The SQLSTATE of a call that follows a failed one. */
const inFailedTransaction = '25P02'

/** The interval between attempts to query a COMMIT's status, in ms. The server is probably restarting. */
const statusRetryMs = 100

/** The transaction's outcome is unknown on this node. The session ends. */
export class OutcomeUnknown extends Error {
  constructor(cause: unknown) {
    super('the node did not report the outcome of a transaction', { cause })
    this.name = 'OutcomeUnknown'
  }

  get frame(): Buffer {
    return errorFrame(outcomeUnknownError(), 'FATAL')
  }
}

/**
 * The largest response that is announced to a pool before the commit, in bytes. An announced response is sent twice.
 */
export const announcedBytesMax = 16 * 1024

/**
 * The answers to the capture call and the checks before it, in reverse order of sending. The last error in the tuple
 * caused the others.
 */
type Checks = readonly [
  capture: RoundTripResult | undefined,
  count?: RoundTripResult | undefined,
  state?: RoundTripResult | undefined,
  undecodedWrites?: RoundTripResult | undefined,
  constraints?: RoundTripResult | undefined,
]

/** The commit of one transaction. */
export class Commit implements Committer {
  readonly #core: Core
  #nonce = ''
  #late: Position
  #locks: string | undefined
  /** True if the server has confirmed that the transaction runs at READ COMMITTED. */
  #readCommitted = false
  /**
   * The xid and COMMIT statement of the submitted transaction. `#ended` resolves to true if it committed on this
   * backend.
   */
  #xid = ''
  #commitText = 'COMMIT'
  /** The result of `session_state()` just before a transaction with DDL was submitted. */
  #state: RoundTripResult['value']
  /** The result of `count_transaction()`. It is reported to the pool after the commit. */
  #count: RoundTripResult['value']
  /** True if the transaction has changed the key of the connection's row. */
  #hasRenamedRow = false
  /** The call for the sequence values that was sent with the latest capture call. */
  #sequenceValues: Promise<RoundTripResult> | undefined
  #ended: Promise<boolean> | undefined
  /** True after PREPARE TRANSACTION, which keeps the transaction's settings as COMMIT does. */
  #isPrepared = false
  /** If true, the server would chain a transaction with the wrong access mode. */
  #hasReleasedSavepoints = false
  /** True if the deferred triggers must fire inside the COMMIT. */
  #hasWritingTriggers = false
  /** Set while a transaction ends whose COMMIT is sent before the capture. */
  #paused: PausedCommit | undefined
  /** The server's response to the COMMIT or to a step before it, if that failed. */
  #refusal: RoundTripResult | undefined
  /** The capture call that was pipelined with the only statement of its transaction. */
  #pipelined: { readonly nonce: string; readonly checks: Promise<Checks> } | undefined
  #stopWatching: (() => void) | undefined

  constructor(core: Core) {
    this.#core = core
    this.#late = core.options.nodeApi.applied()
  }

  /**
   * Ends the open transaction. Afterwards the backend is idle, or in a new transaction if a commit with `chain`
   * succeeded. The caller responds to the client.
   * @param last the messages, up to ReadyForQuery, that follow the buffered output if the transaction commits;
   * undefined if more may follow
   */
  async end(chain = false, last?: readonly Buffer[]): Promise<EndResult> {
    const core = this.#core
    const { work } = core
    const isExplicit = core.state === 'explicit'
    assert(!work.isCommitting || core.aborting, 'a transaction is committed once')
    work.isCommitting = true
    // LISTEN takes effect now. If the client has paused since, it must not receive the notifications of that time.
    if (work.listenBytes !== undefined && core.input.takenBytes > work.listenBytes)
      await catchUpBriefly(core.options.nodeApi, undefined, listenCatchUpMsMax)
    // Anything that the server reports at COMMIT must follow the command tag.
    core.channel.defer()
    const captured = await this.#capture(chain ? 'COMMIT AND CHAIN' : 'COMMIT')
    if (captured !== 'submitted') return this.#paused ? await this.#endPaused(captured) : captured
    if (last) this.#announce(last)
    // The pool needs the sequence values even if this node fails before it responds.
    else if (work.allocates) core.out.flush()
    const isUncounted = Boolean(core.pooled) && !work.isIntermediate && typeof this.#count !== 'string'
    const settling = this.#settle(await this.#submit(work, { isUncounted }), chain && isExplicit, work)
    return this.#paused ? this.#endPaused(await settling) : settling
  }

  /** Closes the cursors of a transaction with a paused COMMIT, unless it has committed. */
  async #endPaused(result: EndResult): Promise<EndResult> {
    const since = this.#paused?.cursorsSince
    if (result !== undefined && since !== undefined && !this.#core.channel.lost) await closeCursors(this.#core, since)
    return result
  }

  /**
   * Like `end`, for a transaction that is already captured. It ran at READ COMMITTED and made no changes other than to
   * rows.
   */
  async endCaptured({ nonce, late, xid, locks, batch }: Captured): Promise<EndResult> {
    const core = this.#core
    if (xid === undefined) {
      core.options.nodeApi.discardNonce(nonce)
      return this.#commitUnwritten('COMMIT')
    }
    const { work } = core
    this.#late = late
    this.#locks = locks
    this.#submitted(nonce, xid, 'COMMIT')
    return this.#settle(await this.#submit(work, { batch }), false, work)
  }

  /**
   * Sends the pool the response in advance, with the transaction count that proves the commit. If this node fails after
   * the append, the pool responds in its place (ADR 29).
   */
  #announce(last: readonly Buffer[]): void {
    const { out } = this.#core
    if (typeof this.#count !== 'string') return
    const parts = [...out.held, ...last]
    const bytes = parts.reduce((sum, { length }) => sum + length, 0)
    if (bytes > announcedBytesMax) return
    announceCommit(this.#core, this.#count, parts)
  }

  #submit(work: Transaction, { batch, isUncounted }: Pick<Submission, 'batch' | 'isUncounted'>): Promise<Outcome> {
    return submit(this.#core, {
      batch,
      isUncounted,
      nonce: this.#nonce,
      early: this.#early(work),
      late: this.#late,
      isSchemaStable: () => this.#core.schemaCheck.confirm(work),
      runStep: (step) => this.#runStep(step),
      isPaused: this.#paused !== undefined,
      ...(work.sessionState ? { keepsState: true as const } : {}),
      ...(this.#locks === undefined ? {} : { locks: this.#locks }),
    })
  }

  async #runStep(step: SerializableStep): Promise<boolean> {
    const core = this.#core
    if (this.#ended !== undefined) return false
    if (this.#paused) return this.#paused.probe()
    if (step === 'prepare') {
      await (this.#ended = this.#prepare())
      return this.#isPrepared
    }
    const answer = await (step === 'probe'
      ? core.call('has_current_reads', [])
      : core.call('exclude_readers', [core.options.journalSecret, String(step === 'lock_if_temporary')]))
    if (answer.error) {
      this.#refusal = answer
      this.#ended ??= this.#rollBack()
    }
    return answer.value === 't'
  }

  /** Prepares the transaction or rolls it back. Returns false, because this backend has not committed it. */
  async #prepare(): Promise<boolean> {
    const core = this.#core
    const sql = `PREPARE TRANSACTION ${preparedName(core.backendPid, this.#xid)}`
    try {
      const answer = await core.raw(encodeAgentStatement(sql, core.names.unnamedLive), hiddenRoundTrip)
      this.#isPrepared = answer.tag === 'PREPARE TRANSACTION'
      if (!this.#isPrepared) this.#refusal = answer
      if (answer.status !== Status.idle) await core.rollback()
    } catch (thrown) {
      if (!(thrown instanceof BackendLost)) throw thrown
    }
    return false
  }

  /**
   * Returns the early position. `held` counts only at READ COMMITTED: at higher levels, later statements use the first
   * one's snapshot.
   */
  #early({ early, held }: Transaction): Position {
    const { readsFrom } = this.#core.options.upcalls
    if (readsFrom !== undefined && readsFrom <= this.#late) return readsFrom
    if (this.#readCommitted && held !== undefined && held <= this.#late) return held
    return early ?? this.#late
  }

  /** Runs the checks and the capture call. If the transaction wrote nothing, commits it. */
  async #capture(commitText: string): Promise<'submitted' | EndResult> {
    const core = this.#core
    const { nodeApi } = core.options
    let nonce: string | undefined
    try {
      const unready = await this.#prepareChecks()
      if (unready) return await this.#fail(unready)
      const committing = this.#pipelined ? undefined : waitForLocalCommits(nodeApi)
      if (committing) await committing
      const pipelined = this.#pipelined
      this.#pipelined = undefined
      nonce = pipelined?.nonce ?? nodeApi.captureNonce()
      let checks = await (pipelined?.checks ?? this.#sendChecks(nonce))
      const undecoded = checks[3]?.value
      const replicating = typeof undecoded === 'string' && firstResult(core.hooks.onUndecodedWrite, undecoded)
      if (replicating) {
        const refusal = await replicating
        if (refusal) return await this.#fail(failureOf(refusal))
        checks = await this.#sendChecks(nonce, checks[1])
      }
      if (core.bruteForce.passing) await core.waitForCancels()
      const [capture, count, state, undecodedWrites] = checks
      this.#state = state?.value
      this.#count = count?.value
      this.#hasRenamedRow = typeof this.#count === 'string' && core.row?.nextKey !== undefined
      // A default that was added meanwhile may have used another sequence.
      const isOutdated = core.pooled !== undefined && core.work.sequences !== undefined && core.provenCode.isOutdated
      if (isOutdated) this.#readSequenceValues()
      const values = core.work.allocates || isOutdated ? await this.#sequenceValues : undefined
      if (core.aborting) throw new TransactionAborted()
      if (typeof values?.value === 'string') reportSequenceValues(core, values.value)
      const failure = failureOfChecks(checks, values)
      if (failure) return await this.#fail(failure)
      if (typeof undecodedWrites?.value === 'string')
        return await this.#fail(failureOf(undecodableWriteError(undecodedWrites.value)))
      // The COMMIT that runs the cursors does not pause if they write nothing.
      const refusal = capture?.value === captureDeferred ? await this.#checkReads() : undefined
      if (core.aborting) throw new TransactionAborted()
      if (refusal) return await this.#fail(failureOf(refusal))
      const captured =
        capture === undefined || capture.value === captureDeferred
          ? await this.#captureInCommit(commitText, nonce)
          : capture.value
      if (typeof captured === 'object' && captured !== null) return await this.#endedUnwritten(captured)
      if (typeof captured === 'string') {
        if (core.aborting) throw new TransactionAborted()
        // The value is the xid and, if the transaction may have locked rows, its locks and isolation level.
        const [xid = '', locks, level] = captured.split(' ')
        this.#locks = locks
        this.#readCommitted = level === 'rc'
        this.#submitted(nonce, xid, commitText)
        nonce = undefined
        return 'submitted'
      }
      return await this.#commitUnwritten(commitText)
    } catch (thrown) {
      if (!(thrown instanceof TransactionAborted)) throw thrown
      this.#paused?.permit(false)
      const conflict = await core.aborted()
      assert(conflict, 'an aborted transaction has a conflict')
      // The abort came before the COMMIT and left a failed transaction block. The client's COMMIT must end that too.
      if (core.state === 'failed') core.followStatus(await core.runHidden('ROLLBACK'))
      return { kind: 'conflict', conflict }
    } finally {
      if (nonce !== undefined) nodeApi.discardNonce(nonce)
    }
  }

  /** Determines which checks the transaction needs, and lets the features finish their work. */
  async #prepareChecks(): Promise<EndResult> {
    const core = this.#core
    await core.restoreSafeguards()
    const unreleased = isInReadOnlySavepoint(core.work) && (await this.#releaseSavepoints())
    if (unreleased) return unreleased
    if (!this.#pipelined && !core.schemaCheck.isStable(core.work)) await this.#recheckSchema()
    core.provenCode.recheck()
    for (const hook of core.hooks.beforeCommit) {
      const pending = hook()
      const refusal = pending && (await pending)
      if (refusal) return failureOf(refusal)
    }
    if (!this.#mayDefer || !core.work.mayHaveUndecodedWrites) return undefined
    const answer = await core.call('deferrable_triggers', [])
    // Only a paused COMMIT runs the triggers under the replica role.
    this.#hasWritingTriggers =
      typeof answer.value === 'string' && (core.settings.mayBeReplica || mayTriggersWrite(core, answer.value))
    return failureOfChecks([answer], undefined)
  }

  async #releaseSavepoints(): Promise<EndResult> {
    this.#hasReleasedSavepoints = true
    return failureOfChecks([await releaseSavepoints(this.#core)], undefined)
  }

  /** If DDL may have outdated the classification of a statement, gives the transaction all checks. */
  async #recheckSchema(): Promise<void> {
    const { schemaCheck, provenCode, work, state } = this.#core
    await schemaCheck.settled()
    if (work.early === undefined || schemaCheck.isStable(work)) return
    work.schemaChanged = true
    // A command on a role or database runs no code by itself.
    work.code ||= state === 'explicit' || work.catalogState !== undefined
    provenCode.revoke()
  }

  /** Sends a COMMIT that pauses. Returns the result of its capture, or its response if it has ended without one. */
  async #captureInCommit(commitText: string, nonce: string): Promise<string | RoundTripResult> {
    const core = this.#core
    // The cursors' queries and the triggers may allocate more values.
    if (core.work.allocates) reportSequenceValues(core, '')
    this.#paused = new PausedCommit(core)
    const { passedCount } = core.bruteForce
    const result = await this.#paused.start(commitText, nonce, typeof this.#count === 'string' ? '' : core.pooled)
    if (result.kind === 'ended') return result.answer
    this.#late = result.late
    this.#count ??= result.count
    await core.waitForCancels()
    if (core.bruteForce.passedCount === passedCount) return result.value
    // The paused backend may not have handled the cancel yet. It would then roll back a transaction that the journal has committed.
    const error = cancelledError()
    return { ...(await this.#paused.resume(false)), error: fieldsOfError(error), errorFrame: errorFrame(error) }
  }

  /**
   * Pipelines the capture call after the statement that the caller has just sent, which is the last of its transaction.
   * This saves one backend wake-up. `late` is then sampled before the statement, and may be older than a row lock that
   * the statement waits for. That causes a false conflict, so the caller must be able to retry transparently.
   */
  pipelineCapture(plans: readonly Plan[]): void {
    const core = this.#core
    const { nodeApi } = core.options
    // Whether a proof was still current is known only after the statement, and decides which checks precede the capture.
    if (core.work.provenCode || !core.schemaCheck.isStable(core.work)) return
    if (
      core.work.mayHaveUndecodedWrites ||
      core.settings.mayBeReplica ||
      this.#mayDefer ||
      nodeApi.committing() > nodeApi.applied()
    )
      return
    const nonce = nodeApi.captureNonce()
    this.#pipelined = { nonce, checks: this.#sendChecks(nonce) }
    // If the statement fails, these calls fail too and their results are never awaited.
    this.#pipelined.checks.catch(() => undefined)
    this.#stopWatching = watchClassification(core, plans)
  }

  /** Must follow {@link pipelineCapture}, however the transaction has ended. */
  close(): void {
    this.#stopWatching?.()
    if (this.#pipelined) this.#core.options.nodeApi.discardNonce(this.#pipelined.nonce)
  }

  /**
   * Sends the checks and the capture call in one write. After an error, the later calls fail too. `late` is sampled
   * before the capture call is sent.
   * @param counted the result of the count call, if this transaction has already made it
   */
  #sendChecks(nonce: string, counted?: RoundTripResult): Promise<Checks> {
    const core = this.#core
    const { nodeApi } = core.options
    core.channel.cork()
    const isLast = !this.#hasWritingTriggers
    const constraints = this.#mayDefer && isLast ? core.runHidden('SET CONSTRAINTS ALL IMMEDIATE') : undefined
    const undecodedWrites = core.work.mayHaveUndecodedWrites
      ? core.call('find_unseen_writes', [String(isLast)])
      : undefined
    const { ddl, sessionState } = core.work
    const state = ddl && !sessionState ? core.call('session_state', []) : undefined
    this.#late = nodeApi.applied()
    const count = counted ?? this.#callCount()
    const capture = isLast ? this.#callCapture(nonce) : undefined
    core.channel.uncork()
    return Promise.all([capture, count, state, undecodedWrites, constraints])
  }

  /** Sends the call that finds the transaction's sequences and reads their values for the pool. */
  #readSequenceValues(): void {
    this.#sequenceValues = this.#core.call('sequence_values', ['{}'])
    this.#sequenceValues.catch(() => undefined)
  }

  /**
   * Counts a pooled connection's transaction in a dedicated row, so that any node can determine its outcome (ADR 29).
   * Also reads its sequence values, in the same call if the sequences are known.
   */
  #callCount(): Promise<RoundTripResult> | undefined {
    const core = this.#core
    const { allocates, sequences } = core.work
    if (allocates && (!core.pooled || sequences === undefined)) this.#readSequenceValues()
    if (!core.pooled || core.work.isIntermediate) return undefined
    const nextKey = core.row?.nextKey
    const keys = nextKey === undefined ? core.pooled : `${core.pooled} ${nextKey}`
    if (!allocates || sequences === undefined) return core.call('count_transaction', [keys])
    const both = core.call('count_with_sequences', [keys, `{${sequences.join(',')}}`])
    this.#sequenceValues = both.then((answer) => ({ ...answer, value: answer.value?.replace(/^\d* /, '') ?? null }))
    this.#sequenceValues.catch(() => undefined)
    return both.then((answer) => ({ ...answer, value: /^\d+/.exec(answer.value ?? '')?.[0] ?? null }))
  }

  /**
   * True if a constraint check may be deferred to the end of the transaction. The cached catalog does not cover
   * temporary tables.
   */
  get #mayDefer(): boolean {
    return this.#core.options.hasDeferrable() || this.#core.temporaryObjects || this.#core.work.schemaChanged
  }

  #callCapture(nonce: string): Promise<RoundTripResult> {
    const core = this.#core
    const { mayLock, mayHaveUndecodedWrites, sessionState, modes } = core.work
    // A BEGIN that names an isolation level may be SERIALIZABLE, and the capture call must then report the reads.
    const isPlain = !mayLock && !mayHaveUndecodedWrites && !sessionState && modes.isolation === undefined
    if (isPlain && core.settings.current !== undefined) return captureFast(core, nonce, core.settings.current.context)
    if (!mayLock) return core.call('capture', [nonce])
    return captureWithRowLocks(core, nonce)
  }

  async #fail(failure: Failure): Promise<Failure> {
    const core = this.#core
    await core.rollback()
    if (core.aborting) throw new TransactionAborted()
    core.follow('ended')
    return failure
  }

  /** See `Consistency.afterReads`. */
  #checkReads(): Promise<AllwriteError | undefined> | undefined {
    const { work } = this.#core
    return work.early === undefined ? undefined : this.#core.afterReads(work.early, work)
  }

  async #commitUnwritten(commitText: string): Promise<EndResult> {
    const core = this.#core
    const checking = this.#checkReads()
    const refusal = checking && (await checking)
    if (core.aborting) throw new TransactionAborted()
    if (refusal) return this.#fail(failureOf(refusal))
    return this.#endedUnwritten(
      await core.raw(encodeAgentStatement(commitText, core.names.unnamedLive), hiddenRoundTrip),
    )
  }

  /** Handles the response to the COMMIT of a transaction that was not submitted. */
  async #endedUnwritten(answer: RoundTripResult): Promise<EndResult> {
    const core = this.#core
    const { modes } = core.work
    if (answer.error || answer.tag !== 'COMMIT') {
      if (core.aborting) throw new TransactionAborted()
      // A COMMIT that is cancelled before it starts leaves its transaction open.
      if (answer.error && answer.errorFrame)
        return this.#fail({ kind: 'error', frame: answer.errorFrame, fields: answer.error })
      throw new AllwriteError('internal', 'the server ended a transaction without committing it')
    }
    // An abort that came too late is not reported: the transaction has ended and released its locks.
    const late = core.aborting
    core.readOnlySetting.ended(true)
    if (late) await core.aborted()
    core.follow('ended')
    if (answer.status === Status.open) await this.#openChained(modes, !late)
    return undefined
  }

  /** Opens the transaction that AND CHAIN requests. @param isLocal true if the server has already opened it */
  async #openChained(modes: TransactionModes, isLocal: boolean): Promise<void> {
    const core = this.#core
    if (!isLocal || core.needsSafeguards || this.#hasReleasedSavepoints) {
      if (isLocal) await core.rollback()
      await core.restoreSafeguards()
      const { status } = await core.runEssential(beginText(modes))
      if (status !== Status.open) throw new AllwriteError('internal', 'could not open the chained transaction')
    }
    core.began(modes)
    core.follow('T')
  }

  #submitted(nonce: string, xid: string, commitText: string): void {
    this.#core.follow('submitted')
    this.#nonce = nonce
    this.#xid = xid
    this.#commitText = commitText
    this.#core.work.committer = this
  }

  commit(): Promise<boolean> {
    this.#ended ??= this.#commit()
    return this.#ended
  }

  async #commit(): Promise<boolean> {
    const core = this.#core
    // The COMMIT was never sent: the backend has exited, which rolled back its transaction.
    if (core.channel.lost) return false
    try {
      const answer = await (this.#paused?.resume(true) ??
        core.raw(encodeAgentStatement(this.#commitText, core.names.unnamedLive), hiddenRoundTrip))
      // The COMMIT tag proves the commit, even if a cancel causes an error after it.
      if (answer.tag === 'COMMIT') return true
      this.#refusal = answer
      if (answer.status !== Status.idle) await core.rollback()
      return false
    } catch (thrown) {
      if (!(thrown instanceof BackendLost)) throw thrown
      return askCommitted(core, this.#xid)
    }
  }

  /** Aborts a submitted transaction by rolling it back immediately. `commit` then returns false. */
  abortSubmitted(conflict: Conflict): Promise<void> {
    const { bruteForce, channel } = this.#core
    const committing = this.#ended !== undefined
    this.#ended ??= this.#rollBack()
    const done = this.#ended.then(() => undefined)
    // A COMMIT in progress either finishes by itself or must be cancelled. It can wait for an earlier
    // transaction that sent a NOTIFY.
    if (committing) bruteForce.cancelUntilDone(done, conflict, () => channel.busy, terminateMsMax)
    return done
  }

  async #rollBack(): Promise<boolean> {
    try {
      if (this.#paused) await this.#paused.resume(false)
      await this.#core.rollback()
    } catch (thrown) {
      if (!(thrown instanceof BackendLost)) throw thrown
    }
    return false
  }

  async #settle(outcome: Outcome, chain: boolean, work: Transaction): Promise<EndResult> {
    const core = this.#core
    // If the node neither committed nor aborted the transaction, roll it back here.
    this.#ended ??= this.#rollBack()
    const isLocal = await this.#ended
    await core.bruteForce.waitForCancels(outcome.kind === 'aborted' ? outcome.conflict : undefined)
    if (outcome.kind === 'committed') {
      if (this.#hasRenamedRow) core.row?.renamed()
      reportCommit(core, this.#count ?? undefined)
      if (this.#state === 'same' && work.plainDdlCount > 0) core.out.report({ revokes: work.plainDdlCount })
      core.readOnlySetting.ended(true)
      core.follow('ended')
      if (!isLocal && !this.#isPrepared)
        core.stateLost = core.bruteForce.killedFor !== undefined || (await this.#lostState(work))
      const modes = this.#isPrepared ? { ...work.modes, isolation: 'serializable' as const } : work.modes
      if (chain && !core.channel.lost && !core.stateLost) await this.#openChained(modes, isLocal)
      // Query the settings outside a transaction, which an error would abort. The result is not awaited.
      else if (core.settings.due) core.settings.refresh().catch(() => undefined)
      return undefined
    }
    assert(!isLocal, 'a transaction that failed certification must not have committed locally')
    core.follow('ended')
    if (this.#isPrepared && (work.sessionState || (work.ddl && this.#state !== 'same'))) {
      core.endFor(settingsKeptError())
      throw new BackendLost()
    }
    if (outcome.kind === 'aborted') {
      core.ddlReservation.recordConflict()
      return { kind: 'conflict', conflict: outcome.conflict }
    }
    // Nothing was journaled, so the server's error is final.
    const { error, errorFrame: frame } = this.#refusal ?? {}
    if (error?.sqlState === '0A000' && /Prepare|CheckForSessionAndXactLocks/.test(error.routine ?? '')) {
      const conflict = unpreparedConflict(error.message)
      core.options.nodeApi.countAbort(conflict)
      return { kind: 'conflict', conflict }
    }
    return error && frame ? { kind: 'error', frame, fields: error } : failureOf(AllwriteError.from(outcome.error))
  }

  /** Returns true if the local rollback of a transaction that was applied from the journal also lost session state. */
  async #lostState(work: Transaction): Promise<boolean> {
    const core = this.#core
    if (work.sessionState || core.channel.lost) return work.sessionState
    if (!work.ddl) return false
    // The rows of its cursors may refer to types that were rolled back.
    if (this.#paused) return true
    // Its functions may have changed settings or created temporary tables. All other session state is unaffected.
    if (typeof this.#state !== 'string') return true
    if (this.#state === 'same') return false
    const { value } = await core.call('session_state', [])
    return value !== this.#state
  }
}

/**
 * Submits a session's transaction to the node. The node returns an outcome for every submission unless it is shutting
 * down, in which case the record may or may not be in the journal. @throws OutcomeUnknown
 */
export async function submit(
  core: Core,
  captured: Omit<Submission, 'participant' | 'user' | 'conditions'>,
): Promise<Outcome> {
  const { nodeApi, log } = core.options
  // From here on the session only waits, like most sessions on a busy node.
  nodeApi.wrote(core)
  try {
    return await nodeApi.submit({ participant: core, ...captured })
  } catch (thrown) {
    log.error({ pid: core.backendPid, error: String(thrown) }, 'a submission has no outcome')
    throw new OutcomeUnknown(thrown)
  }
}

/**
 * Asks the server whether a COMMIT that got no response succeeded. Retries until the server responds, because a wrong
 * guess would cause silent divergence.
 */
export async function askCommitted({ options }: Core, xid: string): Promise<boolean> {
  for (;;) {
    try {
      return await options.committed(xid)
    } catch (thrown) {
      options.log.warn({ xid, error: String(thrown) }, 'could not determine the outcome of a COMMIT; retrying')
      await new Promise((resolve) => setTimeout(resolve, statusRetryMs))
    }
  }
}

const failureOf = (error: AllwriteError): Failure => ({
  kind: 'error',
  frame: errorFrame(error),
  fields: fieldsOfError(error),
})

/** Returns the error that has failed the transaction, if one of the checks has. */
function failureOfChecks(checks: Checks, values: RoundTripResult | undefined): EndResult {
  const [capture, count, state, undecodedWrites, constraints] = checks
  const failures = [capture, count, values, state, undecodedWrites, constraints].filter((answer) => answer?.error)
  const failed = failures.findLast((answer) => answer?.error?.sqlState !== inFailedTransaction) ?? failures[0]
  if (!failed?.error || !failed.errorFrame) return undefined
  // Except for the constraints, the checks write only the cluster's own records.
  if (failed.error.routine === 'PreventCommandIfReadOnly' && failed !== constraints)
    return failureOf(becameReadOnlyError())
  return { kind: 'error', frame: failed.errorFrame, fields: failed.error }
}
