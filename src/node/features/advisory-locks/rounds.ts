/**
 * The steps of a round. The node reads other nodes' changes to the locks, publishes which locks its sessions want and
 * still use, and releases unused locks.
 *
 * @module
 */
import type { NodeId, Position } from '../../../core/ids.ts'
import type { KeyChanges } from '../../feature-api.ts'
import type { LockCache } from './lock-cache.ts'
import {
  applyLockUpdate,
  atLeast,
  freeLock,
  hasConflictingWaiter,
  heldStrength,
  pendingRequestOf,
  strengthOf,
  type LockUpdate,
  type Strength,
} from './lock-state.ts'
import type { LockId, LockRows, LockStates, LockUser } from './lock-rows.ts'
import type { LockRequest, Lock } from './lock.ts'

/** How long a node keeps a lock that none of its sessions uses, in ms. */
export const unusedLockRetentionMs = 1_000

/** Unused locks are released together at this interval, so that a stream of new keys does not cost a second commit for each. */
const releaseEveryMs = 250

export interface RoundsOptions {
  readonly node: NodeId
  readonly locks: LockCache
  readonly changes: KeyChanges
  readonly whenApplied: (position: Position) => Promise<void>
  readonly now: () => number
  readonly isOpen: NonNullable<LockUpdate['isOpen']>
  /** See takeover.ts. */
  readonly orphanInterrupted: (rows: LockRows) => Promise<boolean>
  /** Requests another round. */
  readonly onMore: () => void
}

export interface Rounds {
  /** Reads changed lock states and applies this node's moves. */
  exchange(rows: LockRows): Promise<void>
  /** Releases locks that no session has used recently, because other nodes show them as held in pg_locks. */
  releaseUnused(rows: LockRows): Promise<void>
}

const strongest = (all: Iterable<Strength>): Strength => {
  let most: Strength = 'none'
  for (const one of all) if (atLeast(one, most)) most = one
  return most
}

const isIdle = ({ requests, given, probing, confirmations }: Lock): boolean =>
  requests.size === 0 && given.size === 0 && !probing && confirmations.size === 0

export const createRounds = ({ node, locks, changes, now, ...options }: RoundsOptions): Rounds => {
  let seen = changes.at
  let releasedAt = -Infinity

  const lookUp = async (rows: LockRows): Promise<void> => {
    const at = changes.at
    if (at === seen || locks.all.size === 0) {
      seen = at
      return
    }
    await options.whenApplied(at)
    seen = at
    const open = [...locks.all].filter(
      ([, lock]) => lock.requests.size > 0 || pendingRequestOf(lock.state, node) || locks.isWanted(lock),
    )
    const ids = open.map(([id]) => id)
    const states = await rows.read(ids)
    for (const id of new Set([...ids, ...states.keys()])) locks.update(locks.of(id), states.get(id) ?? freeLock)
  }

  /** Returns the strongest mode in which local sessions use a lock that other nodes want. */
  const usesOf = (lock: Lock, users: readonly LockUser[], given: readonly LockRequest[]): Strength => {
    const uses = [...users.map(({ strength }) => strength), ...given.map(strengthOf)]
    for (const request of lock.requests) {
      if (!atLeast(heldStrength(lock.state, node), strengthOf(request))) continue
      // A session that holds the lock may acquire it again. A new requester queues after the other nodes.
      if (users.some(({ pid, waits }) => pid === request.pid && !waits)) {
        locks.answer(lock, request, true)
        uses.push(strengthOf(request))
      } else if (request.tries && hasConflictingWaiter(lock.state, node, request.shared))
        locks.answer(lock, request, false)
    }
    return strongest(uses)
  }

  const movesOf = async (rows: LockRows): Promise<Map<LockId, LockUpdate>> => {
    const wanted = [...locks.all].filter(([, lock]) => locks.isWanted(lock))
    const given = new Map(wanted.map(([id, lock]) => [id, [...lock.given]]))
    const users = wanted.length === 0 ? new Map<LockId, readonly LockUser[]>() : await rows.users([...given.keys()])
    const moves = new Map<LockId, LockUpdate>()
    for (const [id, lock] of locks.all) {
      const before = given.get(id)
      const uses = before && usesOf(lock, users.get(id) ?? [], before)
      lock.wantedSince = uses === undefined || uses === 'none' ? undefined : (lock.wantedSince ?? now())
      if (lock.wantedSince === undefined) lock.needs = []
      if (
        lock.requests.size === 0 &&
        !lock.probing &&
        lock.confirmations.size === 0 &&
        uses === undefined &&
        pendingRequestOf(lock.state, node) === undefined
      )
        continue
      const requests = [...lock.requests]
      const move: LockUpdate = {
        node,
        ...(uses === undefined ? {} : { uses }),
        wants: strongest([...requests.map(strengthOf), lock.probing ? 'exclusive' : 'none']),
        tries: !lock.probing && requests.every(({ tries }) => tries),
        needs: lock.needs,
        confirms: [...lock.confirmations],
        requests,
        isOpen: options.isOpen,
      }
      if (applyLockUpdate(lock.state, move) !== lock.state) moves.set(id, move)
    }
    return moves
  }

  const applyMoves = async (rows: LockRows, moves: ReadonlyMap<LockId, LockUpdate>): Promise<void> => {
    const asked = [...moves.keys()].flatMap((id) => [...locks.of(id).requests])
    // A session that was granted the lock earlier must not acquire it past the new listings.
    const confirming = [...moves].flatMap(([id, { confirms = [] }]) => (confirms.length > 0 ? locks.of(id) : []))
    for (const lock of confirming) lock.isConfirming = true
    await Promise.all(confirming.flatMap(({ given }) => Array.from(given, (one) => one.requireConfirmation())))
    const states: LockStates = await rows.move(
      moves,
      [...moves.keys()].every((id) => locks.of(id).state === freeLock),
    )
    for (const request of asked) request.published = true
    for (const lock of confirming) lock.isConfirming = false
    for (const [id, state] of states) {
      const lock = locks.of(id)
      lock.leaving = false
      locks.update(lock, state)
    }
    options.onMore()
  }

  return {
    async exchange(rows) {
      await lookUp(rows)
      const moves = await movesOf(rows)
      // The moves may reflect the exit of a backend, which is marked as interrupted before that.
      if (await options.orphanInterrupted(rows)) options.onMore()
      else if (moves.size > 0) await applyMoves(rows, moves)
    },
    async releaseUnused(rows) {
      const unused: LockId[] = []
      for (const [id, lock] of locks.all) {
        if (!isIdle(lock) || pendingRequestOf(lock.state, node)) continue
        if (heldStrength(lock.state, node) === 'none') locks.drop(id)
        else if (!lock.leaving && now() - lock.askedAt >= unusedLockRetentionMs) unused.push(id)
      }
      if (unused.length === 0 || now() - releasedAt < releaseEveryMs) return
      releasedAt = now()
      const users = await rows.users(unused)
      for (const id of unused) {
        const lock = locks.all.get(id)
        if (lock === undefined || !isIdle(lock)) continue
        // The lock is still in use. Check it again later.
        if (users.has(id)) lock.askedAt = now()
        else {
          lock.leaving = true
          options.onMore()
        }
      }
    },
  }
}
