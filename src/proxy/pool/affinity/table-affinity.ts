/**
 * Assigns affinity nodes to contended tables. Transactions that write such a table run on the same node, where they
 * wait for each other's row locks instead of conflicting (ADR 44). Pure: it receives conflict counts and nodes at each
 * poll (`poll`), and transactions in between.
 *
 * Contract
 * 1. A table gets an affinity node if it has {@link hotConflicts} conflicts within {@link monitoringPolls} polls, and at
 *    least one per {@link rareTransactions} transactions. It gets one immediately if a client received a conflict error
 *    for it or locks it explicitly (`assignImmediately`). It loses its node after {@link idlePollsMax} polls without a conflict, or
 *    earlier to make room if {@link tablesMax} tables are tracked.
 * 2. Contended tables that are written together share an affinity node. The node depends only on their names and on the
 *    eligible nodes, so proxies with the same information agree. When a node leaves, only its tables move.
 * 3. If a node gets more than twice its share of this pool's transactions, fewer sessions stay on it for unrelated
 *    transactions after the next poll. If it exceeds its bound even though no sessions stay, fewer sessions are routed
 *    to it.
 * 4. The affinity node is in the proxy's zone. If conflicts continue for {@link crossZonePolls} polls, other zones must be writing
 *    the table too. The node is then chosen from the whole region, so that the proxies of all zones agree.
 * 5. An autocommit statement is routed only if the table was assigned immediately, or if more than one in
 *    {@link frequentTransactions} transactions has conflicted. Its node retries it, which costs less than moving the session.
 *
 * @module
 */
import { chooseAffinityNode } from '../../../core/affinity.ts'
import { unqualifiedName } from '../../../core/quote.ts'
import type { HotTableEntry } from '../../admin/index.ts'
import type { TableConflicts } from '../../view.ts'

/** The number of polls, one per second, for which a table is monitored. */
export const monitoringPolls = 5
export const idlePollsMax = 300
export const hotConflicts = 5
export const crossZonePolls = 3
/** If fewer than one in this many transactions conflict, spreading them over the nodes is better. */
export const rareTransactions = 100
/** If more than one in this many transactions conflicts, moving a session for one statement is worth the cost. */
export const frequentTransactions = 10
/** The decay factor per poll of a table's recent counts, which therefore reflect about {@link monitoringPolls} polls. */
const recentKeep = 1 - 1 / monitoringPolls
/** The maximum number of tracked tables, across all databases. */
export const tablesMax = 1_024
/** The maximum number of remembered sets of tables that are written together. */
const setsMax = 256
/** The decay factor per poll of a node's transaction count, which therefore reflects the last one or two polls. */
const keep = 0.3
/** Below this number of recent transactions, no node counts as overloaded. */
const countedMin = 50
/** The minimum share of sessions that an affinity node admits. */
const admittedMin = 0.05
/** The number of polls between two reductions of a share, so that the first can take effect. */
const settleLooks = 2
/** The minimum reduction of the share of sessions that stay. */
const cutMin = 0.2
/** The amount by which a share recovers per poll. */
const shareStep = 0.02

/** The percentage by which sessions that merely stay may raise a node's load above its fair share. */
const stayedExcess = 100

/**
 * The smallest significant share of all transactions. More sessions may stay once a node is this far below its bound.
 */
const roomMin = 0.05

interface Entry {
  readonly database: string
  readonly table: string
  home: boolean
  /** True if transactions lock the table or its rows before they write. */
  held: boolean
  /** True once conflicts have been frequent. It stays, because routing then prevents them. */
  isFrequent: boolean
  readonly recent: { conflicts: number; transactions: number }
  /** The number of consecutive polls with conflicts despite an affinity node. It stays once it reaches {@link crossZonePolls}. */
  contendedPolls: number
  node: number | undefined
  looks: number
  /** The number of polls since the last conflict. */
  quiet: number
  conflicts: number
  transactions: number
  atHome: number
  conflictsBefore: number
  transactionsBefore: number
}

interface Load {
  count: number
  /** The share of sessions that may be routed to this node for affinity. */
  admitted: number
  /** The share of routed sessions that may stay for transactions that write no contended table. */
  kept: number
  /** The decaying count of transactions from sessions that stayed. */
  stayed: number
  /** The number of polls until the next reduction is allowed. */
  hold: number
}

/** Transactions that wrote the same tables on the same node. */
interface Writes {
  readonly database: string
  readonly tables: readonly string[]
  readonly node: number
  count: number
}

/** What one thread of a proxy tells the others, so that all choose the same nodes. */
export type AffinityNews =
  | { readonly database: string; readonly held: readonly string[] }
  | { readonly writes: readonly Writes[] }

export class TableAffinity {
  readonly #share: ((news: AffinityNews) => void) | undefined
  /** This thread's writes since the last poll. */
  readonly #unshared = new Map<string, Writes>()
  readonly #entries = new Map<string, Entry>()
  readonly #databases = new Set<string>()
  /** Sets of tables in one database that a transaction wrote together, newest last. */
  readonly #sets = new Map<string, { readonly database: string; readonly tables: readonly string[] }>()
  #seen: ReadonlyMap<string, number> | undefined
  #nodes: readonly number[] = []
  #regionNodes: readonly number[] = []
  readonly #loads = new Map<number, Load>()
  /** The conflicts avoided for tables that are no longer tracked. */
  #savedBefore = 0
  #atHome = 0

  /** @param share passes news to {@link learn} in the other threads */
  constructor(share?: (news: AffinityNews) => void) {
    this.#share = share
  }

  learn(news: AffinityNews): void {
    if ('held' in news) this.#hold(news.database, news.held)
    else for (const writes of news.writes) this.#count(writes)
  }

  /**
   * Processes one poll. Call it once per second.
   * @param conflicts cumulative counts, which decrease only when a node restarts
   * @param nodes the nodes of this zone that accept transactions
   * @param excess the percentage by which a node may exceed its fair share of transactions
   * @param regionNodes the same for all zones of this region
   */
  poll(conflicts: readonly TableConflicts[], nodes: readonly number[], excess: number, regionNodes = nodes): void {
    if (this.#unshared.size > 0) this.#share?.({ writes: [...this.#unshared.values()] })
    this.#unshared.clear()
    for (const [key, delta] of this.#news(conflicts)) this.#lost(key, delta)
    for (const [key, entry] of this.#entries) if (!lives(entry)) this.#letGo(key, entry)
    this.#databases.clear()
    for (const { database } of this.#entries.values()) this.#databases.add(database)
    this.#nodes = nodes
    this.#regionNodes = regionNodes
    this.#assignNodes()
    this.#admit(excess)
  }

  /** Gives the tables an affinity node immediately, so that their writers wait for each other. */
  assignImmediately(database: string, tables: Iterable<string>): void {
    const held = [...tables]
    if (held.some((table) => this.#entries.get(keyOf(database, table))?.held !== true))
      this.#share?.({ database, held })
    this.#hold(database, held)
  }

  #hold(database: string, tables: readonly string[]): void {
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
    this.#assignNodes()
  }

  /** Removes all affinity nodes. */
  clear(): void {
    for (const [key, entry] of this.#entries) this.#letGo(key, entry)
    this.#databases.clear()
    this.#sets.clear()
    this.#loads.clear()
    this.#seen = undefined
  }

  /** Returns true if the database has a table with conflicts, so that its transactions' writes need tracking. */
  watches(database: string): boolean {
    return this.#databases.has(database)
  }

  /** Returns the affinity node of the first table that has one for this kind of transaction. */
  affinityNodeOf(database: string, tables: readonly string[], isAutocommit = false): number | undefined {
    for (const table of tables) {
      const entry = this.#entries.get(keyOf(database, table))
      if (entry?.node !== undefined && (!isAutocommit || entry.held || entry.isFrequent)) return entry.node
    }
    return undefined
  }

  /** @param lot the session's fixed random number from 0 to 1, so that the same sessions are turned away each time */
  admits(node: number, lot: number): boolean {
    return lot < (this.#loads.get(node)?.admitted ?? 1)
  }

  /**
   * Returns true if a session that was routed to the node may stay for a transaction that writes no contended table,
   * and counts it as staying.
   */
  keeps(node: number, lot: number): boolean {
    const load = this.#loads.get(node)
    if (load === undefined || lot >= load.kept) return load === undefined
    load.stayed++
    return true
  }

  /** Returns the eligible node with the fewest recent transactions, or undefined if none is known. */
  leastLoaded(): number | undefined {
    let best: readonly [node: number, count: number] | undefined
    for (const [node, { count }] of this.#loads) if (best === undefined || count < best[1]) best = [node, count]
    return best?.[0]
  }

  /** Records a transaction that ended on the node. */
  ended(database: string, tables: ReadonlySet<string>, node: number): void {
    const load = this.#loads.get(node)
    if (load) load.count++
    if (tables.size === 0) return
    const writes = { database, tables: [...tables], node, count: 1 }
    this.#count(writes)
    if (this.#share === undefined) return
    const key = JSON.stringify(writes)
    const earlier = this.#unshared.get(key)
    if (earlier !== undefined) earlier.count++
    else if (this.#unshared.size < tablesMax) this.#unshared.set(key, writes)
  }

  #count({ database, tables, node, count }: Writes): void {
    const followed: string[] = []
    let isOnAffinityNode = false
    for (const table of tables) {
      const entry = this.#entries.get(keyOf(database, table))
      if (entry === undefined) continue
      followed.push(table)
      entry.transactions += count
      entry.recent.transactions += count
      if (entry.held) entry.quiet = -1
      if (entry.node !== node) continue
      entry.atHome += count
      isOnAffinityNode = true
    }
    if (isOnAffinityNode) this.#atHome += count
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

  /** The number of transactions that ran on one of their affinity nodes since the pool started. */
  get atHome(): number {
    return this.#atHome
  }

  /** The estimated number of conflicts avoided since the pool started. */
  get saved(): number {
    return [...this.#entries.values()].reduce((sum, entry) => sum + savedBy(entry), this.#savedBefore)
  }

  /** Returns the increase in each table's conflict count. The first poll only sets the baseline. */
  #news(conflicts: readonly TableConflicts[]): [key: string, delta: number][] {
    const before = this.#seen
    const seen = new Map<string, number>()
    for (const { database, table, count } of conflicts) {
      if (table === '') continue
      const key = keyOf(database, unqualifiedName(table))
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
    entry.recent.conflicts += delta
    if (entry.home) entry.contendedPolls++
    entry.quiet = -1
  }

  /** Finds or creates an entry. Returns undefined if the limit is reached and all entries are in use. */
  #entryOf(key: string): Entry | undefined {
    let entry = this.#entries.get(key)
    if (entry === undefined && (this.#entries.size < tablesMax || this.#evictInactive())) {
      const [database = '', table = ''] = partsOf(key)
      this.#entries.set(key, (entry = newEntry(database, table)))
    }
    return entry
  }

  /** Evicts the table that has been inactive longest. Returns false if none has been inactive for a whole poll. */
  #evictInactive(): boolean {
    let quietest: readonly [string, Entry] | undefined
    for (const one of this.#entries) if (one[1].quiet > (quietest?.[1].quiet ?? 0)) quietest = one
    if (quietest) this.#letGo(...quietest)
    return quietest !== undefined
  }

  #letGo(key: string, entry: Entry): void {
    this.#savedBefore += savedBy(entry)
    this.#entries.delete(key)
  }

  /** Assigns a node to each group of tables. */
  #assignNodes(): void {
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
        // The first name in sort order identifies the group, so proxies that know the same tables agree.
        parents.set(more, less)
      }
    }
    const crossZone = new Set(
      homes.flatMap(([key, entry]) => (entry.contendedPolls >= crossZonePolls ? rootOf(key) : [])),
    )
    for (const [key, entry] of homes) {
      const root = rootOf(key)
      entry.node = chooseAffinityNode(root, crossZone.has(root) ? this.#regionNodes : this.#nodes)
    }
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

/** @param factor the share of the node's load that should remain */
function keepFewer(load: Load, factor: number): void {
  load.hold = settleLooks
  load.kept = Math.max(0, load.kept - Math.max(cutMin, 1 - factor))
}

/** Some sessions are always admitted. Otherwise spare capacity would never be detected. */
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
  isFrequent: false,
  recent: { conflicts: 0, transactions: 0 },
  contendedPolls: 0,
  node: undefined,
  looks: 0,
  quiet: -1,
  conflicts: 0,
  transactions: 0,
  atHome: 0,
  conflictsBefore: 0,
  transactionsBefore: 0,
})

/** Advances an entry by one poll. Returns false if it no longer needs tracking. */
function lives(entry: Entry): boolean {
  entry.looks++
  entry.quiet++
  const { recent } = entry
  // A table's first conflicts are counted before its transactions are.
  if (entry.looks >= monitoringPolls && recent.conflicts >= hotConflicts / 2)
    entry.isFrequent ||= recent.conflicts * frequentTransactions > recent.transactions
  recent.conflicts *= recentKeep
  recent.transactions *= recentKeep
  if (entry.quiet > 0 && entry.contendedPolls < crossZonePolls) entry.contendedPolls = 0
  if (entry.home) return entry.quiet < idlePollsMax
  if (entry.looks < monitoringPolls) return true
  if (entry.conflicts < hotConflicts || entry.conflicts * rareTransactions < entry.transactions) return false
  settleIn(entry)
  return true
}

/** Marks the table as having an affinity node. The counts so far become the baseline. */
function settleIn(entry: Entry): void {
  const { conflicts, transactions } = entry
  Object.assign(entry, { home: true, conflictsBefore: conflicts, transactionsBefore: transactions })
  Object.assign(entry, { conflicts: 0, transactions: 0 })
}

function savedBy({ home, transactions, transactionsBefore, conflicts, conflictsBefore }: Entry): number {
  // If no SQL string showed writes to the table, there is no baseline to compare with.
  if (!home || transactionsBefore === 0) return 0
  return Math.round((transactions * conflictsBefore) / transactionsBefore) - conflicts
}
