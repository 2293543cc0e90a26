/**
 * Lets groups grow while the node is short of CPU time. A group costs every machine about as much as a small transaction does, in the
 * journal, in certification and in apply. A pause after each append saves that work, and costs nothing as long as the main thread has other
 * work to do.
 *
 * @module
 */

export interface PacerOptions {
  /** Returns monotonic time in ms. */
  readonly now: () => number
  /** Returns the total time for which the main thread has run or has waited for a CPU, in ms. */
  readonly runnableMs: () => number | undefined
}

const sampleEveryMs = 100
/** The pause grows from nothing to its full length between these shares of the time in which the thread is runnable. */
const [busyMin, busyFull] = [0.5, 0.8]
/** Transactions keep their row locks during the pause, so it is limited to a multiple of the time that an append takes anyway. */
const appendsPerPause = 2
const pauseMsMax = 30
/** Smaller groups show that the writers wait for each other, so that a pause would gather nobody. */
const recordsMin = 1.5
/** A larger group would save little more. */
const recordsEnough = 16
/** The weight of the newest append in the moving averages. */
const weight = 1 / 8

export class GroupPacer {
  readonly #options: PacerOptions
  #sample: { readonly atMs: number; readonly runnableMs: number | undefined } | undefined
  #busy = 0
  #appendMs = 0
  #records = 1
  #resumeMs = -Infinity

  constructor(options: PacerOptions) {
    this.#options = options
  }

  /** Returns how much longer this many ready transactions should wait for others. */
  waitMs(ready: number): number {
    return ready >= recordsEnough ? 0 : Math.max(0, this.#resumeMs - this.#options.now())
  }

  /** Call it when a group is sent, and call the result when the journal has stored that group. */
  sent(records: number): () => void {
    const sentMs = this.#options.now()
    return () => {
      const nowMs = this.#options.now()
      this.#measureLoad(nowMs)
      this.#appendMs += weight * (Math.min(nowMs - sentMs, pauseMsMax) - this.#appendMs)
      this.#records += weight * (Math.min(records, recordsEnough) - this.#records)
      const pressure = this.#records < recordsMin ? 0 : Math.min(1, (this.#busy - busyMin) / (busyFull - busyMin))
      this.#resumeMs = nowMs + pressure * Math.min(appendsPerPause * this.#appendMs, pauseMsMax)
    }
  }

  #measureLoad(nowMs: number): void {
    const before = this.#sample
    if (before !== undefined && nowMs - before.atMs < sampleEveryMs) return
    const runnableMs = this.#options.runnableMs()
    this.#sample = { atMs: nowMs, runnableMs }
    const isKnown = before?.runnableMs !== undefined && runnableMs !== undefined
    this.#busy = isKnown ? (runnableMs - before.runnableMs) / (nowMs - before.atMs) : 0
  }
}
