/**
 * A node acknowledges a commit only once the write node will show it (ADR 111). If the pool acknowledges one in place of a lost node,
 * it has the same duty.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { responseLostError } from '../../../login/outcome.ts'
import { PlacementFlag } from '../../../wire/pgwire/placement.ts'
import { NoNodeError } from '../connections/connections.ts'
import { ConnectionLost } from '../connections/server-connection.ts'
import { errorFrame } from '../errors.ts'
import { SessionEnd } from '../context.ts'
import type { PooledSession } from '../session/session.ts'

const retryMs = 100
/** A cancel cannot undo the commit, so it does not end the wait. */
const never = new AbortController().signal

/** Returns false if the write node has failed or not caught up. */
async function catchUp({ context: { connections, routes }, poolKey }: PooledSession): Promise<boolean> {
  const assigned = () => routes.writeNode(poolKey.database)
  const request = {
    poolKey,
    currentNode: undefined,
    isDisplaced: true,
    isMoving: true,
    assigned,
    chosen: () => undefined,
  }
  const server = await connections.borrow(request, never)
  try {
    server.place(PlacementFlag.latest, 0)
    // The alias keeps it apart from clients' queries in pg_stat_statements.
    return (await server.runInternal('SELECT 1 FROM (SELECT) AS allwrite_catch_up')).error === undefined
  } finally {
    connections.release(server)
  }
}

/** Resolves when the database's write node has applied all commits. @throws SessionEnd after the borrow timeout */
export async function showOnWriteNode(session: PooledSession): Promise<void> {
  const { connections, routes, settings } = session.context
  if (!routes.hasWriteNodes) return
  const giveUpMs = performance.now() + settings.ConnectionBorrowTimeout * 1000
  do {
    try {
      if (await catchUp(session)) return
    } catch (thrown) {
      if (thrown instanceof AllwriteError || thrown instanceof NoNodeError) break
      if (!(thrown instanceof ConnectionLost)) throw thrown
    }
    await connections.nextReport(retryMs, never)
  } while (performance.now() < giveUpMs && !session.killed)
  throw new SessionEnd(errorFrame(responseLostError(), 'FATAL'))
}
