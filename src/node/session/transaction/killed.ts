/**
 * Tells an operator's termination of one backend from a shutdown of its server. The backend reports the same error for both, but only
 * after a shutdown may its transaction run again.
 *
 * @module
 */
import { parseErrorFields } from '../../../wire/pgwire/errors.ts'
import type { Core } from '../core/core.ts'

/** Returns true if the backend has exited on a SIGTERM that came from neither the agent nor the postmaster. Never rejects. */
export async function wasKilled({ fatal, endedFor, bruteForce, options }: Core): Promise<boolean> {
  if (options.status?.isTerminated) return true
  if (fatal === undefined || endedFor || bruteForce.killedFor || options.status?.isEvicted) return false
  const { sqlState, routine } = parseErrorFields(fatal.subarray(5))
  if (sqlState !== '57P01' || routine !== 'ProcessInterrupts') return false
  return (await options.isServerReady?.().catch(() => false)) ?? false
}
