/**
 * Keeps the conflicts of the last hour by table and by node pair, and builds the Conflicts page from them. Pure.
 *
 * @module
 */
import { unqualifiedName } from '../../../core/quote.ts'
import type { Conflicts, RecentConflict, TableConflicts } from '../../api.ts'
import type { ClusterSnapshot } from '../cluster.ts'
import { conflictAdvice } from './conflict-advice.ts'
import type { Delta } from './deltas.ts'
import { historySecondsMax } from './metric-history.ts'

const intervalMs = 5_000
const stepsMax = 60
/** In one interval, conflicts beyond this many combinations of table and reason are counted for the table `other`. */
const entriesMax = 200
const shownTablesMax = 50
const recentMax = 100

interface Interval {
  readonly start: number
  commits: number
  retried: number
  readonly tables: Map<string, Delta['conflicts'][number]>
  readonly pairs: Map<string, Delta['pairs'][number]>
}

/** Returns the entry for a key, after creating it if it is missing. */
function entryOf<Value>(map: Map<string, Value>, key: string, create: () => Value): Value {
  const value = map.get(key) ?? create()
  map.set(key, value)
  return value
}

const byCount = <Row extends { readonly count: number }>(rows: Iterable<Row>): Row[] =>
  [...rows].sort((one, other) => other.count - one.count)

export class ConflictRecorder {
  #intervals: Interval[] = []
  /** Oldest first. */
  #recent: readonly RecentConflict[] = []

  add(delta: Delta): void {
    const interval = this.#intervalAt(delta.time)
    interval.commits += delta.commits
    interval.retried += delta.retried
    for (const { database, table: name, reason, count } of byCount(delta.conflicts)) {
      const keyOf = (table: string): string => `${database}\0${table}\0${reason}`
      const table = interval.tables.size < entriesMax || interval.tables.has(keyOf(name)) ? name : 'other'
      entryOf(interval.tables, keyOf(table), () => ({ database, table, reason, count: 0 })).count += count
    }
    for (const { loser, winner, count } of delta.pairs)
      entryOf(interval.pairs, `${loser} ${winner}`, () => ({ loser, winner, count: 0 })).count += count
    this.#recent = [...this.#recent, ...delta.recent].slice(-recentMax)
  }

  #intervalAt(time: number): Interval {
    const start = time - (time % intervalMs)
    const last = this.#intervals.at(-1)
    if (last?.start === start) return last
    const interval: Interval = { start, commits: 0, retried: 0, tables: new Map(), pairs: new Map() }
    const isKept = (one: Interval): boolean => one.start < start && one.start > start - historySecondsMax * 1000
    this.#intervals = [...this.#intervals.filter(isKept), interval]
    return interval
  }

  /** Returns the `seconds` that end at `now`, including the keys. */
  report(seconds: number, now: number, snapshot: Pick<ClusterSnapshot, 'nodes' | 'machines'>): Conflicts {
    const stepMs = Math.ceil((seconds * 1000) / stepsMax / intervalMs) * intervalMs
    const steps = Math.ceil((seconds * 1000) / stepMs)
    const first = now - (now % stepMs) - (steps - 1) * stepMs
    const emptySum = () => ({ count: 0, series: Array.from({ length: steps }, () => 0) })
    type Sum = ReturnType<typeof emptySum>
    const all = emptySum()
    const tables = new Map<string, Sum & { database: string; table: string; reasons: Map<string, number> }>()
    const pairs = new Map<string, Sum & { loser: string; winner: string | null }>()
    let [commits, retried] = [0, 0]
    for (const interval of this.#intervals.filter(({ start }) => start >= first && start <= now)) {
      const step = Math.floor((interval.start - first) / stepMs)
      const addTo = (sum: Sum, count: number): void => {
        sum.count += count
        sum.series[step] = (sum.series[step] ?? 0) + count
      }
      commits += interval.commits
      retried += interval.retried
      for (const { database, table, reason, count } of interval.tables.values()) {
        const create = () => ({ database, table, reasons: new Map<string, number>(), ...emptySum() })
        const sum = entryOf(tables, `${database}\0${table}`, create)
        sum.reasons.set(reason, (sum.reasons.get(reason) ?? 0) + count)
        addTo(sum, count)
        addTo(all, count)
      }
      for (const [key, { loser, winner, count }] of interval.pairs)
        addTo(
          entryOf(pairs, key, () => ({ loser, winner, ...emptySum() })),
          count,
        )
    }
    const recent = this.#recent.filter(({ time }) => time >= first).toReversed()
    const affinities = affinitiesOf(snapshot)
    const shown = byCount(tables.values()).slice(0, shownTablesMax)
    return {
      stepMs,
      time: all.series.map((_, step) => first + step * stepMs),
      series: all.series,
      total: all.count,
      // A pool reports a retry up to a second before or after the node reports its conflict.
      retried: Math.min(retried, all.count),
      commits,
      tables: shown.map(({ reasons, ...sum }): TableConflicts => {
        const row = {
          ...sum,
          reasons: byCount([...reasons].map(([reason, count]) => ({ reason, count }))),
          affinityNode: affinities.get(`${sum.database}\0${unqualifiedName(sum.table)}`) ?? null,
        }
        return { ...row, advice: conflictAdvice(row, recent, commits) }
      }),
      tableCount: tables.size,
      pairs: byCount(pairs.values()),
      recent,
    }
  }
}

/** Returns the affinity nodes by database and unqualified table name. A pool's choice takes precedence over a node's. */
function affinitiesOf({ nodes, machines }: Pick<ClusterSnapshot, 'nodes' | 'machines'>): ReadonlyMap<string, string> {
  const ofNodes = nodes
    .flatMap(({ counters }) => counters?.databases ?? [])
    .flatMap(({ database, affinities = [] }) => affinities.map((affinity) => ({ database, ...affinity })))
  const ofPools = machines.flatMap(({ pools }) => pools?.affinities ?? [])
  return new Map([...ofNodes, ...ofPools].map(({ database, table, node }) => [`${database}\0${table}`, `n${node}`]))
}
