/**
 * Keeps the pool's free connections from using up the connection limit of a role, database or node. A client cannot borrow
 * those of another thread, endpoint or pool key, so it would wait although it is within the limit.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../../core/errors.ts'
import type { LimitHolder, LoginNames, Siblings } from '../siblings.ts'

/** The delays between the attempts, in ms. A closed connection counts until its backend has exited. */
export const delaysMs = [10, 50, 250, 1_000]

/** Returns whose limit has made a login fail. Only the message tells, so a translated one counts as the node's. */
export const limitHolderOf = (thrown: unknown): LimitHolder | undefined => {
  const refusal = thrown instanceof AllwriteError ? thrown.cause : undefined
  if (!(refusal instanceof AllwriteError) || refusal.sqlState !== '53300') return undefined
  if (refusal.message.startsWith('too many connections for role')) return 'user'
  return refusal.message.startsWith('too many connections for database') ? 'database' : 'node'
}

/**
 * Opens a connection. If the node refuses it and the pool can close another one, tries again.
 * @param canShare returns true if the open connections can serve the waiting clients instead
 * @throws what `open` throws
 */
export async function withinConnectionLimit<Connection>(
  siblings: Siblings,
  node: number,
  { user, database }: LoginNames,
  open: () => Promise<Connection>,
  canShare: () => boolean,
): Promise<Connection> {
  let hasClosed = false
  for (const ms of delaysMs) {
    try {
      return await open()
    } catch (thrown) {
      const holder = limitHolderOf(thrown)
      if (holder === undefined || canShare()) throw thrown
      const closed = await siblings.call('all', 'closeOneOf', node, holder, { user, database }).catch(() => [false])
      hasClosed ||= closed.includes(true)
      if (!hasClosed) throw thrown
    }
    await delay(ms)
  }
  return open()
}
