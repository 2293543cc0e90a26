/**
 * The write throttle, which keeps a large transaction from writing faster than its rows are decoded (ADR 56). The
 * capture stream reads all of a server's changes in WAL order, several times more slowly than a statement writes them.
 * Without the throttle, a concurrent single-row commit would wait until all earlier changes were decoded.
 *
 * While the stream lags, the writing backend is paused briefly and repeatedly. This does not delay it overall, because
 * its own commit needs the same rows decoded.
 *
 * Contract
 * 1. Correctness does not depend on the throttle. If a backend is paused too late or not at all, other commits only
 *    wait longer.
 * 2. A paused backend may hold an internal server lock. If it holds the WAL lock, which all writers need, that is
 *    detected and the backend is resumed. Any other lock is held for at most {@link stoppedMsMax}.
 * 3. Every paused backend is resumed, even if the agent exits. If the agent is killed, its successor does this
 *    (postgres/leftover-server.ts).
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { savepointsPerRow, type Capture, type Query, type StreamedTransaction } from '../../feature-api.ts'

/** How long a commit may have to wait for the stream before a writer is paused, in ms. */
const behindMsMax = 3
/** The interval between checks while no backend is paused, in ms. */
const restMs = 5
/**
 * How long a backend runs between two pauses, in ms. A statement changes at most a thousand rows in the longest time. The time
 * shrinks if the stream needs more than {@link catchUpMsMax} for those rows, as it does after many savepoints.
 */
const runMsMax = 1
const runMsMin = 0.02
const catchUpMsMax = 25
/**
 * The longest pause, in ms. The second constant is the interval at which the throttle checks whether the paused backend
 * blocks WAL writes.
 */
const stoppedMsMax = 100
const lockedMsMax = 10
/** How long a backend that may hold a lock is resumed, in ms. This is enough to release the lock. */
const unlockMs = 0.2
/**
 * Throttling ends after this many cycles with few writes. One cycle is not enough, because the backend may not have
 * been scheduled.
 */
const idleTicks = 4
/** A transaction that has written nothing for this long is no longer throttled, in ms. */
const growingMs = 200

/** A marker in the WAL. */
export interface WalMarker {
  /** Resolves when the WAL up to the marker is flushed and can be decoded. */
  readonly written: Promise<unknown>
  /** Resolves when the stream has passed the marker. */
  readonly read: Promise<unknown>
}

export interface WalMarkers {
  /** Writes a marker at the current end of the WAL. */
  make(): WalMarker
  /** The PID of the backend that writes the markers. */
  readonly pid: number
}

export interface WriteThrottleOptions {
  /** Opens the connection for markers. Called once. */
  readonly open: () => Promise<WalMarkers>
  /** Returns the PID of the backend that runs the transaction. */
  readonly backendOf: (xid: number) => Promise<number | undefined>
  /**
   * Returns the backends that have been writing for a while. They are paused until `backendOf` responds, because each
   * ms of delay adds a thousand rows.
   */
  readonly suspects: () => readonly number[]
  readonly signal: (pid: number, name: 'SIGSTOP' | 'SIGCONT') => void
  /** Whether the process is running or runnable. */
  readonly isRunning: (pid: number) => boolean
  /** Busy-waits, because a sleeping process wakes up late on a loaded machine. */
  readonly pause: (ms: number) => void
  /** Returns monotonic time in ms. */
  readonly now: () => number
  readonly onError: (error: unknown) => void
}

export interface WriteThrottle {
  /**
   * Opens the connection before a session writes. A statement could empty a table in the time that connecting takes.
   */
  prepare(): void
  /**
   * Starts a check because a session has been writing for a while and nothing was decoded. Its changes would otherwise
   * be read only at the next commit.
   */
  check(): void
  /** Reports that many more rows of a running transaction were decoded. */
  grown(transaction: StreamedTransaction): void
  close(): void
}

/**
 * Creates markers. They are logical messages like those written before a commit, but non-transactional.
 * @param query runs on a dedicated connection
 */
export const openWalMarkers = async (
  capture: Pick<Capture, 'nonce' | 'captured'>,
  query: Query,
): Promise<WalMarkers> => ({
  pid: Number((await query('SELECT pg_backend_pid()::text AS pid'))[0]?.['pid']),
  make() {
    const nonce = capture.nonce()
    const read = capture.captured(nonce)
    const written = query(
      `SELECT allwrite.raw_pg_logical_emit_message(false, 'allwrite', $1, true)`,
      [`${nonce} 0`],
      'mark',
    )
    // The caller may have stopped waiting for these promises.
    for (const promise of [read, written]) promise.catch(() => undefined)
    return { written, read }
  },
})

/**
 * Returns whether the promise resolves within `ms`. Avoids AbortSignal, because this runs a thousand times a second and
 * each abort creates an exception.
 */
const within = (promise: Promise<unknown>, ms: number): Promise<boolean> =>
  new Promise((resolve, reject) => {
    const timer = setTimeout(resolve, ms, false)
    promise.then(() => resolve(true), reject).finally(() => clearTimeout(timer))
  })

export const createWriteThrottle = (options: WriteThrottleOptions): WriteThrottle => {
  /** The growing transactions, each with the time when it last grew, in ms. */
  const growing = new Map<StreamedTransaction, number>()
  /** The backend of each transaction. The value is undefined if the transaction no longer has one. */
  const backends = new WeakMap<StreamedTransaction, number | undefined>()
  let growth = Promise.withResolvers<void>()
  let opened: Promise<WalMarkers> | undefined
  const stopped = new Set<number>()
  /** Whether any transaction has grown since the last check. */
  let grew = false
  /** The stream has shown all rows that were written before this time. While it reads one writer's backlog, another only seems idle. */
  let readUpToMs = -Infinity
  let running = false
  let closed = false

  const find = async (transaction: StreamedTransaction): Promise<void> => {
    backends.set(transaction, await options.backendOf(transaction.xid))
  }

  const stillGrowing = (): readonly StreamedTransaction[] => {
    for (const [transaction, at] of growing)
      if (transaction.sealed || transaction.aborted || readUpToMs - at > growingMs) growing.delete(transaction)
    return [...growing.keys()]
  }

  /**
   * Returns the backends to pause. One that waits is skipped, unless its rows are so expensive that a client can send them faster
   * than they are decoded. The processes still exist, because the stream has not shown the end of their transactions.
   */
  const writers = (): readonly number[] =>
    stillGrowing().flatMap((one) => {
      const pid = backends.get(one)
      if (pid !== undefined && one.savepoints.size > 10 * savepointsPerRow) return pid
      return (backends.has(one) ? [pid ?? []].flat() : options.suspects()).filter((each) => options.isRunning(each))
    })

  const stop = (pids: readonly number[]): void => {
    for (const pid of pids) {
      if (closed || stopped.has(pid)) continue
      stopped.add(pid)
      options.signal(pid, 'SIGSTOP')
    }
  }

  const resume = (): void => {
    for (const pid of stopped) options.signal(pid, 'SIGCONT')
    stopped.clear()
  }

  /**
   * Resolves with true when the stream has passed the marker, or with false if the paused backends should run briefly.
   */
  const passes = async ({ written, read }: WalMarker, marks: WalMarkers): Promise<boolean> => {
    for (let ms = 0; ms < stoppedMsMax; ms += lockedMsMax) {
      if (await within(read, lockedMsMax)) return true
      if (!(await within(written, 0)) && !options.isRunning(marks.pid)) return false
      // Another writer may have appeared, or may have stopped waiting for a lock.
      stop(writers())
    }
    return false
  }

  /** @param isFarBehind true if the stream has a backlog, behind which the rows of another large writer may be unseen */
  const resumeBackend = (ms: number, isFarBehind = false): void => {
    resume()
    options.pause(ms)
    const unseen = isFarBehind ? options.suspects().filter((pid) => options.isRunning(pid)) : []
    stop([...writers(), ...unseen])
  }

  /** Limits the writers to the rate of decoding, until they write more slowly than that. */
  const slowDown = async (marks: WalMarkers): Promise<void> => {
    try {
      stop(writers())
      let runMs = runMsMax
      for (let idle = 0; idle < idleTicks && stopped.size > 0 && !closed;) {
        grew = false
        const [mark, markedMs] = [marks.make(), options.now()]
        while (!closed && !(await passes(mark, marks)))
          resumeBackend(Math.min(unlockMs, runMs), options.now() - markedMs >= stoppedMsMax)
        readUpToMs = markedMs
        idle = grew || runMs < runMsMax ? 0 : idle + 1
        const factor = grew ? Math.min(2, catchUpMsMax / (options.now() - markedMs)) : 2
        runMs = Math.min(runMsMax, Math.max(runMsMin, runMs * factor))
        resumeBackend(runMs)
      }
    } finally {
      resume()
    }
  }

  /**
   * Whether the stream is slow to reach the end of the WAL because of row changes, and not merely for lack of CPU time.
   */
  const isBehind = async ({ read }: WalMarker): Promise<boolean> => {
    growth = Promise.withResolvers()
    if (await within(read, behindMsMax)) return false
    return stillGrowing().length > 0 || Promise.race([read.then(() => false), growth.promise.then(() => true)])
  }

  const open = (): Promise<WalMarkers> => (opened ??= options.open())

  const fail = (error: unknown): void => {
    if (!closed) options.onError(error)
  }

  const run = async (): Promise<void> => {
    readUpToMs = options.now()
    const marks = await open()
    do {
      grew = false
      const markedMs = options.now()
      if (await isBehind(marks.make())) await slowDown(marks)
      else readUpToMs = markedMs
      // Sleep only while a transaction grows, so that the first rows of a new statement are noticed immediately.
      if (stillGrowing().length > 0) await delay(restMs)
    } while (grew && !closed)
  }

  const start = (): void => {
    if (running || closed) return
    running = true
    run()
      .catch(fail)
      .finally(() => {
        running = false
      })
  }

  return {
    prepare() {
      if (opened === undefined && !closed) open().catch(fail)
    },
    check: start,
    grown(transaction) {
      if (!growing.has(transaction) && !backends.has(transaction)) find(transaction).catch(options.onError)
      growing.set(transaction, options.now())
      grew = true
      growth.resolve()
      start()
    },
    close() {
      closed = true
      resume()
    },
  }
}
