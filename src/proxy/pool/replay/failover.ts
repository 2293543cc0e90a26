/**
 * Recovers a session whose server connection was lost (ADR 29).
 *
 * Contract
 * 1. The pool never guesses whether a transaction committed; it asks the cluster. That query also fences the lost
 *    connection so that it can commit nothing more. An uncommitted transaction is therefore safe to replay.
 * 2. A transaction continues on another node only if the replay reproduces, byte for byte, the responses that its
 *    client has received. Otherwise it fails with 40001.
 * 3. It also fails if another session may have held one of the locks that its client has seen (ADR 106).
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../../core/errors.ts'
import { parseErrorFields } from '../../../wire/pgwire/errors.ts'
import { Status } from '../../../wire/pgwire/messages.ts'
import { immovablePins } from '../carried/mobility.ts'
import { reconnect } from '../move/resume.ts'
import { whileWaiting } from '../session/borrow.ts'
import { sqlOfFrame } from '../state/frame-sql.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import { frontend, isCopy } from '../messages/frames.ts'
import { ReplayComparison, summaryOf, type NoReplayReason, type RecordedRequest } from '../transaction/recording.ts'
import { lose, openFailed } from './lost-transaction.ts'
import { reportCommitted } from './committed.ts'
import { showOnWriteNode } from './show-commit.ts'
import { Restorer } from './restorer.ts'
import { restoreSequenceValues } from '../state/restore-state.ts'
import { ConnectionLost, type ServerConnection } from '../connections/server-connection.ts'
import { isReportedChange } from '../transaction/transaction.ts'
import { SessionEnd } from '../context.ts'
import type { PooledSession } from '../session/session.ts'
import {
  committedDifferentlyError,
  errorFrame,
  isStatementError,
  nodeLostError,
  pinnedLostError,
  stateLostError,
  unknownOutcomeError,
} from '../errors.ts'
import { crashError } from '../../../wire/pgwire/report.ts'

/** A transaction that loses more connections than this fails. */
const lossesMax = 5
/**
 * The same limit for one request. A statement that is running at every loss may be exhausting the memory of one
 * machine after another, with the agent as the victim.
 */
const lossesOfRequestMax = 1

const lockWaitText = /^\s*select\s+(?:pg_catalog\.)?pg_advisory_(?:xact_)?lock(?:_shared)?\s*\([^;]*\)[\w\s"]*;?\s*$/i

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
  'external call': 'a replay would repeat a call to an external service, or another effect outside the database',
  commit: 'a replay would repeat the commit of the previous transaction',
  cancel: 'a replay would repeat a cancelled statement',
  'failed request': 'a replay could commit a request that has failed',
  'advisory lock': 'a replay would repeat a change to a session-level advisory lock',
  'transaction lock': 'another session may have held its advisory lock since',
  'failed copy': 'a replay would lack the data of a COPY that has failed',
}

const notReplayableError = (reason: NoReplayReason | undefined): AllwriteError =>
  new AllwriteError('conflict', 'could not continue the transaction on another node', {
    detail: `The connection to its node was lost, and ${noReplayDetails[reason ?? 'size']}.`,
    hint:
      reason === 'external call' ? 'Retry the transaction if the call is safe to repeat.' : 'Retry the transaction.',
  })

const lockLostError = (): AllwriteError =>
  new AllwriteError('conflict', 'could not continue the transaction on another node', {
    detail: 'The connection to its node was lost, and another session may have held its row or table locks since.',
    hint: 'Retry the transaction.',
  })

const externalOutcomeError = (): AllwriteError =>
  new AllwriteError('unavailable', 'lost connection to node during a transaction that may act outside the database', {
    sqlState: '08007',
    detail:
      'The transaction has changed nothing in this cluster, but it may have committed on a foreign server, or had other effects.',
    hint: 'Check those effects before you run it again.',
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

/**
 * If a link breaks, all connections to a node close, but the pool notices them one by one. A replay may borrow one that is already
 * dead, which says nothing about its statement.
 */
const isSameFailure = ({ transaction: { lastLoss } }: PooledSession, server: ServerConnection): boolean =>
  server.fatal === undefined && lastLoss?.node === server.target.node && server.openedAt < lastLoss.at

/** Returns the error that ends a session which cannot continue on another connection. */
function whyUnrecoverable(session: PooledSession): AllwriteError | undefined {
  const pins = immovablePins(session)
  if (pins.length > 0) return pinnedLostError(pins)
  if (session.idle) return undefined
  if (!session.context.settings.replay) return nodeLostError()
  const { mayHaveCommittedState, recording, request } = session.transaction
  // If the client has not received the tag of a COMMIT, `decide` determines its outcome.
  const hasJustCommitted = recording.noReplayReason === 'commit' && request?.controlTags.includes('COMMIT')
  if (mayHaveCommittedState || (hasJustCommitted && session.mayHaveChangedState))
    return stateLostError('the transaction that changed it has committed')
  return undefined
}

/** Returns true for an autocommit statement that has called only lock functions, and lacks only its ReadyForQuery. It commits nothing. */
function isAnsweredLockCall(
  { transaction: { changes }, carried, status, state }: PooledSession,
  request: RecordedRequest,
): boolean {
  const { completed, hasError, outstanding } = request.view
  if (status !== Status.idle || !carried.isKnown || !changes.has('locks') || !changes.values().every(isReportedChange))
    return false
  return (
    completed === 1 &&
    !hasError &&
    /^(?:sync|query)$/.test(outstanding.join()) &&
    !summaryOf(request, state).mayHaveSeveral
  )
}

/** @throws SessionEnd, ConnectionLost (of the next connection), NoNode, AllwriteError */
export async function recoverSession(session: PooledSession): Promise<void> {
  const { server } = session
  const { request, hasChangedLocks } = session.transaction
  if (server === undefined) return
  const isEnded = server.terminated || isOwnReason(server.fatal)
  session.dropServer(!isEnded)
  const { counts } = session.context
  if (isEnded) throw new SessionEnd(server.fatal)
  counts.lost++
  const fatal = whyUnrecoverable(session)
  if (fatal) {
    await reportIfCommitted(session, server)
    throw new SessionEnd(errorFrame(fatal, 'FATAL'))
  }
  if (session.idle) return
  if (request && isAnsweredLockCall(session, request)) return session.finishLost()
  // An abandoned transaction block has nothing to replay. Its client has received the error, or the error is pending.
  if (request === undefined && session.status === Status.failed && session.transaction.recording.lost) {
    session.transaction.lostError ??= notReplayableError(session.transaction.recording.noReplayReason)
    session.transaction.comparison = undefined
    return openFailed(session)
  }
  if (session.transaction.lockRequest && mayRecoverLocks(session))
    session.transaction.endLockRecovery ??= session.context.lockRecovery.begin(server.database)
  // A standby worker may wait for its leader's lock through any number of failures and moves (ADR 97).
  const isWaiter = request !== undefined && isOnly(lockWaitText, request, session)
  const isMoved = server.isLeaving || (hasChangedLocks && isTermination(server.fatal))
  const isCounted = !isWaiter && !isMoved && !isSameFailure(session, server)
  session.transaction.losses = isCounted ? session.transaction.losses + 1 : Math.max(session.transaction.losses, 1)
  if (isCounted) session.transaction.lastLoss = { node: server.target.node, at: performance.now() }
  if (request && isCounted && !server.hasStalled) request.losses++
  const found = await cancellable(session, (signal) => decide(session, server, signal))
  if (found instanceof AllwriteError) await lose(session, found)
  else if (found === 'open' && (await replayTransaction(session))) counts.replayed++
}

/**
 * Determines the outcome of the interrupted transaction.
 * @returns `committed` if it committed and the client has been informed, `open` if it did not commit and can be replayed on
 * the session's new connection, or the error with which it fails
 */
async function decide(
  session: PooledSession,
  server: ServerConnection,
  signal: AbortSignal,
): Promise<'committed' | 'open' | AllwriteError> {
  const { request, recording } = session.transaction
  if (await reportIfCommitted(session, server)) return 'committed'
  session.transaction.comparison = undefined
  if (server.crashSignal !== undefined) return crashError(server.crashSignal)
  // The client knows that the request has failed. If its replay succeeded, it would commit before the pool could compare the responses.
  const mayCommit =
    request !== undefined && (session.status === Status.idle || summaryOf(request, session.state).mayCommit)
  if (mayCommit && request.view.hasError) recording.forbid('failed request')
  if (mayCommit && session.transaction.hasExternalCode) return externalOutcomeError()
  if (recording.lost) return notReplayableError(recording.noReplayReason)
  // Another endpoint's last client may have left since the loss, after it had the lock.
  const { lockRequest, endLockRecovery } = session.transaction
  if (!mayRecoverLocks(session) || (lockRequest && endLockRecovery === undefined)) return lockLostError()
  if (session.transaction.losses > lossesMax || (request && request.losses > lossesOfRequestMax)) return suspectError()
  session.transaction.changes.clear()
  session.state.sequences.rewind()
  signal.throwIfAborted()
  await reconnect(session)
  return 'open'
}

/**
 * Returns false if the client has seen a row or table lock that a replay cannot take before all other sessions. The running request
 * is replayed only with theirs, and other proxies and endpoints do not wait at all.
 */
const mayRecoverLocks = ({ transaction: { lockRequest, request, recording }, context }: PooledSession): boolean =>
  lockRequest === undefined || (lockRequest !== request && !recording.lost && context.isOnlyPool())

/** Returns true if another transaction may have had those locks on the session's new connection. */
function mayHaveLostLocks({ transaction: { lockRequest, term }, context, server }: PooledSession): boolean {
  if (lockRequest === undefined || server === undefined) return false
  return term === undefined || !context.lockRecovery.isFirstOn(server.database, server.target.node, term)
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

/**
 * If the interrupted request has committed, informs the client and returns true.
 * @throws SessionEnd if no node can determine the outcome
 */
async function reportIfCommitted(session: PooledSession, server: ServerConnection): Promise<boolean> {
  const { request, countedBefore } = session.transaction
  if (request === undefined) return false
  const count = await outcomeOf(session, server)
  if (count <= countedBefore) return false
  await showOnWriteNode(session)
  session.context.counts.committed++
  session.carried.locks.settle()
  reportCommitted(session, server, request, count)
  return true
}

/** Returns the number of the connection's committed transactions. @throws SessionEnd if no node can determine it */
async function outcomeOf({ context }: PooledSession, server: ServerConnection): Promise<number> {
  // Without this setting, nodes do not count a connection's commits.
  if (context.settings.replay) {
    const count = await context.outcome(server)
    if (count !== undefined) return count
    context.counts.unknown++
    context.log.warn({ node: server.target.node }, 'could not determine the outcome of a lost transaction')
  }
  throw new SessionEnd(errorFrame(unknownOutcomeError(), 'FATAL'))
}

/**
 * Handles a hidden conflict by replaying the transaction on the same connection, or on the write node (ADR 44).
 * @throws ConnectionLost, NoNode, AllwriteError, SessionEnd
 */
export async function replayAfterConflict(session: PooledSession): Promise<void> {
  const { server } = session
  const { conflicts } = session.transaction
  if (server === undefined) throw new ConnectionLost()
  const { open, ms } = conflicts.prepareReplay()
  if (conflicts.isDeclined || (conflicts.exporter ?? server.target.node) !== server.target.node) {
    conflicts.isDeclined = false
    session.transaction.comparison = undefined
    return moveTransaction(session, server)
  }
  const cancel = await cancellable(session, async (signal) => {
    if (open) await server.runInternal('ROLLBACK')
    if (!signal.aborted) await delay(ms)
    signal.throwIfAborted()
  })
  if (cancel) return lose(session, cancel)
  session.transaction.comparison = undefined
  session.context.counts.masked++
  const { router } = session
  const mayMove = router.isRedirected || (server.isLeaving && !session.pinned)
  if (mayMove && (conflicts.exporter ?? router.node ?? server.target.node) !== server.target.node) {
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
  const { server, poolKey, router } = session
  const { recording } = session.transaction
  const { requests } = recording
  // Cooperating sessions stay on one node.
  if (server === undefined || !session.movable || poolKey.together !== undefined) return undefined
  // Search from the end, because the last request usually decides.
  recording.hasRunStatement ||=
    requests.length > beginningMax || requests.findLast((request) => !isOnly(beginText, request, session)) !== undefined
  const { node } = server.target
  if (!(recording.hasRunStatement ? router.reroutesLate(next, node) : router.reroutes(next, node))) return undefined
  return moveTransaction(session, server).finally(() => {
    // The message is read and counted again.
    session.poolKey.traffic.received -= next.bytes.length
    session.input.putBack(next)
  })
}

/** Rolls the transaction back, and replays it on the node that the session now borrows from. */
async function moveTransaction(session: PooledSession, server: ServerConnection): Promise<void> {
  const isInBlock = server.status !== Status.idle
  if (isInBlock) await server.runInternal('ROLLBACK')
  // The rollback has undone settings, but not PREPARE, for example. No other client may find such state.
  const mayHaveLeftState = isInBlock && [...session.transaction.changes].some((what) => !what.startsWith('setting '))
  // The transaction has read the session's PID, and takes it along.
  if (session.carried.pid && !session.pinned) {
    session.carried.suspend(server, false)
    server.borrower = session.server = undefined
    return replayOnNextConnection(session)
  }
  session.server = undefined
  if (session.pinned && session.setAside === undefined) {
    session.setAside = { server, pins: session.state.pins }
    session.state.pins = new Set()
  } else if (mayHaveLeftState) {
    server.borrower = undefined
    server.destroy()
  } else session.context.connections.release(server)
  return replayOnNextConnection(session)
}

async function replayOnNextConnection(session: PooledSession): Promise<void> {
  session.transaction.changes.clear()
  session.state.sequences.rewind()
  const failure = await cancellable(session, () => reconnect(session))
  if (failure) await lose(session, failure)
  else await replayTransaction(session)
}

/**
 * Replays the transaction up to the point that it had reached. Returns true if it continues or has hit a conflict.
 * @throws ConnectionLost, NoNode, AllwriteError
 */
async function replayTransaction(session: PooledSession): Promise<boolean> {
  const { recording, request: current } = session.transaction
  session.state.statements.rewind()
  session.transaction.unreportedLock = undefined
  const restorer = new Restorer(session)
  const mismatch = (): Promise<false> => failMismatchedReplay(session).then(() => false)
  const lockLost = (): Promise<false> => lose(session, lockLostError()).then(() => false)
  for (const request of recording.requests) {
    if (request === current) break
    if (mayHaveLostLocks(session)) return lockLost()
    const was = request.delivered.answer
    await restorer.add(request)
    const comparison = (session.transaction.comparison = new ReplayComparison(request.delivered, false))
    await sendAgain(session, request, false)
    // The replay hit another conflict, which the next step handles.
    if (session.transaction.conflicts.ended !== undefined) return true
    session.transaction.comparison = undefined
    if (!comparison.equal && !(await restorer.restore(was, comparison.answer))) return mismatch()
  }
  if (!(await restorer.finish())) return mismatch()
  if (mayHaveLostLocks(session)) return lockLost()
  session.transaction.endLockRecovery?.()
  session.transaction.endLockRecovery = undefined
  await session.context.lockRecovery.finished(session.poolKey.database)
  session.enterTerm()
  if (current && recording.requests.includes(current)) {
    session.transaction.comparison =
      current.delivered.bytes === 0 ? undefined : new ReplayComparison(current.delivered, true)
    if (session.transaction.comparison === undefined) session.state.statements.caughtUp()
    current.notices?.rewind()
    await sendAgain(session, current, true)
  } else session.state.statements.caughtUp()
  return true
}

/** Fails the transaction because its replay produced different results. */
export async function failMismatchedReplay(session: PooledSession): Promise<void> {
  if (session.transaction.comparison?.open === true && (await hasReplayCommitted(session)))
    throw new SessionEnd(errorFrame(committedDifferentlyError(), 'FATAL'))
  if (!session.transaction.conflicts.any)
    return lose(session, session.transaction.losses > 0 ? differsError() : reroutedError())
  session.context.failedReplays++
  return lose(session, session.transaction.conflicts.mismatchError())
}

/** Ends the replay of the running request, whose own COMMIT or Sync the server has received. @throws SessionEnd */
async function hasReplayCommitted(session: PooledSession): Promise<boolean> {
  const { server } = session
  if (server === undefined) return false
  if (session.hasStateOnServer) await server.exchange.settled().catch(() => undefined)
  if (!server.lost && !server.busy && server.exchange.protocol.phase === 'ready')
    return server.counted > session.transaction.countedBefore
  session.dropServer()
  return (await outcomeOf(session, server)) > session.transaction.countedBefore
}

/**
 * Resends a request's messages. If the request had completed before, waits for the end of its response. @throws
 * ConnectionLost
 */
async function sendAgain(session: PooledSession, request: RecordedRequest, open: boolean): Promise<void> {
  const answered = (): boolean =>
    session.transaction.comparison?.ready !== undefined || session.transaction.conflicts.ended !== undefined
  if (request.frames[0]) session.introduce(request.frames[0], session.transaction.losses > 0)
  for (const frame of request.frames) {
    if (isCopy(frame.type) && !answered()) await session.server?.exchange.settled()
    if (isCopy(frame.type) && session.server?.exchange.isCopying !== true) continue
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
