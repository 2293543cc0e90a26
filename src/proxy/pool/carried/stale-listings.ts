/**
 * Releases the locks for which the cluster still lists a lost connection, although no client knows that it holds them (ADR 119). The
 * session had just released such a lock, or had just acquired it. While this proxy runs, the nodes would keep the lock for a whole lease.
 *
 * @module
 */
import type { ServerConnection } from '../connections/server-connection.ts'
import type { SessionContext } from '../context.ts'

/** Leaves the nodes to the sessions that wait for a failover, in ms. */
const delayMs = 1_000

/** Call it when a counted connection has closed. */
export function releaseStaleListings(
  connection: ServerConnection,
  context: Pick<SessionContext, 'outcome' | 'siblings' | 'routes'>,
): void {
  const release = async (): Promise<void> => {
    const { borrower, isCarried, isDismissed, terminated, hasLocked, outcome, database, id, target } = connection
    if (borrower || isCarried || terminated || (isDismissed && context.routes.at(target.node, true))) return
    // An outcome exists if a request was running, which may have acquired the connection's first lock.
    if (!hasLocked && outcome === undefined) return
    // The connection must be unable to commit work under the lock.
    if ((await context.outcome(connection)) !== undefined)
      await context.siblings.call('first', 'park', database, 'locks', `${id}=`)
  }
  setTimeout(() => void release().catch(() => undefined), delayMs).unref()
}
