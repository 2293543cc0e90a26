/**
 * Brute-force abort: if a certified remote change needs a lock that this session's transaction holds, the agent rolls
 * the transaction back, whatever it is doing (RULES 13, docs/adr/0006).
 *
 * Contract
 * 1. An idle backend is rolled back immediately. A running statement is cancelled immediately and again every {@link
 *    cancelRepeatMs}, because a cancel can arrive before the statement or be swallowed by an exception handler.
 *    Meanwhile its output is read and discarded, because a backend that is blocked in a send ignores cancels. A Parse
 *    gets its first cancel only after that interval: it usually finishes by itself, and its client must not lose the
 *    prepared statement.
 * 2. The backend is terminated only if the statement still runs after {@link terminateAfterMs} of delivered cancels.
 *    For a COMMIT, which is usually just slow, the limit is {@link terminateMsMax}. Once the statement has ended, the
 *    ROLLBACK is in flight and terminating the backend would gain nothing.
 * 3. A statement outside a transaction block (a long read that blocks DDL) gets a grace period of {@link
 *    readerGraceMs}. It has no transaction to lose, and most such statements finish within that time.
 * 4. A cancel from the agent hits its intended statement or nothing: the backend receives no further request until
 *    every cancel is known to have been sent. If that is not known within {@link terminateMsMax}, the agent closes the
 *    backend connection.
 * 5. After the abort, no client statement runs in the transaction block before the client has received the error. The
 *    backend is in a real failed transaction.
 *
 * @module
 */
import { availableParallelism, loadavg } from 'node:os'
import { assert } from '../../../core/errors.ts'
import type { DdlReservation } from './ddl-reservation.ts'
import { BackendLost, type Channel } from '../backend/channel.ts'
import type { Conflict, TableReservation } from '../../contract.ts'
import type { SessionOptions } from './session-options.ts'
import type { Transaction, TransactionState } from './state.ts'

/**
 * The interval between two cancels of one statement, in ms. It is a few times the duration of a cancel, so that cancels
 * do not pile up on a loaded machine.
 */
const cancelRepeatMs = 20
/**
 * How long a statement may ignore its cancels before its backend is terminated, in ms, on a machine with a CPU for
 * every runnable process. Only the {@link cancelRepeatMs} after each cancel that the server has accepted count. Losing
 * a session costs the client more than waiting costs the apply.
 */
const terminateAfterMs = 500
/**
 * The time limit if the server accepts no cancels, or if the statement is a COMMIT, in ms. It also limits how long the
 * next statement waits for a cancel in flight.
 */
export const terminateMsMax = 5_000
/** How long a statement outside a transaction block may block an apply, in ms. Only DDL waits for its locks. */
const readerGraceMs = 500

/** Returns the load per CPU, at least 1. A healthy backend handles a cancel later by this factor. */
const crowding = (): number => Math.max(1, (loadavg()[0] ?? 0) / availableParallelism())

/** The session whose transactions are aborted. Implemented in core.ts. */
export interface Abortable {
  readonly options: Pick<SessionOptions, 'nodeApi' | 'log' | 'cancelBackend' | 'passCancel' | 'terminateBackend'>
  readonly backendPid: number
  readonly channel: Channel
  /** Resolves when the backend connection has closed. */
  readonly gone: Promise<void>
  /** True if the running statement ends the client's transaction by itself. */
  readonly leaving: boolean
  /** True if the running request only prepares statements. */
  readonly preparing: boolean
  readonly reservation: Pick<TableReservation, 'release'>
  readonly ddlReservation: Pick<DdlReservation, 'recordConflict'>
  readonly work: Transaction
  state: TransactionState
  rollback(): Promise<void>
  openFailed(): Promise<void>
  follow(event: 'ended'): void
}

interface Abort {
  readonly conflict: Conflict
  /** Resolves when the locks are released. */
  readonly done: Promise<void>
  resolve(): void
  /**
   * Resolves after the rollback and, for an explicit transaction, after the failed transaction that replaces it is
   * open. Undefined until the rollback starts.
   */
  settled: Promise<void> | undefined
}

/** Aborts one session's transaction. At most one abort is active at a time. */
export class BruteForceAbort {
  readonly #core: Abortable
  #abort: Abort | undefined
  /**
   * A running statement that is not interrupted, or not yet: a ROLLBACK, or a statement outside a transaction. It
   * resolves when it ends.
   */
  #reader: PromiseWithResolvers<void> | undefined
  #cancelsPending = 0
  /** Resolves when none of the agent's cancels is in flight. */
  #cancelsSent: Promise<unknown> = Promise.resolve()
  /**
   * Resolves when none of the client's cancels is in flight. As in PostgreSQL, such a cancel may arrive late. The
   * session waits a limited time for it to make that rare.
   */
  #passed: Promise<void> | undefined
  /** The number of the client's cancels that have been passed on. */
  passedCount = 0
  /** Interrupts a COPY IN that is waiting for the client. */
  onAbort: (() => void) | undefined
  /** The conflict for which the agent terminated the backend. */
  killedFor: Conflict | undefined
  /** True if the agent closed the backend connection because a cancel may still be in flight. */
  gaveUp = false

  constructor(core: Abortable) {
    this.#core = core
  }

  get active(): boolean {
    return this.#abort !== undefined
  }

  /** Waits for the active abort to finish and clears it. Returns its conflict, only once. @throws BackendLost */
  async takeConflict(): Promise<Conflict | undefined> {
    const abort = this.#abort
    if (!abort) return undefined
    await abort.done
    await abort.settled
    await this.waitForCancels(abort.conflict)
    if (this.#core.channel.lost) throw new BackendLost()
    this.#abort = undefined
    return abort.conflict
  }

  /** Aborts the open transaction and resolves when its locks are released. Not for a submitted transaction. */
  abort(conflict: Conflict): Promise<void> {
    const { channel, state } = this.#core
    if (this.#abort) return this.#abort.done
    if (channel.lost) return Promise.resolve()
    if (state === 'idle') return channel.busy ? this.#waitForReader(conflict) : Promise.resolve()
    // The client's own ROLLBACK releases the locks and gets its normal response. It may already have completed in this
    // tick.
    if (this.#core.leaving) return channel.busy ? this.#untilIdle() : Promise.resolve()
    return this.#begin(conflict)
  }

  #untilIdle(): Promise<void> {
    return (this.#reader ??= Promise.withResolvers<void>()).promise
  }

  #waitForReader(conflict: Conflict): Promise<void> {
    if (this.#reader) return this.#reader.promise
    const over = this.#untilIdle()
    const timer = setTimeout(() => {
      if (this.#core.state === 'idle' && this.#core.channel.busy) void this.#begin(conflict)
    }, readerGraceMs)
    void over.then(() => clearTimeout(timer))
    return over
  }

  #begin(conflict: Conflict): Promise<void> {
    this.#core.options.nodeApi.countAbort(conflict)
    const { promise: done, resolve } = Promise.withResolvers<void>()
    const abort: Abort = { conflict, done, resolve, settled: undefined }
    this.#abort = abort
    if (!this.#core.channel.busy) {
      this.#startRollback(abort)
      return done
    }
    if (!this.#core.preparing) {
      this.#core.channel.discard()
      this.sendCancel()
    }
    this.onAbort?.()
    this.cancelUntilDone(done, conflict, () => !abort.settled)
    return done
  }

  /** Called when all round trips are complete. An abort that was waiting for this starts its rollback. */
  idle(): void {
    this.#endReader()
    if (this.#abort && !this.#abort.settled) this.#startRollback(this.#abort)
  }

  /** Called when the backend has exited, which releases its locks. */
  closed(): void {
    this.#endReader()
    this.#abort?.resolve()
    this.onAbort?.()
  }

  #endReader(): void {
    this.#reader?.resolve()
    this.#reader = undefined
  }

  /**
   * Sends cancels until `done` settles, and terminates the backend after `timeoutMs`. Acts only while `stuck` returns
   * true.
   */
  cancelUntilDone(
    done: Promise<unknown>,
    conflict: Conflict | undefined,
    stuck: () => boolean,
    timeoutMs = terminateAfterMs,
  ): void {
    // Count timer ticks instead of wall-clock time: if the agent gets no CPU, the backend gets none either.
    let cancelsLeft = Math.ceil((timeoutMs * crowding()) / cancelRepeatMs)
    let ticksLeft = Math.ceil(terminateMsMax / cancelRepeatMs)
    const timer = setInterval(() => {
      if (!stuck()) return
      ticksLeft -= 1
      if (ticksLeft > 0 && this.#cancelsPending > 0) return
      cancelsLeft -= 1
      if (ticksLeft > 0 && cancelsLeft > 0) {
        this.sendCancel()
        return
      }
      clearInterval(timer)
      this.#terminate(conflict)
    }, cancelRepeatMs)
    void done.finally(() => clearInterval(timer))
  }

  #terminate(conflict: Conflict | undefined): void {
    const { options, backendPid } = this.#core
    this.killedFor = conflict
    options.log.warn({ pid: backendPid }, 'statement did not respond to cancel requests; terminating its backend')
    options.terminateBackend().catch((thrown: unknown) => {
      options.log.warn({ pid: backendPid, error: String(thrown) }, 'could not terminate a backend')
    })
  }

  /** Asks the server to cancel the backend's current statement. */
  sendCancel(): void {
    const { options, backendPid } = this.#core
    this.#cancelsPending++
    const sent = options
      .cancelBackend()
      .catch((thrown: unknown) => {
        options.log.warn({ pid: backendPid, error: String(thrown) }, 'could not cancel a statement')
      })
      .finally(() => {
        this.#cancelsPending--
      })
    this.#cancelsSent = this.#cancelsPending === 1 ? sent : Promise.all([this.#cancelsSent, sent])
  }

  /** Forwards the client's own cancel request. */
  passCancel(): Promise<void> {
    this.passedCount++
    const passed = this.#core.options.passCancel()
    const all: Promise<void> = Promise.all([this.#passed, passed]).then(() => {
      if (this.#passed === all) this.#passed = undefined
    })
    this.#passed = all
    return passed
  }

  /**
   * Resolves when the server has accepted the client's cancels, which hit whichever statement is running then.
   * Undefined if none is pending.
   */
  get passing(): Promise<void> | undefined {
    return this.#passed
  }

  /**
   * Resolves when no cancel is in flight, since one could hit the client's next statement. If that is not known in
   * time, closes the backend connection instead.
   * @param conflict the conflict to report to the client in that case; undefined if the client lost no transaction
   */
  async waitForCancels(conflict?: Conflict): Promise<void> {
    await this.#passed
    if (this.#cancelsPending === 0 || this.#core.channel.lost || (await this.#sentInTime())) return
    const { channel, options, backendPid } = this.#core
    options.log.warn(
      { pid: backendPid },
      'could not confirm delivery of a cancel request; closing the backend connection',
    )
    this.gaveUp = true
    this.killedFor ??= conflict
    channel.destroy()
    await this.#core.gone
  }

  #sentInTime(): Promise<boolean> {
    return new Promise((resolve) => {
      // Count timer ticks instead of wall-clock time, as in `cancelUntilDone`.
      let ticksLeft = Math.ceil(terminateMsMax / cancelRepeatMs)
      const timer = setInterval(() => {
        ticksLeft -= 1
        if (ticksLeft === 0) settle(false)
      }, cancelRepeatMs)
      const settle = (inTime: boolean): void => {
        clearInterval(timer)
        resolve(inTime)
      }
      void Promise.race([this.#cancelsSent, this.#core.gone]).then(() => settle(true))
    })
  }

  #startRollback(abort: Abort): void {
    assert(!abort.settled, 'one rollback per abort')
    abort.settled = this.#rollBack(abort).catch((thrown: unknown) => {
      // Closing the connection ends the backend's transaction. A waiting request detects the closed connection itself.
      if (!(thrown instanceof BackendLost))
        this.#core.options.log.error({ error: String(thrown) }, 'rollback after an abort failed')
      this.#core.channel.destroy()
    })
  }

  async #rollBack(abort: Abort): Promise<void> {
    const core = this.#core
    const reopen = (core.state === 'explicit' || core.state === 'failed') && !core.work.isCommitting
    const mustReport = core.state === 'explicit' && !core.work.isCommitting
    await core.rollback()
    abort.resolve()
    // The failed transaction that replaces the aborted one commits nothing, so other nodes need not wait for it.
    core.reservation.release()
    core.ddlReservation.recordConflict()
    if (!reopen) {
      core.follow('ended')
      return
    }
    // A late cancel, meant for a statement that ended by itself, would hit the BEGIN.
    await this.waitForCancels(abort.conflict)
    await core.openFailed()
    // If the transaction failed before or during the abort, the client has already received an error.
    if (mustReport && core.state === 'explicit') core.work.pendingConflict = abort.conflict
    core.work.abortedBy = abort.conflict
    core.state = 'failed'
  }
}
