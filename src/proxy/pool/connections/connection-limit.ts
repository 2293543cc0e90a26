/**
 * Keeps the pool's free connections from using up the CONNECTION LIMIT of a role or database. A client cannot borrow
 * those of another thread or pool key, so it would wait or leave its write node although it is within the limit.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../../core/errors.ts'
import type { LimitHolder, Siblings } from '../siblings.ts'

/** The delays between the attempts, in ms. A closed connection counts until its backend has exited. */
const delaysMs = [10, 50, 250, 1_000]

/** Returns whose limit has made a login fail. Only the message tells, and a wrong guess merely costs a connection. */
const holderOf = (thrown: unknown): LimitHolder | undefined => {
  const refusal = thrown instanceof AllwriteError ? thrown.cause : undefined
  if (!(refusal instanceof AllwriteError) || refusal.sqlState !== '53300') return undefined
  return refusal.message.startsWith('too many connections for role') ? 'user' : 'database'
}

/** Opens a connection. If the node refuses it and the pool can close another one, tries again. @throws what `open` throws */
export async function withinConnectionLimit<Connection>(
  siblings: Siblings,
  node: number,
  names: Readonly<Record<LimitHolder, string>>,
  open: () => Promise<Connection>,
): Promise<Connection> {
  let hasClosed = false
  for (const ms of delaysMs) {
    try {
      return await open()
    } catch (thrown) {
      const holder = holderOf(thrown)
      if (holder === undefined) throw thrown
      const closed = await siblings.call('all', 'closeOneOf', node, holder, names[holder]).catch(() => [false])
      hasClosed ||= closed.includes(true)
      if (!hasClosed) throw thrown
    }
    await delay(ms)
  }
  return open()
}
