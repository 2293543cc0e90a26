/**
 * Finds the transactions that block an apply and rolls them back (RULES 13). A certified remote writeset must be
 * applied, so any transaction that holds a lock it needs is aborted. This includes read-only transactions that block
 * DDL.
 *
 * During an apply, the applying backend is polled every few milliseconds. `pg_blocking_pids` is queried only if the
 * backend has not run between two polls. A backend that is running or waiting for a CPU is not blocked by a lock.
 *
 * @module
 */
import type { LockWaitTarget } from './lock-wait.ts'

/** The delay before the first poll, in ms. A shorter apply is never polled. */
const firstPollMs = 6
/** The polling interval, in ms. It is well below the 20 ms within which a blocker must be aborted. */
const pollEveryMs = 5
/** The interval after a poll that did not query the server, in ms. */
const glanceEveryMs = 3
/**
 * A blocker that is not one of the agent's sessions is cancelled, and terminated if it still blocks after this many ms.
 */
const strangerGraceMs = 50
/** The same for a connection whose loss restarts the node. On a busy machine, it may wait for a CPU for seconds. */
const essentialGraceMs = 30_000

export interface BlockerWatch {
  /** Signals the start of an apply. Polling starts after {@link firstPollMs}. */
  begin(): void
  end(): void
  close(): void
}

export interface BlockerWatchOptions {
  /** Returns the backends of the current apply: the worker or the SQL applier. */
  readonly applyingPids: () => readonly number[]
  /** Returns a value that changes whenever the process runs, or undefined if it is unknown. */
  readonly pulse: (pid: number) => string | undefined
  /** Returns true if the process is running or waiting for a CPU. */
  readonly isRunnable: (pid: number) => boolean
  /** Queries `pg_blocking_pids` for each process. */
  readonly blockersOf: (pids: readonly number[]) => Promise<readonly number[]>
  /**
   * Rolls back a session's transaction if it began before `askedMs`. Returns undefined if the PID is not one of the
   * node's sessions.
   */
  readonly abortSession: (pid: number, waited: LockWaitTarget | undefined, askedMs: number) => Promise<void> | undefined
  /** The row or table that the apply waits for. */
  readonly waitedFor: (pids: readonly number[]) => Promise<LockWaitTarget | undefined>
  /** Returns true if the agent cannot continue without the backend. */
  readonly isEssential: (pid: number) => boolean
  readonly cancel: (pid: number) => Promise<void>
  readonly terminate: (pid: number) => Promise<void>
  /** The clock used for the start times of sessions' transactions. */
  readonly now: () => number
  readonly onError: (error: unknown) => void
}

/** The blockers that are not clients' sessions. */
class Strangers {
  readonly #options: BlockerWatchOptions
  readonly #cancelledAt = new Map<number, number>()

  constructor(options: BlockerWatchOptions) {
    this.#options = options
  }

  async remove(pid: number): Promise<void> {
    const { now, cancel, terminate, isEssential } = this.#options
    const since = this.#cancelledAt.get(pid)
    if (since === undefined) {
      this.#cancelledAt.set(pid, now())
      await cancel(pid)
    } else if (now() - since > (isEssential(pid) ? essentialGraceMs : strangerGraceMs)) await terminate(pid)
  }

  /** Forgets all other backends, so that their next transactions get a new grace period. */
  keepOnly(blockers: readonly number[]): void {
    for (const pid of this.#cancelledAt.keys()) if (!blockers.includes(pid)) this.#cancelledAt.delete(pid)
  }
}

export const createBlockerWatch = (options: BlockerWatchOptions): BlockerWatch => {
  let timer: NodeJS.Timeout | undefined
  let active = false
  let polling = false
  const strangers = new Strangers(options)
  /** The pulse of each applying backend at the last poll. */
  const seen = new Map<number, string>()

  /** Returns true if the process has not run since the last poll, or if that is unknown. */
  const isStill = (pid: number): boolean => {
    const before = seen.get(pid)
    const now = options.pulse(pid)
    if (now !== undefined) seen.set(pid, now)
    return now === undefined || (now === before && !options.isRunnable(pid))
  }

  const poll = async (): Promise<void> => {
    timer = undefined
    if (!active) return
    polling = true
    let asked = true
    try {
      const pids = options.applyingPids()
      // Do not short-circuit: every backend's pulse must be recorded.
      asked = pids.filter((pid) => isStill(pid)).length > 0
      // By the time the results arrive, the blocking transaction may have ended and its session may have started
      // another.
      const askedMs = options.now()
      const blockers = asked ? await options.blockersOf(pids) : []
      const others = blockers.filter((pid) => !pids.includes(pid))
      if (asked) strangers.keepOnly(others)
      if (active && others.length > 0) {
        const waited = await options.waitedFor(pids)
        // Abort the sessions concurrently. The next poll shows whether that was enough.
        if (active)
          await Promise.all(others.map((pid) => options.abortSession(pid, waited, askedMs) ?? strangers.remove(pid)))
      }
    } catch (error) {
      options.onError(error)
    }
    polling = false
    if (active) schedule(asked ? pollEveryMs : glanceEveryMs)
    else strangers.keepOnly([])
  }

  const schedule = (delayMs: number): void => {
    timer = setTimeout(() => void poll(), delayMs)
  }

  return {
    begin() {
      if (active) return
      active = true
      seen.clear()
      if (timer === undefined && !polling) schedule(firstPollMs)
    },
    end() {
      // Leave the timer running. Most applies end before their first poll, and a new timer for each would cost more.
      active = false
      strangers.keepOnly([])
    },
    close() {
      active = false
      if (timer !== undefined) clearTimeout(timer)
    },
  }
}
