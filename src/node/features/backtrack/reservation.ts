/**
 * The table reservation (ADR 18) of a backtrack. A backtrack conflicts with every write to its tables, and it takes long, so it would never
 * commit beside busy writers on other nodes. The reservation makes those writers wait, as the table locks do on this node.
 *
 * Correctness does not depend on it: without the reservation, certification aborts the backtrack.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import type { NodeApi, TableReservation } from '../../contract.ts'

/** Long enough for the largest backtrack. It also ends a deadlock that involves a waiting writer, which no server can detect, ms. */
const reservationMsMax = 15 * 60_000
/** Time for the commits that other nodes sent before they read the reservation to reach the journal, ms. */
const drainMs = 250

export type ReservationNodeApi = Pick<NodeApi, 'reserveTables' | 'catchUp' | 'serving'>

/** One session's reservation. */
export interface Reservation {
  /** Resolves when other nodes hold back writers of these tables and their earlier commits are applied here, or when that timed out. */
  add(tables: ReadonlySet<string>): Promise<void>
  /** Ends the reservation, and cancels a pending {@link add}. Idempotent. */
  release(): void
}

export const createReservation = (gate: ReservationNodeApi): Reservation => {
  let turn: TableReservation | undefined
  let released: AbortController | undefined
  return {
    async add(tables) {
      // A clone goes back before its node serves, and has no writers.
      if (!gate.serving) return
      const { signal } = (released ??= new AbortController())
      try {
        if (turn?.over === false) turn.widen(tables)
        else {
          turn?.release()
          const taken = await gate.reserveTables(tables, signal, { msMax: reservationMsMax })
          if (signal.aborted) return taken?.release()
          turn = taken
        }
        await delay(drainMs, undefined, { signal })
        await gate.catchUp(signal)
      } catch (thrown) {
        if (!signal.aborted) throw thrown
      }
    },
    release() {
      released?.abort()
      turn?.release()
      released = undefined
      turn = undefined
    },
  }
}
