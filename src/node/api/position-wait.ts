/**
 * The brief wait for a position, after which a request is better served by another node. Reaching a commit that was just
 * acknowledged normally takes a few milliseconds. If the node is applying a large transaction, the wait times out once, and
 * then fails at once until the node has passed that position.
 *
 * @module
 */
import type { Position } from '../../core/ids.ts'
import { timeLimit } from '../../journal/cancel.ts'
import type { NodeApi } from '../contract.ts'

/** The timeout in ms. A longer wait indicates a large transaction or an overloaded node. */
const waitMsMax = 50

/**
 * Creates the wait.
 * @param order provides the node's applied position
 * @param hurry asks the journal to deliver its entries without batching them (journal/file/pacing.ts)
 */
export const createPositionWait = (
  order: { readonly applied: Position; whenApplied(position: Position, signal: AbortSignal): Promise<void> },
  msMax = waitMsMax,
  hurry: (position: Position) => void = () => undefined,
): NodeApi['waitBrieflyFor'] => {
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
