/**
 * Borrows a server connection for a session and restores the session's state on it.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import type { ClientFrame } from '../../../login/client-input.ts'
import type { CurrentNode, BorrowRequest } from '../connections/connections.ts'
import { NodeLaggingError, restoreSessionState } from '../state/restore-state.ts'
import { ConnectionLost, type ServerConnection } from '../connections/server-connection.ts'
import { claimConnection } from './claim.ts'
import { checkCompiledFunctions } from '../state/compiled-functions.ts'
import { SessionEnd } from '../context.ts'
import type { SetAsideConnection, PooledSession } from './session.ts'
import { parameterStatus } from '../../../wire/pgwire/login-messages.ts'
import { isAscii } from '../messages/encoding.ts'
import { nodeLagTimeoutError } from '../errors.ts'

/**
 * @param first the transaction's first message, if nothing has run yet. It is used to choose the node.
 * @returns undefined if a free connection with the session's state was available immediately
 * @throws AllwriteError, NoNode or SessionEnd, as a rejection of the returned promise
 */
export function borrowConnection(session: PooledSession, first?: ClientFrame): Promise<void> | undefined {
  if (first) session.router.begin(first)
  const request = requestOf(session, first && new StartGate(session, first))
  const server = session.context.connections.take(request)
  session.slice.requested(performance.now(), server === undefined)
  if (server === undefined) return whileWaiting(session, (signal) => waitForOne(session, request, signal))
  const restoring = restoreStateFor(session, server)
  if (restoring || session.router.needsClaim(server))
    return whileWaiting(session, (signal) => waitForOne(session, request, signal, server, restoring))
  adopt(session, server)
  return undefined
}

/**
 * Returns a pinned session to its own connection, after a transaction on another one (conflicts/snapshot-import.ts).
 * @throws ConnectionLost; AllwriteError if the session's state cannot be restored
 */
export async function returnToSetAside(session: PooledSession, { server, pins }: SetAsideConnection): Promise<void> {
  session.setAside = undefined
  session.state.pins = pins
  session.server = session.last = server
  server.backend.sequenceValues = undefined
  await restoreStateFor(session, server)
  adopt(session, server)
}

/**
 * Runs an internal operation on behalf of the client's request, so that the client can cancel it.
 * @param run its signal aborts when the client no longer wants a response. It must then throw the signal's reason,
 * which is the cancellation error or SessionEnd.
 */
export async function whileWaiting<T>(session: PooledSession, run: (signal: AbortSignal) => Promise<T>): Promise<T> {
  if (session.waiting) return run(session.waiting.signal)
  // The response to an earlier, pipelined request must not wait too.
  session.output.flush()
  const waiting = new AbortController()
  if (session.killed) waiting.abort(new SessionEnd(undefined))
  session.waiting = waiting
  try {
    return await run(waiting.signal)
  } finally {
    session.waiting = undefined
  }
}

/**
 * How long a session that could stay on its node waits for another node to catch up, in ms. After large DDL, catching
 * up can take minutes.
 */
const behindMsMax = 200

async function waitForOne(
  session: PooledSession,
  first: BorrowRequest,
  signal: AbortSignal,
  taken?: ServerConnection,
  begun?: Promise<void>,
): Promise<void> {
  const { connections, routes, settings } = session.context
  const giveUp = performance.now() + settings.ConnectionBorrowTimeout * 1000
  let request = first
  let server = taken
  let restoring = begun
  for (;;) {
    if (server === undefined) {
      const wanted = request
      server = await timed(session, () => connections.borrow(wanted, signal))
      restoring = restoreStateFor(session, server)
    }
    try {
      await (restoring && unlessBehind(session, server, restoring))
      await claimConnection(session, server, signal)
    } catch (thrown) {
      server.borrower = undefined
      server.destroy()
      if (thrown instanceof NodeLaggingError) {
        signal.throwIfAborted()
        if (performance.now() > giveUp) throw nodeLagTimeoutError()
        // Rank the lagging node last for a while, and return the session to its previous node if possible.
        routes.failed(server.target)
        request = { ...first, currentNode: previousNode(session) }
      } else if (!(thrown instanceof ConnectionLost)) throw thrown
      server = undefined
      continue
    }
    if (request.gate) await session.context.lockRecovery.finished(server.database)
    // The write node may have moved during the wait.
    if (!signal.aborted && (assignedNode(session) ?? server.target.node) === server.target.node)
      return adopt(session, server)
    connections.release(server)
    signal.throwIfAborted()
    server = undefined
  }
}

/** Returns the session's previous node, if that node is still eligible. */
const previousNode = ({ node, context }: PooledSession): CurrentNode | undefined =>
  node === undefined || context.routes.at(node) === undefined ? undefined : context.connections.currentNodeFor({ node })

/**
 * Waits until the session's state is restored on the connection. If the session can return to its previous node, the
 * wait for a lagging node has a timeout.
 * @throws Behind on that timeout, or the rejection of `restoring`
 */
async function unlessBehind(session: PooledSession, server: ServerConnection, restoring: Promise<void>): Promise<void> {
  if (session.node === server.target.node || previousNode(session) === undefined) return restoring
  // A writer must stay with the others, and an exported snapshot exists on one node only.
  if (assignedNode(session) !== undefined) return restoring
  const late = new AbortController()
  const tooLate = delay(behindMsMax, undefined, { signal: late.signal }).then(() => {
    throw new NodeLaggingError()
  })
  return Promise.race([restoring, tooLate]).finally(() => late.abort())
}

const countsNothing = (): undefined => undefined

/** Returns the node on which the transaction must run instead of the session's own. */
const assignedNode = ({
  transaction: {
    conflicts: { exporter },
  },
  router,
  context,
}: PooledSession): number | undefined =>
  exporter !== undefined && context.routes.at(exporter, true) ? exporter : router.node

/** Holds back a transaction that has not started, for admission control and for the replays that go first. */
class StartGate {
  readonly #session: PooledSession
  readonly #first: ClientFrame
  #awaitsReplays = false

  constructor(session: PooledSession, first: ClientFrame) {
    this.#session = session
    this.#first = first
  }

  isOpen(node: number): boolean {
    const { context, poolKey, admission } = this.#session
    this.#awaitsReplays = context.lockRecovery.isRunning(poolKey.database)
    return !this.#awaitsReplays && admission.tryStart(node, this.#first)
  }

  wait(node: number, signal: AbortSignal): Promise<void> {
    const { context, poolKey, admission } = this.#session
    return this.#awaitsReplays
      ? context.lockRecovery.finished(poolKey.database)
      : admission.wait(node, this.#first, signal)
  }
}

export const requestOf = (session: PooledSession, gate?: StartGate): BorrowRequest => {
  const { poolKey, currentNode, last, context } = session
  const node = assignedNode(session)
  const isDisplaced = session.transaction.losses > 0 || (last?.lost === true && last.target.node !== node)
  const request = { poolKey, owner: session, isDisplaced, gate, assigned: () => assignedNode(session) }
  if (node !== undefined)
    return { ...request, currentNode: context.connections.currentNodeFor({ node }), chosen: countsNothing }
  const shared = poolKey.together && context.routes.at(poolKey.together.node)
  const joined = shared && context.connections.currentNodeFor(shared)
  return {
    ...request,
    currentNode: joined ?? currentNode,
    chosen: (target) => session.countLoadOn(target),
  }
}

async function timed<T>(session: PooledSession, wait: () => Promise<T>): Promise<T> {
  const began = performance.now()
  session.waitingSince = began
  try {
    return await wait()
  } finally {
    session.waitingSince = undefined
    session.poolKey.traffic.waitUs += (performance.now() - began) * 1000
  }
}

/** Starts to restore the session's state on the connection. Returns undefined if there is nothing to wait for. */
function restoreStateFor(session: PooledSession, server: ServerConnection): Promise<void> | undefined {
  server.lendTo(session)
  const { router } = session
  const isProvenRead = router.isProvenOn(server)
  const checking = isProvenRead ? undefined : checkCompiledFunctions(server, session.poolKey, session.state)
  const restoring = restoreSessionState(server, session, router.needsCatchUp(server), isProvenRead)
  return checking ? Promise.all([checking, restoring]).then(() => undefined) : restoring
}

/** Makes the connection the session's own, once it has the session's state. */
export function adopt(session: PooledSession, server: ServerConnection): void {
  for (const [name, value] of server.reported) {
    const known = session.reportedParameters.get(name)
    // Outside ASCII, the bytes are not comparable: the backend has reported them in the encoding that it had then.
    if (known !== value && (isAscii(value) || isAscii(known ?? '')))
      session.onAsynchronous(parameterStatus(name, value))
  }
  session.server = server
  session.node = server.target.node
  session.carried.isKnown = server.reportsTraces
  if (
    assignedNode(session) === undefined ||
    (session.router.isBalanced && session.transaction.conflicts.exporter !== undefined)
  ) {
    session.moveTo(server.target)
    if (session.poolKey.together) session.poolKey.together.node = server.target.node
  } else if (session.currentNode === undefined) session.countLoadOn(server.target, 0)
  session.transaction.countedBefore = server.counted
  server.setPaused(session.output.blocked)
}
