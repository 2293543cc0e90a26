/**
 * Assembles the node API that the sessions of all databases use (contract.ts). The per-database part is in
 * database/database-sessions.ts.
 *
 * @module
 */
import { position, type Position } from '../../core/ids.ts'
import type { Topology } from '../../core/topology.ts'
import { timeLimit } from '../../journal/cancel.ts'
import type { Journal } from '../../journal/contract.ts'
import type { NodeLog } from '../status.ts'
import type { Order } from '../order/order.ts'
import { latestMsMax } from '../contract.ts'
import { createTailReader } from '../order/tail-reader.ts'
import { processActivity } from '../../postgres/index.ts'
import { createPositionWait } from './position-wait.ts'
import type { RequiredPosition } from './required-position.ts'
import { createPauseWatch } from './pause-watch.ts'
import { createServerWatch, type Probe, type ServerWatch } from '../server/watch.ts'
import type { NodeProgress } from '../contract.ts'
import type { NodeNumbers } from '../util/shared-state.ts'
import { outageMsMin, silentMsMax } from '../../liveness/silence.ts'

/** The timeout for catching up after a pause, in ms. After it, the end of the journal is read again. */
const catchUpMsMax = 5_000
/** The minimum interval between requests that only turn off the journal's batching (journal/file/pacing.ts), in ms. */
const hurryEveryMs = 500

export interface SharedNodeApiOptions {
  readonly order: Order
  readonly numbers: NodeNumbers
  readonly journal: Journal
  readonly acknowledgedInRegion: RequiredPosition['acknowledgedInRegion']
  readonly isServing: () => boolean
  readonly topology: () => Topology
  /** Returns true if this machine has been unable to reach the journal for several seconds. */
  readonly isCutOff: () => boolean
  /** Returns true if other machines have nodes, which can take over after a short outage of this one. */
  readonly hasNodesElsewhere: () => boolean
  readonly probes: readonly Probe[]
  /** Called when the server has been silent for so long that clients may leave. */
  readonly onSilent: (() => void) | undefined
  readonly closing: AbortSignal
  readonly log: NodeLog
}

/** `direct` spares the connections of pools, which leave a hung node only if they have a better one. */
type DropSessions = (which: 'all' | 'direct') => void

export interface SharedNodeApi extends Readonly<NodeProgress> {
  readonly serverWatch: ServerWatch
  /** See `RegionServices.readLatest`. */
  readonly readLatest: () => Promise<Position | undefined>
  /** Drops all client sessions, because the server's data is wrong. */
  dropSessions(): void
  /** Sets the function that implements `dropSessions`. */
  onDropSessions(listener: DropSessions): void
  close(): void
}

export const createSharedNodeApi = (options: SharedNodeApiOptions): SharedNodeApi => {
  const { order, numbers, closing, log } = options
  const reportBlockedReads: NodeLog['warn'] = (fields, message) => {
    numbers.add('healthVersion', 1)
    log.warn(fields, message)
  }
  const readTail = createTailReader(options.journal)
  // Wait for the server first, so that commits made while it was unresponsive are included.
  const catchUp = async (signal: AbortSignal): Promise<void> => {
    await serverWatch.whenResponsive(signal)
    await order.whenApplied(await readTail(signal), signal)
  }
  const catchUpInTime = async (): Promise<void> => {
    using limit = timeLimit(closing, catchUpMsMax)
    await catchUp(limit.signal)
  }
  let hurriedMs = -Infinity
  const hurry = (wanted: Position): void => {
    const nowMs = performance.now()
    if (wanted <= order.read || nowMs - hurriedMs < hurryEveryMs) return
    hurriedMs = nowMs
    // The answer is not needed. If the journal is unreachable, the caller's own wait times out.
    readTail(closing).catch(() => undefined)
  }
  const waitBrieflyFor = createPositionWait(order, undefined, hurry)
  const readLatest = async (): Promise<Position | undefined> => {
    using limit = timeLimit(closing, latestMsMax)
    try {
      const inRegion = options.topology().isPrimary ? undefined : await options.acknowledgedInRegion()
      const latest = inRegion ?? (await readTail(limit.signal))
      await waitBrieflyFor(latest, limit.signal)
      return latest
    } catch (thrown) {
      if (closing.aborted || !limit.signal.aborted) throw thrown
      return undefined
    }
  }
  const pauseWatch = createPauseWatch({
    now: () => performance.now(),
    catchUp: catchUpInTime,
    onPause: (ms) =>
      reportBlockedReads({ ms: Math.round(ms) }, 'process was paused; reads are blocked until the node has caught up'),
    // Load causes gaps of this length too, so the node stays in service. Only its claimed sessions must ask for the latest position.
    isOutage: (ms) => ms >= outageMsMin && options.hasNodesElsewhere(),
    onOutage: (isLagging) => void numbers.add('bypasses', isLagging ? 1 : -1),
  })
  let giveUpSessions: DropSessions = () => undefined
  const serverWatch = createServerWatch({
    probes: options.probes,
    now: () => performance.now(),
    activity: processActivity,
    onUnresponsive: (part) => {
      reportBlockedReads({ part }, 'PostgreSQL is not responding; reads are blocked')
      options.onSilent?.()
    },
    onHung: (part) => {
      log.error({ part }, 'PostgreSQL is still not responding; closing the direct sessions on this node')
      giveUpSessions('direct')
    },
    onAnswer: (part, ms) => {
      reportBlockedReads(
        { part, ms: Math.round(ms) },
        'PostgreSQL is responding again; reads are blocked until the node has caught up',
      )
      pauseWatch.stale()
    },
  })
  return {
    applied: () => order.applied,
    committing: () => order.committing,
    visible: () => position(numbers.get('visible')),
    whenApplied: (position, signal) => order.whenApplied(position, signal),
    waitBrieflyFor,
    catchUp,
    readLatest,
    get paused() {
      return pauseWatch.paused || serverWatch.silentMs >= silentMsMax
    },
    get serving() {
      // A login would also block on an unresponsive server.
      return options.isServing() && serverWatch.silentMs < silentMsMax
    },
    get isSecondary() {
      return !options.topology().isPrimary
    },
    get isCutOff() {
      return options.isCutOff() && !options.topology().isPrimary
    },
    serverWatch,
    dropSessions: () => giveUpSessions('all'),
    onDropSessions(listener) {
      giveUpSessions = listener
    },
    close() {
      pauseWatch.close()
      serverWatch.close()
    },
  }
}
