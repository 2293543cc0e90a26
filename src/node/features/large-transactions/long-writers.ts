/**
 * Detects sessions that write for more than a few milliseconds. Their changes stay in the WAL buffers, and are not
 * decoded, until some transaction commits. A statement could thus change a whole table before the agent sees its first
 * row. This module therefore makes the write throttle flush and read the WAL (write-throttle.ts).
 *
 * @module
 */

/**
 * The polling interval in ms. Other commits wait about ten times as long as the session wrote before it was detected.
 */
export const pollEveryMs = 3
/**
 * The number of initial polls that check a session. A check queries the kernel and may flush the WAL. Most statements
 * write from the start, so after these polls only one in {@link pollsPerLateCheck} checks the session.
 */
export const initialPolls = 12
export const pollsPerLateCheck = 6

export interface LongWritersOptions {
  /** Returns an LSN that decoding has passed. It advances as long as other sessions commit. */
  readonly passed: () => bigint
  /** Whether the process is running or runnable. */
  readonly isRunning: (pid: number) => boolean
  readonly poll: () => void
  readonly after: (ms: number, run: () => void) => () => void
}

interface Session {
  readonly backendPid: number
}

export interface LongWriters {
  /** Records the start of a statement that may write. */
  began(session: Session): void
  /** Records that the client has received its response or has disconnected. */
  ended(session: Session): void
  close(): void
}

export const createLongWriters = ({ passed, isRunning, poll, after }: LongWritersOptions): LongWriters => {
  /** For each session, the number of the last poll before its statement began. */
  const sessions = new Map<Session, number>()
  let polls = 0
  let before = 0n
  let stopClock: (() => void) | undefined

  const isDue = (age: number): boolean => age > 0 && (age <= initialPolls || age % pollsPerLateCheck === 0)

  const someoneWrites = (): boolean =>
    [...sessions].some(([{ backendPid }, began]) => isDue(polls - began) && isRunning(backendPid))

  const schedulePoll = (): void => {
    stopClock = after(pollEveryMs, () => {
      stopClock = undefined
      if (sessions.size === 0) return
      const now = passed()
      if (now === before && someoneWrites()) poll()
      before = now
      polls += 1
      schedulePoll()
    })
  }

  return {
    began(session) {
      if (!sessions.has(session)) sessions.set(session, polls)
      if (stopClock === undefined) schedulePoll()
    },
    ended: (session) => void sessions.delete(session),
    close: () => stopClock?.(),
  }
}
