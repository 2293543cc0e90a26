/**
 * Continues a pinned session on another connection, after a failure or in a planned move (ADR 119).
 *
 * Contract
 * 1. The session keeps its advisory locks, LISTEN, PREPARE and PID. Its client notices only a delay.
 * 2. Until the last step has run, the pool renews the lease of the parked locks and PID. If a step or the renewal fails, the session ends (57P01),
 *    before the cluster gives its locks to another session.
 * 3. It loses only the prepared statements that it could not execute anyway.
 *
 * @module
 */
import { sessionMoveMsMax } from '../../../core/write-nodes.ts'
import { noticeResponse } from '../../../wire/pgwire/errors.ts'
import { AllwriteError } from '../../../core/errors.ts'
import { ConnectionLost, type ServerConnection } from '../connections/server-connection.ts'
import { errorFrame, pinnedLostError, restoreStateError } from '../errors.ts'
import { claimConnection } from '../session/claim.ts'
import { adopt, borrowConnection, requestOf, whileWaiting } from '../session/borrow.ts'
import { encodingName } from '../messages/encoding.ts'
import { SessionEnd } from '../context.ts'
import type { PinReason } from '../state/state.ts'
import { NodeLaggingError, restoreSessionState } from '../state/restore-state.ts'
import type { PooledSession } from '../session/session.ts'
import { resumeListens } from '../carried/listens.ts'
import { immovablePins, lockPin, pidPin, pinsOf } from '../carried/mobility.ts'
import { readMovableState, run } from '../carried/state.ts'

/** The session's timeouts are meant for its own statements. */
const noTimeouts = ['statement_timeout', 'lock_timeout', 'transaction_timeout'].map((name) => [name, '0'] as const)

/** @throws SessionEnd if the session has state that cannot leave its connection */
export function requireMovable(session: PooledSession): void {
  const pins = immovablePins(session)
  if (pins.length > 0) throw new SessionEnd(errorFrame(pinnedLostError(pins), 'FATAL'))
}

/** Borrows a connection for a transaction that has lost or left its own. @throws as `borrowConnection` */
export async function reconnect(session: PooledSession): Promise<void> {
  await whileWaiting(session, async (signal) => {
    await resumeSession(session)
    signal.throwIfAborted()
    await (session.server ? claimConnection(session, session.server, signal) : borrowConnection(session))
  })
}

/** Call it while the session has no connection. Ends its suspension, if it has one. It gets a connection only if it still has state. @throws SessionEnd, NoNode */
export async function resumeSession(session: PooledSession): Promise<void> {
  const { carried } = session
  carried.locks.rewind()
  if (carried.suspension === undefined) return
  carried.updatePins()
  if (carried.isEmpty) return carried.release()
  requireMovable(session)
  try {
    await uninterrupted(session, async (limit) => {
      await requireParked(session)
      const lease = parkedPinsOf(session).length === 0 ? undefined : carried.lease
      const signal = lease ? AbortSignal.any([limit, lease.signal]) : limit
      while (!(await tryToResume(session, signal))) await requireParked(session)
    })
  } catch (thrown) {
    throw thrown instanceof AllwriteError ? new SessionEnd(errorFrame(asFatal(thrown), 'FATAL')) : thrown
  }
}

/**
 * Runs a step of a move within a time limit. A cancel request must not hit the pool's own statements, so only that
 * limit and the end of the session abort the signal.
 */
export async function uninterrupted(
  session: PooledSession,
  work: (signal: AbortSignal) => Promise<void>,
): Promise<void> {
  const limit = new AbortController()
  using _ = setTimeout(() => limit.abort(restoreStateError('The move to another node timed out.')), sessionMoveMsMax)
  await whileWaiting(session, (signal) => {
    signal.addEventListener('abort', () => session.killed && limit.abort(session.killed))
    return work(limit.signal)
  })
}

/** A borrow timeout would otherwise fail only the statement. */
const asFatal = (error: AllwriteError): AllwriteError =>
  error.sqlState === '57P01' ? error : restoreStateError(error.message)

/** Returns the state that the cluster keeps for the session only while it is parked. */
const parkedPinsOf = ({ state }: PooledSession): PinReason[] => [lockPin, pidPin].filter((pin) => state.pins.has(pin))

async function requireParked(session: PooledSession): Promise<void> {
  const atMs = await session.carried.suspension?.parking
  const pins = parkedPinsOf(session)
  if (atMs === undefined && pins.length > 0) throw pinnedLostError(pins)
}

/** Returns false if the new node has failed too. */
async function tryToResume(session: PooledSession, signal: AbortSignal): Promise<boolean> {
  const { carried, context } = session
  signal.throwIfAborted()
  const server = await context.connections.borrow({ ...requestOf(session), isMoving: true }, signal)
  server.lendTo(session)
  const timedOut = Promise.withResolvers<never>()
  const stop = (): void => timedOut.reject(signal.reason)
  signal.addEventListener('abort', stop)
  try {
    await Promise.race([restore(session, server), timedOut.promise])
  } catch (thrown) {
    server.borrower = undefined
    carried.suspend(server, false)
    if (server.terminated) throw new SessionEnd(server.fatal)
    if (thrown instanceof NodeLaggingError) context.routes.failed(server.target)
    else if (!(thrown instanceof ConnectionLost)) throw thrown
    return false
  } finally {
    signal.removeEventListener('abort', stop)
  }
  carried.endSuspension()
  session.last = server
  session.transaction.changes.clear()
  adopt(session, server)
  server.reportPins(pinsOf(session))
  return true
}

async function restore(session: PooledSession, server: ServerConnection): Promise<void> {
  const { carried, state } = session
  server.reportPins({ mobility: 'moving', reasons: '' })
  await useSettings(session, server, state.settings, true)
  const { connections = [], hasLocks = false } = carried.suspension ?? {}
  if (carried.pid) await run(server, `SELECT allwrite.resume_pid('${connections.join()}')`)
  if (hasLocks && connections.length > 0) await run(server, carried.locks.resumeSql(connections))
  await prepareAgain(session, server)
  await resumeListens(session, server)
  await restoreSessionState(server, session, false)
}

/** Gives the connection these settings for the pool's own statements. The session's role and encoding stay. */
async function useSettings(
  { state }: PooledSession,
  server: ServerConnection,
  wanted: ReadonlyMap<string, string>,
  catchesUp = false,
): Promise<void> {
  const isFixed = ([name]: readonly [string, string]): boolean => name === 'role' || name === encodingName
  const others = [...wanted].filter((setting) => !isFixed(setting))
  const settings = new Map([...noTimeouts, ...others, ...[...state.settings].filter(isFixed), ...noTimeouts])
  await restoreSessionState(server, { last: undefined, state: { ...state, settings } }, catchesUp)
}

/** The errors of a statement that names an object which no longer exists. */
const undefinedObject = /^(?:42P01|42703|42704|42883|3F000)$/

async function prepareAgain(session: PooledSession, server: ServerConnection): Promise<void> {
  const { carried } = session
  if (carried.prepares.size === 0) return
  for (const [identity, { command, settings }] of carried.prepares) {
    await useSettings(session, server, settings)
    const { error } = await server.runSingle(command)
    if (error === undefined) continue
    if (!undefinedObject.test(error.sqlState)) throw restoreStateError(error.message)
    carried.prepares = new Map([...carried.prepares].filter(([other]) => other !== identity))
    const message = 'an invalid prepared statement was deallocated when the session moved to another node'
    session.onAsynchronous(noticeResponse({ severity: 'WARNING', sqlState: '01000', message, detail: error.message }))
  }
  const read = await readMovableState(server)
  if (carried.prepares.keys().some((identity) => !read?.prepares.has(identity)))
    throw restoreStateError('A prepared statement has other parameter types on the new node.')
}
