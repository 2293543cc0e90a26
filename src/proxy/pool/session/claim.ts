/**
 * Claims a connection, so that its node counts it as using the write node (ADR 97). Before that, the previous write node must have
 * no claims left, from any proxy. Transactions on claimed connections therefore all run on one server.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { declinedStates } from '../../../wire/pgwire/placement.ts'
import { requireOpen } from '../connections/connections.ts'
import type { ServerConnection } from '../connections/server-connection.ts'
import type { PooledSession } from './session.ts'

const retryMs = 100
/** After this wait, a machine without a quorum ends the session, so that its client tries another one. In ms. */
const isolatedMsMax = 20_000
/** A shorter borrow timeout does not end the wait for the previous write node. In ms. */
const surrenderMsMin = 30_000

/**
 * Resolves when the connection is claimed, or its node is no longer the write node.
 * @throws ConnectionLost, NoNode; AllwriteError after the borrow timeout; the signal's reason
 */
export async function claimConnection(
  { context, router }: PooledSession,
  server: ServerConnection,
  signal: AbortSignal,
): Promise<void> {
  const { routes, connections, settings } = context
  const borrowMs = settings.ConnectionBorrowTimeout * 1000
  const beganMs = performance.now()
  while (router.needsClaim(server)) {
    let limitMs = Math.max(borrowMs, surrenderMsMin)
    let detail = 'The previous write node has not yet aborted the transactions that may hold locks.'
    if (!routes.writes.isHandingOver(server.database, server.target.node)) {
      const isFinal = !routes.writes.isShared(server.database, server.target.node)
      const { error } = await server.claim()
      if (error === undefined) {
        server.hasClaimed = true
        server.isClaimFinal = isFinal
        return
      }
      if (error.sqlState === declinedStates.notWriteNode) routes.writes.denied(server.database)
      detail = `The last response of n${server.target.node} was: ${error.message}.`
      limitMs = borrowMs
    }
    const waitedMs = performance.now() - beganMs
    if (waitedMs > isolatedMsMax) requireOpen(routes)
    if (waitedMs > limitMs)
      throw new AllwriteError('unavailable', 'timed out waiting for the write node', { sqlState: '53300', detail })
    await connections.nextReport(retryMs, signal)
    signal.throwIfAborted()
  }
}
