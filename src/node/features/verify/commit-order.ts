/**
 * The points at which a verification meets this node's commit order.
 *
 * - **Pauses.** Work that needs an exact prefix of the journal runs while the order is paused at an advisory message.
 * - **DDL.** A scan checks that planning its query will run no user code, and then plans it (scan/source.ts). No DDL may
 *   commit in between. All DDL commits through the commit order, so the order waits for these two statements.
 *
 * @module
 */
import { position as toPosition, type Position } from '../../../core/ids.ts'
import type { Order } from '../../feature-api.ts'
import { verifyCodec } from './messages.ts'

export interface CommitOrder {
  /**
   * Runs `work` while the order is paused at the `pause` message with this ID.
   * @returns the result of `work`. The promise stays pending if `signal` aborts first.
   */
  atPause<Result>(id: string, signal: AbortSignal, work: (position: Position) => Promise<Result>): Promise<Result>
  /** Tracks DDL until the signal aborts. The other members need that. */
  trackDdl(signal: AbortSignal): void
  /** The position of the latest DDL that has begun to commit on this node. */
  readonly latestDdl: Position
  /** Resolves when that DDL has committed. */
  whenDdlApplied(signal: AbortSignal): Promise<void>
  /** Runs `work`, and lets no DDL commit meanwhile. Returns undefined if DDL is committing now. Calls must not overlap. */
  withoutDdl<Result>(work: () => Promise<Result>): Promise<Result> | undefined
}

const ignore = (): void => undefined

export const watchCommitOrder = (order: Pick<Order, 'watch' | 'pause' | 'applied' | 'whenApplied'>): CommitOrder => {
  const pauses = new Map<string, (position: Position) => Promise<void>>()
  let trackers = 0
  let latestDdl = toPosition(0)
  let planning = Promise.resolve()

  order.watch(({ entry, position, committed }) => {
    if (trackers === 0) return
    if (entry.kind === 'group' && committed.some((index) => entry.records[index]?.schemaChange)) {
      void order.pause(() => {
        latestDdl = position
        return planning
      }, position)
    }
    const message = entry.kind === 'note' ? verifyCodec.decode(entry) : undefined
    if (message?.say === 'pause' && pauses.has(message.id))
      void order.pause(async () => pauses.get(message.id)?.(position), position)
  })

  return {
    atPause: (id, signal, work) =>
      new Promise((resolve, reject) => {
        if (signal.aborted) return
        signal.addEventListener('abort', () => pauses.delete(id), { once: true })
        pauses.set(id, (position) => work(position).then(resolve, reject))
      }),
    trackDdl(signal) {
      trackers += 1
      signal.addEventListener('abort', () => (trackers -= 1), { once: true })
    },
    get latestDdl() {
      return latestDdl
    },
    whenDdlApplied: (signal) => order.whenApplied(latestDdl, signal),
    withoutDdl(work) {
      if (latestDdl > order.applied) return undefined
      const result = work()
      planning = result.then(ignore, ignore)
      return result
    },
  }
}
