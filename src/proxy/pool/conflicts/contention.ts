/**
 * Tracks the tables that have had conflicts recently (ADR 44). A session cannot see the conflicts that its agent retries, so the
 * cluster's counters decide whether a database is contended. Pure: the caller polls once per second.
 *
 * @module
 */
import { unqualifiedName } from '../../../core/quote.ts'
import type { HotTableEntry } from '../../admin/index.ts'
import type { TableConflicts } from '../../view.ts'

/** How long a `balanced` session stays on the write node after a conflict, and how long the table is listed. In ms. */
export const contendedMs = 300_000
/** A table with fewer conflicts between two polls does not make its database contended. */
const conflictsMin = 5
/** Neither does one with more commits than this per conflict, because occasional retries cost little. */
const commitsPerConflictMax = 10
const tablesMax = 1_024

export interface BalancingStatus {
  readonly tables: readonly HotTableEntry[]
  /** The `balanced` transactions that this thread has sent to a write node. */
  readonly redirected: number
}

type Entry = { -readonly [Name in keyof HotTableEntry]: HotTableEntry[Name] } & { untilMs: number }

const keyOf = (database: string, table: string): string => `${database}\0${table}`

export class Contention {
  readonly #threads: number
  readonly #tables = new Map<string, Entry>()
  /** The cluster's counters at the last poll, by qualified table name. */
  #counters: ReadonlyMap<string, number> | undefined
  /** This thread's write transactions since the last poll, by database. */
  readonly #commits = new Map<string, number>()
  /** For each contended database, a table that makes it so. */
  readonly #contended = new Map<string, string>()
  #redirected = 0

  /** @param threads the number of the proxy's threads, each of which sees a similar share of the commits */
  constructor(threads: number) {
    this.#threads = threads
  }

  /** @param conflicts cumulative counts, which decrease only when a node restarts. The first poll sets the baseline. */
  poll(conflicts: readonly TableConflicts[], nowMs: number): void {
    for (const [key, { untilMs }] of this.#tables) if (untilMs <= nowMs) this.#tables.delete(key)
    this.#contended.clear()
    for (const { database, table, count } of conflicts) {
      const added = this.#counters === undefined ? 0 : count - (this.#counters.get(keyOf(database, table)) ?? 0)
      if (added <= 0 || table === '') continue
      const entry = this.#refresh(database, unqualifiedName(table), nowMs)
      entry.conflicts += added
      const commits = (this.#commits.get(database) ?? 0) * this.#threads
      if (added >= conflictsMin && commits > 0 && commits <= added * commitsPerConflictMax)
        this.#contended.set(database, entry.table)
    }
    this.#counters = new Map(conflicts.map(({ database, table, count }) => [keyOf(database, table), count]))
    this.#commits.clear()
  }

  #refresh(database: string, table: string, nowMs: number): Entry {
    const key = keyOf(database, table)
    const entry = this.#tables.get(key) ?? { database, table, node: undefined, redirected: 0, conflicts: 0, untilMs: 0 }
    entry.untilMs = nowMs + contendedMs
    if (this.#tables.size < tablesMax) this.#tables.set(key, entry)
    return entry
  }

  /** Counts a write transaction of a `balanced` session. If the database is contended, returns the table that makes it so. */
  recordCommit(database: string): string | undefined {
    this.#commits.set(database, (this.#commits.get(database) ?? 0) + 1)
    return this.#contended.get(database)
  }

  /** Counts a transaction that ran on the write node because of a conflict on the table. */
  recordRedirect(database: string, table: string, node: number): void {
    this.#redirected++
    const entry = this.#tables.get(keyOf(database, table))
    if (entry === undefined) return
    entry.redirected++
    entry.node = node
  }

  get status(): BalancingStatus {
    return { tables: [...this.#tables.values()], redirected: this.#redirected }
  }
}

/** Combines the lists of several threads. Each thread counts its own transactions, but all conflicts. */
export function mergeHotTables(entries: readonly HotTableEntry[]): HotTableEntry[] {
  const merged = new Map<string, HotTableEntry>()
  for (const entry of entries) {
    const key = keyOf(entry.database, entry.table)
    const { node = entry.node, redirected = 0 } = merged.get(key) ?? {}
    merged.set(key, { ...entry, node, redirected: redirected + entry.redirected })
  }
  return [...merged.values()]
}
