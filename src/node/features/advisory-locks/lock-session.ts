/**
 * Handles the advisory lock requests of one session. A session has at most one request pending.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { parkedHolder } from '../../../core/write-nodes.ts'
import type { ErrorFields } from '../../../wire/pgwire/errors.ts'
import type { LockCache } from './lock-cache.ts'
import { lockTable } from './lock-rows.ts'
import { strengthOf, type Acquirer, type Destination } from './lock-state.ts'
import type { LockRequest } from './lock.ts'
import { parseClaim, type LockClaim } from './takeover.ts'
import {
  createUpcallTracker,
  parseUpcallNotice,
  type Condition,
  type KeyChanges,
  type Query,
  type SessionUpcalls,
  type UpcallRequest,
  type UpcallResponder,
  type UpcallSource,
} from '../../feature-api.ts'

/** The longest time that a try-lock waits for another node's response, in ms. */
const tryMsMax = 2_000

const upcallTypes: ReadonlySet<string> = new Set(['lock', 'confirm', 'park', 'resume'])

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
  /** Returns false while a node of the previous release may rewrite a lock's row. It would ignore the listings. */
  readonly mayList: () => boolean
  /** See takeover.ts. */
  readonly takeOver: (claims: readonly LockClaim[], to: Destination) => Promise<boolean>
  readonly node: number
}

/** A session that has requested a lock. */
export type LockHolder = Pick<UpcallSource, 'end' | 'connection' | 'isInterrupted'>

const lostLocks = (): AllwriteError =>
  new AllwriteError('unavailable', 'terminating connection because its advisory locks were lost', {
    sqlState: '57P01',
    detail: 'This node was unresponsive for too long, so another node revoked its locks.',
    hint: 'The transaction was rolled back. Reconnect and retry it.',
  })

/**
 * Creates the handler for one session's advisory lock upcalls.
 * @param holders this session is added on its first request. If it is interrupted, it stays until a round has orphaned its locks.
 */
export const createLockSession = (
  { locks, fence, now, after, open, kick, ...options }: LockSessionOptions,
  holders: Set<LockHolder>,
  { pid, end, connection, isInterrupted }: LockHolder & Pick<UpcallSource, 'pid'>,
): SessionUpcalls => {
  const holder = { end, connection, isInterrupted }
  let conditions: readonly Condition[] = []
  /** Cleans up after the current upcall. */
  let forget: (() => void) | undefined
  let resumed: { readonly word: string; readonly result: Promise<boolean> } | undefined
  const tracker = createUpcallTracker({ open, onLost: options.onLost, onOver: () => forget?.() })

  const becomeHolder = (): void => {
    if (conditions.length > 0) return
    const since = fence.at
    const refusal = (): AllwriteError | undefined => (fence.at === since ? undefined : lostLocks())
    conditions = [{ keys: fence.reads, names: lockTable, refusal }]
    holders.add(holder)
  }

  const acquirerOf = ([, , shared, sessionLevel]: readonly string[]): Acquirer => ({
    connection,
    shared: shared === 't',
    needsListing: sessionLevel === 't' && connection !== undefined && options.mayList(),
  })

  const request = (words: readonly string[], upcall: UpcallResponder): void => {
    const [space, key, , , tries, guard = ''] = words
    let stopTrying: (() => void) | undefined
    const asked: LockRequest = {
      ...acquirerOf(words),
      id: `${space} ${key}`,
      tries: tries === 't',
      pid,
      since: now(),
      published: false,
      upcall,
      requireConfirmation: () => upcall.raise(guard),
    }
    becomeHolder()
    const lock = locks.of(asked.id)
    lock.askedAt = now()
    lock.requests.add(asked)
    forget = () => {
      stopTrying?.()
      if (lock.requests.delete(asked)) kick()
      if (lock.given.delete(asked) && locks.isWanted(lock)) kick()
    }
    if (locks.isOurs(lock, strengthOf(asked))) return locks.answer(lock, asked, true)
    upcall.deferResponse()
    if (asked.tries) {
      stopTrying = after(tryMsMax, () => {
        if (!lock.requests.has(asked)) return
        lock.probing = true
        locks.answer(lock, asked, false)
      })
    }
    kick()
  }

  const confirm = (words: readonly string[], upcall: UpcallResponder): void => {
    const lock = locks.of(words.slice(0, 2).join(' '))
    const confirmation = { ...acquirerOf(words), upcall }
    lock.confirmations.add(confirmation)
    forget = () => void lock.confirmations.delete(confirmation)
    locks.confirm(lock)
    if (lock.confirmations.has(confirmation)) kick()
  }

  /** If a cancel has interrupted the same request, the locks may already list this connection instead of the previous ones. */
  const resume = (word: string, own: string): Promise<boolean> => {
    const claim = parseClaim(word)
    const earlier = resumed?.word === word ? resumed.result : Promise.resolve(false)
    const result = earlier.then((isListed) =>
      options.takeOver([isListed ? { ...claim, connections: new Set([own]) } : claim], {
        node: options.node,
        connection: own,
      }),
    )
    resumed = { word, result }
    return result
  }

  const ask = async (asked: UpcallRequest): Promise<void> => {
    const { about, words } = asked
    const upcall = await tracker.begin(asked)
    if (upcall === undefined) return
    forget = undefined
    if (about === 'lock') return request(words, upcall)
    if (about === 'confirm') return confirm(words, upcall)
    if (about === 'park') return upcall.answer(await options.takeOver(words.map(parseClaim), { node: parkedHolder }))
    if (connection === undefined) return upcall.answer(false)
    becomeHolder()
    upcall.answer(await resume(words.join(), connection))
  }

  return {
    handleNotice(notice: ErrorFields) {
      const parsed = parseUpcallNotice(notice)
      if (parsed === undefined) return false
      if (parsed.kind === 'taken') tracker.end()
      else if (upcallTypes.has(parsed.asked.about)) ask(parsed.asked).catch(options.onLost)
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
      if (holders.has(holder) && isInterrupted()) kick()
      else holders.delete(holder)
    },
    get conditions() {
      return conditions
    },
  }
}
