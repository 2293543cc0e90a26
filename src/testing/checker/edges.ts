/**
 * Builds the graph of dependencies between transactions, which every correct execution must respect.
 *
 * Vertices 0 … n-1 are transactions. The others are auxiliary, and keep the number of edges linear in the size of the
 * history:
 *
 * - Real time is a chain of time points. A transaction points to the time of its completion. A time point leads to the
 *   next one and to the transactions invoked after it. This has the effect of the transitive reduction without its
 *   quadratic worst case.
 * - Appends that were never read follow all appends that were read, in unknown order. A transaction that read the key's
 *   last version has an anti-dependency on each of them, except on itself. It therefore points into two chains: the
 *   writers listed before it and those listed after it.
 *
 * @module
 */
import { createEdgeList, Edge } from './graph.ts'
import type { EdgeList } from './graph.ts'
import type { Key, Transaction } from './history.ts'
import type { KeyOrder, Orders } from './orders.ts'

export interface Dependencies {
  readonly edges: EdgeList
  readonly vertices: number
}

/** The entry points of the chains over a key's unread appends. */
interface UnreadChains {
  /** Maps a transaction to its index among the writers of unread appends. */
  readonly places: ReadonlyMap<number, number>
  /** `before[i]` leads to the writers with indexes 0 … i. */
  readonly before: readonly number[]
  /** `behind[i]` leads to the writers with index i or higher. */
  readonly behind: readonly number[]
}

/** The transactions that precede those which are invoked after their completion: all, or only those that append. */
export type RealTimeOrder = 'all' | 'writers'

export const dependenciesOf = (
  transactions: readonly Transaction[],
  orders: Orders,
  realTime: RealTimeOrder = 'all',
): Dependencies => {
  const edges = createEdgeList()
  let vertices = transactions.length
  const auxiliary = (): number => vertices++
  const unread = new Map<Key, UnreadChains>()
  for (const [key, order] of orders) {
    addVersions(edges, order)
    const chains = addUnread(edges, transactions, order, auxiliary)
    if (chains !== undefined) unread.set(key, chains)
  }
  addReads(edges, transactions, orders, unread)
  addProcesses(edges, transactions)
  addRealTime(edges, transactions, auxiliary, realTime)
  return { edges, vertices }
}

const addEdge = (edges: EdgeList, from: number, to: number | undefined, kind: number): void => {
  if (to !== undefined && from !== to) edges.add(from, to, kind)
}

const addVersions = (edges: EdgeList, { values, writers }: KeyOrder): void => {
  let before: number | undefined
  for (const value of values) {
    const writer = writers.get(value)
    if (before !== undefined) addEdge(edges, before, writer, Edge.ww)
    before = writer
  }
}

const addUnread = (
  edges: EdgeList,
  transactions: readonly Transaction[],
  { values, writers }: KeyOrder,
  auxiliary: () => number,
): UnreadChains | undefined => {
  const read = new Set(values)
  const missing = new Set<number>()
  for (const [value, writer] of writers) {
    if (!read.has(value) && transactions[writer]!.outcome === 'ok') missing.add(writer)
  }
  if (missing.size === 0) return undefined
  const last = values.length === 0 ? undefined : writers.get(values.at(-1)!)
  if (last !== undefined) for (const writer of missing) addEdge(edges, last, writer, Edge.ww)

  const writersUnread = [...missing]
  const chain = (order: readonly number[]): number[] => {
    let rest: number | undefined
    return order.map((writer) => {
      const entry = auxiliary()
      edges.add(entry, writer, Edge.link)
      if (rest !== undefined) edges.add(entry, rest, Edge.link)
      rest = entry
      return entry
    })
  }
  return {
    places: new Map(writersUnread.map((writer, place) => [writer, place])),
    before: chain(writersUnread),
    behind: chain(writersUnread.toReversed()).toReversed(),
  }
}

/**
 * Adds wr and rw edges for each transaction's first read of a key, unless the transaction appended to that key earlier.
 */
const addReads = (
  edges: EdgeList,
  transactions: readonly Transaction[],
  orders: Orders,
  unread: ReadonlyMap<Key, UnreadChains>,
): void => {
  const touched = new Set<Key>()
  for (const [index, { outcome, operations }] of transactions.entries()) {
    if (outcome !== 'ok') continue
    touched.clear()
    for (const [kind, key, list] of operations) {
      if (touched.has(key)) continue
      touched.add(key)
      if (kind !== 'r' || list === null) continue
      const { values, writers } = orders.get(key)!
      const last = list.at(-1)
      if (last !== undefined) {
        const writer = writers.get(last)
        if (writer !== undefined) addEdge(edges, writer, index, Edge.wr)
        // A list that is not a prefix is reported separately, and its successor is unknown.
        if (values[list.length - 1] !== last) continue
      }
      if (list.length < values.length) addEdge(edges, index, writers.get(values[list.length]!), Edge.rw)
      else addUnreadSuccessors(edges, index, unread.get(key))
    }
  }
}

const addUnreadSuccessors = (edges: EdgeList, reader: number, chains: UnreadChains | undefined): void => {
  if (chains === undefined) return
  const own = chains.places.get(reader)
  if (own === undefined) {
    addEdge(edges, reader, chains.behind[0], Edge.rw)
    return
  }
  addEdge(edges, reader, chains.before[own - 1], Edge.rw)
  addEdge(edges, reader, chains.behind[own + 1], Edge.rw)
}

const addProcesses = (edges: EdgeList, transactions: readonly Transaction[]): void => {
  const latest = new Map<number, number>()
  for (const [index, { process, outcome }] of transactions.entries()) {
    if (outcome === 'fail') continue
    const before = latest.get(process)
    if (before !== undefined) edges.add(before, index, Edge.process)
    latest.set(process, index)
  }
}

const addRealTime = (
  edges: EdgeList,
  transactions: readonly Transaction[],
  auxiliary: () => number,
  realTime: RealTimeOrder,
): void => {
  const completions: number[] = []
  for (const [index, { outcome, operations }] of transactions.entries())
    if (outcome === 'ok' && (realTime === 'all' || operations.some(([kind]) => kind === 'append')))
      completions.push(index)
  completions.sort((a, b) => transactions[a]!.completed - transactions[b]!.completed)
  let moment: number | undefined
  let next = 0
  // Transactions are sorted by invocation.
  for (const [index, { outcome, invoked }] of transactions.entries()) {
    if (outcome === 'fail') continue
    let fresh: number | undefined
    for (; next < completions.length && transactions[completions[next]!]!.completed < invoked; next++) {
      fresh ??= auxiliary()
      edges.add(completions[next]!, fresh, Edge.realtime)
    }
    if (fresh !== undefined) {
      if (moment !== undefined) edges.add(moment, fresh, Edge.realtime)
      moment = fresh
    }
    if (moment !== undefined) edges.add(moment, index, Edge.realtime)
  }
}
