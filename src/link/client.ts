/**
 * The client side of the link between machines. It opens streams to services on other machines, and local sockets that
 * tunnel to them. Code that connects to a node's or a process's socket therefore does not need to know which machine it
 * is on.
 *
 * @module
 */
import { chmodSync, mkdirSync, rmSync } from 'node:fs'
import { createServer, type Socket } from 'node:net'
import { dirname } from 'node:path'
import { text } from 'node:stream/consumers'
import {
  dial,
  pipeSockets,
  loopback,
  configureSocket,
  partingRequest,
  revocationCheck,
  type Credentials,
  type LocalEndpoint,
} from './streams.ts'

export interface Machine {
  /** The name in the machine's certificate. */
  readonly name: string
  readonly host: string
  readonly port: number
}

/** The connect timeout, in ms. */
const connectWithinMs = 5_000

/** Opens a stream to the service that `machine` offers under `name`. @throws as {@link dial} */
const openService = async (
  machine: Machine,
  name: string,
  credentials: Credentials,
  withinMs = connectWithinMs,
): Promise<Socket> => {
  const { name: servername, host, port } = machine
  const stream = await dial({ host, port, servername, ...credentials }, withinMs)
  stream.write(`${name}\n`)
  return stream
}

/**
 * Returns the answer of `machine`'s link to a request, or an empty string if it does not respond or predates the request.
 * @param withinMs limit for connecting, and again for the answer
 */
const askLink = async (machine: Machine, name: string, credentials: Credentials, withinMs: number): Promise<string> => {
  try {
    const stream = await openService(machine, name, credentials, withinMs)
    stream.setTimeout(withinMs, () => stream.destroy())
    return await text(stream)
  } catch {
    return ''
  }
}

/** Asks `machine` whether it has revoked the certificate in `credentials`. */
export const isRevokedBy = async (machine: Machine, credentials: Credentials, withinMs: number): Promise<boolean> =>
  (await askLink(machine, revocationCheck.name, credentials, withinMs)) === revocationCheck.revoked

/** Returns the parting text of a machine that has revoked the certificate in `credentials`. */
export const readPartingText = (machine: Machine, credentials: Credentials, withinMs: number): Promise<string> =>
  askLink(machine, partingRequest, credentials, withinMs)

export interface Tunnel {
  /** The local address at which the tunnel listens. */
  readonly at: LocalEndpoint
  readonly machine: Machine
  /** The name of the service on `machine` to which connections are forwarded. */
  readonly name: string
}

/**
 * Opens a tunnel. A socket file left by a killed process is replaced.
 * @param credentials returns the current credentials, for each new connection
 * @throws the system error if the address is in use
 */
export const openTunnel = async (
  { at, machine, name }: Tunnel,
  credentials: () => Credentials,
): Promise<AsyncDisposable> => {
  const open = new Set<Socket>()
  const server = createServer((socket) => {
    open.add(socket)
    socket.once('close', () => open.delete(socket))
    configureSocket(socket)
    socket.on('error', () => undefined)
    openService(machine, name, credentials()).then(
      (stream) => pipeSockets(socket, stream),
      () => socket.destroy(),
    )
  })
  if ('socket' in at) {
    mkdirSync(dirname(at.socket), { recursive: true, mode: 0o700 })
    rmSync(at.socket, { force: true })
  }
  await new Promise<void>((resolve, reject) => {
    server.once('error', reject)
    server.listen('socket' in at ? { path: at.socket } : { host: loopback, port: at.port }, resolve)
  })
  if ('socket' in at) chmodSync(at.socket, 0o600)
  return {
    [Symbol.asyncDispose]: () =>
      new Promise((resolve) => {
        server.close(() => resolve())
        for (const socket of open) socket.destroy()
      }),
  }
}
