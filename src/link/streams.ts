/**
 * Local addresses and stream forwarding, shared by both ends of the link.
 *
 * @module
 */
import { open } from 'node:fs/promises'
import { connect, type Socket } from 'node:net'
import { pipeline } from 'node:stream/promises'
import { connect as connectTls, type ConnectionOptions, type TLSSocket } from 'node:tls'

/** A local address: a Unix socket, or a port on the loopback interface. */
export type LocalEndpoint = { readonly socket: string } | { readonly port: number }

/**
 * A service for other machines: a local address or a file. A file is sent as a u64 length and its bytes, so that the
 * receiver can detect a broken stream.
 */
export type LinkService = LocalEndpoint | { readonly file: string }

/** The request by which a machine asks whether its certificate is revoked, and the two answers. */
export const revocationCheck = { name: 'revocation', revoked: 'revoked\n', valid: 'valid\n' } as const

/** The request by which a revoked machine asks for the last information that the cluster gives it. */
export const partingRequest = 'parting'

/** The ALPN name of a remote proxy's streams. */
export const proxyProtocol = 'allwrite-proxy'

export const loopback = '127.0.0.1'

/** A machine's certificate and key, and the cluster's CA certificate, all as PEM. During a rotation, `ca` has two certificates. */
export interface Credentials {
  readonly ca: string
  readonly cert: string
  readonly key: string
}

/** The TCP keepalive delay, in ms. Keepalive detects a partitioned machine on an idle stream. */
const aliveMs = 10_000

export const configureSocket = (socket: Socket): void => {
  socket.setNoDelay(true)
  socket.setKeepAlive(true, aliveMs)
}

/**
 * Connects with TLS and resolves when the peer has presented its certificate. No data is sent before that.
 * @throws the system or TLS error
 */
export const dial = (options: ConnectionOptions, withinMs: number): Promise<TLSSocket> =>
  new Promise((resolve, reject) => {
    const stream = connectTls({ ...options, minVersion: 'TLSv1.3' })
    const timer = setTimeout(() => stream.destroy(new Error('connection timed out')), withinMs)
    // Later errors are also reported through 'close'.
    stream.on('error', reject)
    stream.once('close', () => clearTimeout(timer))
    stream.once('secureConnect', () => {
      clearTimeout(timer)
      configureSocket(stream)
      resolve(stream)
    })
  })

/** Forwards bytes in both directions until one side ends. Data that it has already sent is still delivered. */
export const pipeSockets = (one: Socket, other: Socket): void => {
  for (const [from, to] of [
    [one, other],
    [other, one],
  ] as const) {
    from.on('error', () => undefined)
    from.pipe(to)
    from.once('close', () => to.end(() => to.destroy()))
  }
}

/** Connects a stream to the service that it requested. */
export const forwardToService = (stream: Socket, offer: LinkService): void => {
  if ('file' in offer) return void sendFile(stream, offer.file).catch(() => stream.destroy())
  const target = 'port' in offer ? connect({ host: loopback, port: offer.port }) : connect({ path: offer.socket })
  configureSocket(target)
  pipeSockets(stream, target)
}

const sendFile = async (stream: Socket, path: string): Promise<void> => {
  await using file = await open(path)
  const { size } = await file.stat()
  const length = Buffer.alloc(8)
  length.writeBigUInt64BE(BigInt(size))
  stream.write(length)
  // Data appended after the size was read is not sent.
  if (size > 0) await pipeline(file.createReadStream({ end: size - 1, autoClose: false }), stream)
  else stream.end()
}
