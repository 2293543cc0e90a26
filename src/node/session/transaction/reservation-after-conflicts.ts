/**
 * The table reservation that a statement requests when it keeps losing conflicts to other nodes' writes (ADR 18).
 *
 * @module
 */
import { once } from 'node:events'
import { timeLimit } from '../../../journal/cancel.ts'
import type { Conflict, NodeApi, TableReservation } from '../../contract.ts'

/**
 * The number of lost attempts before DDL requests a reservation. Under light load one of the first attempts succeeds,
 * and no writer has to wait. Later attempts have no better chance.
 */
export const ddlConflictsMax = 5
/**
 * The same limit for a statement that changes rows. Row conflicts are rarer, and a reservation would delay every writer
 * of the table.
 */
export const rowConflictsMax = 10
/**
 * After this many ms of failed attempts, a statement is assumed to scan or change many rows. Another attempt would take as long
 * and lose again.
 */
export const longAttemptMs = 500
/** The longest wait for the reservation, in ms. If another transaction still has the tables, the next attempt waits as for a lock. */
const waitMsMax = 5_000

/** Describes a lost attempt. */
export interface LostAttempt {
  readonly schemaChange: boolean
  /** The time since the first attempt began, in ms. */
  readonly triedMs: number
}

export class StatementReservation {
  readonly #nodeApi: NodeApi
  readonly #reservation: TableReservation
  #lost = 0
  /** The tables on which attempts lost. Their writers must wait. */
  readonly #tables = new Set<string>()

  constructor(nodeApi: NodeApi, backendPid: number) {
    this.#nodeApi = nodeApi
    this.#reservation = nodeApi.createReservation(backendPid)
  }

  /**
   * Records a lost attempt, and acquires a reservation if one is due. Returns true if the next attempt has a
   * reservation. It stops waiting when the signal aborts.
   */
  async recordConflict(
    { table }: Conflict,
    signal: AbortSignal,
    { schemaChange, triedMs }: LostAttempt,
  ): Promise<boolean> {
    this.#lost += 1
    if (table !== '' && table !== 'schema') this.#tables.add(table)
    const isDue = triedMs >= longAttemptMs || this.#lost >= (schemaChange ? ddlConflictsMax : rowConflictsMax)
    if (!isDue || this.#reservation.isExhausted) return false
    // A row change does not justify reserving all tables, nor delaying the primary region from a secondary one.
    if (!schemaChange && (this.#tables.size === 0 || this.#nodeApi.isSecondary)) return false
    const scope = this.#tables.size === 0 ? 'all' : [...this.#tables]
    const acquiring = this.#reservation.acquire(scope, { drain: false, ddl: schemaChange })
    using limit = timeLimit(signal, waitMsMax)
    if (acquiring && !signal.aborted) await Promise.race([acquiring, once(limit.signal, 'abort')])
    return true
  }

  release(): void {
    this.#reservation.release()
  }
}
