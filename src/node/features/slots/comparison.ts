/**
 * Decides whether a consumer can still compare the stream's transaction IDs with its snapshots. Pure.
 *
 * A sync service reads a table together with `pg_current_snapshot()`, and then skips the streamed transactions that were
 * visible in it. A streamed ID is that of the origin's server, and the servers' counters are unrelated (ADR 115). The
 * comparison is therefore correct only if one server has taken all snapshots and run all transactions. Otherwise the slot
 * is lost, and the service starts again (ADR 120).
 *
 * @module
 */

export interface Comparison {
  /** The node that has taken the snapshots, or {@link severalServers}. */
  readonly node: number
  /** The slot's confirmed LSN at the first snapshot. No earlier transaction is compared. */
  readonly from: bigint
}

export const severalServers = 0

/** For each origin node, the commit LSN of its last transaction in a stream. */
export type Origins = ReadonlyMap<number, bigint>

/** Returns the comparison after a node's IDs have become part of it. table.ts has the same rule in SQL. */
export const withNode = (comparison: Comparison | undefined, node: number, confirmed: bigint): Comparison => ({
  node: (comparison?.node ?? node) === node ? node : severalServers,
  from: comparison?.from ?? confirmed,
})

export const canCompare = ({ node, from }: Comparison, origins: Origins): boolean =>
  node !== severalServers && origins.entries().every(([origin, commit]) => origin === node || commit < from)
