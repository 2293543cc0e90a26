/**
 * How far back a node's certifier remembers keys: the window, and beyond it for as long as a transaction of this node is open that began there. No
 * verdict looks beyond the window, so nodes may differ in this.
 *
 * @module
 */
import type { Position } from './ids.ts'

/** It is forgotten in steps of this share of the window: sessions are not asked at each entry. */
const stepsOfWindow = 64
/** Entries and keys that are kept for an open transaction at most: 128 MiB of the index, if no two keys are the same. */
export const keptMax = 2_800_000

export interface ReachOptions {
  readonly window: number
  /** Nothing is known up to here. */
  readonly after: Position
  /** Early positions of this node's open transactions. */
  readonly open: () => readonly Position[]
  readonly keptMax: number
}

export class Reach {
  readonly #options: ReachOptions
  readonly #step: number
  /** Where steps end, oldest first, and how much had been entered by then. */
  readonly #marks: { readonly position: Position; readonly entered: number }[]
  #entered = 0

  constructor(options: ReachOptions) {
    this.#options = options
    this.#step = Math.ceil(options.window / stepsOfWindow)
    this.#marks = [{ position: options.after, entered: 0 }]
  }

  /** All keys above it are remembered. */
  get from(): Position {
    return this.#marks[0]!.position
  }

  entered(keys: number): void {
    this.#entered += keys
  }

  /** At each entry, before it is judged. */
  passed(at: Position): void {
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
