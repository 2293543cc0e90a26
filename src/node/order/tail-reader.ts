/**
 * Reads the journal's last position for many concurrent callers. Callers that arrive while a request is in flight share
 * the next request, because a response is valid only for callers that arrived before its request was sent.
 *
 * @module
 */
import type { Position } from '../../core/ids.ts'
import { whenAborted } from '../../journal/cancel.ts'
import type { Journal } from '../../journal/contract.ts'

/**
 * Returns the journal's last durable position as of the call.
 * @throws AllwriteError cancelled if `signal` aborts
 */
export type ReadTail = (signal: AbortSignal) => Promise<Position>

export const createTailReader = (journal: Pick<Journal, 'tail'>): ReadTail => {
  let inFlight: Promise<Position> | undefined
  let next: Promise<Position> | undefined

  const ask = (): Promise<Position> => {
    const asked = journal.tail().then(({ last }) => last)
    inFlight = asked
    const over = (): void => {
      if (inFlight === asked) inFlight = undefined
    }
    asked.then(over, over)
    return asked
  }

  const shared = (): Promise<Position> => {
    if (inFlight === undefined) return ask()
    next ??= inFlight
      .catch(() => undefined)
      .then(() => {
        next = undefined
        return ask()
      })
    return next
  }

  return (signal) =>
    new Promise((resolve, reject) => {
      const stop = whenAborted(signal, reject)
      if (stop !== undefined) shared().then(resolve, reject).finally(stop)
    })
}
