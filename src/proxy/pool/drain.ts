/**
 * Ends the sessions of a proxy that is stopping.
 *
 * @module
 */
import { terminatedError } from './errors.ts'
import type { PooledSession } from './session/session.ts'

/** See `Member.endSessions`. */
export async function endSessions(sessions: readonly PooledSession[], which: 'idle' | 'all'): Promise<number> {
  const end = async (session: PooledSession): Promise<void> => {
    // A node ignores a cancel request that arrives after its connection has closed. The statement would then keep its locks.
    if (!session.silent) await session.cancel()
    session.kill(terminatedError())
  }
  await Promise.all(sessions.filter(({ idle, silent }) => which === 'all' || (idle && silent)).map(end))
  return sessions.length
}
