/**
 * Runs the logins (login.ts) of one session thread, within the node's limits, and hands over the sessions.
 *
 * Contract: `onSession` is called once per session, with both sockets paused. It must add its own `error` and `close`
 * listeners synchronously. The session then owns both sockets. This module only watches the client's `close` to free
 * its slot and cancel key.
 *
 * Failure cases: a misbehaving client loses only its own connection. An InvariantError is not caught here: it becomes an
 * unhandled rejection and ends the process.
 *
 * @module
 */
import { setMaxListeners } from 'node:events'
import type { Socket } from 'node:net'
import { createPreAuthLimit } from '../../../login/pre-auth-limit.ts'
import type { NodeNumbers } from '../../util/shared-state.ts'
import { login, type LoginContext, type SessionStart } from './login.ts'

/** authentication_timeout of PostgreSQL. */
const loginMsMax = 60_000

/**
 * Returns the pre-authentication limit: two connections per session, plus spares for sending rejection errors and for
 * cancel requests.
 */
export const waitingMaxOf = (sessionsMax: number): number => 2 * sessionsMax + 16

export interface LoginsOptions extends Omit<LoginContext, 'admit' | 'admitReplication' | 'deadlineMs' | 'signal'> {
  /** Counts the sessions and replication connections of all threads. */
  readonly slots: NodeNumbers
  /** The node's maximum number of concurrent sessions. The local server's max_connections must be higher. */
  readonly sessionsMax: number
  /** The maximum number of those sessions that may be replication connections. */
  readonly replicationsMax: number
  /** The number of threads that share the pre-authentication limit. */
  readonly threads: number
  readonly loginDeadlineMs?: number
  readonly onSession: (session: SessionStart) => void
}

export interface Logins {
  readonly serve: (socket: Socket) => void
  /** The number of connections that have not logged in yet. */
  readonly waiting: number
  /** Ends logins in progress and later ones. Established sessions continue. Idempotent. */
  readonly close: () => Promise<void>
}

export const createLogins = (options: LoginsOptions): Logins => {
  const { slots, sessionsMax } = options
  /** A socket occupies its slot until it closes. */
  const takeSlot = (kind: 'sessions' | 'replications', max: number, socket: Socket): boolean => {
    const free = (): void => void slots.add(kind, -1)
    const isTaken = slots.add(kind, 1) <= max && !socket.destroyed
    if (isTaken) socket.once('close', free)
    else free()
    return isTaken
  }
  const closing = new AbortController()
  // Every login in progress adds a listener. The pre-authentication limit bounds their number.
  setMaxListeners(0, closing.signal)
  const logins = new Set<Promise<void>>()
  const context: LoginContext = {
    ...options,
    admit: (socket) => takeSlot('sessions', sessionsMax, socket),
    admitReplication: (socket) => takeSlot('replications', options.replicationsMax, socket),
    deadlineMs: options.loginDeadlineMs ?? loginMsMax,
    signal: closing.signal,
  }
  const preAuthLimit = createPreAuthLimit(Math.ceil(waitingMaxOf(sessionsMax) / options.threads))
  const serve = async (socket: Socket): Promise<void> => {
    preAuthLimit.enter(socket)
    const session = await login(socket, context).finally(() => preAuthLimit.leave(socket))
    if (session) options.onSession(session)
  }
  return {
    serve(socket) {
      const running = serve(socket)
      logins.add(running)
      void running.finally(() => logins.delete(running))
    },
    get waiting() {
      return preAuthLimit.size
    },
    async close() {
      closing.abort()
      await Promise.all(logins)
    },
  }
}
