/**
 * Completes a request whose transaction has committed, although its connection was lost (ADR 29).
 *
 * @module
 */
import { singleFramesOf } from '../../../login/client-input.ts'
import { responseLostError } from '../../../login/outcome.ts'
import {
  bindComplete,
  closeComplete,
  commandComplete,
  noData,
  parseComplete,
  readParse,
  readTarget,
  Status,
} from '../../../wire/pgwire/messages.ts'
import type { MessageKind } from '../../../wire/pgwire/protocol-state.ts'
import type { ServerConnection } from '../connections/server-connection.ts'
import { errorFrame, partlyCommittedError, procedureLostError } from '../errors.ts'
import { SessionEnd } from '../context.ts'
import { frontend } from '../messages/frames.ts'
import type { PooledSession } from '../session/session.ts'
import { summaryOf, type RecordedRequest } from '../transaction/recording.ts'

/** @param count the connection's number of commits. @throws SessionEnd */
export function reportCommitted(
  session: PooledSession,
  server: ServerConnection,
  request: RecordedRequest,
  count: number,
): void {
  const { transaction } = session
  const { changes } = transaction
  if (changes.has('procedure')) return session.respondWithError(procedureLostError(), Status.idle, request.view)
  const hadCode = changes.has('code')
  const rest = server.announced(count) ?? knownRest(session, server, request)
  if (rest) server.deliver(rest, session)
  // A report that was buffered belongs to an autocommit statement. Not every trigger should end its session (ADR 28).
  if (!hadCode && changes.delete('code')) changes.add('incidental')
  // During a replay, the response must also have reproduced the part that the client has.
  if (rest && transaction.comparison === undefined) return session.finishLost()
  // The status of the session is unknown too.
  if (summaryOf(request, session.state).mayContinueAfterCommit)
    throw new SessionEnd(errorFrame(partlyCommittedError(), 'FATAL'))
  // The report of the transaction's sequence values may have been lost with the response.
  session.state.sequences.forget()
  session.finishLost(responseLostError())
}

const commitResponses: Partial<Record<MessageKind, Buffer>> = {
  parse: parseComplete,
  bind: bindComplete,
  close: closeComplete,
  describe: noData,
  execute: commandComplete('COMMIT'),
  query: commandComplete('COMMIT'),
}

/** Returns the outstanding responses before the ReadyForQuery, if the pool can tell them. */
function knownRest(
  session: PooledSession,
  { exchange }: ServerConnection,
  request: RecordedRequest,
): Buffer | undefined {
  // The connection was lost while the pool read the session's state.
  if (request.isComplete) return Buffer.alloc(0)
  const hasCommitted = request.controlTags.includes('COMMIT')
  // The client has fetched the result of its COMMIT with a Flush.
  if (hasCommitted && request.view.isAnswered && !summaryOf(request, session.state).mayContinueAfterCommit)
    return Buffer.alloc(0)
  if (!isOnlyCommit(request, session)) return undefined
  const outstanding = hasCommitted ? [] : exchange.protocol.outstanding
  if (outstanding.some(({ receiver }) => typeof receiver === 'object')) return undefined
  return Buffer.concat(outstanding.flatMap(({ kind }) => commitResponses[kind] ?? []))
}

/** Returns true for a complete request that concerns only a COMMIT. */
export function isOnlyCommit(request: RecordedRequest, { state }: PooledSession): boolean {
  const { only, onlySql } = summaryOf(request, state)
  const frames = request.frames.flatMap(singleFramesOf)
  const executes = frames.findIndex(({ type }) => type === frontend.execute || type === frontend.query)
  if (only !== 'commit' || !request.view.awaitsReady || executes < 0) return false
  return frames.every(({ type, bytes }, at) => {
    if (at > executes) return type === frontend.sync || type === frontend.flush
    if (type === frontend.parse) return readParse(bytes).sql.toString('latin1') === onlySql
    // Describing a statement, unlike a portal, would also need a ParameterDescription.
    return type !== frontend.describe || readTarget(bytes).kind === 'P'
  })
}
