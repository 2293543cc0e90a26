/**
 * Notices sessions that write for longer than a moment. What they have written stays in the server's WAL buffers until somebody commits, and is read only then:
 * a statement may have changed all of a table before the first of its rows is seen. So the node has it read (brake.ts).
 *
 * @module
 */

/** Between two looks, ms: each asks the kernel about all who are still writing then. */
const lookEveryMs = 10

export interface LongWritersOptions {
  /** A place in the WAL that was read: others commit as long as it moves. */
  readonly passed: () => bigint
  /** The process has a processor, or waits for one. */
  readonly isRunning: (pid: number) => boolean
  readonly look: () => void
  readonly after: (ms: number, run: () => void) => () => void
}

interface Session {
  readonly backendPid: number
}

export interface LongWriters {
  /** A statement begins that may write. */
  began(session: Session): void
  /** Its client is answered, or gone. */
  ended(session: Session): void
  /** Backends of those that were writing at the last look already. */
  backends(): readonly number[]
  close(): void
}

export const createLongWriters = ({ passed, isRunning, look, after }: LongWritersOptions): LongWriters => {
  /** Session → the last look before it began. */
  const sessions = new Map<Session, number>()
  let looks = 0
  let before = 0n
  let stopClock: (() => void) | undefined

  const backends = (): readonly number[] =>
    [...sessions].flatMap(([{ backendPid }, began]) => (began < looks ? backendPid : []))

  const lookLater = (): void => {
    stopClock = after(lookEveryMs, () => {
      stopClock = undefined
      if (sessions.size === 0) return
      const now = passed()
      if (now === before && backends().some(isRunning)) look()
      before = now
      looks += 1
      lookLater()
    })
  }

  return {
    began(session) {
      if (!sessions.has(session)) sessions.set(session, looks)
      if (stopClock === undefined) lookLater()
    },
    ended: (session) => void sessions.delete(session),
    backends,
    close: () => stopClock?.(),
  }
}
