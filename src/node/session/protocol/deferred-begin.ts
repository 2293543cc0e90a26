/**
 * Answers a client's BEGIN at once and sends it to the backend together with the transaction's first statement, which
 * saves a round trip (ADR 71).
 *
 * Contract
 * 1. Only a session that runs transactions back to back defers its BEGIN. If no statement follows within two ticks, the
 *    BEGIN is sent alone. The server's `now()` and `xact_start` are therefore at most that much later than the response.
 * 2. Only a fast-path statement is sent before the result of the BEGIN is known. Such a statement changes nothing if
 *    the BEGIN fails, because the backend is read-only outside a transaction block.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { describesPortal } from '../../../wire/pgwire/calls.ts'
import { bindComplete, commandComplete, noData, Status } from '../../../wire/pgwire/messages.ts'
import type { BeginStatement } from '../../statement/contract.ts'
import { encodeAgentStatement } from '../backend/agent-statements.ts'
import { hiddenRoundTrip } from '../backend/channel.ts'
import type { Core } from '../core.ts'
import type { TransactionEffects } from '../transaction/state.ts'

/** The interval at which deferred BEGINs are checked, in ms. */
const tickMs = 25
/** A session defers after this many consecutive transactions whose first statement came within one tick. */
export const promptTransactionsMin = 8
/** The maximum number of attempts. Each late cancel can fail one. */
const triesMax = 10

const completions = { BEGIN: commandComplete('BEGIN'), start: commandComplete('START TRANSACTION') }

export class DeferredBegin {
  /** One timer serves all sessions, because a timer for each transaction would cost much of the saving. */
  static #timer: NodeJS.Timeout | undefined
  static readonly #waiting = new Set<DeferredBegin>()

  readonly #core: Core
  #promptTransactions = 0
  /** When the latest BEGIN arrived. Undefined once a request has followed it. */
  #arrivedMs: number | undefined
  /** The transaction whose BEGIN has not been sent. */
  #unsent: TransactionEffects | undefined
  /** The client's own messages, if they call a prepared BEGIN. */
  #call: Buffer | undefined

  constructor(core: Core) {
    this.#core = core
  }

  /**
   * Called for a request that is only a BEGIN, outside a transaction. Returns true if it has opened the transaction and
   * responded. Otherwise the caller must run the BEGIN.
   * @param text the SQL for the server
   * @param call the request, if it is a call (wire/pgwire/calls.ts) and a Sync
   */
  defer({ tag }: BeginStatement, text: string, call?: Buffer): boolean {
    const core = this.#core
    if (this.#arrivedMs !== undefined) this.#promptTransactions = 0
    this.#arrivedMs = performance.now()
    // The read-only guard does not protect temporary tables.
    if (this.#promptTransactions < promptTransactionsMin || core.temporaryObjects) return false
    core.follow('T')
    core.began(text)
    this.#unsent = core.work
    this.#call = call
    DeferredBegin.#watch(this)
    if (call) core.out.push(bindComplete)
    if (call && describesPortal(call, 0)) core.out.push(noData)
    core.out.push(tag === 'BEGIN' ? completions.BEGIN : completions.start)
    core.ready()
    return true
  }

  /** Called before a fast-path statement is sent. Returns the BEGIN that must precede it, if any. */
  takeForStatement(): Buffer | undefined {
    if (this.#arrivedMs === undefined) return undefined
    const isPrompt = this.#core.state === 'explicit' && performance.now() - this.#arrivedMs <= tickMs
    this.#promptTransactions = isPrompt ? this.#promptTransactions + 1 : 0
    this.#arrivedMs = undefined
    return this.#take()
  }

  /** True if {@link send} must be called before the backend is used. */
  get pending(): boolean {
    return this.#unsent !== undefined
  }

  /** Sends the BEGIN alone. @throws BackendLost; AllwriteError internal, which ends the session */
  async send(): Promise<void> {
    const core = this.#core
    this.#promptTransactions = 0
    const begin = this.#take()
    if (begin === undefined) return
    for (let tries = 0; tries < triesMax; tries++) {
      const { status } = await core.raw(begin, hiddenRoundTrip)
      if (status === Status.open || core.aborting) return
      if (status === Status.failed) await core.rollback()
      if (core.aborting) return
    }
    throw new AllwriteError('internal', 'could not begin a transaction')
  }

  /** Returns the unsent BEGIN, unless an abort has replaced its transaction with a failed one. */
  #take(): Buffer | undefined {
    const core = this.#core
    const work = this.#unsent
    if (work === undefined) return undefined
    this.#unsent = undefined
    DeferredBegin.#waiting.delete(this)
    const isOpen = core.work === work && core.state === 'explicit' && !core.aborting
    return isOpen ? (this.#call ?? encodeAgentStatement(work.begin, core.names.unnamedLive)) : undefined
  }

  static #watch(session: DeferredBegin): void {
    DeferredBegin.#waiting.add(session)
    if (DeferredBegin.#timer !== undefined) return
    DeferredBegin.#timer = setTimeout(() => DeferredBegin.#tick(), tickMs).unref()
  }

  /** Wakes the sessions that have waited a whole tick. A woken session calls {@link send}. */
  static #tick(): void {
    const waiting = [...DeferredBegin.#waiting]
    const now = performance.now()
    DeferredBegin.#timer = undefined
    DeferredBegin.#waiting.clear()
    for (const session of waiting) {
      if (now - (session.#arrivedMs ?? 0) >= tickMs) session.#core.input.wake()
      else DeferredBegin.#watch(session)
    }
  }
}
