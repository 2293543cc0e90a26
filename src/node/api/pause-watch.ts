/**
 * Detects that this process did not run for a while, because of SIGSTOP, a frozen machine or a blocked event loop.
 * Meanwhile, the cluster has continued, and the endpoints may have sent its clients elsewhere. The node's data is still
 * a prefix of the journal, but a stale one. It serves nothing until it has caught up with the journal as of the time
 * when it resumed.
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
  /** Checks for a pause now. */
  poll(): void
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
  /** Returns true if a gap of this many ms counts as a pause. By default, one of {@link pausedMs} does. */
  readonly isPause?: (ms: number) => boolean
  /** Called when a pause is detected, with its duration in ms. */
  readonly onPause?: (ms: number) => void
  /** Called when `paused` changes. */
  readonly onChange?: (isPaused: boolean) => void
}

export const createPauseWatch = (options: PauseWatchOptions): PauseWatch => {
  const { now, isPause = (ms: number) => ms >= pausedMs } = options
  let lastTick = now()
  let paused = false
  /** The number of pauses so far. A catch-up covers only those that ended before it began. */
  let pauses = 0
  let closed = false

  const poll = (): void => {
    const at = now()
    const ms = at - lastTick
    lastTick = at
    if (!isPause(ms)) return
    options.onPause?.(ms)
    stale()
  }

  const stale = (): void => {
    pauses += 1
    if (paused) return
    paused = true
    options.onChange?.(true)
    void catchUp()
  }

  const catchUp = async (): Promise<void> => {
    while (!closed) {
      try {
        const covered = pauses
        await options.catchUp()
        if (covered === pauses) break
      } catch {
        await new Promise((resolve) => setTimeout(resolve, retryMs))
      }
    }
    paused = false
    options.onChange?.(false)
  }

  const timer = setInterval(poll, tickMs)
  return {
    get paused() {
      poll()
      return paused
    },
    poll,
    stale,
    close() {
      closed = true
      clearInterval(timer)
    },
  }
}
