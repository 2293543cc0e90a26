/**
 * The bounded wait for a position. A statement waits for commits that its client may know about, because they were
 * acknowledged to other clients. This normally takes a few milliseconds. If the node is applying a large transaction,
 * the wait times out once, and no statement waits again until the node has passed that position.
 *
 * @module
 */
import type { Position } from '../../core/ids.ts'
import { timeLimit } from '../../journal/cancel.ts'
import type { NodeApi } from '../contract.ts'

/** The timeout in ms. A longer wait indicates a large transaction. */
const reachMsMax = 1_000

/**
 * Creates the bounded wait.
 * @param order provides the node's applied position
 * @param hurry asks the journal to deliver its entries without batching them (journal/file/pacing.ts)
 */
export const createPositionWait = (
  order: { readonly applied: Position; whenApplied(position: Position, signal: AbortSignal): Promise<void> },
  msMax = reachMsMax,
  hurry: (position: Position) => void = () => undefined,
): NodeApi['reach'] => {
  /** The position for which a wait timed out. */
  let late: Position | undefined
  return async (position, signal) => {
    if (late !== undefined && order.applied >= late) late = undefined
    if (order.applied >= position) return true
    if (late !== undefined) return false
    hurry(position)
    using limit = timeLimit(signal, msMax)
    try {
      await order.whenApplied(position, limit.signal)
      return true
    } catch (thrown) {
      if (!limit.signal.aborted) throw thrown
      if (!signal.aborted) late = position
      return false
    }
  }
}
