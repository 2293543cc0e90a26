/**
 * Closes a session's connection to a node that the pool is leaving (ADR 29).
 *
 * The node may still be running, and may commit the current request at any time until the connection is fenced. If the
 * pool closed the connection first, it would lose the response to that request. It therefore fences first.
 *
 * @module
 */
import { committedResponseMsMax } from '../../../login/outcome.ts'
import type { ServerConnection } from '../connections/server-connection.ts'
import type { PooledSession } from '../session/session.ts'
import { isOnlyCommit } from './committed.ts'
import { Status } from '../../../wire/pgwire/messages.ts'

/** If the node is running, the end of the backend would give its locks to a waiter. The session closes it once they are parked. */
function close({ server: own, carried }: PooledSession, server: ServerConnection): void {
  if (own === server && carried.locks.possible.length > 0) server.detach()
  else server.destroy()
}

/** Closes the connection as soon as no response can be lost. The session then recovers as from any lost connection. */
export async function abandonConnection(session: PooledSession, server: ServerConnection): Promise<void> {
  const { request } = session.transaction
  if ((server.hasStalled && session.status === Status.open) || session.transaction.lockRequest)
    session.transaction.endLockRecovery ??= session.context.lockRecovery.begin(server.database)
  // If the node recovers, its waiters must find the session's locks parked.
  if (session.idle && session.server === server && session.canLeaveServer) {
    session.dropServer()
    return session.wake()
  }
  if (request === undefined || session.transaction.ended || !session.canLeaveServer || !server.busy)
    return close(session, server)
  // The pool can build the response to a COMMIT itself, so waiting for it would only delay the failover.
  if (isOnlyCommit(request, session)) return close(session, server)
  // If the session continued now, it could create state that cannot be moved to another node.
  server.setFencing(true)
  const count = await session.context.outcome(server)
  const hasCommitted = count !== undefined && count > session.transaction.countedBefore
  if (!hasCommitted || server.announced(count)) return close(session, server)
  // If the response arrives, the session releases the connection, and the pool closes it.
  server.setFencing(false)
  setTimeout(() => close(session, server), committedResponseMsMax).unref()
}
