/**
 * A node's port for PostgreSQL clients. It gives each connection to the session thread that has the fewest.
 *
 * @module
 */
import { once } from 'node:events'
import { createServer, type AddressInfo, type Server, type Socket } from 'node:net'
import { AllwriteError } from '../../../core/errors.ts'
import { waitingMaxOf } from './logins.ts'

/** The idle time before TCP keep-alive starts. A client that has vanished may hold locks that others wait for. */
const keepAliveMs = 60_000
/**
 * Sockets beyond this multiple of the session and login limits are dropped unread. Sockets that are still closing count
 * too.
 */
const socketsPerSlot = 2
/** As PostgreSQL's listen backlog for its usual 100 connections. */
const backlog = 200

export interface PortOptions {
  readonly host: string
  /** A second address on which to accept clients, on the same port and under the same limits. */
  readonly secondHost?: string | undefined
  /** 0: any free port. */
  readonly port: number
  readonly sessionsMax: number
}

export interface Port {
  readonly host: string
  readonly port: number
  /** Stops accepting connections. Idempotent. */
  readonly close: () => void
}

/**
 * Opens the port.
 * @param threads each takes over a paused socket, and resolves when it has closed
 * @throws AllwriteError configuration if the port cannot be opened
 */
export const openPort = async (
  options: PortOptions,
  threads: readonly ((socket: Socket) => Promise<unknown>)[],
): Promise<Port> => {
  const socketsMax = socketsPerSlot * (options.sessionsMax + waitingMaxOf(options.sessionsMax))
  const loads = threads.map((serve) => ({ serve, sockets: 0 }))
  const accept = (socket: Socket): void => {
    const least = loads.reduce((best, other) => (other.sockets < best.sockets ? other : best))
    if (least.sockets * loads.length >= socketsMax) return void socket.destroy()
    least.sockets += 1
    void least.serve(socket).then(() => (least.sockets -= 1))
  }
  const servers: Server[] = []
  const close = (): void => {
    for (const server of servers) if (server.listening) server.close()
  }
  const open = async (host: string, port: number): Promise<AddressInfo> => {
    const settings = { noDelay: true, keepAlive: true, keepAliveInitialDelay: keepAliveMs, pauseOnConnect: true }
    const server = createServer(settings, accept)
    servers.push(server)
    try {
      await once(server.listen({ host, port, backlog }), 'listening')
    } catch (cause) {
      close()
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
  return { host: address.address, port: address.port, close }
}
