/**
 * Keeps a pinned session with the other sessions of its database, when the write node moves or its node is drained (ADR 97).
 *
 * Contract
 * 1. Between two transactions, the session leaves its connection, and resumes as after a failure (resume.ts).
 * 2. A session with other state stays, until that state is gone or its node ends it.
 *
 * @module
 */
import { noticeResponse } from '../../../wire/pgwire/errors.ts'
import type { ServerConnection } from '../connections/server-connection.ts'
import { claimConnection } from '../session/claim.ts'
import type { Pending, PooledSession } from '../session/session.ts'
import { nextMark } from '../carried/listens.ts'
import { pinsOf } from '../carried/mobility.ts'
import { resumeSession, uninterrupted } from './resume.ts'

/** Call it while a pinned session is outside a transaction. Returns undefined if the session can continue on its connection. */
export function followWriteNode(session: PooledSession, server: ServerConnection): Pending {
  const { router } = session
  if (!session.pinned || (server.isClaimFinal && !server.isLeaving) || session.input.exhausted) return undefined
  if (router.needsClaim(server)) return uninterrupted(session, (signal) => claimConnection(session, server, signal))
  if (!server.isLeaving && !router.followsDatabase) return undefined
  const node = destinationOf(session, server)
  if (node === undefined || node === server.target.node) return undefined
  const { mobility, reasons } = pinsOf(session)
  if (mobility === 'movable') return moveSession(session, server)
  if (!server.isLeaving && !session.isWarnedOfSplit) warnOfSplit(session, reasons)
  return undefined
}

async function moveSession(session: PooledSession, server: ServerConnection): Promise<void> {
  const { listens, cursor } = session.carried
  // A new listener may lack its first mark, and another may have received a notification that the journal lacks.
  if (listens.size > 0 && !cursor.isAtMark) {
    const closed = new AbortController()
    server.onceClosed(() => closed.abort())
    await uninterrupted(session, (limit) => nextMark(session, AbortSignal.any([limit, closed.signal])))
    if (session.killed || session.server !== server || server.lost) return
  }
  session.dropServer()
  await resumeSession(session)
}

const destinationOf = (
  { router, context: { routes } }: PooledSession,
  { target }: ServerConnection,
): number | undefined => router.node ?? routes.takers().find((node) => node !== target.node)

/** This happens if a session resets `allwrite.routing` after it was pinned. */
function warnOfSplit(session: PooledSession, reasons: string): void {
  session.isWarnedOfSplit = true
  session.output.push(
    noticeResponse({
      severity: 'WARNING',
      sqlState: '01000',
      message: 'this session cannot move to the write node, so it does not wait for the locks of other sessions',
      detail: `It is pinned by: ${reasons}.`,
      hint: 'Run DISCARD ALL, or reconnect.',
    }),
  )
}
