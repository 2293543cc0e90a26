/**
 * This node's cache of advisory locks and of the local requests for them. Decides which requests can be granted without
 * contacting other nodes, and which to answer after a lock's row has changed.
 *
 * @module
 */
import type { NodeId } from '../../../core/ids.ts'
import {
  atLeast,
  freeLock,
  heldStrength,
  isConfirmed,
  retainableStrength,
  pendingRequestOf,
  strengthOf,
  type LockState,
  type Strength,
} from './lock-state.ts'
import type { LockId } from './lock-rows.ts'
import type { LockRequest, Lock } from './lock.ts'

export interface LockCache {
  /** All cached locks, with the most recently used one last. */
  readonly all: ReadonlyMap<LockId, Lock>
  of(id: LockId): Lock
  /** Grants or denies a request. */
  answer(lock: Lock, request: LockRequest, granted: boolean): void
  /**
   * Whether this node holds the lock at the wanted strength and no other node waits for it, so that a new request can
   * be granted immediately.
   */
  isOurs(lock: Lock, wants: Strength): boolean
  /**
   * Whether this node holds the lock and should give it up, because another node wants it or it has been unused for a
   * while.
   */
  isWanted(lock: Lock): boolean
  /** Answers the confirmations that the cached state decides. */
  confirm(lock: Lock): void
  /** Stores the state read from the lock's row, and answers the requests that this state decides. */
  update(lock: Lock, state: LockState): void
  drop(id: LockId): void
}

export const createLockCache = (node: NodeId, now: () => number): LockCache => {
  const locks = new Map<LockId, Lock>()

  const answer = (lock: Lock, request: LockRequest, granted: boolean): void => {
    lock.requests.delete(request)
    if (granted) lock.given.add(request)
    if (granted && (lock.isConfirming || !isConfirmed(lock.state, node, request))) void request.requireConfirmation()
    request.upcall.answer(granted)
  }

  const confirm = ({ state, confirmations, isConfirming }: Lock): void => {
    for (const one of isConfirming ? [] : confirmations) {
      const isHeld = atLeast(heldStrength(state, node), strengthOf(one))
      if (isHeld && !isConfirmed(state, node, one)) continue
      confirmations.delete(one)
      one.upcall.answer(isHeld)
    }
  }

  const isOurs = ({ state, leaving }: Lock, wants: Strength): boolean =>
    !leaving && atLeast(heldStrength(state, node), wants) && retainableStrength(state, node) === 'exclusive'

  return {
    all: locks,
    answer,
    confirm,
    isOurs,
    of(id) {
      let lock = locks.get(id)
      if (lock === undefined) {
        lock = {
          state: freeLock,
          requests: new Set(),
          given: new Set(),
          confirmations: new Set(),
          isConfirming: false,
          askedAt: now(),
          leaving: false,
          probing: false,
          wantedSince: undefined,
          needs: [],
        }
      } else locks.delete(id)
      // Re-insert the lock so that the most recently used one is last.
      locks.set(id, lock)
      return lock
    },
    isWanted: (lock) =>
      heldStrength(lock.state, node) !== 'none' &&
      (lock.leaving || !atLeast(retainableStrength(lock.state, node), heldStrength(lock.state, node))),
    update(lock, state) {
      const before = heldStrength(lock.state, node)
      const has = heldStrength(state, node)
      lock.state = state
      const grown = has !== before && atLeast(has, before)
      if (grown) lock.probing = false
      confirm(lock)
      for (const request of lock.requests) {
        const wants = strengthOf(request)
        // A newly acquired lock goes to the sessions that waited for it, even if other nodes already want it back.
        if ((grown && atLeast(has, wants)) || isOurs(lock, wants)) answer(lock, request, true)
        // The try-lock was removed from the queue because another session is in its way.
        else if (request.tries && request.published && pendingRequestOf(state, node) === undefined)
          answer(lock, request, false)
      }
    },
    drop: (id) => void locks.delete(id),
  }
}
