/**
 * The cluster-wide state of an advisory lock (ADR 49): which nodes may grant it to their sessions, and which nodes wait
 * for it. The code is pure. Any node may compute the next state of the lock's row, and certification lets one
 * concurrent update win.
 *
 * Contract
 * 1. A node holds a lock on behalf of all its sessions, either exclusively or shared with other nodes. Its server
 *    arbitrates between those sessions.
 * 2. Waiters are served in order. A later request may overtake earlier ones if it does not conflict with them. A holder
 *    that requests an upgrade goes first, as in PostgreSQL, because it holds the lock that the others wait for.
 * 3. A try-lock never waits for a session. Its request is removed as soon as a session is known to block it.
 * 4. A node keeps a lock that no other node wants, so its next session can acquire the lock without coordination.
 * 5. A pooled session is _listed_ before its client learns that it has the lock. Any session that acquires the lock in a conflicting mode
 *    removes that listing first. A session that is still listed can therefore take the lock to another node (ADR 119).
 *
 * @module
 */
import { orphanHolder, parkedHolder } from '../../../core/write-nodes.ts'

/** Lock strengths, weakest first. */
const strengths = ['none', 'shared', 'exclusive'] as const
export type Strength = (typeof strengths)[number]

export interface NodeLockRequest {
  readonly node: number
  readonly shared: boolean
  /** True for pg_try_advisory_lock(), which fails instead of waiting for a session. */
  readonly tries: boolean
}

/** A pooled session that may hold the lock at session level. It stays listed after it has released the lock. */
export interface Listing {
  /** The ID of its connection (ADR 29). */
  readonly connection: string
  readonly node: number
  readonly shared: boolean
}

/** A session that acquires the lock from its server. */
export interface Acquirer {
  /** Undefined unless the session is pooled. */
  readonly connection: string | undefined
  readonly shared: boolean
  readonly needsListing: boolean
}

export interface LockState {
  /** The nodes that hold the lock. There are several only in share mode. */
  readonly holders: readonly number[]
  readonly shared: boolean
  /**
   * The grant generation, incremented on each grant to a node. It distinguishes a node that has kept the lock from one
   * that has acquired it again.
   */
  readonly turn: number
  /** Pending requests in the order in which they are served, at most one per node. */
  readonly waiting: readonly NodeLockRequest[]
  /**
   * For each holder node, the other locks that its holding sessions wait for. The node cannot release this lock until
   * it gets them.
   */
  readonly needs: Readonly<Record<string, readonly string[]>>
  readonly listings: readonly Listing[]
}

/** A node's update to a lock. Each move carries the node's complete view, not a delta. */
export interface LockUpdate {
  readonly node: number
  /**
   * The mode in which the node's sessions use the lock. If undefined, the node has not checked and keeps its current
   * mode.
   */
  readonly uses?: Strength
  /** The mode that the node's sessions request. `none` withdraws an earlier request. */
  readonly wants: Strength
  readonly tries?: boolean
  readonly needs?: readonly string[]
  /** The sessions that have the server's lock, and wait until they may use it. */
  readonly confirms?: readonly Acquirer[]
  /** The sessions that have requested it. If the move obtains the lock, it lists them, which saves them a commit. */
  readonly requests?: readonly Acquirer[]
  /** Returns false if a connection of this node has closed, so that its listing can go. */
  readonly isOpen?: (connection: string) => boolean
}

export const freeLock: LockState = { holders: [], shared: false, turn: 0, waiting: [], needs: {}, listings: [] }

export const strengthOf = ({ shared }: { readonly shared: boolean }): Strength => (shared ? 'shared' : 'exclusive')

export const atLeast = (has: Strength, wanted: Strength): boolean => strengths.indexOf(has) >= strengths.indexOf(wanted)

/** Returns the strongest mode that a node may grant to its sessions without a new request. */
export const heldStrength = ({ holders, shared }: LockState, node: number): Strength =>
  !holders.includes(node) ? 'none' : shared ? 'shared' : 'exclusive'

export const pendingRequestOf = ({ waiting }: LockState, node: number): NodeLockRequest | undefined =>
  waiting.find((request) => request.node === node)

/**
 * Returns the strongest mode that a node may keep without blocking other nodes. `exclusive` means that no node waits
 * for it.
 */
export const retainableStrength = (state: LockState, node: number): Strength => {
  const has = heldStrength(state, node)
  const others = state.waiting.filter((request) => request.node !== node)
  if (has === 'none' || others.length === 0) return 'exclusive'
  if (others.some(({ shared }) => !shared)) return 'none'
  return has === 'exclusive' ? 'shared' : 'exclusive'
}

/** Whether two requests come from different nodes and cannot both be granted. */
const conflict = (
  one: Pick<NodeLockRequest, 'node' | 'shared'>,
  other: Pick<NodeLockRequest, 'node' | 'shared'>,
): boolean => one.node !== other.node && !(one.shared && other.shared)

/** Whether another node waits for the lock in a mode that excludes this request. */
export const hasConflictingWaiter = ({ waiting }: LockState, node: number, shared: boolean): boolean =>
  waiting.some((other) => conflict(other, { node, shared }))

const without = (state: LockState, node: number): LockState => {
  const holders = state.holders.filter((holder) => holder !== node)
  return { ...state, holders, shared: holders.length > 0 && state.shared }
}

/** Removes the listings that the holders rule out, and the parked and orphan holders that have no listing left. */
const pruned = (state: LockState): LockState => {
  const listings = state.listings.filter(
    ({ node, shared }) => state.holders.includes(node) && (shared || !state.shared),
  )
  const holders = state.holders.filter((node) => node > parkedHolder || listings.some((one) => one.node === node))
  return { ...state, listings, holders, shared: holders.length > 0 && state.shared }
}

const excludes = (acquirer: Acquirer, listing: Listing): boolean =>
  listing.connection !== acquirer.connection && !(acquirer.shared && listing.shared)

const lacksListing = ({ listings }: LockState, { connection, shared, needsListing }: Acquirer): boolean =>
  needsListing && !listings.some((one) => one.connection === connection && one.shared === shared)

/** Returns true if a session of the node may use the lock as soon as it has the server's. */
export const isConfirmed = (state: LockState, node: number, acquirer: Acquirer): boolean =>
  atLeast(heldStrength(state, node), strengthOf(acquirer)) &&
  !state.listings.some((listing) => excludes(acquirer, listing)) &&
  !lacksListing(state, acquirer)

const confirm = (state: LockState, { node, isOpen }: LockUpdate, acquirer: Acquirer): LockState => {
  const { connection, shared } = acquirer
  if (!atLeast(heldStrength(state, node), strengthOf(acquirer)) || isConfirmed(state, node, acquirer)) return state
  const kept = state.listings.filter(
    (one) => !excludes(acquirer, one) && (one.node !== node || isOpen?.(one.connection) !== false),
  )
  const added = connection !== undefined && lacksListing(state, acquirer) ? [{ connection, node, shared }] : []
  return { ...state, listings: [...kept, ...added] }
}

/** Grants the lock to every waiter that can have it now. */
const settle = (unsettled: LockState): LockState => {
  const state = pruned(unsettled)
  let { holders, shared, turn } = state
  const waiting: NodeLockRequest[] = []
  for (const request of state.waiting) {
    const blocked = holders.some((node) => conflict(request, { node, shared }))
    if (waiting.some((before) => conflict(request, before))) {
      // An earlier waiter gets the lock first, so a try-lock fails.
      if (!request.tries) waiting.push(request)
    } else if (blocked) waiting.push(request)
    else {
      const others = holders.filter((node) => node !== request.node)
      // A node that already holds the lock exclusively keeps that mode.
      shared = others.length > 0 || (request.shared && (holders.length === 0 || shared))
      holders = [...others, request.node]
      turn++
    }
  }
  return { ...state, holders, shared, turn, waiting }
}

/** Returns the state after a node's move, or the same object if nothing changes. */
export const applyLockUpdate = (state: LockState, update: LockUpdate): LockState => {
  const { node, uses, wants, tries = false, needs = [], confirms = [], requests = [] } = update
  let next = state
  if (uses !== undefined && heldStrength(state, node) !== 'none') {
    if (uses === 'none') next = without(next, node)
    else {
      const used = { node, shared: uses === 'shared' }
      const refused = next.waiting.filter((request) => request.tries && conflict(request, used))
      next = {
        ...next,
        shared: next.shared || used.shared,
        waiting: next.waiting.filter((request) => !refused.includes(request)),
      }
    }
  }
  const before = pendingRequestOf(next, node)
  const others = next.waiting.filter((request) => request.node !== node)
  if (wants === 'none') next = { ...next, waiting: others }
  else {
    const request = { node, shared: wants === 'shared', tries }
    const holds = heldStrength(next, node) !== 'none'
    const queued = holds ? [request, ...others] : [...others, request]
    next = { ...next, waiting: before ? next.waiting.map((known) => (known === before ? request : known)) : queued }
  }
  const { [node]: _, ...otherNeeds } = next.needs
  next = settle({ ...next, needs: needs.length > 0 ? { ...otherNeeds, [node]: needs } : otherNeeds })
  for (const acquirer of confirms) next = confirm(next, update, acquirer)
  if (heldStrength(state, node) === 'none')
    for (const acquirer of requests)
      if (!next.listings.some((listing) => excludes(acquirer, listing))) next = confirm(next, update, acquirer)
  return same(next, state) ? state : next
}

/** The next holder of listed sessions, and their connection if that changes. */
export type Destination = Pick<Listing, 'node'> & Partial<Pick<Listing, 'connection'>>

/** Passes the lock on with the selected listings, ahead of all waiters. Returns the same object if there are none. */
export const passLock = (state: LockState, isSelected: (listing: Listing) => boolean, to: Destination): LockState => {
  const selected = state.listings.filter(isSelected)
  if (selected.length === 0) return state
  const listings = state.listings.map((listing) => (isSelected(listing) ? { ...listing, ...to } : listing))
  const passed = { ...state, listings, turn: state.turn + 1 }
  return settle(
    selected.every(({ shared }) => shared)
      ? { ...passed, holders: [...new Set([...state.holders, to.node])], shared: true }
      : { ...passed, holders: [to.node], needs: {} },
  )
}

/** Removes the selected listings. Returns the same object if there are none. */
export const unlist = (state: LockState, isSelected: (listing: Listing) => boolean): LockState =>
  state.listings.some(isSelected)
    ? settle({ ...state, listings: state.listings.filter((listing) => !isSelected(listing)) })
    : state

/** Returns the state after removing a dead node. Its listed sessions keep the lock, because their pool may be alive. */
export const removeDeadNode = (before: LockState, node: number): LockState => {
  const isOrphan = (listing: Listing): boolean => listing.node === node && node > parkedHolder
  const waiting = before.waiting.filter((request) => request.node !== node)
  const state = passLock({ ...before, waiting }, isOrphan, { node: orphanHolder })
  const { [node]: _, ...needs } = state.needs
  return settle(without({ ...state, needs }, node))
}

export const isFree = ({ holders, waiting }: LockState): boolean => holders.length === 0 && waiting.length === 0

const same = (one: LockState, other: LockState): boolean => textOf(one) === textOf(other)

/** Serializes a state in a fixed field order, because jsonb does not preserve key order. */
const textOf = ({ holders, shared, turn, waiting, needs, listings }: LockState): string =>
  JSON.stringify([
    holders,
    shared,
    turn,
    waiting.map((request) => [request.node, request.shared, request.tries]),
    Object.entries(needs).sort(([one], [other]) => Number(one) - Number(other)),
    listings.map((listing) => [listing.connection, listing.node, listing.shared]),
  ])

/** An edge of the wait-for graph: on `node`, a session that holds one lock waits for another. */
export interface WaitForEdge {
  readonly node: number
  /** The lock that is held. */
  readonly held: string
  /** The lock that is awaited. */
  readonly wanted: string
}

/**
 * Searches for a deadlock cycle through `wanted`, in which each lock must be acquired before the previous one is
 * released. Returns the victim, which is the edge that waits for the greatest lock ID, so that every node chooses the
 * same one.
 */
export const findDeadlock = (states: ReadonlyMap<string, LockState>, wanted: string): WaitForEdge | undefined => {
  const seen = new Set<string>()
  const search = (held: string, path: readonly WaitForEdge[]): readonly WaitForEdge[] | undefined => {
    for (const [node, needs] of Object.entries(states.get(held)?.needs ?? {})) {
      for (const need of needs) {
        const links = [...path, { node: Number(node), held, wanted: need }]
        if (need === wanted) return links
        if (seen.has(need)) continue
        seen.add(need)
        const found = search(need, links)
        if (found) return found
      }
    }
    return undefined
  }
  return search(wanted, [])?.reduce((last, link) => (link.wanted > last.wanted ? link : last))
}
