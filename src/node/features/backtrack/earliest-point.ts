/**
 * Tracks the earliest backtrack point, which the node reports continuously. It is recomputed when the start of the
 * journal has moved.
 *
 * @module
 */
import type { Position } from '../../../core/ids.ts'
import type { Journal } from '../../../journal/contract.ts'
import type { TimeReader } from '../../feature-api.ts'
import { findBacktrackRange, type BacktrackRange } from './timeline.ts'

/** The minimum interval between two polls of the journal, ms. */
const everyMs = 5_000

export interface EarliestPointWatchOptions extends TimeReader {
  readonly journal: Pick<Journal, 'read' | 'tail'>
  /** Returns the position from which the node retains all certification results, or undefined if no window is set. */
  readonly since: () => Promise<Position | undefined>
  readonly applied: () => Position
  /** Monotonic clock, ms. */
  readonly now: () => number
}

export interface EarliestPointWatch {
  poll(): Promise<void>
  /** Undefined if no window is set, or if nothing has been written since it was set. */
  readonly current: BacktrackRange | undefined
}

export const createEarliestPointWatch = (options: EarliestPointWatchOptions): EarliestPointWatch => {
  let current: BacktrackRange | undefined
  let scannedFrom: Position | undefined
  let polledAt = -Infinity
  return {
    async poll() {
      if (options.now() - polledAt < everyMs) return
      polledAt = options.now()
      const since = await options.since()
      if (since === undefined) return
      const { first } = await options.journal.tail(options.signal)
      if (current !== undefined && first === scannedFrom) return
      current = await findBacktrackRange(options, { since, first, applied: options.applied() })
      scannedFrom = first
    },
    get current() {
      return current
    },
  }
}
