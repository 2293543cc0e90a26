/**
 * Takes the advisory locks of a pooled session to another node, whether or not its previous node is running (ADR 119). The pool
 * drives two steps (takeover.sql):
 *
 * - `park`, on any node: the locks leave the previous node, and no other session can get them. A repetition renews their lease.
 * - `resume`, on the session's new backend: its node becomes their holder.
 *
 * Each step releases the session's other parked locks. The IDs of its previous connections are secret, and authorize both steps.
 *
 * @module
 */
import { orphanHolder } from '../../../core/write-nodes.ts'
import type { UpcallSource } from '../../feature-api.ts'
import type { LockCache } from './lock-cache.ts'
import type { LockId, LockRows } from './lock-rows.ts'
import { passLock, unlist, type Destination, type Listing, type LockState } from './lock-state.ts'

export interface LockClaim {
  readonly connections: ReadonlySet<string>
  /** The locks that the session holds, as `space:key:shared`. */
  readonly locks: ReadonlySet<string>
}

/** @param word `connection,…=lock,…` */
export function parseClaim(word: string): LockClaim {
  const [connections = [], locks = []] = word.split('=').map((list) => list.split(',').filter(Boolean))
  return { connections: new Set(connections), locks: new Set(locks) }
}

const nameOf = (id: LockId, { shared }: Listing): string => `${id.replace(' ', ':')}:${shared ? 't' : 'f'}`

export function takeOver(id: LockId, state: LockState, { connections, locks }: LockClaim, to: Destination): LockState {
  const isOwn = ({ connection }: Listing): boolean => connections.has(connection)
  return passLock(
    unlist(state, (listing) => isOwn(listing) && !locks.has(nameOf(id, listing))),
    isOwn,
    to,
  )
}

/** Runs one step in a round. Returns false if a session has lost one of its locks. */
export async function takeOverLocks(
  rows: Pick<LockRows, 'changeListed'>,
  cache: LockCache,
  claims: readonly LockClaim[],
  to: Destination,
): Promise<boolean> {
  const claimOf = new Map(claims.flatMap((claim) => Array.from(claim.connections, (one) => [one, claim] as const)))
  const states = await rows.changeListed([...claimOf.keys()], (id, state) =>
    [...new Set(state.listings.flatMap(({ connection }) => claimOf.get(connection) ?? []))].reduce(
      (next, claim) => takeOver(id, next, claim, to),
      state,
    ),
  )
  const passed = new Set<string>()
  for (const [id, state] of states) {
    cache.update(cache.of(id), state)
    for (const listing of state.listings)
      if (listing.connection === (to.connection ?? listing.connection) && listing.node === to.node)
        passed.add(nameOf(id, listing))
  }
  return claims.every(({ locks }) => locks.isSubsetOf(passed))
}

/**
 * Leaves the locks of the interrupted sessions to their pools, as after a failure of this node. Otherwise a waiter could remove their
 * listings before the pools park them. Returns false if there is no such session.
 */
export async function orphanInterrupted(
  rows: Pick<LockRows, 'changeListed'>,
  cache: LockCache,
  holders: Set<Pick<UpcallSource, 'connection' | 'isInterrupted'>>,
  node: number,
): Promise<boolean> {
  const interrupted = holders.values().filter((holder) => holder.isInterrupted() && holders.delete(holder))
  const connections = new Set(interrupted.flatMap(({ connection }) => (connection === undefined ? [] : [connection])))
  if (connections.size === 0) return false
  const isSelected = (listing: Listing): boolean => listing.node === node && connections.has(listing.connection)
  const states = await rows.changeListed([...connections], (_, state) =>
    passLock(state, isSelected, { node: orphanHolder }),
  )
  for (const [id, state] of states) cache.update(cache.of(id), state)
  return true
}
