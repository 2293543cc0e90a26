/**
 * Fails a transaction that cannot be replayed, and leaves its session as an error on PostgreSQL would.
 *
 * @module
 */
import type { AllwriteError } from '../../../core/errors.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import { parameterStatus } from '../../../wire/pgwire/login-messages.ts'
import { closeComplete, commandComplete, readTarget, Status } from '../../../wire/pgwire/messages.ts'
import { sqlOfFrame } from '../routing/frame-sql.ts'
import { ConnectionLost, type ServerConnection } from '../connections/server-connection.ts'
import { errorFrame, pinnedLostError, readyFrame, restoreStateError, stateLostError } from '../errors.ts'
import { borrowConnection } from '../session/borrow.ts'
import { SessionEnd } from '../session/context.ts'
import { ClientView } from '../session/client-view.ts'
import { frontend } from '../session/frames.ts'
import type { PooledSession } from '../session/session.ts'
import { commandsOf, isCleanUpSql } from '../statements/parse-tree.ts'
import { keyOf } from '../statements/statements.ts'
import { endsTransaction } from './request-summary.ts'
import { summaryOf } from './recording.ts'
import { Refusal } from '../session/refusal.ts'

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
  const { request: unfinished, beganAt } = session.transaction
  const request = unfinished?.view.isAnswered ? undefined : unfinished
  const knownStatus = session.status === Status.failed ? Status.failed : Status.open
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
  for (const [name, value] of session.transaction.parametersBefore ?? [])
    session.onAsynchronous(parameterStatus(name, value))
  const inBlock = isInBlockAfterError(session)
  const changes = keepsServer ? [...session.transaction.changes] : []
  const { mayKeepModes } = session.transaction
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
    endWithError(session, error, request.view)
    return rollback
  }
  const status = inBlock ? Status.failed : Status.idle
  if (request && !inBlock && error.code !== 'conflict')
    session.refusal ??= new Refusal(error).add(request.frames, state)
  if (request) session.respondWithError(error, status, request.view)
  if (request === undefined) session.transaction.pendingError = { error, status: inBlock ? knownStatus : status }
  else if (inBlock && request.frames.length > 0 && request.frames.every((frame) => isCleanUp(frame, session)))
    session.transaction.pendingError = { error, status }
  // Set this before any await. The next connection may be lost too, and later statements must not run outside the
  // transaction block.
  session.status = status
  if (!inBlock) return
  session.transaction.recording.lost = true
  session.transaction.mayKeepModes = mayKeepModes
  session.transaction.lostError = error
  await rollback
  await openFailed(session)
}

/** Sends the error of a transaction that is rolled back. The ReadyForQuery follows once the session's state has been read. */
function endWithError(session: PooledSession, error: AllwriteError, view: ClientView): void {
  session.sendError(error, view)
  session.dropping = !view.awaitsReady
  session.transaction.ended = true
}

/** @throws SessionEnd if the transaction remains open, for example after a cancel, or if the connection is lost */
async function rollBack(server: ServerConnection): Promise<void> {
  const answer = await server.runInternal('ROLLBACK').catch(() => undefined)
  if (answer?.status !== Status.idle)
    throw new SessionEnd(errorFrame(stateLostError('its transaction could not be rolled back'), 'FATAL'))
}

/** Returns true if an error in the running request leaves the client in a failed transaction block. */
function isInBlockAfterError({ transaction, status, state }: PooledSession): boolean {
  const { conflicts, request, recording } = transaction
  if (conflicts.statusIfReported !== undefined) return conflicts.statusIfReported !== Status.idle
  if (request === undefined) return status !== Status.idle
  const { only, mayChain } = summaryOf(request, state)
  const last = request.controlTags.at(-1)
  if (last === undefined) return status !== Status.idle && (only === 'rollback and chain' || !endsTransaction(only))
  // ROLLBACK TO SAVEPOINT has the same tag as ROLLBACK.
  return last === 'BEGIN' || mayChain || (last === 'ROLLBACK' && recording.hasSavepoint && only !== 'rollback')
}

/** Returns true for a message that drivers send on their own, and whose error they may ignore. */
const isCleanUp = (frame: ClientFrame, { state }: PooledSession): boolean =>
  frame.type === frontend.query || frame.type === frontend.parse
    ? isCleanUpSql(sqlOfFrame(frame, state))
    : frame.type === frontend.close || frame.type === frontend.sync || frame.type === frontend.flush

/**
 * Handles the first message of a request after a lost transaction, whose error the application has not seen yet or must
 * see again. Returns false if the message must go to the server. @throws SessionEnd
 */
export function reportLostTransaction(session: PooledSession, frame: ClientFrame): boolean | Promise<void> {
  const { transaction, server } = session
  const { pendingError, lostError } = transaction
  if (pendingError && lostError && answerWithoutError(session, frame, pendingError.status)) return true
  const [command] = commandsOf(sqlOfFrame(frame, session.state))
  // If only a driver's clean-up has failed, a COMMIT must fail too. Its tag ROLLBACK would look like a success.
  transaction.pendingError =
    pendingError && isCleanUp(frame, session) ? { error: pendingError.error, status: session.status } : undefined
  // AND CHAIN would pass on the modes of the replacement.
  const error = pendingError?.error ?? (transaction.mayKeepModes && command?.endsWith('chain') ? lostError : undefined)
  if (error === undefined || command === 'rollback') return false
  const view = new ClientView().sent(frame)
  const ends = pendingError !== undefined && command?.startsWith('commit') === true
  if (ends && server && session.hasStateOnServer) return rollBack(server).then(() => endWithError(session, error, view))
  if (ends) session.dropServer()
  session.respondWithError(error, ends ? Status.idle : session.status, view)
  return true
}

/** Answers Close and Sync, which never fail in a transaction block. Returns false for other messages. */
function answerWithoutError({ output, state }: PooledSession, { type, bytes }: ClientFrame, status: number): boolean {
  if (type !== frontend.close && type !== frontend.sync) return false
  const target = type === frontend.close ? readTarget(bytes) : undefined
  if (target?.kind === 'S') {
    // The backend's copy, if it has one, is closed before the next request.
    state.statements.backend = undefined
    state.statements.set(keyOf(target.name), undefined)
  }
  output.push(target ? closeComplete : readyFrame(status))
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
