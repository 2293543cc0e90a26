/**
 * The real timer. Components receive it as an option, so that simulations can replace it.
 *
 * @module
 */

/** Calls `run` after `ms`, without keeping the process alive. Returns a function that cancels the call. */
export const callLater = (ms: number, run: () => void): (() => void) => {
  const timer = setTimeout(run, ms).unref()
  return () => clearTimeout(timer)
}

export interface PollerOptions {
  readonly after: (ms: number, run: () => void) => () => void
  readonly intervalMs: number
  readonly isNeeded: () => boolean
  readonly poll: () => Promise<void>
  readonly onError: (error: unknown) => void
}

export interface Poller {
  /** Call it when `isNeeded` may have become true. */
  readonly start: () => void
  readonly close: () => void
}

/** Polls at an interval for as long as that is needed. Polls never overlap. */
export const createPoller = ({ after, intervalMs, isNeeded, poll, onError }: PollerOptions): Poller => {
  let cancel: (() => void) | undefined
  let closed = false
  const start = (): void => {
    if (cancel !== undefined || closed || !isNeeded()) return
    cancel = after(intervalMs, () => {
      void poll()
        .catch(onError)
        .finally(() => {
          cancel = undefined
          start()
        })
    })
  }
  return {
    start,
    close() {
      closed = true
      cancel?.()
    },
  }
}
