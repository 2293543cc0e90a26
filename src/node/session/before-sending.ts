/**
 * Waits of the agent in front of a statement. For the client its statement runs, and a cancel ends it; the server has nothing to cancel yet.
 *
 * @module
 */
import { cancelledError } from '../../core/errors.ts'
import { errorFrame } from './answers.ts'
import type { Core } from './core.ts'

/** Resolves when the client cancels. */
export const cancelOf = (core: Core): Promise<'cancelled'> =>
  new Promise((resolve) => {
    core.onCancel = () => resolve('cancelled')
  })

/**
 * True: the client has cancelled first. It is told so, its transaction has failed, and nothing may be sent. What was waited for goes on by itself.
 * @throws as Core.exchange
 */
export async function cancelledBefore(core: Core, waited: Promise<void>): Promise<boolean> {
  const outcome = await Promise.race([waited, cancelOf(core)]).finally(() => (core.onCancel = undefined))
  if (outcome !== 'cancelled') return false
  core.assertWanted()
  core.out.push(errorFrame(cancelledError()))
  await (core.state === 'wrap' ? core.rollbackWrap() : core.failClient())
  return true
}
