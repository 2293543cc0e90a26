/**
 * A retention pin, which keeps the journal from trimming entries that a joiner will read. It lasts from before the copy
 * begins until the node reports its own position. It never advances, because a large transaction that is open may need
 * entries of any age (order/chunk-tracker.ts).
 *
 * If the journal reaches its size limit, it trims anyway. The copy is then too old, and a new one is made.
 *
 * @module
 */
import { position as toPosition, type NodeId } from '../../core/ids.ts'
import type { Journal } from '../../journal/contract.ts'

/** The interval between reports to the journal, in ms. The journal drops a node that is silent for 10 s. */
const reportMs = 1_000

export interface RetentionPin extends Disposable {
  /** Pins every entry that the journal currently holds. Resolves when the pin is in effect. */
  begin(signal: AbortSignal): Promise<void>
}

export const createRetentionPin = (journal: Journal, node: NodeId): RetentionPin => {
  let safe = toPosition(0)
  let timer: NodeJS.Timeout | undefined
  const report = (): void => journal.report(node, safe)
  return {
    async begin(signal) {
      safe = toPosition(Math.max(0, (await journal.tail(signal)).first - 1))
      report()
      timer ??= setInterval(report, reportMs)
      // The journal responds in order, so this confirms that it has received the report.
      await journal.tail(signal)
    },
    [Symbol.dispose]: () => clearInterval(timer),
  }
}
