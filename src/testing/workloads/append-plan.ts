/**
 * Generates the transactions of a list-append workload. It is pure, so the checker's tests can use the same generator.
 *
 * About ten keys are live at a time, and the first ones are chosen far more often. Hot keys cause conflicts, and cold
 * keys let transactions overlap without conflicting. After enough appends, a key is replaced by a new one, which keeps
 * the lists short.
 *
 * @module
 */
import type { Random } from '../../core/testing/random.ts'
import type { Key, Operation } from '../checker/history.ts'

export interface AppendPlanOptions {
  readonly liveKeys?: number
  /** The number of appends after which a key is replaced. */
  readonly appendsMax?: number
  /** The maximum number of operations per transaction. */
  readonly operationsMax?: number
}

export interface AppendPlan {
  /** Returns the operations of the next transaction. No (key, value) pair is appended twice. */
  next(random: Random, mayAppend?: boolean): readonly Operation[]
  /** All keys so far. */
  keys(): readonly Key[]
}

export const createAppendPlan = ({
  liveKeys = 10,
  appendsMax = 64,
  operationsMax = 4,
}: AppendPlanOptions = {}): AppendPlan => {
  const live = Array.from({ length: liveKeys }, (_, key) => ({ key, appends: 0 }))
  let keyCount = liveKeys
  const append = (slot: number): Operation => {
    const { key, appends } = live[slot]!
    const value = appends + 1
    live[slot] = value < appendsMax ? { key, appends: value } : { key: keyCount++, appends: 0 }
    return ['append', key, value]
  }
  return {
    next: (random, mayAppend = true) =>
      Array.from({ length: 1 + random.int(operationsMax) }, (): Operation => {
        // The square of a uniform number: the first of ten slots gets a third of all operations.
        const slot = Math.floor(random.next() ** 2 * liveKeys)
        return mayAppend && random.chance(0.5) ? append(slot) : ['r', live[slot]!.key, null]
      }),
    keys: () => Array.from({ length: keyCount }, (_, key) => key),
  }
}
