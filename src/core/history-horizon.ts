/**
 * The certifier's history horizon: how far back a node retains keys. It always covers the certification window, and
 * extends further while a local transaction that began before the window is still open. Certification of journal
 * entries never looks beyond the window, so the horizon may differ between nodes. A transaction that began before the
 * horizon has the missing entries read from the journal at its commit.
 *
 * @module
 */
import type { Position } from './ids.ts'

/** The horizon advances in this many steps per window, so that sessions are not polled for every entry. */
const stepsOfWindow = 64
/**
 * The maximum number of entries plus keys retained for an open transaction. If all keys are distinct, they take 128 MiB
 * in the index.
 */
export const retainedKeysMax = 2_800_000

export interface HistoryHorizonOptions {
  readonly window: number
  /** The certifier has no history at or below this position. */
  readonly after: Position
  /** Returns the early positions of this node's open transactions. */
  readonly open: () => readonly Position[]
  readonly keptMax: number
}

export class HistoryHorizon {
  readonly #options: HistoryHorizonOptions
  readonly #step: number
  /** The position at which each step ends, oldest first, with the running count of entries and keys at that point. */
  readonly #marks: { readonly position: Position; readonly entered: number }[]
  #entered = 0

  constructor(options: HistoryHorizonOptions) {
    this.#options = options
    this.#step = Math.ceil(options.window / stepsOfWindow)
    this.#marks = [{ position: options.after, entered: 0 }]
  }

  /** The horizon: all keys above this position are retained. */
  get from(): Position {
    return this.#marks[0]!.position
  }

  countKeys(keys: number): void {
    this.#entered += keys
  }

  /** Advances the horizon if possible. Call it for each entry, before the entry is certified. */
  advance(at: Position): void {
    this.#entered += 1
    if (at % this.#step !== 0) return
    const marks = this.#marks
    marks.push({ position: at, entered: this.#entered })
    const open = this.#options.open()
    while (marks[1]!.position <= at - this.#options.window) {
      const [oldest, next] = [marks[0]!, marks[1]!]
      const isNeeded = open.some((early) => early >= oldest.position && early < next.position)
      if (isNeeded && this.#entered - oldest.entered <= this.#options.keptMax) return
      marks.shift()
    }
  }
}
