/**
 * The listener for other machines. It uses TLS 1.3 with certificates from the cluster's CA on both sides. A stream's
 * first line names a service, and all later bytes are forwarded unchanged.
 *
 * Contract
 * 1. A peer without a certificate from the CA can reach only {@link LinkOptions.guests}.
 * 2. If the service is not offered or does not respond, the stream is closed.
 * 3. A machine whose certificate is revoked reaches no service. It can only ask whether it is revoked, and for the parting text.
 * 4. The stream of a remote proxy reaches only {@link LinkOptions.acceptProxy}.
 * 5. A connection that does not begin with a TLS handshake reaches only {@link LinkOptions.acceptPlain}.
 *
 * @module
 */
import { X509Certificate } from 'node:crypto'
import { createServer as createTcpServer, type Socket } from 'node:net'
import { createServer, type TLSSocket } from 'node:tls'
import { AllwriteError } from '../core/errors.ts'
import { splitCertificates } from '../trust/certificates.ts'
import {
  forwardToService,
  configureSocket,
  partingRequest,
  proxyProtocol,
  revocationCheck,
  type Credentials,
  type LinkService,
} from './streams.ts'

export interface LinkOptions {
  readonly host: string
  readonly port: number
  readonly credentials: Credentials
  /** Returns the currently offered services, by name. */
  readonly offers: () => ReadonlyMap<string, LinkService>
  /** The names of the services that need no certificate. */
  readonly guests: ReadonlySet<string>
  /** Common names of the machines whose certificates are revoked. */
  readonly revoked: readonly string[]
  /** Returns the text that a revoked machine may still read. It must contain no secret. */
  readonly partingText?: () => string
  /** Takes over the stream of a remote proxy, and authenticates it. */
  readonly acceptProxy?: (stream: TLSSocket) => void
  /** Takes over a paused connection. It is closed after {@link openWithinMs}. */
  readonly acceptPlain?: (socket: Socket) => void
}

export interface Link extends AsyncDisposable {
  /** Adds to the revoked names, and closes the open streams of those machines. */
  revoke(names: readonly string[]): void
  /** Uses these credentials from now on, and closes the open streams whose certificate is from a CA that they no longer list. */
  renew(credentials: Credentials): void
}

/** The maximum length of a service name, in bytes. */
const nameBytesMax = 64
/** The timeout for a stream to name its service, in ms. */
const openWithinMs = 10_000
/** The maximum number of unauthenticated streams, so that they cannot crowd out members. */
const guestsMax = 16
/** If the queue of connections is full, the kernel ignores handshakes, and the other machines take this one for lost. */
const backlog = 4096
/** The first byte of a TLS handshake record. */
const handshakeByte = 0x16

/** @throws AllwriteError configuration if it cannot listen on the address */
export const serveLink = async (options: LinkOptions): Promise<Link> => {
  const { host, port, credentials, guests } = options
  const revoked = new Set(options.revoked)
  /** Each open stream, with its certificate and the name in it if an authority signed it. */
  const open = new Map<Socket, { readonly machine: string; readonly cert: X509Certificate } | undefined>()
  let authorities = authoritiesOf(credentials)
  const isTrusted = (cert: X509Certificate): boolean => authorities.some(({ publicKey }) => cert.verify(publicKey))
  const isRevoked = (machine: string | undefined): boolean => machine !== undefined && revoked.has(machine)
  let strangers = 0
  const accept = (stream: TLSSocket): void => {
    if (stream.alpnProtocol === proxyProtocol) return options.acceptProxy?.(stream)
    const shown = stream.authorized ? stream.getPeerCertificate() : undefined
    const peer = shown && { machine: String(shown.subject.CN), cert: new X509Certificate(shown.raw) }
    // A handshake that began before `renew` was verified against the earlier authorities.
    if (peer !== undefined && !isTrusted(peer.cert)) return void stream.destroy()
    const machine = peer?.machine
    const isMember = machine !== undefined && !isRevoked(machine)
    if (!isMember && strangers >= guestsMax) return void stream.destroy()
    if (!isMember) strangers++
    open.set(stream, peer)
    stream.once('close', () => {
      open.delete(stream)
      if (!isMember) strangers--
    })
    readName(stream, (name) => {
      const isAllowed = !isRevoked(machine) && (isMember || guests.has(name))
      const offer = isAllowed ? options.offers().get(name) : undefined
      if (machine !== undefined && name === revocationCheck.name) {
        stream.end(isRevoked(machine) ? revocationCheck.revoked : revocationCheck.valid, () => stream.destroy())
      } else if (isRevoked(machine) && name === partingRequest)
        stream.end(options.partingText?.() ?? '', () => stream.destroy())
      else if (offer === undefined) stream.destroy()
      else forwardToService(stream, offer)
    })
  }
  const tlsServer = createServer(
    {
      ...credentials,
      minVersion: 'TLSv1.3',
      requestCert: true,
      // A joining machine has no certificate yet.
      rejectUnauthorized: false,
      handshakeTimeout: openWithinMs,
      ...(options.acceptProxy && { ALPNProtocols: [proxyProtocol] }),
    },
    accept,
  )
  tlsServer.on('tlsClientError', () => undefined)
  const undecided = new Set<Socket>()
  const server = createTcpServer((socket) => {
    const timer = setTimeout(() => socket.destroy(), openWithinMs)
    const decided = (): void => void (undecided.delete(socket) && clearTimeout(timer))
    undecided.add(socket)
    configureSocket(socket)
    socket.on('error', () => undefined).once('close', decided)
    socket.once('data', (first: Buffer) => {
      socket.pause().unshift(first)
      if (first[0] !== handshakeByte) return options.acceptPlain ? options.acceptPlain(socket) : void socket.destroy()
      decided()
      tlsServer.emit('connection', socket)
    })
  })
  await new Promise<void>((resolve, reject) => {
    server.once('error', (cause) => {
      const details = { detail: cause.message, hint: 'Choose another address with --listen.', cause }
      reject(new AllwriteError('configuration', `could not listen on ${host}:${port} for other machines`, details))
    })
    server.listen({ host, port, backlog }, resolve)
  })
  return {
    revoke(names) {
      for (const name of names) revoked.add(name)
      for (const [stream, peer] of open) if (isRevoked(peer?.machine)) stream.destroy()
    },
    renew(next) {
      tlsServer.setSecureContext({ ...next, minVersion: 'TLSv1.3' })
      authorities = authoritiesOf(next)
      for (const [stream, peer] of open) if (peer !== undefined && !isTrusted(peer.cert)) stream.destroy()
    },
    [Symbol.asyncDispose]: () =>
      new Promise((resolve) => {
        server.close(() => resolve())
        for (const stream of [...open.keys(), ...undecided]) stream.destroy()
      }),
  }
}

const authoritiesOf = ({ ca }: Credentials): readonly X509Certificate[] =>
  splitCertificates(ca).map((pem) => new X509Certificate(pem))

/** Calls `then` with the first line, and leaves the remaining bytes in the stream. */
const readName = (stream: Socket, then: (name: string) => void): void => {
  const parts: Buffer[] = []
  const timer = setTimeout(() => stream.destroy(), openWithinMs)
  stream.on('error', () => undefined)
  stream.once('close', () => clearTimeout(timer))
  const onData = (part: Buffer): void => {
    parts.push(part)
    const bytes = Buffer.concat(parts)
    const end = bytes.indexOf('\n')
    if (end < 0 && bytes.length <= nameBytesMax) return
    stream.off('data', onData).pause()
    clearTimeout(timer)
    if (end < 0 || end > nameBytesMax) return void stream.destroy()
    stream.unshift(bytes.subarray(end + 1))
    then(bytes.toString('latin1', 0, end))
  }
  stream.on('data', onData)
}
