/**
 * Which tables have a home: a node at which transactions that write them meet, so that they wait for each other's row locks instead of
 * losing to each other (ADR 44). Pure: it is told of conflicts and nodes at each look, and of transactions in between.
 *
 * Contract
 * 1. Only tables that have conflicts get a home: {@link hotConflicts} within {@link watchLooks} looks, and no fewer than one in {@link rareTransactions} transactions; at once where a client
 *    was told of one, or says itself that it wants to be waited for (`hold`). It is let go after {@link quietLooks} looks without any,
 *    or sooner for another one where {@link tablesMax} are followed.
 * 2. Tables with a home that are written together have the same. It follows from their names and the nodes that take transactions alone,
 *    so that proxies that know the same agree; when a node goes, only its tables move.
 * 3. A node to which more of this pool's transactions go than twice its share keeps fewer sessions between such transactions at the next look; beyond its bound, and
 *    when it keeps none, it admits fewer of them.
 *
 * @module
 */
import { homeOf } from '../../core/home.ts'
import { ownName } from '../../core/quote.ts'
import type { HotTableEntry } from '../admin/index.ts'
import type { TableConflicts } from '../view.ts'

/** A second each. */
export const watchLooks = 5
export const quietLooks = 300
export const hotConflicts = 5
/** With fewer than one conflict in so many transactions it is better for them to be spread. */
export const rareTransactions = 100
/** Tables that are followed at a time, of all databases. */
export const tablesMax = 1_024
/** Sets of tables that are known to be written together. */
const setsMax = 256
/** What is left of a node's count of transactions at the next look: it is of the last one or two. */
const keep = 0.3
/** With fewer transactions than this within the span no node has too many. */
const countedMin = 50
/** Of the sessions that would go to a node, so many may in any case. */
const admittedMin = 0.05
/** Looks between two cuts of a share: what the first has brought must be seen. */
const settleLooks = 2
/** What is taken at least from the sessions that stay. */
const cutMin = 0.2
/** How fast a share grows again, a look. */
const shareStep = 0.02

/** How much more than its fair share of transactions a node may get by sessions that just stay, percent. */
const stayedExcess = 100

/** What counts, as a share of all transactions: where so much of the bound is free sessions may stay again. */
const roomMin = 0.05

interface Entry {
  readonly database: string
  readonly table: string
  home: boolean
  /** Transactions lock its rows, or the table, before they write. */
  held: boolean
  node: number | undefined
  looks: number
  /** Looks since the last conflict. */
  quiet: number
  conflicts: number
  transactions: number
  atHome: number
  conflictsBefore: number
  transactionsBefore: number
}

interface Load {
  count: number
  /** Share of the sessions that may go there for a table's sake. */
  admitted: number
  /** Share of those that went, which may stay for transactions that write no such table. */
  kept: number
  /** Transactions of sessions that stayed, within the same span. */
  stayed: number
  /** Looks until the next cut. */
  hold: number
}

export class TableHomes {
  readonly #entries = new Map<string, Entry>()
  readonly #databases = new Set<string>()
  /** Sets of tables of one database that a transaction has written; the newest last. */
  readonly #sets = new Map<string, { readonly database: string; readonly tables: readonly string[] }>()
  #seen: ReadonlyMap<string, number> | undefined
  #nodes: readonly number[] = []
  readonly #loads = new Map<number, Load>()
  /** Of tables that were let go. */
  #savedBefore = 0
  #atHome = 0

  /**
   * A look at what has changed, each second.
   * @param conflicts counts that grow, but for a node that has begun anew
   * @param nodes those that take transactions
   * @param excess how much more than its fair share of transactions a node may get, percent
   */
  look(conflicts: readonly TableConflicts[], nodes: readonly number[], excess: number): void {
    for (const [key, delta] of this.#news(conflicts)) this.#lost(key, delta)
    for (const [key, entry] of this.#entries) if (!lives(entry)) this.#letGo(key, entry)
    this.#databases.clear()
    for (const { database } of this.#entries.values()) this.#databases.add(database)
    this.#nodes = nodes
    this.#place()
    this.#admit(excess)
  }

  /** Those who want these tables are to wait for each other: they get their home now. */
  hold(database: string, tables: Iterable<string>): void {
    let isNew = false
    for (const table of tables) {
      const entry = this.#entryOf(keyOf(database, table))
      if (entry === undefined) continue
      entry.held = true
      entry.quiet = -1
      isNew ||= !entry.home
      if (!entry.home) settleIn(entry)
    }
    if (!isNew) return
    this.#databases.add(database)
    this.#place()
  }

  /** Nothing has a home any more. */
  clear(): void {
    for (const [key, entry] of this.#entries) this.#letGo(key, entry)
    this.#databases.clear()
    this.#sets.clear()
    this.#loads.clear()
    this.#seen = undefined
  }

  /** Some table of it has conflicts: what its transactions write is of interest. */
  watches(database: string): boolean {
    return this.#databases.has(database)
  }

  /** Of the first of these tables that has one. */
  homeOf(database: string, tables: readonly string[]): number | undefined {
    for (const table of tables) {
      const node = this.#entries.get(keyOf(database, table))?.node
      if (node !== undefined) return node
    }
    return undefined
  }

  /** @param lot the session's, from 0 to 1: the same sessions give way each time */
  admits(node: number, lot: number): boolean {
    return lot < (this.#loads.get(node)?.admitted ?? 1)
  }

  /** A session that went there for a table's sake may stay for its next transaction, which writes no such table; it does if so. */
  keeps(node: number, lot: number): boolean {
    const load = this.#loads.get(node)
    if (load === undefined || lot >= load.kept) return load === undefined
    load.stayed++
    return true
  }

  /** Of those that take transactions the one that had fewest; undefined: none is known. */
  leastLoaded(): number | undefined {
    let best: readonly [node: number, count: number] | undefined
    for (const [node, { count }] of this.#loads) if (best === undefined || count < best[1]) best = [node, count]
    return best?.[0]
  }

  /** A transaction has ended at the node. */
  ended(database: string, tables: ReadonlySet<string>, node: number): void {
    const load = this.#loads.get(node)
    if (load) load.count++
    const followed: string[] = []
    let isAtHome = false
    for (const table of tables) {
      const entry = this.#entries.get(keyOf(database, table))
      if (entry === undefined) continue
      followed.push(table)
      entry.transactions++
      if (entry.held) entry.quiet = -1
      if (entry.node !== node) continue
      entry.atHome++
      isAtHome = true
    }
    if (isAtHome) this.#atHome++
    if (followed.length < 2) return
    const sorted = followed.sort()
    const key = JSON.stringify([database, ...sorted])
    this.#sets.delete(key)
    this.#sets.set(key, { database, tables: sorted })
    if (this.#sets.size > setsMax) this.#sets.delete([...this.#sets.keys()][0] ?? '')
  }

  report(): readonly HotTableEntry[] {
    return [...this.#entries.values()].map((entry) => {
      const { database, table, node, transactions, transactionsBefore, atHome, conflicts, conflictsBefore } = entry
      const numbers = { transactions, transactionsBefore, atHome, conflicts, conflictsBefore }
      return { database, table, node, ...numbers, saved: savedBy(entry) }
    })
  }

  /** Transactions that ran at a home of theirs, since the pool began. */
  get atHome(): number {
    return this.#atHome
  }

  /** Since the pool began. */
  get saved(): number {
    return [...this.#entries.values()].reduce((sum, entry) => sum + savedBy(entry), this.#savedBefore)
  }

  /** What has come to each table's count; at the first look nothing: those are old. */
  #news(conflicts: readonly TableConflicts[]): [key: string, delta: number][] {
    const before = this.#seen
    const seen = new Map<string, number>()
    for (const { database, table, count } of conflicts) {
      if (table === '') continue
      const key = keyOf(database, ownName(table))
      seen.set(key, (seen.get(key) ?? 0) + count)
    }
    this.#seen = seen
    if (before === undefined) return []
    return [...seen].map(([key, count]) => [key, Math.max(0, count - (before.get(key) ?? 0))])
  }

  #lost(key: string, delta: number): void {
    if (delta === 0) return
    const entry = this.#entryOf(key)
    if (entry === undefined) return
    entry.conflicts += delta
    entry.quiet = -1
  }

  /** Undefined: too many are followed, and all are in use. */
  #entryOf(key: string): Entry | undefined {
    let entry = this.#entries.get(key)
    if (entry === undefined && (this.#entries.size < tablesMax || this.#makeRoom())) {
      const [database = '', table = ''] = partsOf(key)
      this.#entries.set(key, (entry = newEntry(database, table)))
    }
    return entry
  }

  /** Lets the one go that has been quiet for longest. False: none has been for a whole look. */
  #makeRoom(): boolean {
    let quietest: readonly [string, Entry] | undefined
    for (const one of this.#entries) if (one[1].quiet > (quietest?.[1].quiet ?? 0)) quietest = one
    if (quietest) this.#letGo(...quietest)
    return quietest !== undefined
  }

  #letGo(key: string, entry: Entry): void {
    this.#savedBefore += savedBy(entry)
    this.#entries.delete(key)
  }

  /** Gives each group of tables its node. */
  #place(): void {
    const homes = [...this.#entries].filter(([, { home }]) => home)
    const parents = new Map(homes.map(([key]) => [key, key]))
    const rootOf = (key: string): string => {
      let root = key
      for (let next = parents.get(root); next !== undefined && next !== root; next = parents.get(root)) root = next
      return root
    }
    for (const { database, tables } of this.#sets.values()) {
      const [first, ...others] = tables.map((table) => keyOf(database, table)).filter((key) => parents.has(key))
      for (const other of first === undefined ? [] : others) {
        const [less = '', more = ''] = [rootOf(first ?? ''), rootOf(other)].sort()
        // The first name is the group's: whoever knows the same tables calls it so.
        parents.set(more, less)
      }
    }
    for (const [key, entry] of homes) entry.node = homeOf(rootOf(key), this.#nodes)
  }

  #admit(excess: number): void {
    const nodes = this.#nodes
    for (const node of this.#loads.keys()) if (!nodes.includes(node)) this.#loads.delete(node)
    for (const node of nodes)
      if (!this.#loads.has(node)) this.#loads.set(node, { count: 0, admitted: 1, kept: 1, stayed: 0, hold: 0 })
    const total = [...this.#loads.values()].reduce((sum, { count }) => sum + count, 0)
    const boundOf = (percent: number): number => (1 + percent / 100) / nodes.length
    const bound = boundOf(excess)
    const boundOfStayed = boundOf(Math.min(excess, stayedExcess))
    for (const load of this.#loads.values()) {
      const share = total < countedMin ? 0 : load.count / total
      if (load.hold > 0) load.hold--
      if (share > boundOfStayed && load.stayed / total >= roomMin) {
        if (load.hold === 0) keepFewer(load, boundOfStayed / share)
      } else if (share > bound) {
        if (load.hold === 0) admitFewer(load, bound / share)
      } else if (load.admitted < 1) load.admitted = Math.min(1, load.admitted + shareStep)
      else if (share < boundOfStayed - roomMin) load.kept = Math.min(1, load.kept + shareStep)
      load.count *= keep
      load.stayed *= keep
    }
  }
}

/** @param factor what should be left of what runs there */
function keepFewer(load: Load, factor: number): void {
  load.hold = settleLooks
  load.kept = Math.max(0, load.kept - Math.max(cutMin, 1 - factor))
}

/** Some are let in, whatever comes: else it would never be seen that there is room. */
function admitFewer(load: Load, factor: number): void {
  load.hold = settleLooks
  load.admitted = Math.max(admittedMin, load.admitted * factor)
}

const keyOf = (database: string, table: string): string => `${database}\0${table}`
const partsOf = (key: string): string[] => key.split('\0')

const newEntry = (database: string, table: string): Entry => ({
  database,
  table,
  home: false,
  held: false,
  node: undefined,
  looks: 0,
  quiet: -1,
  conflicts: 0,
  transactions: 0,
  atHome: 0,
  conflictsBefore: 0,
  transactionsBefore: 0,
})

/** One look further. False: it is of no interest any more. */
function lives(entry: Entry): boolean {
  entry.looks++
  entry.quiet++
  if (entry.home) return entry.quiet < quietLooks
  if (entry.looks < watchLooks) return true
  if (entry.conflicts < hotConflicts || entry.conflicts * rareTransactions < entry.transactions) return false
  settleIn(entry)
  return true
}

/** It has a home now: what was counted so far is what there was without one. */
function settleIn(entry: Entry): void {
  const { conflicts, transactions } = entry
  Object.assign(entry, { home: true, conflictsBefore: conflicts, transactionsBefore: transactions })
  Object.assign(entry, { conflicts: 0, transactions: 0 })
}

function savedBy({ home, transactions, transactionsBefore, conflicts, conflictsBefore }: Entry): number {
  // Whose writes no text has shown has nothing to be compared with.
  if (!home || transactionsBefore === 0) return 0
  return Math.round((transactions * conflictsBefore) / transactionsBefore) - conflicts
}
