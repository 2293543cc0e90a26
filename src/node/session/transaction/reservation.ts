/**
 * The table reservation for an explicit transaction that runs DDL (BEGIN … ALTER TABLE … COMMIT). It is requested
 * before the first DDL statement is sent, because the node cannot retry a transaction whose results the client has seen
 * (ADR 18).
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { cancelledError } from '../../../core/errors.ts'
import { errorFrame } from '../protocol/errors.ts'
import type { RoundTripResult, Channel } from '../backend/channel.ts'
import type { TableReservation } from '../../contract.ts'
import type { BufferedOutput } from '../protocol/output-buffer.ts'
import type { SessionOptions } from '../session-options.ts'
import type { Plan } from '../../statement/plan.ts'
import type { TransactionState, TransactionEffects } from './state.ts'
import type { HookLists } from '../../util/hooks.ts'
import type { SessionHooks } from '../hooks.ts'

/**
 * Bounds, in ms, on the wait for records that other nodes sent before they saw the reservation. Within them, the wait
 * is as long as it took to acquire the reservation.
 */
const drainMsMin = 10
const drainMsMax = 200
/**
 * The number of LOCK TABLE statements that request a reservation after a lost conflict. Otherwise they request none, so
 * that a session that locks tables constantly does not pay for one each time.
 */
const reservingLocks = 8

/** The session that owns the transaction. Implemented in core.ts. */
export interface ReservingSession {
  readonly options: Pick<SessionOptions, 'nodeApi'>
  readonly hooks: HookLists<SessionHooks>
  readonly backendPid: number
  readonly state: TransactionState
  readonly work: TransactionEffects
  readonly channel: Channel
  readonly out: BufferedOutput
  readonly aborting: boolean
  onCancel: (() => void) | undefined
  call(name: string, args: readonly string[]): Promise<RoundTripResult>
  failClient(): Promise<void>
  assertAlive(): void
}

export class TransactionReservation {
  readonly #core: ReservingSession
  #reservation: TableReservation | undefined
  readonly #tables = new Set<string>()
  /** True if the writers have waited the maximum time. This transaction then gets no further reservation. */
  #spent = false
  /** The number of LOCK TABLE statements that will still request a reservation. */
  #reservingLocks = 0

  constructor(core: ReservingSession) {
    this.#core = core
  }

  /** Returns true if {@link acquireOrCancel} may need to request a reservation. */
  isNeededFor(plans: readonly Plan[]): boolean {
    if (this.#core.state !== 'explicit' || this.#spent) return false
    return plans.some(({ statement }) => statement?.kind === 'write' && statement.schemaTables !== undefined)
  }

  /**
   * Acquires a reservation before statements of an explicit transaction are sent. Resolves when other nodes delay
   * writes to the affected tables and their earlier records are applied, or when that times out. Returns true if the
   * client cancelled meanwhile. In that case the client has received the error, its transaction has failed, and the
   * caller must send nothing.
   * @throws as Core.exchange
   */
  async acquireOrCancel(plans: readonly Plan[]): Promise<boolean> {
    const core = this.#core
    for (const { statement } of plans) {
      if (statement?.kind !== 'write' || !statement.schemaTables) continue
      const { relations, drops, onlyLocks } = statement.schemaTables
      if (onlyLocks && this.#reservingLocks === 0) continue
      if (onlyLocks) this.#reservingLocks -= 1
      const { tables, hasSnapshot } = await this.#locked(relations, drops)
      // Under a fixed snapshot, the commits of the writers would fail this transaction.
      if (!onlyLocks && !hasSnapshot && tables.length > 0)
        for (const wait of core.hooks.waitForWriters) if (await wait(tables)) return true
      if (!(await this.#ask(tables))) continue
      core.out.push(errorFrame(cancelledError()))
      await core.failClient()
      return true
    }
    return false
  }

  /** Records that the session lost a conflict. */
  recordConflict(): void {
    this.#reservingLocks = reservingLocks
  }

  /** Releases the reservation at the end of the transaction. */
  release(): void {
    this.#reservation?.release()
    this.#reservation = undefined
    this.#tables.clear()
    this.#spent = false
  }

  /**
   * Returns the tables that the DDL will lock. The query runs in the client's transaction, because only that sees its
   * search_path and its renames.
   */
  async #locked(
    relations: readonly string[],
    drops: boolean,
  ): Promise<{ tables: readonly string[]; hasSnapshot: boolean }> {
    const core = this.#core
    const { nodeApi } = core.options
    const [early, since] = [nodeApi.applied(), nodeApi.walPassed()]
    const { value } = await core.call('turn_tables', [JSON.stringify(relations), String(drops)])
    const [level, ...tables] = typeof value === 'string' ? value.split('\n') : []
    // Above READ COMMITTED, this query took the transaction's snapshot.
    const hasSnapshot = level !== 'read committed'
    if (hasSnapshot && core.work.early === undefined) {
      core.work.early = early
      core.work.since = since
    }
    return { tables, hasSnapshot }
  }

  /** Reserves the tables. Returns true if the client cancelled. */
  async #ask(tables: readonly string[]): Promise<boolean> {
    const core = this.#core
    const { nodeApi } = core.options
    const more = tables.filter((table) => !this.#tables.has(table))
    if (more.length === 0) return false
    for (const table of more) this.#tables.add(table)
    const cancel = new AbortController()
    core.onCancel = () => cancel.abort()
    try {
      const start = performance.now()
      if (this.#reservation?.over === false) this.#reservation.widen(this.#tables)
      else await this.#take(cancel.signal)
      if (!this.#reservation) return cancel.signal.aborted
      const drainMs = Math.min(drainMsMax, Math.max(drainMsMin, performance.now() - start))
      await nodeApi.remoteWritesSettled(more)
      if (this.#reservation?.isStanding !== true) {
        await delay(drainMs, undefined, { signal: cancel.signal })
        await nodeApi.catchUp(cancel.signal)
      }
    } catch (thrown) {
      if (!cancel.signal.aborted) throw thrown
    } finally {
      core.onCancel = undefined
    }
    // If the transaction or session was lost meanwhile, nothing else would release a reservation that arrived late.
    if (core.channel.lost || core.aborting || core.state !== 'explicit') this.release()
    core.assertAlive()
    return cancel.signal.aborted
  }

  async #take(signal: AbortSignal): Promise<void> {
    this.#spent = this.#reservation?.spent === true
    this.#reservation?.release()
    this.#reservation = undefined
    // The current reservation holder may be waiting for the tables that this session has locked on other nodes.
    if (this.#core.hooks.holdsRemoteLocks.some((holds) => holds())) return
    if (!this.#spent)
      this.#reservation = await this.#core.options.nodeApi.reserveTables(this.#tables, signal, {
        pid: this.#core.backendPid,
        mayStand: true,
      })
  }
}
