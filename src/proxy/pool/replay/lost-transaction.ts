/**
 * Fails a transaction that cannot be replayed, and leaves its session as an error on PostgreSQL would.
 *
 * @module
 */
import type { AllwriteError } from '../../../core/errors.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import { commandComplete, readParse, readyForQuery, Status } from '../../../wire/pgwire/messages.ts'
import { sqlOfFrame } from '../routing/frame-sql.ts'
import { ConnectionLost, type ServerConnection } from '../connections/server-connection.ts'
import { errorFrame, pinnedLostError, restoreStateError, stateLostError } from '../errors.ts'
import { borrowConnection } from '../session/borrow.ts'
import { SessionEnd } from '../session/context.ts'
import { endsRequest, frontend, isRollback, lastTypeOf } from '../session/forward.ts'
import type { PooledSession } from '../session/session.ts'
import { chainPattern, rollbackOrChainPattern, transactionEndPattern } from '../session/transaction-end.ts'
import { summaryOf, type RecordedRequest } from './recording.ts'

/** Ends a session whose locks are not as its client knows them. After a mere error, the client would still rely on them. */
export const locksLost = (): SessionEnd =>
  new SessionEnd(errorFrame(pinnedLostError(['a session-level advisory lock']), 'FATAL'))

/**
 * Aborts the transaction and reports the error. If the client is in an explicit transaction, it is left in a failed
 * one, as after any error.
 * @throws ConnectionLost, NoNode, AllwriteError, SessionEnd
 */
export async function lose(session: PooledSession, error: AllwriteError): Promise<void> {
  const { unit, lastTaken, state, server } = session
  session.context.counts.differed++
  session.comparison = undefined
  if (session.hasChangedLocks) throw locksLost()
  const isReady = server?.lost === false && !server.busy && unit !== undefined && endsRequest(lastTaken)
  const asksForRollback = unit?.frames.some(isRollback) === true && unit.delivered.bytes === 0
  const keepsServer = isReady && !asksForRollback && !session.partOpen && session.hasStateOnServer
  if (!keepsServer) {
    session.dropServer()
    if (state.pins.size > 0) throw new SessionEnd(errorFrame(pinnedLostError(state.pins), 'FATAL'))
  }
  // Prepared statements survive their transaction, whatever its outcome.
  Object.assign(state, session.statementsKnown)
  const inBlock = isInBlockAfterError(session)
  if (unit?.delivered.bytes === 0) forgetPrepared(unit, session)
  const touches = keepsServer ? [...session.touches] : []
  const { hasSavepoint } = session.recording
  session.closeTransaction()
  for (const what of touches) session.touches.add(what)
  // The client asked for a rollback, so its request has succeeded.
  if (asksForRollback) return session.finishWithResponses([commandComplete('ROLLBACK'), readyForQuery(Status.idle)])
  const rollback = keepsServer && server.status !== Status.idle ? rollBack(server) : undefined
  if (keepsServer && !inBlock) {
    // The session's state must be read before the ReadyForQuery.
    session.output.push(errorFrame(error, 'ERROR'))
    session.ended = true
    return rollback
  }
  const status = inBlock ? Status.failed : Status.idle
  if (unit) session.respondWithError(error, status, lastTaken)
  else session.pendingError = error
  if (!inBlock) return
  // Set this before any await. The next connection may be lost too, and later statements must not run outside the
  // transaction block.
  session.status = status
  session.recording.lost = true
  session.recording.hasSavepoint = hasSavepoint
  session.lostError = error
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
function isInBlockAfterError({ conflicts, status, unit, state }: PooledSession): boolean {
  if (conflicts.statusIfReported !== undefined) return conflicts.statusIfReported !== Status.idle
  if (unit === undefined) return status !== Status.idle
  return (status !== Status.idle || unit.hasBegun) && !transactionEndPattern.test(summaryOf(unit, state).onlySql ?? '')
}

/**
 * Handles the first message of a request in the replacement of a lost transaction. Returns true if it has responded with
 * that transaction's error, which the client has not received yet or must receive again.
 */
export function reportLostTransaction(session: PooledSession, frame: ClientFrame): boolean {
  const { pendingError, lostError, recording } = session
  session.pendingError = undefined
  const sql = sqlOfFrame(frame, session.state)
  const ends = transactionEndPattern.test(sql)
  // After an error within a savepoint, AND CHAIN passes on the isolation level, which the replacement does not have.
  if (lostError && recording.hasSavepoint && ends && chainPattern.test(sql))
    session.respondWithError(lostError, Status.failed, lastTypeOf(frame))
  else if (pendingError === undefined || rollbackOrChainPattern.test(sql)) return false
  else {
    if (ends) session.dropServer()
    session.respondWithError(pendingError, ends ? Status.idle : session.status, lastTypeOf(frame))
  }
  return true
}

/** Forgets the statements that an unanswered request prepared, because the client will prepare them again. */
function forgetPrepared({ frames }: RecordedRequest, { state, statementsBefore }: PooledSession): void {
  for (const { type, bytes } of frames) {
    if (type !== frontend.parse) continue
    const name = readParse(bytes).name
    if (statementsBefore?.has(name) !== true) state.statements.delete(name)
  }
}

/** Opens a failed transaction to replace the one that was lost. @throws ConnectionLost, NoNode, AllwriteError */
export async function openFailed(session: PooledSession): Promise<void> {
  if (session.server === undefined) await borrowConnection(session)
  const { server } = session
  if (server === undefined) throw new ConnectionLost()
  const [, failed] = await Promise.all([server.runInternal('BEGIN'), server.runInternal('SELECT 1 / 0')])
  if (failed.status !== Status.failed) throw restoreStateError('Could not open a transaction.')
}
