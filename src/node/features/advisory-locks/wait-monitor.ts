/**
 * Handles long waits for advisory locks.
 *
 * If other nodes want a lock that is still in use, its holder node publishes the locks that the holding sessions wait
 * for (`needs`). A cycle of such dependencies is a deadlock.
 *
 * The holder node also writes heartbeats. If they stop, a waiting node expires its locks (coordination/lease.ts).
 *
 * @module
 */
import type { LockRequest, Lock } from './lock.ts'
import { findDeadlock } from './lock-state.ts'
import type { LockId, LockRows } from './lock-rows.ts'

/** The polling interval in ms. Equals PostgreSQL's default deadlock_timeout. */
const pollMs = 1_000

export interface LockWaitMonitorOptions {
  readonly node: number
  readonly locks: ReadonlyMap<LockId, Lock>
  /** Returns monotonic time in ms. */
  readonly now: () => number
  /** Denies a request that is part of a deadlock. */
  readonly refuse: (lock: Lock, request: LockRequest) => void
  readonly onChange: () => void
}

export interface LockWaitMonitor {
  readonly pollEveryMs: number
  /** Runs the checks if the polling interval has elapsed. Call it frequently. */
  poll(rows: LockRows): Promise<void>
}

export const createLockWaitMonitor = ({ node, locks, now, ...options }: LockWaitMonitorOptions): LockWaitMonitor => {
  let polledAt = now()

  const isLong = (since: number | undefined): boolean => since !== undefined && now() - since >= pollMs

  /** Returns the pending requests that must be answered before the sessions that hold this lock can continue. */
  const blockingRequests = async (rows: LockRows, id: LockId): Promise<readonly LockRequest[]> => {
    const users = (await rows.users([id])).get(id) ?? []
    const pids = await rows.withBlockers(users.filter(({ waits }) => !waits).map(({ pid }) => pid))
    return [...locks.values()].flatMap(({ requests }) => [...requests].filter(({ pid }) => pids.has(pid)))
  }

  const publishNeeds = async (rows: LockRows): Promise<void> => {
    for (const [id, lock] of locks) {
      if (!isLong(lock.wantedSince)) continue
      const needs = [...new Set((await blockingRequests(rows, id)).map((request) => request.id))].sort()
      if (needs.join() === lock.needs.join()) continue
      lock.needs = needs
      options.onChange()
    }
  }

  const endDeadlocks = async (rows: LockRows): Promise<void> => {
    const waiting = [...locks].filter(([, { requests }]) =>
      [...requests].some(({ since, tries }) => !tries && isLong(since)),
    )
    if (waiting.length === 0) return
    const states = await rows.readContended()
    for (const [id] of waiting) {
      const link = findDeadlock(states, id)
      if (link?.node !== node) continue
      for (const request of await blockingRequests(rows, link.held)) {
        const lock = locks.get(request.id)
        if (request.id === link.wanted && lock?.requests.has(request) && !request.tries)
          return options.refuse(lock, request)
      }
    }
  }

  return {
    pollEveryMs: pollMs,
    async poll(rows) {
      if (now() - polledAt < pollMs) return
      polledAt = now()
      const used = [...locks.values()].some(({ wantedSince }) => isLong(wantedSince))
      await publishNeeds(rows)
      await endDeadlocks(rows)
      if (used) await rows.writeHeartbeat()
    },
  }
}
