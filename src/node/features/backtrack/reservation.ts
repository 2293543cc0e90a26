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

export const createReservation = (nodeApi: ReservationNodeApi): Reservation => {
  let reservation: TableReservation | undefined
  let released: AbortController | undefined
  return {
    async add(tables) {
      // A clone goes back before its node serves, and has no writers.
      if (!nodeApi.serving) return
      const { signal } = (released ??= new AbortController())
      try {
        if (reservation?.over === false) reservation.widen(tables)
        else {
          reservation?.release()
          const taken = await nodeApi.reserveTables(tables, signal, { msMax: reservationMsMax })
          if (signal.aborted) return taken?.release()
          reservation = taken
        }
        await delay(drainMs, undefined, { signal })
        await nodeApi.catchUp(signal)
      } catch (thrown) {
        if (!signal.aborted) throw thrown
      }
    },
    release() {
      released?.abort()
      reservation?.release()
      released = undefined
      reservation = undefined
    },
  }
}
