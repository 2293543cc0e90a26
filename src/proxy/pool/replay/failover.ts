/**
 * Recovers a session whose server connection was lost (ADR 29).
 *
 * Contract
 * 1. The pool never guesses whether a transaction committed; it asks the cluster. That query also fences the lost
 *    connection so that it can commit nothing more. An uncommitted transaction is therefore safe to replay.
 * 2. A transaction continues on another node only if the replay reproduces, byte for byte, the responses that its
 *    client has received. Otherwise it fails with 40001.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../../core/errors.ts'
import { responseLostError } from '../../../login/outcome.ts'
import { parseErrorFields } from '../../../wire/pgwire/errors.ts'
import { backendType, typeByte } from '../../../wire/pgwire/frames.ts'
import {
  bindComplete,
  commandComplete,
  noData,
  parseComplete,
  readBind,
  readParameter,
  readParse,
  readQuery,
  readyForQuery,
  Status,
} from '../../../wire/pgwire/messages.ts'
import { sequenceValuesName } from '../../../wire/pgwire/login-messages.ts'
import { framesOf } from '../connections/responses.ts'
import { commitPattern } from '../session/transaction-end.ts'
import { borrowConnection, whileWaiting } from '../session/borrow.ts'
import { sqlOfFrame } from '../routing/frame-sql.ts'
import { singleFramesOf, type ClientFrame } from '../../../login/client-input.ts'
import { endsRequest, frontend, isCopy } from '../session/forward.ts'
import { ReplayComparison, summaryOf, type NoReplayReason, type RecordedRequest } from './recording.ts'
import { locksLost, lose, openFailed } from './lost-transaction.ts'
import { Restorer } from './restorer.ts'
import { restoreSequenceValues } from '../session/restore-state.ts'
import { ConnectionLost, sessionChangeParameter, type ServerConnection } from '../connections/server-connection.ts'
import { SessionEnd } from '../session/context.ts'
import type { PooledSession } from '../session/session.ts'
import {
  committedDifferentlyError,
  errorFrame,
  isStatementError,
  nodeLostError,
  partlyCommittedError,
  pinnedLostError,
  procedureLostError,
  stateLostError,
  unknownOutcomeError,
} from '../errors.ts'

/** A transaction that loses more connections than this fails. */
const lossesMax = 5
/**
 * The same limit for one request. A statement that is running at every loss may be crashing one server after another by
 * exhausting its memory.
 */
const lossesOfUnitMax = 1

const differsError = (): AllwriteError =>
  new AllwriteError('conflict', 'could not continue the transaction on another node', {
    detail: 'The connection to its node was lost, and its statements returned different results when replayed.',
    hint: 'Retry the transaction.',
  })

const reroutedError = (): AllwriteError =>
  new AllwriteError('conflict', 'could not continue the transaction on another node', {
    detail: 'A statement needs the write node, and the earlier ones returned different results there.',
    hint: 'Retry the transaction, or run it with the default of allwrite.reads.',
  })

const noReplayDetails: Readonly<Record<NoReplayReason | 'size', string>> = {
  size: 'the transaction is too large for the pool to replay',
  'external call': 'a replay would repeat a call to an external service',
  commit: 'a replay would repeat the commit of the previous transaction',
  cancel: 'a replay would repeat a cancelled statement',
  'failed request': 'a replay could commit a request that has failed',
  'advisory lock': 'a replay would repeat a change to a session-level advisory lock',
  'failed copy': 'a replay would lack the data of a COPY that has failed',
}

const notReplayableError = (reason: NoReplayReason | undefined): AllwriteError =>
  new AllwriteError('conflict', 'could not continue the transaction on another node', {
    detail: `The connection to its node was lost, and ${noReplayDetails[reason ?? 'size']}.`,
    hint:
      reason === 'external call' ? 'Retry the transaction if the call is safe to repeat.' : 'Retry the transaction.',
  })

const suspectError = (): AllwriteError =>
  new AllwriteError('unavailable', 'lost connection to several nodes in a row during the transaction', {
    sqlState: '57P02',
    detail: 'The transaction is not replayed again because it may have caused the failures.',
    hint: "Check the servers' logs before retrying the transaction.",
  })

/**
 * Returns true if the server ended the session for a reason that the client must see. Otherwise the node or backend has
 * failed.
 */
const isOwnReason = (fatal: Buffer | undefined): boolean =>
  fatal !== undefined && !/^(?:57P0[123]|08(?!P01)|53)/.test(parseErrorFields(fatal.subarray(5)).sqlState)

const isTermination = (fatal: Buffer | undefined): boolean =>
  fatal !== undefined && parseErrorFields(fatal.subarray(5)).routine === 'ProcessInterrupts'

/** @throws SessionEnd, ConnectionLost (of the next connection), NoNode, AllwriteError */
export async function recoverSession(session: PooledSession): Promise<void> {
  const { server, unit, hasChangedLocks } = session
  if (server === undefined) return
  session.server = undefined
  server.borrower = undefined
  session.router.lost()
  const { comparison } = session
  session.comparison = undefined
  const { counts } = session.context
  if (server.terminated || isOwnReason(server.fatal)) throw new SessionEnd(server.fatal)
  counts.lost++
  if (session.pinned) {
    const error = unit === undefined ? pinnedLostError(session.state.pins) : unknownOutcomeError()
    throw new SessionEnd(errorFrame(error, 'FATAL'))
  }
  if (unit === undefined && session.status === Status.idle) return
  if (!session.context.settings.replay)
    throw new SessionEnd(errorFrame(unit === undefined ? nodeLostError() : unknownOutcomeError(), 'FATAL'))
  if (session.recording.noReplayReason === 'commit' && session.mayHaveChangedState) {
    const error = unit ? unknownOutcomeError() : stateLostError('the transaction that changed it has committed')
    throw new SessionEnd(errorFrame(error, 'FATAL'))
  }
  // An abandoned transaction block has nothing to replay. Its client has received the error, or the error is pending.
  if (unit === undefined && session.status === Status.failed && session.recording.lost) {
    if (hasChangedLocks) throw locksLost()
    session.lostError ??= notReplayableError(session.recording.noReplayReason)
    return openFailed(session)
  }
  // A planned move ends the wait for an advisory lock, however often it recurs (ADR 97).
  const isMoved = server.isLeaving || (hasChangedLocks && isTermination(server.fatal))
  session.losses = isMoved ? Math.max(session.losses, 1) : session.losses + 1
  if (unit && !isMoved) unit.losses++
  const found = await cancellable(session, (signal) => decide(session, server, comparison, signal))
  if (found instanceof AllwriteError) await lose(session, found)
  else if (found === 'told' && hasChangedLocks) throw locksLost()
  else if (found === 'open' && (await replayTransaction(session))) counts.replayed++
}

/**
 * Determines the outcome of the interrupted transaction.
 * @returns `told` if it committed and the client has been informed, `open` if it did not commit and can be replayed on
 * the session's new connection, or the error with which it fails
 */
async function decide(
  session: PooledSession,
  server: ServerConnection,
  comparison: ReplayComparison | undefined,
  signal: AbortSignal,
): Promise<'told' | 'open' | AllwriteError> {
  const { unit, recording } = session
  const count = unit === undefined ? session.countedBefore : await outcomeOf(session, server)
  if (unit !== undefined && count > session.countedBefore) {
    session.context.counts.committed++
    if (session.touches.has('procedure')) {
      session.respondWithError(procedureLostError(), Status.idle, session.lastTaken)
      return 'told'
    }
    const { announced } = server
    const isKnown = announced?.count === count && showRest(session, announced.answer, comparison)
    // The status of the session is unknown too.
    if (!isKnown && summaryOf(unit, session.state).mayContinueAfterCommit)
      throw new SessionEnd(errorFrame(partlyCommittedError(), 'FATAL'))
    reportCommitted(session, unit, isKnown)
    return 'told'
  }
  if (recording.lost) return notReplayableError(recording.noReplayReason)
  if (session.losses > lossesMax || (unit && unit.losses > lossesOfUnitMax)) return suspectError()
  session.touches.clear()
  session.state.sequences.rewind()
  signal.throwIfAborted()
  await borrowConnection(session)
  return 'open'
}

/**
 * Runs a cancellable operation. A cancellation or borrow timeout is returned instead of thrown, because it answers the
 * client's request.
 */
const cancellable = <T>(session: PooledSession, run: (signal: AbortSignal) => Promise<T>): Promise<T | AllwriteError> =>
  whileWaiting(session, run).catch((thrown: unknown) => {
    if (thrown instanceof AllwriteError && isStatementError(thrown)) return thrown
    throw thrown
  })

/** Returns the number of the connection's committed transactions. @throws SessionEnd if no node can determine it */
async function outcomeOf(session: PooledSession, server: ServerConnection): Promise<number> {
  const count = await session.context.outcome(server)
  if (count === undefined) {
    session.context.counts.unknown++
    session.context.log.warn({ node: server.target.node }, 'could not determine the outcome of a lost transaction')
    throw new SessionEnd(errorFrame(unknownOutcomeError(), 'FATAL'))
  }
  return count
}

/**
 * Sends the rest of a request's response. Returns false if, during a replay, it does not begin with the part that the
 * client already has.
 */
function showRest(session: PooledSession, answer: Buffer, comparison: ReplayComparison | undefined): boolean {
  session.comparison = comparison?.equal === true ? undefined : comparison
  for (const { type, start, end } of framesOf(answer)) {
    const [name, value = ''] = type === backendType.parameter ? readParameter(answer.subarray(start, end)) : []
    // The agent held its reports back with the rest of the answer. They are for the pool, not for the client.
    if (name === sessionChangeParameter) session.touched('incidental')
    else if (name === sequenceValuesName) session.allocated(value)
    else session.show(type, answer, start, end)
  }
  const isShown = session.comparison === undefined
  session.comparison = undefined
  return isShown
}

/**
 * Reports a committed request to the client. @param isShown true if its response has been sent, except for the
 * ReadyForQuery
 */
function reportCommitted(session: PooledSession, unit: RecordedRequest, isShown: boolean): void {
  const commit = answersOfCommit(unit, session)
  if (isShown) session.finishWithResponses([readyForQuery(Status.idle)])
  else if (commit && showRest(session, commit, new ReplayComparison(unit.delivered, true)))
    session.finishWithResponses([])
  else {
    // The report of the transaction's sequence values may have been lost with the response.
    session.state.sequences.forget()
    session.respondWithError(responseLostError(), Status.idle, session.lastTaken)
  }
}

/** Returns the response to a request that consists only of a COMMIT, or undefined for any other request. */
export function answersOfCommit({ frames }: RecordedRequest, session: PooledSession): Buffer | undefined {
  const answers: Buffer[] = []
  let text = ''
  let executed = 0
  for (const { type, bytes } of frames.flatMap(singleFramesOf)) {
    if (type === frontend.query) {
      text = readQuery(bytes).toString('latin1')
      answers.push(commandComplete('COMMIT'))
      executed++
      answers.push(readyForQuery(Status.idle))
    } else if (type === frontend.parse) {
      text = readParse(bytes).sql.toString('latin1')
      answers.push(parseComplete)
    } else if (type === frontend.bind) {
      const { statement: name } = readBind(bytes)
      const statement = name === '' ? session.state.unnamed : session.state.statements.get(name)
      text = statement ? statement.body.toString('latin1', 0, statement.body.indexOf(0)) : text
      answers.push(bindComplete)
    } else if (type === frontend.describe) {
      // Describing a statement, unlike a portal, would also need a ParameterDescription.
      if (bytes[5] !== typeByte('P')) return undefined
      answers.push(noData)
    } else if (type === frontend.execute) {
      answers.push(commandComplete('COMMIT'))
      executed++
    } else if (type === frontend.sync) answers.push(readyForQuery(Status.idle))
    else return undefined
  }
  return executed === 1 && commitPattern.test(text) ? Buffer.concat(answers) : undefined
}

/**
 * Handles a hidden conflict by replaying the transaction on the same connection, or on the write node (ADR 44).
 * @throws ConnectionLost, NoNode, AllwriteError, SessionEnd
 */
export async function replayAfterConflict(session: PooledSession): Promise<void> {
  const { server, conflicts } = session
  if (server === undefined) throw new ConnectionLost()
  const { open, ms } = conflicts.prepareReplay()
  if (conflicts.isDeclined || (conflicts.exporter ?? server.target.node) !== server.target.node) {
    conflicts.isDeclined = false
    session.comparison = undefined
    return moveTransaction(session, server)
  }
  const cancel = await cancellable(session, async (signal) => {
    if (open) await server.runInternal('ROLLBACK')
    if (!signal.aborted) await delay(ms)
    signal.throwIfAborted()
  })
  if (cancel) return lose(session, cancel)
  session.comparison = undefined
  session.context.counts.masked++
  const { router } = session
  if (router.isRedirected && (conflicts.exporter ?? router.node ?? server.target.node) !== server.target.node) {
    // The statements may have left state that survives a rollback, such as currval(), so the connection is not reused.
    session.dropServer()
    return replayOnNextConnection(session)
  }
  const { sequences } = session.state
  if (sequences.changed) {
    sequences.rewind()
    restoreSequenceValues(server, sequences)
  }
  await replayTransaction(session)
}

const executes = ({ type, isCall }: ClientFrame): boolean => isCall || type === frontend.execute

/** Returns true if the request is a single statement that matches `text`. */
function isOnly(text: RegExp, { frames }: RecordedRequest, { state }: PooledSession): boolean {
  const [first] = frames
  if (first === undefined || frames.filter(executes).length > 1) return false
  return text.test(sqlOfFrame(first, state))
}

/** The maximum number of set-up requests (BEGIN, SAVEPOINT, SET LOCAL) in a transaction that can still be moved. */
const beginningMax = 8
const beginText = /^\s*(?:begin|start\s+transaction|savepoint|set(?!\s+transaction\s+snapshot))\b[^;]*;?\s*$/i

/**
 * If a transaction has run only set-up statements, moves it to the write node that its next statement needs (ADR 88). A READ ONLY
 * transaction can also move later. Returns undefined if the transaction stays.
 * @throws ConnectionLost, NoNode, AllwriteError, SessionEnd
 */
export function moveTransactionStart(session: PooledSession, next: ClientFrame): Promise<void> | undefined {
  const { recording, server, kind, router } = session
  const { units } = recording
  // Cooperating sessions stay on one node.
  if (server === undefined || !session.movable || kind.together !== undefined) return undefined
  // Search from the end, because the last request usually decides.
  recording.hasRunStatement ||=
    units.length > beginningMax || units.findLast((unit) => !isOnly(beginText, unit, session)) !== undefined
  const { node } = server.target
  if (!(recording.hasRunStatement ? router.reroutesLate(next, node) : router.reroutes(next, node))) return undefined
  return moveTransaction(session, server).finally(() => {
    // The message is read and counted again.
    session.kind.traffic.received -= next.bytes.length
    session.input.putBack(next)
  })
}

/** Rolls the transaction back, and replays it on the node that the session now borrows from. */
async function moveTransaction(session: PooledSession, server: ServerConnection): Promise<void> {
  const isInBlock = server.status !== Status.idle
  if (isInBlock) await server.runInternal('ROLLBACK')
  // The rollback has undone settings, but not PREPARE, for example. No other client may find such state.
  const mayHaveLeftState = isInBlock && [...session.touches].some((what) => !what.startsWith('setting '))
  session.server = undefined
  if (session.pinned && session.parked === undefined) {
    session.parked = { server, pins: session.state.pins }
    session.state.pins = new Set()
  } else if (mayHaveLeftState) {
    server.borrower = undefined
    server.destroy()
  } else session.context.connections.release(server)
  return replayOnNextConnection(session)
}

async function replayOnNextConnection(session: PooledSession): Promise<void> {
  session.touches.clear()
  session.state.sequences.rewind()
  const failure = await cancellable(session, () => borrowConnection(session) ?? Promise.resolve())
  if (failure) await lose(session, failure)
  else await replayTransaction(session)
}

/**
 * Replays the transaction up to the point that it had reached. Returns true if it continues or has hit a conflict.
 * @throws ConnectionLost, NoNode, AllwriteError
 */
async function replayTransaction(session: PooledSession): Promise<boolean> {
  const { state, recording, unit: current } = session
  session.statementsKnown ??= { statements: new Map(state.statements), unnamed: state.unnamed }
  if (session.statementsBefore) state.statements = new Map(session.statementsBefore)
  state.unnamed = session.unnamedBefore
  const restorer = new Restorer(session)
  const mismatch = (): Promise<false> => failMismatchedReplay(session).then(() => false)
  for (const unit of recording.units) {
    if (unit === current) break
    const was = unit.delivered.answer
    await restorer.add(unit)
    const comparison = (session.comparison = new ReplayComparison(unit.delivered, false))
    await sendAgain(session, unit, false)
    // The replay hit another conflict, which the next step handles.
    if (session.conflicts.ended !== undefined) return true
    session.comparison = undefined
    if (!comparison.equal && !(await restorer.restore(was, comparison.answer))) return mismatch()
  }
  if (!(await restorer.finish())) return mismatch()
  if (current && recording.units.includes(current)) {
    session.comparison = current.delivered.bytes === 0 ? undefined : new ReplayComparison(current.delivered, true)
    await sendAgain(session, current, true)
    if (session.conflicts.ended !== undefined) return true
  }
  // The replay has restored all prepared statements. The saved list would miss those that the client prepares from now
  // on.
  if (session.comparison === undefined) session.statementsKnown = undefined
  return true
}

/** Fails the transaction because its replay produced different results. */
export async function failMismatchedReplay(session: PooledSession): Promise<void> {
  if (session.comparison?.open === true && (await hasReplayCommitted(session)))
    throw new SessionEnd(errorFrame(committedDifferentlyError(), 'FATAL'))
  if (!session.conflicts.any) return lose(session, session.losses > 0 ? differsError() : reroutedError())
  session.context.failedReplays++
  return lose(session, session.conflicts.mismatchError())
}

/** Ends the replay of the running request, whose own COMMIT or Sync the server has received. @throws SessionEnd */
async function hasReplayCommitted(session: PooledSession): Promise<boolean> {
  const { server } = session
  if (server === undefined) return false
  if (session.hasStateOnServer) await server.settled().catch(() => undefined)
  if (!server.lost && !server.busy && endsRequest(session.lastTaken)) return server.counted > session.countedBefore
  session.dropServer()
  return (await outcomeOf(session, server)) > session.countedBefore
}

/**
 * Resends a request's messages. If the request had completed before, waits for the end of its response. @throws
 * ConnectionLost
 */
async function sendAgain(session: PooledSession, unit: RecordedRequest, open: boolean): Promise<void> {
  const answered = (): boolean => session.comparison?.ready !== undefined || session.conflicts.ended !== undefined
  // The report of an external call may have been lost with the connection.
  if (session.losses > 0) session.server?.markReplay()
  if (session.server) session.router.place(session.server)
  for (const frame of unit.frames) {
    if (isCopy(frame.type) && !answered()) await session.server?.settled()
    if (isCopy(frame.type) && session.server?.copyIn !== true) continue
    await session.send(frame)
  }
  if (!open) await until(session, answered)
}

async function until(session: PooledSession, condition: () => boolean): Promise<void> {
  while (!condition()) {
    if (session.client.closed) throw new SessionEnd(undefined)
    if (session.server === undefined || session.server.lost) throw new ConnectionLost()
    await session.sleep()
  }
}
