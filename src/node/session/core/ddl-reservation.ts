/**
 * Reserves tables for an explicit transaction that runs DDL (BEGIN … ALTER TABLE … COMMIT). They are reserved before
 * the statement is sent, because the node cannot retry a transaction whose results the client has seen (ADR 18).
 *
 * @module
 */
import type { Plan } from '../../statement/plan.ts'
import type { SessionHandle } from './handle.ts'
import { waitAsForLock, waitOrCancel } from './cancellable-wait.ts'

/**
 * The number of LOCK TABLE statements that request a reservation after a lost conflict. Otherwise they request none, so
 * that a session that locks tables constantly does not pay for one each time.
 */
const reservingLocks = 8

export class DdlReservation {
  readonly #session: SessionHandle
  /** The number of LOCK TABLE statements that will still request a reservation. */
  #reservingLocks = 0

  constructor(session: SessionHandle) {
    this.#session = session
  }

  /** Returns true if {@link acquireOrCancel} may need to request a reservation. */
  isNeededFor(plans: readonly Plan[]): boolean {
    if (this.#session.state !== 'explicit' || this.#session.work.modes.readOnly) return false
    return plans.some(({ statement }) => statement?.kind === 'write' && statement.schemaTables !== undefined)
  }

  /**
   * Reserves the tables that the statements will lock. Returns true if the client cancelled or a timeout expired meanwhile.
   * In that case the client has received the error, its transaction has failed, and the caller must send nothing.
   * @throws as Core.exchange
   */
  async acquireOrCancel(plans: readonly Plan[]): Promise<boolean> {
    const session = this.#session
    for (const { statement } of plans) {
      if (statement?.kind !== 'write' || !statement.schemaTables) continue
      const { relations, drops, onlyLocks } = statement.schemaTables
      if (onlyLocks && this.#reservingLocks === 0) continue
      if (onlyLocks) this.#reservingLocks -= 1
      if (onlyLocks && (await this.#wouldTakeSnapshot())) continue
      const { tables, hasSnapshot } = await this.#locked(relations, drops)
      // Under a fixed snapshot, the commits of the open writers would fail this transaction.
      const acquiring = session.reservation.acquire(tables, { drain: !onlyLocks && !hasSnapshot, ddl: true })
      if (acquiring === undefined) continue
      if (await waitAsForLock(session, acquiring)) return true
      // One server would not wait here, so the session's timeouts do not apply.
      if (await waitOrCancel(session, 'Reservation', session.reservation.waitForMigrations())) return true
    }
    return false
  }

  /** Records that the session lost a conflict. */
  recordConflict(): void {
    this.#reservingLocks = reservingLocks
  }

  /** LOCK TABLE takes no snapshot, so that a transaction can lock first. A query for its tables must not take one either. */
  async #wouldTakeSnapshot(): Promise<boolean> {
    const session = this.#session
    return !session.work.hasQueried && (await session.show('transaction_isolation')).value !== 'read committed'
  }

  /**
   * Returns the tables that the DDL will lock. The query runs in the client's transaction, because only that sees its
   * search_path and its renames.
   */
  async #locked(
    relations: readonly string[],
    drops: boolean,
  ): Promise<{ tables: readonly string[]; hasSnapshot: boolean }> {
    const session = this.#session
    const { nodeApi } = session.options
    const [early, since] = [nodeApi.applied(), nodeApi.walPassed()]
    const { value } = await session.call('turn_tables', [JSON.stringify(relations), String(drops)])
    const [level, ...tables] = typeof value === 'string' ? value.split('\n') : []
    // Above READ COMMITTED, this query took the transaction's snapshot.
    const hasSnapshot = level !== 'read committed'
    if (hasSnapshot && session.work.early === undefined) {
      session.work.early = early
      session.work.since = since
    }
    return { tables, hasSnapshot }
  }
}
