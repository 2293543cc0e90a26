/**
 * Detects hot tables, on which autocommit statements from different nodes keep conflicting. The code is pure.
 *
 * @module
 */
import { unqualifiedName } from '../../../core/quote.ts'
import type { Counts } from '../../feature-api.ts'

/** The minimum interval between polls of the conflict counters, in ms. */
const pollMs = 250
/**
 * A table becomes hot if it has this many conflicts between two polls, and at least as many conflicts as statements. If
 * most statements succeed, it is better to leave them spread across the nodes.
 */
const lossesMin = 6
/**
 * How long a table stays hot, in ms. Its statements then run locally again, which shows whether it is still contended.
 */
export const hotMs = 10_000

/**
 * The sample size for forwarded statements. If the affinity node rejects one in {@link refusedRuns} of them, they do
 * not all contend for the same rows, and the table's statements run locally for {@link coldMs}.
 */
const sampleSize = 20
const refusedRuns = 5
const coldMs = 60_000
/** If more tables than this have an unfinished count of forwarded statements, the counts start over. */
const sampledTablesMax = 1_000

export class HotTables {
  /** The conflict count of each table at the last poll. */
  #seen = new Map<string, number>()
  /** The number of statements per table that have run locally since the last poll. */
  readonly #ran = new Map<string, number>()
  readonly #until = new Map<string, number>()
  /** The outcomes of forwarded statements, per table. */
  readonly #stats = new Map<string, { answered: number; refused: number }>()
  readonly #coldUntil = new Map<string, number>()
  #polledMs = -Infinity

  /** Records that a statement that writes this table is about to run locally. */
  recordLocalRun(table: string): void {
    this.#ran.set(table, (this.#ran.get(table) ?? 0) + 1)
  }

  /**
   * Records that a statement was forwarded to the table's affinity node.
   * @param answered false if the statement was rejected and runs locally
   */
  recordForwarded(table: string, answered: boolean, nowMs: number): void {
    if (!answered) this.recordLocalRun(table)
    const stats = this.#stats.get(table) ?? { answered: 0, refused: 0 }
    stats[answered ? 'answered' : 'refused'] += 1
    this.#stats.set(table, stats)
    if (stats.answered + stats.refused < sampleSize) return
    this.#stats.delete(table)
    if (stats.refused * refusedRuns >= sampleSize) this.#coldUntil.set(table, nowMs + coldMs)
  }

  isHot(table: string, nowMs: number): boolean {
    if ((this.#coldUntil.get(table) ?? 0) > nowMs) return false
    const until = this.#until.get(table)
    if (until !== undefined && until <= nowMs) this.#until.delete(table)
    return until !== undefined && until > nowMs
  }

  /** Returns the names of the tables that are hot now. */
  list(nowMs: number): readonly string[] {
    return [...this.#until.keys()].filter((table) => this.isHot(table, nowMs))
  }

  /** Marks tables as hot after any node has reported them. */
  markHot(tables: readonly string[], nowMs: number): void {
    for (const table of tables) this.#until.set(table, nowMs + hotMs)
  }

  /**
   * Returns the tables on which this node's statements have started to lose conflicts.
   * @param counts called only if a poll is due
   */
  poll(counts: () => Pick<Counts, 'conflicts'>, nowMs: number): readonly string[] {
    if (nowMs - this.#polledMs < pollMs) return []
    const isFirst = this.#polledMs === -Infinity
    this.#polledMs = nowMs
    const seen = new Map<string, number>()
    for (const { table, count } of counts().conflicts)
      seen.set(unqualifiedName(table), (seen.get(unqualifiedName(table)) ?? 0) + count)
    const found: string[] = []
    for (const [table, count] of seen) {
      const lost = count - (this.#seen.get(table) ?? 0)
      if (isFirst || lost < lossesMin || lost < (this.#ran.get(table) ?? 0)) continue
      if (!this.isHot(table, nowMs)) found.push(table)
    }
    this.#seen = seen
    this.#ran.clear()
    // Tables come and go, so their names must not pile up.
    for (const deadlines of [this.#until, this.#coldUntil]) {
      for (const [table, untilMs] of deadlines) if (untilMs <= nowMs) deadlines.delete(table)
    }
    if (this.#stats.size > sampledTablesMax) this.#stats.clear()
    return found
  }
}
