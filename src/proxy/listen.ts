/**
 * Opens an endpoint's port.
 *
 * @module
 */
import { once } from 'node:events'
import { createServer, type AddressInfo, type Socket } from 'node:net'
import { AllwriteError } from '../core/errors.ts'

export interface Address {
  readonly host: string
  /** 0 selects a free port. */
  readonly port: number
}

export interface Listener {
  readonly port: number
  /** Stops accepting connections. */
  close(): void
}

const backlog = 4096

/**
 * @param accept takes over a paused socket
 * @throws AllwriteError configuration if it cannot listen on the address
 */
export async function listen({ host, port }: Address, accept: (socket: Socket) => void): Promise<Listener> {
  const server = createServer({ noDelay: true, keepAlive: true, pauseOnConnect: true }, accept)
  await once(server.listen({ host, port, backlog }), 'listening').catch((cause: Error) => {
    const hint = 'Choose other ports with --base-port.'
    throw new AllwriteError('configuration', `could not listen on ${host}:${port}`, {
      detail: cause.message,
      hint,
      cause,
    })
  })
  // If accept() fails for lack of file descriptors, only the arriving client is affected.
  server.on('error', () => undefined)
  return { port: (server.address() as AddressInfo).port, close: () => void server.close() }
}
