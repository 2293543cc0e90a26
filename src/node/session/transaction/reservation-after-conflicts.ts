/**
 * The table reservation that a statement requests when it keeps losing conflicts to other nodes' writes (ADR 18).
 *
 * @module
 */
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

/** Describes a lost attempt. */
export interface LostAttempt {
  readonly schemaChange: boolean
  /** The time since the first attempt began, in ms. */
  readonly triedMs: number
}

export class StatementReservation {
  readonly #nodeApi: NodeApi
  readonly #pid: number
  #lost = 0
  /** The tables on which attempts lost. Their writers must wait. */
  readonly #tables = new Set<string>()
  #reservation: TableReservation | undefined
  /** True if the writers have already waited the maximum time. The statement then gets no further reservation. */
  #spent = false

  constructor(nodeApi: NodeApi, backendPid: number) {
    this.#nodeApi = nodeApi
    this.#pid = backendPid
  }

  /**
   * Records a lost attempt, and acquires a reservation if one is due. Returns true if the next attempt has a
   * reservation.
   */
  async recordConflict(
    { table }: Conflict,
    signal: AbortSignal,
    { schemaChange, triedMs }: LostAttempt,
  ): Promise<boolean> {
    this.#lost += 1
    const isNew = table !== '' && !this.#tables.has(table)
    if (table !== '') this.#tables.add(table)
    this.#spent ||= this.#reservation?.spent === true
    if (this.#spent) this.release()
    const isDue = triedMs >= longAttemptMs || this.#lost >= (schemaChange ? ddlConflictsMax : rowConflictsMax)
    if (this.#spent || !isDue) return false
    // An empty set would reserve all tables, which is excessive for a row change.
    if (!schemaChange && this.#tables.size === 0) return false
    // The primary region's writers never wait for a row change in a secondary region.
    if (!schemaChange && this.#nodeApi.isSecondary) return false
    if (this.#reservation?.over === false) {
      if (isNew) this.#reservation.widen(this.#tables)
      return true
    }
    this.#reservation?.release()
    this.#reservation = await this.#nodeApi.reserveTables(this.#tables, signal, { pid: this.#pid })
    return this.#reservation !== undefined
  }

  release(): void {
    this.#reservation?.release()
    this.#reservation = undefined
  }
}
