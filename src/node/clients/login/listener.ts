/**
 * A node's port for PostgreSQL clients. It gives each connection to the session thread that has the fewest.
 *
 * @module
 */
import { once } from 'node:events'
import { createServer, type AddressInfo, type Server } from 'node:net'
import { AllwriteError } from '../../../core/errors.ts'
import { receiveSockets } from '../../../login/direct/pass.ts'
import { canPassSockets } from '../../../threads/descriptor-pipe.ts'
import { distributeSockets } from '../../../threads/group.ts'
import type { Thread } from '../../../threads/thread.ts'
import { names } from '../protocol.ts'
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
  /** The path at which the link passes direct connections (login/direct). */
  readonly directSocket?: string | undefined
}

export interface Port {
  readonly host: string
  readonly port: number
  /** Stops accepting connections. Idempotent. */
  readonly close: () => void
}

/**
 * Opens the port.
 * @throws AllwriteError configuration if the port cannot be opened
 */
export const openPort = async (options: PortOptions, threads: readonly Thread[]): Promise<Port> => {
  const socketsMax = socketsPerSlot * (options.sessionsMax + waitingMaxOf(options.sessionsMax))
  const accept = distributeSockets(threads, names.clients, socketsMax)
  const servers: Server[] = []
  const direct =
    options.directSocket !== undefined && canPassSockets()
      ? await receiveSockets(options.directSocket, (socket, id) => {
          void threads[id % threads.length]?.sockets.send(names.direct, socket, id)
        })
      : undefined
  const close = (): void => {
    direct?.[Symbol.dispose]()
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
