/**
 * A large transaction writes no faster than its rows are read from the WAL (ADR 56). The capture stream reads all changes of a server in the order of its
 * WAL, several times as slowly as a statement writes them: who commits a row beside it would wait for all that it has written before.
 *
 * While the stream is behind, the backend that writes is stopped for moments. That costs it nothing: its own commit needs the same rows read.
 *
 * Contract
 * 1. Nothing is decided here: what is not stopped, or not in time, lets others wait, no more.
 * 2. Who is stopped may hold a lock inside of the server. The WAL's, which all need, is noticed: then he goes on. Any other is held for
 *    {@link stoppedMsMax} at most.
 * 3. Whoever was stopped goes on, also where the agent ends; one that is killed leaves that to its successor (postgres/leftover.ts).
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { deferred } from '../../../core/deferred.ts'
import type { Capture } from '../../capture/capture.ts'
import type { StreamedTransaction } from '../../capture/decoder.ts'
import type { Query } from '../../recovery/progress.ts'

/** A commit may wait so long for the stream before somebody is stopped, ms. */
const behindMsMax = 3
/** Who is not stopped is looked at again after this, ms. */
const restMs = 5
/** How long one goes on between two stops, ms: a statement changes a thousand rows in it at most. */
const runMs = 1
/** Longest stop, ms. If he keeps others from writing WAL, which is asked after the other. */
const stoppedMsMax = 100
const lockedMsMax = 10
/** So long one who may hold a lock goes on, ms: enough to give it back. */
const unlockMs = 0.2
/** Who has written little in so many turns is not stopped any more: in one he may just not have had a processor. */
const idleTurns = 4
/** Who has written nothing for so long is not stopped for others, ms. */
const growingMs = 200

/** A place in the WAL. */
export interface Mark {
  /** All before it can be read. */
  readonly written: Promise<unknown>
  /** The stream has passed it. */
  readonly read: Promise<unknown>
}

export interface Marks {
  /** Names the place where the server's WAL ends. */
  make(): Mark
  /** The process that writes them. */
  readonly pid: number
}

export interface BrakeOptions {
  /** Connects; called once. */
  readonly open: () => Promise<Marks>
  /** The backend that has the transaction open. */
  readonly backendOf: (xid: number) => Promise<number | undefined>
  /** Backends that have been writing for a while. Until `backendOf` has answered, one of them is taken for it: each ms is a thousand rows. */
  readonly suspects: () => readonly number[]
  readonly signal: (pid: number, name: 'SIGSTOP' | 'SIGCONT') => void
  /** The process has a processor, or waits for one. */
  readonly isRunning: (pid: number) => boolean
  /** Waits, and keeps its processor: who sleeps on a busy machine is woken late. */
  readonly pause: (ms: number) => void
  /** Monotonic, ms. */
  readonly now: () => number
  readonly onError: (error: unknown) => void
}

export interface Brake {
  /** Somebody is about to write: a table is emptied in the time that it takes to connect. */
  prepare(): void
  /** Somebody writes for long, and nothing was read meanwhile: it would be with the next commit only. */
  look(): void
  /** Many more rows of a running transaction were read. */
  grown(transaction: StreamedTransaction): void
  close(): void
}

/** Words like those of commits, of no transaction. @param query on a connection for this alone */
export const openMarks = async (capture: Pick<Capture, 'nonce' | 'captured'>, query: Query): Promise<Marks> => ({
  pid: Number((await query('SELECT pg_backend_pid()::text AS pid'))[0]?.['pid']),
  make() {
    const nonce = capture.nonce()
    const read = capture.captured(nonce)
    const written = query(`SELECT pg_logical_emit_message(false, 'allwrite', $1, true)`, [`${nonce} 0`], 'mark')
    // Nobody may be waiting for them any more.
    for (const promise of [read, written]) promise.catch(() => undefined)
    return { written, read }
  },
})

/** Without an AbortSignal: this runs a thousand times a second, and each abort makes an exception. */
const within = (promise: Promise<unknown>, ms: number): Promise<boolean> =>
  new Promise((resolve, reject) => {
    const timer = setTimeout(resolve, ms, false)
    promise.then(() => resolve(true), reject).finally(() => clearTimeout(timer))
  })

export const createBrake = (options: BrakeOptions): Brake => {
  /** Transactions that grow, and when they did, ms. */
  const growing = new Map<StreamedTransaction, number>()
  /** Undefined: it has none any more. */
  const backends = new WeakMap<StreamedTransaction, number | undefined>()
  let growth = deferred<void>()
  let opened: Promise<Marks> | undefined
  let stopped: readonly number[] = []
  /** Since it was asked last. */
  let grew = false
  let running = false
  let closed = false

  const find = async (transaction: StreamedTransaction): Promise<void> => {
    backends.set(transaction, await options.backendOf(transaction.xid))
  }

  const stillGrowing = (): readonly StreamedTransaction[] => {
    for (const [transaction, at] of growing)
      if (transaction.sealed || transaction.aborted || options.now() - at > growingMs) growing.delete(transaction)
    return [...growing.keys()]
  }

  /** Who waits for anything writes nothing. Their processes are there: the stream has not shown the end of their transactions. */
  const writers = (): readonly number[] => {
    const pids = stillGrowing().flatMap((one) => (backends.has(one) ? (backends.get(one) ?? []) : options.suspects()))
    return pids.filter((pid) => options.isRunning(pid))
  }

  const stop = (pids: readonly number[]): void => {
    stopped = pids
    for (const pid of pids) options.signal(pid, 'SIGSTOP')
  }

  const goOn = (): void => {
    for (const pid of stopped) options.signal(pid, 'SIGCONT')
    stopped = []
  }

  /** Resolves when the stream has passed it, or when those who are stopped should go on for a moment. */
  const passes = async ({ written, read }: Mark, marks: Marks): Promise<boolean> => {
    for (let ms = 0; ms < stoppedMsMax; ms += lockedMsMax) {
      if (await within(read, lockedMsMax)) return true
      if (!(await within(written, 0)) && !options.isRunning(marks.pid)) return false
    }
    return false
  }

  const letGoOn = (ms: number): void => {
    goOn()
    options.pause(ms)
    stop(writers())
  }

  /** Lets them write as much as can be read, until they write less than that. */
  const slowDown = async (marks: Marks): Promise<void> => {
    try {
      stop(writers())
      for (let idle = 0; idle < idleTurns && stopped.length > 0 && !closed; idle = grew ? 0 : idle + 1) {
        grew = false
        const mark = marks.make()
        while (!closed && !(await passes(mark, marks))) letGoOn(unlockMs)
        letGoOn(runMs)
      }
    } finally {
      goOn()
    }
  }

  /** The stream is slow to reach the end of the WAL, and rows are why: it may also just lack a processor. */
  const isBehind = async ({ read }: Mark): Promise<boolean> => {
    growth = deferred()
    if (await within(read, behindMsMax)) return false
    return stillGrowing().length > 0 || Promise.race([read.then(() => false), growth.promise.then(() => true)])
  }

  const open = (): Promise<Marks> => (opened ??= options.open())

  const fail = (error: unknown): void => {
    if (!closed) options.onError(error)
  }

  const run = async (): Promise<void> => {
    const marks = await open()
    do {
      grew = false
      if (await isBehind(marks.make())) await slowDown(marks)
      // The first rows of a statement must not meet a rest.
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
    look: start,
    grown(transaction) {
      if (!growing.has(transaction) && !backends.has(transaction)) find(transaction).catch(options.onError)
      growing.set(transaction, options.now())
      grew = true
      growth.resolve()
      start()
    },
    close() {
      closed = true
      goOn()
    },
  }
}
