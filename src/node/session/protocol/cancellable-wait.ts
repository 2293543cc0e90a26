/**
 * Waits in the agent before a statement is sent. The client sees a running statement and can cancel it, although the
 * server has nothing to cancel yet.
 *
 * @module
 */
import { cancelledError } from '../../../core/errors.ts'
import { errorFrame } from './errors.ts'
import type { SessionHandle } from '../handle.ts'

/** Resolves when the client cancels. */
export const whenCancelled = (session: SessionHandle): Promise<'cancelled'> =>
  new Promise((resolve) => {
    session.onCancel = () => resolve('cancelled')
  })

/**
 * Waits for `waited`, and returns true if the client cancels first. In that case the client has received the error, its
 * transaction has failed, and the caller must send nothing. The awaited operation continues in the background.
 * @throws as Core.exchange
 */
export async function waitOrCancel(session: SessionHandle, waited: Promise<void>): Promise<boolean> {
  const outcome = await Promise.race([waited, whenCancelled(session)]).finally(() => (session.onCancel = undefined))
  if (outcome !== 'cancelled') return false
  session.assertAlive()
  session.out.push(errorFrame(cancelledError()))
  await (session.state === 'wrap' ? session.rollbackImplicit() : session.failClient())
  return true
}
