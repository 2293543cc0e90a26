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
 * 5. A pooled session can take its locks to another node (takeover.ts). A backend that waited behind it is then denied its
 *    confirmation, and requests the lock again.
 * 6. The locks of a proxy whose machine is gone are released at once (gone-proxies.ts).
 * 7. A node's other locks are revoked only if it has been unresponsive for a long time. Its sessions that held a lock can
 *    then no longer commit, because their records depend on a key that the revocation changes.
 *
 * Failure cases: if a connection is lost, the agent exits, which ends all of its grants.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import {
  watchLeases,
  type LeaseServices,
  type LockReporter,
  type SessionUpcalls,
  type UpcallSource,
} from '../../feature-api.ts'
import { createGoneProxyRelease, type GoneProxiesOptions } from './gone-proxies.ts'
import { createLockCache } from './lock-cache.ts'
import { createLockRows, lockLeases, type LockRows, type LockStates } from './lock-rows.ts'
import { createLockSession, type LockHolder, type LockSessionOptions } from './lock-session.ts'
import { freeLock } from './lock-state.ts'
import { orphanInterrupted, takeOverLocks } from './takeover.ts'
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
  readonly mayList: LockSessionOptions['mayList']
  readonly hasFailed: GoneProxiesOptions['hasFailed']
  readonly hasProxyExited: (connection: string) => boolean
}

export interface ClusterLocks {
  /** Registers a session. It is ended if it loses its locks. */
  enter(session: UpcallSource): SessionUpcalls
  /** Lists the sessions that wait until this node may grant them a lock. */
  readonly lockReports: LockReporter
  /** Releases the locks of the proxies on these machines, which are gone. */
  readonly releaseLocksOf: (machines: readonly number[]) => void
  /** Releases the locks that this node held before its agent restarted. */
  releaseStaleLocks(): Promise<void>
  close(): void
}

export const createClusterLocks = (options: ClusterLocksOptions): ClusterLocks => {
  const { node, changes, now, after } = options
  const fence = options.fenceOf(node)
  const locks = createLockCache(node, now)
  const holders = new Set<LockHolder>()
  /** The steps that wait for the next round. */
  const steps: ((rows: LockRows) => Promise<void>)[] = []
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

  const isOpen = (connection: string): boolean => holders.values().some((one) => one.connection === connection)
  const rounds = createRounds({
    ...options,
    locks,
    onMore,
    isOpen,
    orphanInterrupted: (rows) => orphanInterrupted(rows, locks, holders, node),
  })
  const monitor = createLockWaitMonitor({
    node,
    locks: locks.all,
    now,
    refuse: (lock, request) => locks.answer(lock, request, false),
    onChange: onMore,
  })

  const round = async (): Promise<void> => {
    const { rows } = await open()
    for (const step of steps.splice(0)) await step(rows)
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

  const inRound = <Result>(step: (rows: LockRows) => Promise<Result>): Promise<Result> =>
    new Promise((resolve) => {
      steps.push(async (rows) => resolve(await step(rows)))
      kick()
    })
  const takeOver: LockSessionOptions['takeOver'] = (claims, to) =>
    inRound((rows) => takeOverLocks(rows, locks, claims, to))

  const resetLocks = (states: LockStates): void => {
    for (const id of new Set([...locks.all.keys(), ...states.keys()]))
      locks.update(locks.of(id), states.get(id) ?? freeLock)
  }

  const stopWatching = watchLeases(options, lockLeases(node, options.hasProxyExited), onLost)
  changes.onChange(() => {
    if (locks.all.size > 0) kick()
  })
  fence.onChange(() => {
    options.onTaken()
    holders.forEach(({ end }) => end())
    // A backend that waits for a response must still get one, or its session could not end.
    resetLocks(new Map())
    // The change may have taken only some of the locks. The rounds release the others.
    void inRound(async (rows) => {
      await options.whenApplied(fence.at)
      resetLocks(await rows.readOwn())
    })
  })

  return {
    enter: (session) =>
      createLockSession(
        { ...options, locks, fence, open, onLost, kick, takeOver, isUsed: () => isUsed },
        holders,
        session,
      ),
    lockReports: () =>
      [...locks.all.values()].flatMap(({ requests }) =>
        [...requests].map(({ id, pid, shared }) => {
          const [space, key = ''] = id.split(' ')
          return { kind: 'advisory wait', pid, space: Number(space), key, shared }
        }),
      ),
    releaseLocksOf: createGoneProxyRelease({ ...options, locks, holders, inRound }),
    releaseStaleLocks: async () => (await open()).rows.leave(),
    close() {
      closed = true
      stopWatching()
      cancelPoll()
    },
  }
}
