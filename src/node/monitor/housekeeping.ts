/**
 * The node's once-per-second tasks. It tells the journal which entries it no longer needs, keeps the apply worker's
 * replication origin close to the applied position (RULES 10), checks the worker and its conflict counters, and cleans
 * up.
 *
 * If the server is unresponsive, the first query stays pending and no new round starts. The journal then treats the
 * node as gone.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import type { NodeId, Position } from '../../core/ids.ts'
import type { Journal } from '../../journal/contract.ts'
import type { Inspector } from '../server/inspector.ts'
import type { NodeLog } from '../status.ts'
import type { Order } from '../order/order.ts'
import { watchSilence } from '../../liveness/timers.ts'

const everyMs = 1_000
/**
 * The number of consecutive local groups after which the worker's origin is advanced. It is also advanced whenever
 * nothing is queued (RULES 10).
 */
const heartbeatPositions = 4_096

/**
 * How long the apply worker may be absent, in ms. PostgreSQL normally restarts it almost immediately. If the wall clock
 * was set back, it waits until the clock has caught up, which may take days, because ApplyLauncherMain compares
 * wall-clock times. Restarting the server clears that state.
 */
const workerAwayMsMax = 8_000

/** How long a clean stop waits for the origin, and how often it checks, ms. */
const flushMsMax = 1_000
const flushCheckMs = 10

export interface Housekeeping {
  /**
   * Advances the origin past this node's own commits before a clean stop. The next start then need not look them up in `pg_xact`, which
   * an offline VACUUM FREEZE may have truncated. Gives up after a second and never rejects.
   */
  flushOrigin(): Promise<void>
  close(): void
}

export interface HousekeepingOptions {
  readonly node: NodeId
  readonly journal: Journal
  /** Returns the position from which a restart would continue. */
  readonly origin: () => Promise<Position>
  readonly order: Order
  readonly inspector: Inspector
  /** False while an apply worker is expected but not connected. */
  readonly connected: () => boolean
  /** Returns monotonic time in ms. */
  readonly now: () => number
  /** Called if the server does not restart the apply worker. */
  readonly onWorkerAway: () => void
  /** Removes journaled statements that are no longer needed. */
  readonly sweep: () => Promise<void>
  /** Drops replication slots that exceed their limits. */
  readonly slots: () => Promise<void>
  /** Updates the earliest backtrack point. */
  readonly past: () => Promise<void>
  /** Called if the conflict counters have increased, which means that the node has diverged. */
  readonly onConflicts: (conflicts: number) => void
  readonly log: NodeLog
}

/** Starts the tasks, which run until `close` is called. */
export const startHousekeeping = async (options: HousekeepingOptions): Promise<Housekeeping> => {
  const { node, journal, order, inspector, now, log } = options
  const conflictsBefore = await inspector.applyConflicts()

  const workerAway = watchSilence(() => options.connected() && workerAway.end())

  const round = async (): Promise<void> => {
    if (workerAway.ms > workerAwayMsMax) options.onWorkerAway()
    const originAt = await options.origin()
    journal.report(node, order.trimmableUpTo(originAt))
    if (order.applied - originAt > heartbeatPositions || (order.applied > originAt && order.queued === 0)) {
      order.heartbeat()
    }
    const conflicts = await inspector.applyConflicts()
    if (conflicts > conflictsBefore) options.onConflicts(conflicts)
    await options.sweep()
    await options.slots()
    await options.past()
  }

  let busy = false
  const timer = setInterval(() => {
    if (busy) return
    busy = true
    round()
      .catch((error: unknown) => log.warn({ err: error }, 'housekeeping failed'))
      .finally(() => {
        busy = false
      })
  }, everyMs)

  const advanceOrigin = async (target: Position, deadline: number): Promise<void> => {
    while ((await options.origin()) < target && now() < deadline) {
      order.heartbeat()
      await delay(flushCheckMs)
    }
  }

  return {
    flushOrigin: () =>
      Promise.race([
        advanceOrigin(order.applied, now() + flushMsMax).catch((error: unknown) => {
          log.warn({ err: error }, 'could not advance the replication origin before the stop')
        }),
        // A hung server does not answer at all.
        delay(flushMsMax, undefined, { ref: false }),
      ]),
    close() {
      clearInterval(timer)
      workerAway[Symbol.dispose]()
    },
  }
}
