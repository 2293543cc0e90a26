/**
 * Notices sessions that write for longer than a moment. What they have written stays in the server's WAL buffers until somebody commits, and is read only then:
 * a statement may have changed all of a table before the first of its rows is seen. So the node has it read (brake.ts).
 *
 * @module
 */

/** Between two looks, ms: others wait some ten times as long as he has written before he is noticed. */
const lookEveryMs = 3
/** A look asks the kernel about him, and may flush the WAL. Most statements write from their beginning: who has run for so many looks gets one in {@link rareLooks}. */
export const firstLooks = 12
export const rareLooks = 6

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

  const isDue = (age: number): boolean => age > 0 && (age <= firstLooks || age % rareLooks === 0)

  const someoneWrites = (): boolean =>
    [...sessions].some(([{ backendPid }, began]) => isDue(looks - began) && isRunning(backendPid))

  const lookLater = (): void => {
    stopClock = after(lookEveryMs, () => {
      stopClock = undefined
      if (sessions.size === 0) return
      const now = passed()
      if (now === before && someoneWrites()) look()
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
