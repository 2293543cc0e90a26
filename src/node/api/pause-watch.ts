/**
 * Detects that this process did not run for a while, because of SIGSTOP, a frozen machine or a blocked event loop.
 * Meanwhile, the cluster has continued, and the endpoints may have sent its clients elsewhere. The node's data is still
 * a prefix of the journal, but a stale one. It serves nothing until it has caught up with the journal as of the time
 * when it resumed.
 *
 * A shorter gap, an _outage_, may have let another machine take over. It starts the same catch-up, but the node stays in service.
 *
 * @module
 */
import { tickMs, unreachableMsMax } from '../../liveness/silence.ts'

/** The delay before a failed catch-up is repeated, in ms. */
const retryMs = 200
/** A gap of this many ms between timer ticks counts as a pause. Clients leave a node sooner only if its whole machine has stopped. */
export const pausedMs = unreachableMsMax

export interface PauseWatch {
  /**
   * Whether the process was paused and has not caught up since. Reads the clock itself, because I/O events may be
   * handled before any timer after a pause.
   */
  readonly paused: boolean
  /** Marks the node's data as stale for another reason, with the same effect as a pause. */
  stale(): void
  close(): void
}

export interface PauseWatchOptions {
  /** Returns monotonic time in ms. */
  readonly now: () => number
  /**
   * Resolves when this node has applied everything that was committed on any node before the call. Retried if it fails.
   */
  readonly catchUp: () => Promise<void>
  /** Called when a pause is detected, with its duration in ms. */
  readonly onPause?: (ms: number) => void
  /** Returns true if a gap of this many ms is an outage. It may be shorter than a pause. */
  readonly isOutage?: (ms: number) => boolean
  /** Called with true after an outage, and with false when the node has caught up. */
  readonly onOutage?: (isLagging: boolean) => void
}

export const createPauseWatch = (options: PauseWatchOptions): PauseWatch => {
  const { now } = options
  let lastTick = now()
  /** The numbers of those that no catch-up has covered. A catch-up covers only those that ended before it began. */
  let pauses = 0
  let outages = 0
  let isCatchingUp = false
  let closed = false

  const poll = (): void => {
    const at = now()
    const ms = at - lastTick
    lastTick = at
    if (options.isOutage?.(ms) === true && outages++ === 0) options.onOutage?.(true)
    if (ms >= pausedMs) {
      options.onPause?.(ms)
      stale()
    } else if (outages > 0 && !isCatchingUp) void catchUp()
  }

  const stale = (): void => {
    pauses += 1
    if (!isCatchingUp) void catchUp()
  }

  const catchUp = async (): Promise<void> => {
    isCatchingUp = true
    while (!closed && pauses + outages > 0) {
      const covered = { pauses, outages }
      try {
        await options.catchUp()
      } catch {
        await new Promise((resolve) => setTimeout(resolve, retryMs))
        continue
      }
      pauses -= covered.pauses
      outages -= covered.outages
      if (covered.outages > 0 && outages === 0) options.onOutage?.(false)
    }
    isCatchingUp = false
  }

  const timer = setInterval(poll, tickMs)
  return {
    get paused() {
      poll()
      return pauses > 0
    },
    stale,
    close() {
      closed = true
      clearInterval(timer)
    },
  }
}
