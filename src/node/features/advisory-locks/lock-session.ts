/**
 * Handles the advisory lock requests of one session. A session has at most one request pending.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import type { ErrorFields } from '../../../wire/pgwire/errors.ts'
import { strengthOf, type LockCache } from './lock-cache.ts'
import { lockTable } from './lock-rows.ts'
import type { LockRequest } from './lock.ts'
import {
  createUpcallTracker,
  parseUpcallNotice,
  type Condition,
  type KeyChanges,
  type Query,
  type SessionUpcalls,
  type UpcallRequest,
} from '../../feature-api.ts'

/** The longest time that a try-lock waits for another node's response, in ms. */
const tryMsMax = 2_000

/** State and services shared by all sessions of a node. */
export interface LockSessionOptions {
  readonly locks: LockCache
  /** Changes when another node revokes this node's locks. */
  readonly fence: KeyChanges
  readonly now: () => number
  readonly after: (ms: number, run: () => void) => () => void
  /** Opens the connection when the first session requests a lock. */
  readonly open: () => Promise<{ readonly answers: Query }>
  readonly onLost: (error: unknown) => void
  /**
   * Starts a round, because a lock that other nodes want may now be free, or this session wants a lock that they hold.
   */
  readonly kick: () => void
  /** Whether another node waits for a lock that a local session uses. */
  readonly isUsed: () => boolean
}

const lostLocks = (): AllwriteError =>
  new AllwriteError('unavailable', 'terminating connection because its advisory locks were lost', {
    sqlState: '57P01',
    detail: 'This node was unresponsive for too long, so another node revoked its locks.',
    hint: 'The transaction was rolled back. Reconnect and retry it.',
  })

/**
 * Creates the handler for one session's advisory lock upcalls.
 * @param holders the sessions that have requested a lock; this session is added on its first request
 */
export const createLockSession = (
  { locks, fence, now, after, open, kick, ...options }: LockSessionOptions,
  holders: Set<{ readonly end: () => void }>,
  pid: number,
  end: () => void,
): SessionUpcalls => {
  const holder = { end }
  let current: LockRequest | undefined
  let conditions: readonly Condition[] = []
  let stopTrying = (): void => undefined

  const forget = (): void => {
    stopTrying()
    if (current === undefined) return
    const lock = locks.all.get(current.id)
    if (lock?.requests.delete(current)) kick()
    if (lock?.given.delete(current) && locks.isWanted(lock)) kick()
    current = undefined
  }
  const tracker = createUpcallTracker({ open, onLost: options.onLost, onOver: forget })

  const ask = async (asked: UpcallRequest): Promise<void> => {
    const upcall = await tracker.begin(asked)
    if (upcall === undefined) return
    const [space, key, shared, tries] = asked.words
    const request: LockRequest = {
      id: `${space} ${key}`,
      shared: shared === 't',
      tries: tries === 't',
      pid,
      since: now(),
      published: false,
      upcall,
    }
    current = request
    if (conditions.length === 0) {
      const since = fence.at
      conditions = [
        { keys: fence.reads, names: lockTable, refusal: () => (fence.at === since ? undefined : lostLocks()) },
      ]
      holders.add(holder)
    }
    const lock = locks.of(request.id)
    lock.askedAt = now()
    lock.requests.add(request)
    if (locks.isOurs(lock, strengthOf(request))) {
      locks.answer(lock, request, true)
      return
    }
    upcall.deferResponse()
    if (request.tries) {
      stopTrying = after(tryMsMax, () => {
        const silent = locks.all.get(request.id)
        if (!silent?.requests.has(request)) return
        silent.probing = true
        locks.answer(silent, request, false)
      })
    }
    kick()
  }

  return {
    handleNotice(notice: ErrorFields) {
      const parsed = parseUpcallNotice(notice)
      if (parsed === undefined) return false
      if (parsed.kind === 'taken') tracker.end()
      else if (parsed.asked.about === 'lock') ask(parsed.asked).catch(options.onLost)
      else return false
      return true
    },
    idle() {
      tracker.end()
      // The session may have released a lock that other nodes wait for.
      if (options.isUsed() && conditions.length > 0) kick()
    },
    closed() {
      tracker.end()
      holders.delete(holder)
    },
    get conditions() {
      return conditions
    },
  }
}
