/**
 * Fails a transaction that cannot be replayed, and leaves its session as an error on PostgreSQL would.
 *
 * @module
 */
import type { AllwriteError } from '../../../core/errors.ts'
import { singleFramesOf, type ClientFrame } from '../../../login/client-input.ts'
import { parameterStatus } from '../../../wire/pgwire/login-messages.ts'
import {
  bindComplete,
  closeComplete,
  commandComplete,
  frame as frameOf,
  noData,
  parseComplete,
  readParse,
  readTarget,
  Status,
} from '../../../wire/pgwire/messages.ts'
import { sqlOfFrame } from '../state/frame-sql.ts'
import { ConnectionLost, type ServerConnection } from '../connections/server-connection.ts'
import { errorFrame, pinnedLostError, readyFrame, restoreStateError, stateLostError } from '../errors.ts'
import { lockPin } from '../carried/mobility.ts'
import { reconnect, requireMovable } from '../move/resume.ts'
import { SessionEnd } from '../context.ts'
import { ClientView } from '../messages/client-view.ts'
import { encodingName } from '../messages/encoding.ts'
import { frontend } from '../messages/frames.ts'
import type { PooledSession } from '../session/session.ts'
import { commandsOf, isCleanUpSql } from '../statements/parse-tree.ts'
import { SqlResolver } from '../statements/sql-resolver.ts'
import { keyOf, sqlOf, type Statement } from '../statements/statements.ts'
import { endsTransaction } from '../transaction/request-summary.ts'
import { summaryOf, type RecordedRequest } from '../transaction/recording.ts'
import { Refusal } from '../session/refusal.ts'

/**
 * Aborts the transaction and reports the error. If the client is in an explicit transaction, it is left in a failed
 * one, as after any error.
 * @throws ConnectionLost, NoNode, AllwriteError, SessionEnd
 */
export async function lose(session: PooledSession, error: AllwriteError): Promise<void> {
  const { state, server } = session
  const { request: unfinished, beganAt } = session.transaction
  const isPostponed = unfinished !== undefined && error.code === 'conflict' && postponeRollback(session, unfinished)
  const request = isPostponed || unfinished?.view.isAnswered ? undefined : unfinished
  const knownStatus = session.status === Status.failed ? Status.failed : Status.open
  session.context.counts.differed++
  session.transaction.comparison = undefined
  // After an error, the client would not know which of the request's locks it has.
  if (request && session.transaction.hasChangedLocks && session.transaction.lockChangeRequest === request)
    throw new SessionEnd(errorFrame(pinnedLostError([lockPin]), 'FATAL'))
  const isReady =
    server?.lost === false && !server.busy && request !== undefined && server.exchange.protocol.phase === 'ready'
  const rollbackResponse = request && restOfRollback(session, request)
  const keepsServer = isReady && !rollbackResponse && !session.partOpen && session.hasStateOnServer
  if (!keepsServer) {
    session.dropServer()
    if (session.setAside === undefined) requireMovable(session)
  }
  state.statements.endTransaction()
  for (const [name, value] of session.transaction.parametersBefore ?? [])
    session.onAsynchronous(parameterStatus(name, value))
  const inBlock = isPostponed || isInBlockAfterError(session)
  const changes = keepsServer ? [...session.transaction.changes] : []
  const { mayKeepModes } = session.transaction
  session.closeTransaction()
  session.transaction.beganAt = beganAt
  for (const what of changes) session.transaction.changes.add(what)
  // The client asked for a rollback, so its request has succeeded.
  if (rollbackResponse) {
    if (request.view.isReplacingUnnamed) state.statements.dropUnnamed()
    session.output.push(rollbackResponse)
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
  const mayMissError = inBlock && request !== undefined && awaitsOnlyCleanUp(request, session)
  if (request) session.respondWithError(error, status, request.view)
  if (request === undefined) session.transaction.pendingError = { error, status: inBlock ? knownStatus : status }
  else if (mayMissError) session.transaction.pendingError = { error, status }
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

/** If a request only runs a ROLLBACK, returns its outstanding responses before the ReadyForQuery, provided that they are known. */
function restOfRollback({ state }: PooledSession, request: RecordedRequest): Buffer | undefined {
  const { view } = request
  const { ends, mayHaveSeveral } = summaryOf(request, state)
  if (view.hasError || view.hasResult || ends.get(0) !== 'rollback' || mayHaveSeveral) return undefined
  const [outstanding, tag] = [view.outstanding.join(), commandComplete('ROLLBACK')]
  if (outstanding === 'bind,execute,sync') return Buffer.concat([bindComplete, tag])
  return outstanding === 'query' || outstanding === 'execute,sync' ? tag : undefined
}

/** If any other request with only a ROLLBACK has no response yet, returns it to the input. It then ends the transaction's replacement. */
function postponeRollback(session: PooledSession, request: RecordedRequest): boolean {
  const { input, poolKey, state, status } = session
  const { frames, delivered } = request
  if (status === Status.idle || delivered.bytes > 0 || frames.length === 0) return false
  if (summaryOf(request, state).only !== 'rollback' || restOfRollback(session, request)) return false
  for (const frame of frames.toReversed()) {
    poolKey.traffic.received -= frame.bytes.length
    input.putBack(frame)
  }
  return true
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
  const { conflicts, request } = transaction
  if (conflicts.statusIfReported !== undefined) return conflicts.statusIfReported !== Status.idle
  if (request === undefined) return status !== Status.idle
  const { view, controlTags, lastControlAt } = request
  const { ends, only } = summaryOf(request, state)
  // A COMMIT that fails ends its block. Drivers cannot tell whether its Parse, Bind or Execute has received the pool's error.
  if (ends.get(view.completed)?.startsWith('commit') && !view.hasFailedBetweenStatements) return false
  if (only === 'rollback' && ends.has(view.completed) && !view.hasError) return false
  if (controlTags.length === 0) return status !== Status.idle
  // The tags do not show AND CHAIN or TO SAVEPOINT.
  const last = ends.get(lastControlAt)
  return last !== 'commit' && last !== 'rollback'
}

/** After a Flush, a request's earlier statements may be complete, so that only the Close of their portal remains. */
function awaitsOnlyCleanUp({ frames, view }: RecordedRequest, session: PooledSession): boolean {
  const onlyCloses = !view.hasError && view.outstanding.every((kind) => kind === 'close' || kind === 'sync')
  return onlyCloses || (frames.length > 0 && isCleanUp(frames, session))
}

/** Returns true for messages that drivers send on their own, and whose error they may ignore. */
function isCleanUp(frames: readonly ClientFrame[], { state }: PooledSession): boolean {
  const resolver = new SqlResolver()
  return frames.flatMap(singleFramesOf).every((frame) => {
    const sql = resolver.next(frame, state.statements)
    return (
      sql !== undefined && (isCleanUpSql(sql) || (frame.type === frontend.parse && endsTransaction(commandsOf(sql)[0])))
    )
  })
}

/**
 * Handles the first message of a request after a lost transaction, whose error the application has not seen yet or must
 * see again. Returns false if the message must go to the server. @throws SessionEnd
 */
export function reportLostTransaction(session: PooledSession, frame: ClientFrame): boolean | Promise<void> {
  const { transaction, server } = session
  const { pendingError, lostError } = transaction
  if (pendingError && lostError && answerWithoutError(session, frame, pendingError.status)) return true
  const [command] = commandsOf(sqlOfFrame(frame, session.state))
  if (command === 'rollback') return false
  // If only a driver's clean-up has failed, a COMMIT must fail too. Its tag ROLLBACK would look like a success.
  transaction.pendingError =
    pendingError && isCleanUp([frame], session) ? { error: pendingError.error, status: session.status } : undefined
  // AND CHAIN would pass on the modes of the replacement.
  const error = pendingError?.error ?? (transaction.mayKeepModes && command?.endsWith('chain') ? lostError : undefined)
  if (error === undefined) return false
  const view = new ClientView().sent(frame)
  const ends = pendingError !== undefined && frame.type !== frontend.parse && command?.startsWith('commit') === true
  if (ends && server && session.hasStateOnServer) return rollBack(server).then(() => endWithError(session, error, view))
  if (ends) session.dropServer()
  session.respondWithError(error, ends ? Status.idle : session.status, view)
  return true
}

const noParameters = Buffer.alloc(2)

const isPlainEnd = (statement: Statement): boolean => {
  const [command, ...others] = commandsOf(sqlOf(statement))
  const types = statement.body.subarray(statement.body.indexOf(0) + 1)
  return endsTransaction(command) && others.length === 0 && types.equals(noParameters)
}

/**
 * Answers the messages that never fail in a transaction block: Close, Sync, and those that prepare a COMMIT or ROLLBACK.
 * Returns false for other messages.
 */
function answerWithoutError(session: PooledSession, { type, bytes }: ClientFrame, status: number): boolean {
  const { output, state, reportedParameters } = session
  const { statements } = state
  const target = type === frontend.close || type === frontend.describe ? readTarget(bytes) : undefined
  const replace = (name: string, statement: Statement | undefined): void => {
    // The backend's copy, if it has one, is closed before the next request.
    statements.backend = undefined
    statements.set(keyOf(name), statement)
  }
  if (type === frontend.sync) output.push(readyFrame(status))
  else if (type === frontend.close) {
    if (target?.kind === 'S') replace(target.name, undefined)
    output.push(closeComplete)
  } else if (type === frontend.parse) {
    const { name } = readParse(bytes)
    const statement: Statement = {
      body: Buffer.from(bytes.subarray(bytes.indexOf(0, 5) + 1)),
      encoding: reportedParameters.get(encodingName),
      tenure: { hasDefaultSettings: false },
      description: undefined,
    }
    if (!isPlainEnd(statement) || (name !== '' && statements.get(name))) return false
    replace(name, statement)
    output.push(parseComplete)
  } else {
    const statement = target?.kind === 'S' ? statements.get(target.name) : undefined
    if (statement === undefined || !isPlainEnd(statement)) return false
    output.push(Buffer.concat([frameOf('t', noParameters), noData]))
  }
  return true
}

/** Opens a failed transaction to replace the one that was lost. @throws ConnectionLost, NoNode, AllwriteError */
export async function openFailed(session: PooledSession): Promise<void> {
  if (session.server === undefined) await reconnect(session)
  const { server } = session
  if (server === undefined) throw new ConnectionLost()
  const [, failed] = await Promise.all([server.runInternal('BEGIN'), server.runInternal('SELECT 1 / 0')])
  if (failed.status !== Status.failed) throw restoreStateError('Could not open a transaction.')
}
