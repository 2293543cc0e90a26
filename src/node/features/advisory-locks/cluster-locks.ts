/**
 * The advisory locks of one database on this node (ADR 49). Sessions request locks here. Replicated rows record which
 * nodes may grant each lock.
 *
 * Contract
 * 1. A session is granted a lock once this node holds it and has applied everything that was committed before the
 *    previous node released it. The new holder therefore sees all changes made under the lock.
 * 2. A node releases a lock if another node wants it and no local session uses it. pg_locks shows the users, and
 *    `given` covers grants that are not in pg_locks yet. Once another node wants the lock, no new local session is
 *    granted it, but a session that holds it may acquire it again.
 * 3. All reads and writes of the rows run in rounds, one round at a time. Between rounds, requests are answered from
 *    the cached state.
 * 4. wait-monitor.ts checks long waits for cross-node deadlocks.
 * 5. A node's locks are revoked only if it has been unresponsive for a long time. Its sessions that held a lock can
 *    then no longer commit, because their records depend on a key that the revocation changes.
 *
 * Failure cases: if a connection is lost, the agent exits, which ends all of its grants.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { watchLeases, type LeaseServices, type LockReporter, type SessionUpcalls } from '../../feature-api.ts'
import { createLockCache } from './lock-cache.ts'
import { createLockRows, lockLeases } from './lock-rows.ts'
import { createLockSession } from './lock-session.ts'
import { createLockTransfer, type TransferOptions } from './transfer.ts'
import { createLockWaitMonitor } from './wait-monitor.ts'
import { createRounds, unusedLockRetentionMs } from './rounds.ts'

/** The initial and maximum interval between checks whether a lock that other nodes want is free, in ms. */
const pollMsMin = 3
const pollMsMax = 50

export interface ClusterLocksOptions extends LeaseServices {
  /** Returns monotonic time in ms. */
  readonly now: () => number
  /** Called when another node has expired this node's locks. */
  readonly onTaken: () => void
  readonly evict: TransferOptions['evict']
}

export interface ClusterLocks {
  /**
   * Registers a session.
   * @param end terminates the session if it loses its locks
   */
  enter(pid: number, end: () => void): SessionUpcalls
  /** Returns the handler with which a session takes its locks to another node. */
  transfer(isMoving: () => boolean): SessionUpcalls
  /** Lists the sessions that wait until this node may grant them a lock. */
  readonly lockReports: LockReporter
  /** Releases the locks that this node held before its agent restarted. */
  releaseStaleLocks(): Promise<void>
  close(): void
}

export const createClusterLocks = (options: ClusterLocksOptions): ClusterLocks => {
  const { node, changes, now, after } = options
  const fence = options.fenceOf(node)
  const locks = createLockCache(node, now)
  const holders = new Set<{ readonly end: () => void }>()
  let closed = false
  let running = false
  let again = false
  let pollMs = pollMsMin
  /** Whether another node waits for a lock that a local session uses. */
  let isUsed = false
  let cancelPoll = (): void => undefined

  const open = async () => {
    const { internal, answers } = await options.open()
    return { rows: createLockRows(node, answers, internal), answers }
  }
  const onLost = (error: unknown): void => {
    if (!closed) options.onLost(AllwriteError.from(error, 'postgres'))
  }
  const onMore = (): void => void (again = true)

  const rounds = createRounds({ ...options, locks, onMore })
  const monitor = createLockWaitMonitor({
    node,
    locks: locks.all,
    now,
    refuse: (lock, request) => locks.answer(lock, request, false),
    onChange: onMore,
  })

  const round = async (): Promise<void> => {
    const { rows } = await open()
    await rounds.exchange(rows)
    await monitor.poll(rows)
    await rounds.releaseUnused(rows)
  }

  const schedulePoll = (): void => {
    cancelPoll()
    isUsed = [...locks.all.values()].some((lock) => lock.wantedSince !== undefined)
    const waits = [...locks.all.values()].some((lock) => lock.requests.size > 0 || lock.probing)
    pollMs = isUsed ? Math.min(pollMs * 1.5, pollMsMax) : pollMsMin
    if (locks.all.size > 0)
      cancelPoll = after(isUsed ? pollMs : waits ? monitor.pollEveryMs : unusedLockRetentionMs, kick)
  }

  const run = async (): Promise<void> => {
    try {
      do {
        again = false
        await round()
      } while (again && !closed)
    } catch (error) {
      onLost(error)
    }
  }

  const kick = (): void => {
    again = true
    if (running || closed) return
    running = true
    void run().finally(() => {
      running = false
      if (!closed) schedulePoll()
    })
  }

  const stopWatching = watchLeases(options, lockLeases(node), onLost)
  changes.onChange(() => {
    if (locks.all.size > 0) kick()
  })
  fence.onChange(() => {
    options.onTaken()
    holders.forEach(({ end }) => end())
    locks.clear()
  })

  return {
    enter: (pid, end) =>
      createLockSession({ locks, fence, now, after, open, onLost, kick, isUsed: () => isUsed }, holders, pid, end),
    transfer: (isMoving) =>
      createLockTransfer({ node, locks, after, open, onLost, kick, isMoving, evict: options.evict }),
    lockReports: () =>
      [...locks.all.values()].flatMap(({ requests }) =>
        [...requests].map(({ id, pid, shared }) => {
          const [space, key = ''] = id.split(' ')
          return { kind: 'advisory wait', pid, space: Number(space), key, shared }
        }),
      ),
    releaseStaleLocks: async () => (await open()).rows.leave(),
    close() {
      closed = true
      stopWatching()
      cancelPoll()
    },
  }
}
