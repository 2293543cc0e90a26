/**
 * Fails a transaction that cannot be replayed, and leaves its session as an error on PostgreSQL would.
 *
 * @module
 */
import type { AllwriteError } from '../../../core/errors.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import { commandComplete, Status } from '../../../wire/pgwire/messages.ts'
import { sqlOfFrame } from '../routing/frame-sql.ts'
import { ConnectionLost, type ServerConnection } from '../connections/server-connection.ts'
import { errorFrame, pinnedLostError, restoreStateError, stateLostError } from '../errors.ts'
import { borrowConnection } from '../session/borrow.ts'
import { SessionEnd } from '../session/context.ts'
import { ClientView } from '../session/client-view.ts'
import { frontend } from '../session/frames.ts'
import type { PooledSession } from '../session/session.ts'
import { commandsOf } from '../statements/parse-tree.ts'
import { endsTransaction } from './request-summary.ts'
import { summaryOf } from './recording.ts'

/** Ends a session whose locks are not as its client knows them. After a mere error, the client would still rely on them. */
export const locksLost = (): SessionEnd =>
  new SessionEnd(errorFrame(pinnedLostError(['a session-level advisory lock']), 'FATAL'))

/**
 * Aborts the transaction and reports the error. If the client is in an explicit transaction, it is left in a failed
 * one, as after any error.
 * @throws ConnectionLost, NoNode, AllwriteError, SessionEnd
 */
export async function lose(session: PooledSession, error: AllwriteError): Promise<void> {
  const { state, server } = session
  const { request, beganAt } = session.transaction
  session.context.counts.differed++
  session.transaction.comparison = undefined
  if (session.transaction.hasChangedLocks) throw locksLost()
  const isReady =
    server?.lost === false && !server.busy && request !== undefined && server.exchange.protocol.phase === 'ready'
  const asksForRollback =
    request?.frames[0]?.type === frontend.query &&
    request.delivered.bytes === 0 &&
    summaryOf(request, state).only === 'rollback'
  const keepsServer = isReady && !asksForRollback && !session.partOpen && session.hasStateOnServer
  if (!keepsServer) {
    session.dropServer()
    if (state.pins.size > 0) throw new SessionEnd(errorFrame(pinnedLostError(state.pins), 'FATAL'))
  }
  state.statements.endTransaction()
  const inBlock = isInBlockAfterError(session)
  const changes = keepsServer ? [...session.transaction.changes] : []
  const { hasSavepoint } = session.transaction.recording
  session.closeTransaction()
  session.transaction.beganAt = beganAt
  for (const what of changes) session.transaction.changes.add(what)
  // The client asked for a rollback, so its request has succeeded.
  if (asksForRollback) {
    session.output.push(commandComplete('ROLLBACK'))
    return session.finishLost()
  }
  const rollback = keepsServer && server.status !== Status.idle ? rollBack(server) : undefined
  if (keepsServer && !inBlock) {
    // The session's state must be read before the ReadyForQuery.
    session.sendError(error, request.view)
    session.dropping = !request.view.awaitsReady
    session.transaction.ended = true
    return rollback
  }
  const status = inBlock ? Status.failed : Status.idle
  if (request) session.respondWithError(error, status, request.view)
  else session.transaction.pendingError = error
  if (!inBlock) return
  // Set this before any await. The next connection may be lost too, and later statements must not run outside the
  // transaction block.
  session.status = status
  session.transaction.recording.lost = true
  session.transaction.recording.hasSavepoint = hasSavepoint
  session.transaction.lostError = error
  await rollback
  await openFailed(session)
}

/** @throws SessionEnd if the transaction remains open, for example after a cancel, or if the connection is lost */
async function rollBack(server: ServerConnection): Promise<void> {
  const answer = await server.runInternal('ROLLBACK').catch(() => undefined)
  if (answer?.status !== Status.idle)
    throw new SessionEnd(errorFrame(stateLostError('its transaction could not be rolled back'), 'FATAL'))
}

/** Returns true if an error in the running request leaves the client in a failed transaction block. */
function isInBlockAfterError({ transaction: { conflicts, request }, status, state }: PooledSession): boolean {
  if (conflicts.statusIfReported !== undefined) return conflicts.statusIfReported !== Status.idle
  if (request === undefined) return status !== Status.idle
  return (status !== Status.idle || request.hasBegun) && !endsTransaction(summaryOf(request, state).only)
}

/**
 * Handles the first message of a request in the replacement of a lost transaction. Returns true if it has responded with
 * that transaction's error, which the client has not received yet or must receive again.
 */
export function reportLostTransaction(session: PooledSession, frame: ClientFrame): boolean {
  const { pendingError, lostError, recording } = session.transaction
  session.transaction.pendingError = undefined
  const [command] = commandsOf(sqlOfFrame(frame, session.state))
  const ends = endsTransaction(command)
  // After an error within a savepoint, AND CHAIN passes on the isolation level, which the replacement does not have.
  if (lostError && recording.hasSavepoint && command?.endsWith('chain'))
    session.respondWithError(lostError, Status.failed, new ClientView().sent(frame))
  else if (pendingError === undefined || command?.startsWith('rollback')) return false
  else {
    if (ends) session.dropServer()
    session.respondWithError(pendingError, ends ? Status.idle : session.status, new ClientView().sent(frame))
  }
  return true
}

/** Opens a failed transaction to replace the one that was lost. @throws ConnectionLost, NoNode, AllwriteError */
export async function openFailed(session: PooledSession): Promise<void> {
  if (session.server === undefined) await borrowConnection(session)
  const { server } = session
  if (server === undefined) throw new ConnectionLost()
  const [, failed] = await Promise.all([server.runInternal('BEGIN'), server.runInternal('SELECT 1 / 0')])
  if (failed.status !== Status.failed) throw restoreStateError('Could not open a transaction.')
}
