/**
 * Keeps the locks and the PID of a session parked while it moves (ADR 119). The nodes expire them {@link lockLeaseMs} after the last renewal.
 *
 * @module
 */
import { lockLeaseMs } from '../../../core/write-nodes.ts'
import { pinnedLostError } from '../errors.ts'

/** An ordinary move ends long before the first renewal. In ms. */
const renewAfterMs = 2_000
/** Leaves the client time to learn that it has lost its locks. In ms. */
const trustedMs = lockLeaseMs - 2_000

/**
 * Returns a signal that aborts if the lease is about to expire.
 * @param parkedAtMs by `performance.now()`
 * @param park resolves to false if it has failed. It must not reject.
 * @param pins the parked state, for the error
 */
export function renewLease(
  parkedAtMs: number,
  park: () => Promise<boolean>,
  pins: readonly string[],
): { readonly signal: AbortSignal } & Disposable {
  const lapse = new AbortController()
  let isOver = false
  let deadline: NodeJS.Timeout | undefined
  let renewal: NodeJS.Timeout | undefined
  const trustFor = (ms: number): void => {
    clearTimeout(deadline)
    deadline = setTimeout(() => lapse.abort(pinnedLostError(pins)), Math.max(ms, 0))
  }
  const renew = async (): Promise<void> => {
    const isParked = await park()
    if (isOver || lapse.signal.aborted) return
    if (isParked) trustFor(trustedMs)
    renewal = setTimeout(() => void renew(), renewAfterMs)
  }
  const ageMs = performance.now() - parkedAtMs
  trustFor(trustedMs - ageMs)
  renewal = setTimeout(() => void renew(), Math.max(renewAfterMs - ageMs, 0))
  return {
    signal: lapse.signal,
    [Symbol.dispose]() {
      isOver = true
      clearTimeout(deadline)
      clearTimeout(renewal)
    },
  }
}
