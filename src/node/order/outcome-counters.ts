/**
 * Counts the outcomes of one database's transactions on this node, for metrics and the console. Pure.
 *
 * @module
 */
import { bucketOf, emptyBuckets, type LatencyHistogram } from '../../core/latency.ts'
import type { Conflict } from '../contract.ts'

/** Counters since the agent started. They never decrease. */
export interface Counts {
  readonly committed: number
  /** The time from the submission of a transaction to its local commit. */
  readonly latency: LatencyHistogram
  /**
   * Conflicts by reason and by the table name reported to the client. After {@link countedTablesMax} labels, further
   * tables are counted as `other`.
   */
  readonly conflicts: readonly { readonly table: string; readonly reason: Conflict['reason']; readonly count: number }[]
  /** Conflicts by the node that won. Node 0 means that the winner is unknown. */
  readonly winners: readonly { readonly node: number; readonly count: number }[]
  /** The conflicts after which this node ran the transaction again without the client's involvement. */
  readonly retried: number
  /** The latest conflicts, oldest first. `number` counts all conflicts from 1. Keys are row values. */
  readonly recent: readonly {
    readonly number: number
    readonly table: string
    readonly reason: Conflict['reason']
    readonly winner: number
    readonly key: string | null
  }[]
}

/** Bounds the metric's label cardinality, which must not grow with the schema. */
const countedTablesMax = 500
/** The counts are part of every status report, so these two limits keep them small. */
const recentMax = 8
const keyLengthMax = 200

export class OutcomeCounters {
  #committed = 0
  readonly #buckets = emptyBuckets()
  #sumMs = 0
  readonly #conflicts = new Map<string, { table: string; reason: Conflict['reason']; count: number }>()
  readonly #winners = new Map<number, number>()
  #conflictCount = 0
  #retried = 0
  readonly #recent: Counts['recent'][number][] = []

  /** @param transactions the number of client transactions that were batched into this commit */
  countCommit(transactions: number, latencyMs: number): void {
    this.#committed += transactions
    this.#buckets[bucketOf(latencyMs)]! += transactions
    this.#sumMs += latencyMs * transactions
  }

  countConflict(conflict: Conflict): void {
    const { table: name, reason, key = null, winner = 0 } = conflict
    const table = this.#conflicts.size < countedTablesMax || this.#conflicts.has(`${reason} ${name}`) ? name : 'other'
    const counted = this.#conflicts.get(`${reason} ${table}`)
    if (counted) counted.count++
    else this.#conflicts.set(`${reason} ${table}`, { table, reason, count: 1 })
    this.#winners.set(winner, (this.#winners.get(winner) ?? 0) + 1)
    const shown = key !== null && key.length > keyLengthMax ? `${key.slice(0, keyLengthMax)}…` : key
    this.#recent.push({ number: ++this.#conflictCount, table: name, reason, winner, key: shown })
    if (this.#recent.length > recentMax) this.#recent.shift()
  }

  countRetry(): void {
    this.#retried++
  }

  get counts(): Counts {
    return {
      committed: this.#committed,
      latency: { buckets: [...this.#buckets], sumMs: this.#sumMs },
      conflicts: [...this.#conflicts.values()],
      winners: [...this.#winners].map(([node, count]) => ({ node, count })),
      retried: this.#retried,
      recent: [...this.#recent],
    }
  }
}
