/**
 * One node's copy of the pg_stat_statements entries of all nodes. Pure.
 *
 * A server's entry only grows, and a new one has a new `since`. Copies can therefore be merged in any order: of two with the same
 * key, the one with more calls is the later. An entry stays after its server has lost it, so totals survive a crash.
 *
 * @module
 */
import { columns } from './columns.ts'

export interface Entry {
  readonly node: number
  readonly userid: string
  readonly dbid: string
  readonly toplevel: boolean
  readonly queryid: string
  readonly since: string
  readonly minmaxSince: string
  readonly query: string | null
  /** The values of {@link columns}. */
  readonly counters: readonly number[]
}

/** A call of pg_stat_statements_reset(). `'0'` matches every value. */
export interface Reset extends Pick<Entry, 'userid' | 'dbid' | 'queryid'> {
  readonly id: string
  readonly minmaxOnly: boolean
  /** In ISO format. It only decides which resets are forgotten first. */
  readonly at: string
}

export interface Page {
  readonly entries: readonly Entry[]
  /** The version after which the next page starts. */
  readonly version: number
  readonly hasMore: boolean
}

/** The approximate memory for all entries, in bytes. Beyond it, those with the fewest calls are evicted. */
const bytesMaxDefault = 32 * 1024 * 1024
const pageBytesMax = 1024 * 1024
const resetsMax = 100

const [plansAt, callsAt] = [columns.indexOf('plans'), columns.indexOf('calls')]
const countOf = ({ counters }: Entry): number => (counters[plansAt] ?? 0) + (counters[callsAt] ?? 0)
const bytesOf = ({ query }: Entry): number => 1_000 + (query?.length ?? 0)

export const statementKeyOf = ({ userid, dbid, toplevel, queryid }: Entry): string =>
  [userid, dbid, toplevel, queryid].join()
const keyOf = (entry: Entry): string => `${statementKeyOf(entry)},${entry.node},${entry.since}`

export class Entries {
  /** In the order of their versions. */
  readonly #entries = new Map<string, { readonly entry: Entry; readonly version: number }>()
  readonly #bytesMax: number
  #version = 0
  #resets: readonly Reset[] = []

  constructor(bytesMax = bytesMaxDefault) {
    this.#bytesMax = bytesMax
  }

  get all(): readonly Entry[] {
    return Array.from(this.#entries.values(), ({ entry }) => entry)
  }

  /** The latest resets that have been applied. */
  get resets(): readonly Reset[] {
    return this.#resets
  }

  merge(entries: readonly Entry[]): void {
    for (const entry of entries) {
      const key = keyOf(entry)
      const known = this.#entries.get(key)?.entry
      if (known !== undefined && countOf(known) >= countOf(entry)) continue
      this.#entries.delete(key)
      this.#entries.set(key, { entry, version: ++this.#version })
    }
    if (entries.length > 0) this.#evict()
  }

  /** Returns the next entries that have changed after a version. */
  changedAfter(after: number): Page {
    const entries: Entry[] = []
    let bytes = 0
    for (const { entry, version } of this.#entries.values()) {
      if (version <= after) continue
      entries.push(entry)
      bytes += bytesOf(entry)
      if (bytes >= pageBytesMax) return { entries, version, hasMore: true }
    }
    return { entries, version: this.#version, hasMore: false }
  }

  /** Returns those of the resets that have not been applied, and are not so old that they have been forgotten. */
  unknownOf(resets: readonly Reset[]): readonly Reset[] {
    const unknown = resets.filter(({ id }) => this.#resets.every((known) => known.id !== id))
    return latest([...this.#resets, ...unknown]).filter((reset) => unknown.includes(reset))
  }

  apply(reset: Reset): void {
    this.#resets = latest([...this.#resets, reset])
    for (const [key, { entry, version }] of this.#entries) {
      if ((['userid', 'dbid', 'queryid'] as const).some((id) => reset[id] !== '0' && reset[id] !== entry[id])) continue
      const counters = entry.counters.map((value, at) => (/^m(?:in|ax)_/.test(columns[at] ?? '') ? 0 : value))
      if (reset.minmaxOnly) this.#entries.set(key, { entry: { ...entry, counters, minmaxSince: reset.at }, version })
      else this.#entries.delete(key)
    }
  }

  #evict(): void {
    let bytes = this.#entries.values().reduce((sum, { entry }) => sum + bytesOf(entry), 0)
    if (bytes <= this.#bytesMax) return
    for (const entry of this.all.toSorted((one, other) => countOf(one) - countOf(other))) {
      if (bytes <= this.#bytesMax * 0.9) return
      this.#entries.delete(keyOf(entry))
      bytes -= bytesOf(entry)
    }
  }
}

const latest = (resets: readonly Reset[]): readonly Reset[] =>
  resets.toSorted((one, other) => (one.at + one.id).localeCompare(other.at + other.id, 'en')).slice(-resetsMax)
