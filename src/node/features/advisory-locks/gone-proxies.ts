/**
 * Releases the advisory locks of the clients whose proxy is gone with its machine (ADR 121).
 *
 * - If a session's node is running, that node ends the session, as if its connection had closed.
 * - Otherwise a node that wants one of its locks takes them over in place of the pool, and releases them. That changes the fence key of the
 *   session's node, so the session cannot commit if the machine was only partitioned.
 *
 * @module
 */
import { parkedHolder } from '../../../core/write-nodes.ts'
import { machineOfConnection } from '../../../login/outcome.ts'
import type { LeaseServices } from '../../feature-api.ts'
import type { LockCache } from './lock-cache.ts'
import type { LockRows } from './lock-rows.ts'
import type { LockHolder } from './lock-session.ts'
import { passLock, unlist, type Listing, type LockState } from './lock-state.ts'

export interface GoneProxiesOptions extends Pick<LeaseServices, 'fenceOf'> {
  readonly locks: LockCache
  readonly holders: Set<LockHolder>
  /** Returns true if another node is down or unresponsive. */
  readonly hasFailed: (node: number) => boolean
  readonly inRound: (step: (rows: LockRows) => Promise<void>) => Promise<void>
}

/** Takes the lock from the selected sessions and from their node. */
export const revoke = (state: LockState, isSelected: (listing: Listing) => boolean): LockState =>
  unlist(passLock(state, isSelected, { node: parkedHolder, connection: '' }), ({ connection }) => connection === '')

/** Returns the function to call repeatedly with the machines that are gone. */
export function createGoneProxyRelease(options: GoneProxiesOptions): (machines: readonly number[]) => void {
  const { locks, holders, hasFailed, fenceOf, inRound } = options
  let isRevoking = false

  const revokeAll = async (rows: LockRows, listings: readonly Listing[]): Promise<void> => {
    for (const [node, own] of Map.groupBy(listings, (one) => one.node)) {
      const connections = new Set(own.map(({ connection }) => connection))
      const isSelected = (one: Listing): boolean => one.node === node && connections.has(one.connection)
      const states = await rows.changeListed([...connections], (_, state) => revoke(state, isSelected), fenceOf(node))
      for (const [id, state] of states) locks.update(locks.of(id), state)
    }
  }

  return (machines) => {
    const isGone = ({ connection }: Pick<LockHolder, 'connection'>): boolean =>
      connection !== undefined && machines.includes(machineOfConnection(connection))
    // Their locks need not wait for the pool.
    for (const holder of holders) if (isGone(holder) && holders.delete(holder)) holder.end()
    const listings = [...locks.all.values()]
      .flatMap(({ requests, probing, state }) => (requests.size > 0 || probing ? state.listings : []))
      .filter((listing) => isGone(listing) && listing.node > parkedHolder && hasFailed(listing.node))
    if (listings.length === 0 || isRevoking) return
    isRevoking = true
    void inRound((rows) => revokeAll(rows, listings)).then(() => (isRevoking = false))
  }
}
