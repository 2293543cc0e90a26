/**
 * A node's port for PostgreSQL clients. It accepts connections, runs the login (login.ts) and hands over the sessions.
 *
 * Contract: `onSession` is called once per session, with both sockets paused. It must add its own `error` and `close`
 * listeners synchronously. The session then owns both sockets. The listener only watches the client's `close` to free
 * its slot and cancel key.
 *
 * Failure cases: if the port cannot be opened, {@link listen} rejects. A misbehaving client loses only its own
 * connection. An InvariantError is not caught here: it becomes an unhandled rejection and ends the process.
 *
 * @module
 */
import { once, setMaxListeners } from 'node:events'
import { createServer } from 'node:net'
import type { AddressInfo, Server, Socket } from 'node:net'
import { AllwriteError } from '../../../core/errors.ts'
import { createPreAuthLimit } from '../../../login/pre-auth-limit.ts'
import { login } from './login.ts'
import type { LoginContext, SessionStart } from './login.ts'

/** authentication_timeout of PostgreSQL. */
export const loginMsMax = 60_000
/** The idle time before TCP keep-alive starts. A client that has vanished may hold locks that others wait for. */
const keepAliveMs = 60_000
/**
 * The pre-authentication limit: two connections per session, plus spares for sending rejection errors and for cancel
 * requests.
 */
const waitingPerSession = 2
const waitingSpare = 16
/**
 * Sockets beyond this multiple of the session and login limits are dropped unread. Sockets that are still closing count
 * too.
 */
const socketsPerSlot = 2
/** As PostgreSQL's listen backlog for its usual 100 connections. */
const backlog = 200

export interface ListenerOptions extends Omit<LoginContext, 'admit' | 'admitReplication' | 'deadlineMs' | 'signal'> {
  readonly host: string
  /** A second address on which to accept clients, on the same port and under the same limits. */
  readonly secondHost?: string | undefined
  /** 0: any free port. */
  readonly port: number
  /** The maximum number of concurrent sessions. The local server's max_connections must be higher. */
  readonly sessionsMax: number
  /** The maximum number of those sessions that may be replication connections. */
  readonly replicationsMax: number
  readonly loginDeadlineMs?: number
  readonly onSession: (session: SessionStart) => void
}

export interface Listener extends AsyncDisposable {
  readonly host: string
  readonly port: number
  /** Sessions that hold a slot now. */
  readonly sessions: number
  /** Connections that have not logged in yet. */
  readonly waiting: number
  /** Stops accepting connections and ends logins in progress. Established sessions continue. Idempotent. */
  close(): Promise<void>
}

/** Creates a bounded set of slots. A socket occupies its slot until it closes. */
const createSlots = (max: number) => {
  let taken = 0
  return {
    get taken() {
      return taken
    },
    take(socket: Socket): boolean {
      if (taken >= max || socket.destroyed) return false
      taken++
      socket.once('close', () => taken--)
      return true
    },
  }
}

/** Opens the port. @throws AllwriteError configuration if it cannot be opened */
export const listen = async (options: ListenerOptions): Promise<Listener> => {
  const sessions = createSlots(options.sessionsMax)
  const replications = createSlots(options.replicationsMax)
  const closing = new AbortController()
  // Every login in progress adds a listener. maxConnections below bounds their number.
  setMaxListeners(0, closing.signal)
  const logins = new Set<Promise<void>>()
  const context: LoginContext = {
    ...options,
    admit: (socket) => sessions.take(socket),
    admitReplication: (socket) => replications.take(socket),
    deadlineMs: options.loginDeadlineMs ?? loginMsMax,
    signal: closing.signal,
  }
  const waitingMax = waitingPerSession * options.sessionsMax + waitingSpare
  const preAuthLimit = createPreAuthLimit(waitingMax)
  const serve = async (socket: Socket): Promise<void> => {
    preAuthLimit.enter(socket)
    const session = await login(socket, context).finally(() => preAuthLimit.leave(socket))
    if (session) options.onSession(session)
  }

  const servers: Server[] = []
  const close = async (): Promise<void> => {
    for (const server of servers) if (server.listening) server.close()
    closing.abort()
    await Promise.all(logins)
  }
  const open = async (host: string, port: number): Promise<AddressInfo> => {
    const server = createServer({ noDelay: true, keepAlive: true, keepAliveInitialDelay: keepAliveMs }, (socket) => {
      const running = serve(socket)
      logins.add(running)
      void running.finally(() => logins.delete(running))
    })
    server.maxConnections = socketsPerSlot * (options.sessionsMax + waitingMax)
    servers.push(server)
    try {
      await once(server.listen({ host, port, backlog }), 'listening')
    } catch (cause) {
      await close()
      throw new AllwriteError('configuration', `could not listen on ${host}:${port}`, {
        detail: (cause as Error).message,
        cause,
      })
    }
    // If accept() runs out of file descriptors, only the connecting client is affected, not the node.
    server.on('error', () => {})
    return server.address() as AddressInfo
  }

  const address = await open(options.host, options.port)
  if (options.secondHost !== undefined) await open(options.secondHost, address.port)
  return {
    host: address.address,
    port: address.port,
    get sessions() {
      return sessions.taken
    },
    get waiting() {
      return preAuthLimit.size
    },
    close,
    [Symbol.asyncDispose]: close,
  }
}
