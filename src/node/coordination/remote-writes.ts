/**
 * Waits for writes that are in flight from regions that this node does not wait for (core/topology.ts). Those nodes obey a
 * table reservation but do not acknowledge it, so their last records arrive one round trip after it.
 *
 * The wait is bounded, and is skipped unless such a node has recently written one of the reserved tables. Correctness does
 * not depend on it.
 *
 * @module
 */
import { position as toPosition, type NodeId } from '../../core/ids.ts'
import type { Topology } from '../../core/topology.ts'
import type { Order } from '../order/order.ts'
import { writesAnyTable } from '../order/table-keys.ts'
import type { PeerRequests } from './peer-requests.ts'

/** A node counts as a writer of a table for this many ms after its last record for it. */
export const recentMs = 10_000
/** The longest wait, in ms. It covers a round trip between continents. */
export const waitMsMax = 300
/** The number of records that are remembered for each node, and the size above which a record's keys are not. */
const recordsMax = 256
const keyBytesMax = 4_096

export interface RemoteWritesOptions {
  readonly order: Pick<Order, 'watch' | 'read' | 'whenApplied'>
  readonly peers: Pick<PeerRequests, 'handle' | 'send'>
  readonly topology: () => Topology<NodeId>
  /** Returns monotonic time in ms. */
  readonly now: () => number
  readonly after: (ms: number, run: () => void) => () => void
}

/**
 * Resolves when the recent writers of the tables have applied all entries that this node has read, or after a timeout.
 * @param tables the hashes of the tables' certification keys
 */
export type RemoteWritesSettled = (tables: readonly Uint8Array[]) => Promise<void>

export const watchRemoteWrites = ({ order, peers, topology, now, after }: RemoteWritesOptions): RemoteWritesSettled => {
  /** A record without keys counts as a write to all tables. */
  const recent = new Map<NodeId, { readonly ms: number; readonly keys: Uint8Array | undefined }[]>()
  order.watch(({ entry }) => {
    if (entry.kind !== 'group' || topology().awaits(entry.node)) return
    const added = entry.records.map(({ keys }) => ({
      ms: now(),
      keys: keys.length > keyBytesMax ? undefined : Uint8Array.from(keys),
    }))
    recent.set(entry.node, [...(recent.get(entry.node) ?? []), ...added].slice(-recordsMax))
  })
  peers.handle('applied', async (position) => {
    await order.whenApplied(toPosition(Number(position)), AbortSignal.timeout(waitMsMax))
    return null
  })
  return async (tables) => {
    const { others, awaits } = topology()
    for (const node of recent.keys()) if (!others.includes(node) || awaits(node)) recent.delete(node)
    const writers = [...recent].filter(([, records]) =>
      records.some(({ ms, keys }) => now() - ms < recentMs && (keys === undefined || writesAnyTable(keys, tables))),
    )
    if (writers.length === 0) return
    await new Promise<void>((resolve) => {
      const stopTimer = after(waitMsMax, resolve)
      void Promise.allSettled(writers.map(([node]) => peers.send(node, 'applied', order.read))).then(() => {
        stopTimer()
        resolve()
      })
    })
  }
}
