/**
 * Reads a pooled client's requests and forwards them to a server connection.
 *
 * Contract
 * 1. Requests (a Query, a function call or an extended-protocol batch) run one at a time, in order. Later input waits
 *    in a bounded buffer.
 * 2. A connection is borrowed when a request begins, and released at the ReadyForQuery that reports no open
 *    transaction. A pinned session keeps its connection, and the reason is reported.
 * 3. Before a request runs, the connection has the session's settings and no state from another session.
 * 4. A connection lost outside a transaction is replaced transparently. Otherwise failover.ts decides. The client is
 *    never told of a commit that did not happen, and nothing commits twice.
 *
 * Failure cases: a borrow timeout gives 53300, and the session continues. If no node is available or the session's
 * state cannot be restored, the error is FATAL.
 *
 * @module
 */
import { AllwriteError, InvariantError } from '../../core/errors.ts'
import { waitForClientClose, type ClientFrame } from '../../login/client-input.ts'
import { Status, sync } from '../../wire/pgwire/messages.ts'
import { importBytesMax, recordedBytesMax } from './transaction/recording.ts'
import { borrowConnection, returnToSetAside } from './session/borrow.ts'
import { failMismatchedReplay, replayAfterConflict, moveTransactionStart, recoverSession } from './replay/failover.ts'
import { followWriteNode } from './move/move.ts'
import { resumeSession } from './move/resume.ts'
import { reportLostTransaction } from './replay/lost-transaction.ts'
import { frontend, isCopy, lastTypeOf } from './messages/frames.ts'
import { ClientView } from './messages/client-view.ts'
import { startIdleTimeout } from './session/idle-timeout.ts'
import { maySetCustom } from './state/state.ts'
import { isDatabaseDdl } from './connections/database-presence.ts'
import { mayListSessions } from './stand-ins.ts'
import { ConnectionLost } from './connections/server-connection.ts'
import { finalMessageFor, logSessionEnd } from './context.ts'
import type { Pending, PooledSession } from './session/session.ts'
import { isStatementError, readyFrame } from './errors.ts'
import { Refusal } from './session/refusal.ts'

/** Resolves when the client's connection is closed. Never rejects. */
export async function serveRequests(session: PooledSession): Promise<void> {
  let reason: unknown
  try {
    await takeSteps(session)
  } catch (thrown) {
    if (thrown instanceof InvariantError) throw thrown
    reason = thrown
  }
  reason = session.killed ?? reason
  const finalMessage = reason === undefined ? undefined : finalMessageFor(reason)
  if (reason !== undefined && !session.client.closed) logSessionEnd(session, finalMessage, reason)
  session.leave()
  if (finalMessage && !session.partOpen) session.output.push(finalMessage)
  session.output.flush()
  session.client.end()
  await waitForClientClose(session.client)
}

/** Performs steps until the session ends. While no step must wait, they run inside the sockets' read callbacks. */
function takeSteps(session: PooledSession): Promise<void> {
  return new Promise((resolve, reject) => {
    let stopIdleTimeout: (() => void) | undefined
    const resume = (): void => {
      stopIdleTimeout?.()
      stopIdleTimeout = undefined
      try {
        while (!session.killed) {
          const next = step(session)
          if (next === 'end') break
          if (next === 'idle') {
            if (session.suspend(resume)) return void (stopIdleTimeout = startIdleTimeout(session))
          } else if (next) return void next.then(resume, fail)
        }
        resolve()
      } catch (thrown) {
        fail(thrown as Error)
      }
    }
    const fail = (thrown: Error): void => {
      // The next step sees the lost connection and handles it.
      if (thrown instanceof ConnectionLost && (session.server?.lost === true || session.carried.suspension)) resume()
      else reject(thrown)
    }
    resume()
  })
}

/**
 * Performs one step. It returns a promise only if it must wait, so a request served by a free connection allocates
 * none. `idle` means that there is nothing to do until the next event.
 */
function step(session: PooledSession): Pending | 'idle' | 'end' {
  const { server } = session
  if (session.transaction.conflicts.ended !== undefined && !server?.lost) return replayAfterConflict(session)
  if (session.transaction.comparison?.failed) return failMismatchedReplay(session)
  if (session.transaction.ended) return session.endTransaction()
  if (server?.lost) return recoverSession(session)
  if (server === undefined && session.setAside) return returnToSetAside(session, session.setAside)
  if (session.carried.suspension) return resumeBetweenRequests(session)
  if (server && (server.blocked || server.exchange.awaitsReady)) return 'idle'
  if (server && session.transaction.conflicts.isHiding) {
    // The replay starts at ReadyForQuery. A client sends no Sync while it waits after a Flush, or sends COPY data.
    const next = session.input.peek(0)
    if (next === undefined || isCopy(next.type)) {
      server.exchange.send('sync', sync)
      return 'idle'
    }
  }
  // The replay of an unfinished batch has returned less than the client has received.
  else if (session.transaction.comparison && server?.busy === false) return failMismatchedReplay(session)
  const moving = server && session.idle ? followWriteNode(session, server) : undefined
  if (moving) return moving
  const frame = session.input.take()
  if (frame === undefined) {
    if (session.input.exhausted) return 'end'
    session.idleSince = performance.now()
    return 'idle'
  }
  session.poolKey.traffic.received += frame.bytes.length
  return frame.type === frontend.terminate ? 'end' : handle(session, frame)
}

/** The transactions that have lost row locks go first (ADR 106). */
async function resumeBetweenRequests(session: PooledSession): Promise<void> {
  await resumeSession(session)
  await session.context.lockRecovery.finished(session.poolKey.database)
}

function handle(session: PooledSession, frame: ClientFrame): Pending {
  if (session.dropping) {
    session.refusal?.add([frame], session.state)
    if (lastTypeOf(frame) !== frontend.sync) return undefined
    session.dropping = false
    session.output.push(readyFrame(session.status))
    return undefined
  }
  if (session.refusal?.isSettledBy(frame, session.state)) session.refusal = undefined
  if (isCopy(frame.type)) {
    // A client may send its data without waiting for the COPY to start.
    if (session.transaction.request && session.server?.busy && !session.server.exchange.isCopying)
      return session.server.exchange.settled().then(() => handle(session, frame))
    // Drop messages left over from a failed COPY, as PostgreSQL does.
    if (session.server?.exchange.isCopying !== true || session.transaction.request === undefined) return undefined
  } else if (session.transaction.request === undefined) {
    if (frame.type === frontend.flush) return undefined
    const { pendingError, lostError } = session.transaction
    const reporting = (pendingError ?? lostError) && reportLostTransaction(session, frame)
    if (reporting) return reporting === true ? undefined : reporting
    if (session.server === undefined) {
      const borrowing = borrowConnection(session, frame)
      if (borrowing) return handleLater(session, frame, borrowing)
    } else if (session.status === Status.open) {
      const moving = moveTransactionStart(session, frame)
      if (moving) return moving
    }
    return begin(session, frame)
  }
  return pass(session, frame)
}

/**
 * Waits for a connection and then starts the request. If the wait times out or is cancelled, sends the error to the
 * client.
 */
async function handleLater(session: PooledSession, frame: ClientFrame, borrowing: Promise<void>): Promise<void> {
  try {
    await borrowing
  } catch (thrown) {
    if (!(thrown instanceof AllwriteError && isStatementError(thrown))) throw thrown
    session.refusal ??= new Refusal(thrown).add([frame], session.state)
    session.respondWithError(thrown, Status.idle, new ClientView().sent(frame))
    return
  }
  await begin(session, frame)
}

function pass(session: PooledSession, frame: ClientFrame): Pending {
  const bytesMax = session.context.settings.replay ? recordedBytesMax : importBytesMax
  if (session.transaction.request)
    session.transaction.recording.add(session.transaction.request, frame, session.state, bytesMax)
  const before = takeHints(session, frame)
  // An Execute can read from a cursor without the agent reporting it.
  if (frame.type === frontend.execute && frame.bytes[5] !== 0 && session.state.pins.has('a WITH HOLD cursor'))
    session.transaction.changes.add('cursor')
  return before ? before.then(() => session.send(frame)) : session.send(frame)
}

/** Looks for the names of custom settings, databases and monitoring views in SQL. Returns a promise if the message must wait. */
function takeHints({ transaction, server, context, poolKey }: PooledSession, { type, bytes }: ClientFrame): Pending {
  if (type !== frontend.query && type !== frontend.parse) return undefined
  const text = bytes.toString('latin1', type === frontend.parse ? bytes.indexOf(0, 5) + 1 : 5)
  if (maySetCustom(text)) transaction.texts.add(text)
  if (server === undefined) return undefined
  if (!isDatabaseDdl(text))
    return mayListSessions(text) ? context.siblings.call('all', 'awaitStandIns').then(() => undefined) : undefined
  return context.siblings.call('all', 'connectToNamed', text, server.target, poolKey.database).then(() => undefined)
}

/** Starts a request with its first message. */
function begin(session: PooledSession, frame: ClientFrame): Pending {
  session.beginRequest()
  session.introduce(frame, false)
  return pass(session, frame)
}
