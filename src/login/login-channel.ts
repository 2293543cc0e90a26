/**
 * Takes an accepted socket up to its start-up message or cancel request, negotiating TLS if requested and always
 * declining GSSAPI encryption. The order of checks and the responses follow src/backend/tcop/backend_startup.c.
 *
 * @module
 */
import type { Socket } from 'node:net'
import type { TLSSocket } from 'node:tls'
import { AllwriteError } from '../core/errors.ts'
import { decodePreamble, isPreamble, preambleBytes, type Binding } from '../core/preamble.ts'
import { parseStartPacket, startPacketLength, tlsHandshakeByte } from '../wire/pgwire/startup.ts'
import type { StartPacket, StartupMessage } from '../wire/pgwire/startup.ts'
import { createByteReader } from './byte-reader.ts'
import type { ByteReader } from './byte-reader.ts'
import { alpnName, startTls } from './tls.ts'
import type { ClientCertificate, TlsSource } from './tls.ts'

/** How long a rejected client has to read the error and close its side, in ms. */
const refusalMsMax = 1_000

/** The current state of a connection during login. The fields change when TLS starts. */
export interface Channel {
  socket: Socket | TLSSocket
  reader: ByteReader
  /** True if TLS is active. */
  secure: boolean
  /** True if the server has a certificate, whether or not the client uses TLS. */
  offersTls: boolean
  /** The hash for channel binding. Set if TLS is active and the server certificate provides one. */
  endPointHash: Buffer | undefined
  /** The restriction from a proxy's preamble, if one preceded the client's first byte. */
  binding: Binding | undefined
  /**
   * The result of checking the client's certificate. It is checked only if TLS is active and a client CA is configured.
   */
  clientCertificate: ClientCertificate
}

export const openChannel = (socket: Socket): Channel => ({
  socket,
  reader: createByteReader(socket),
  secure: false,
  offersTls: false,
  endPointHash: undefined,
  binding: undefined,
  clientCertificate: { state: 'unchecked' },
})

export type Opening =
  | StartupMessage
  | Extract<StartPacket, { kind: 'cancel' | 'direct' }>
  /** An invalid packet. Close the connection without a response. */
  | Extract<StartPacket, { kind: 'invalid' }>
  /** An HTTP health check instead of the PostgreSQL protocol. None of its bytes have been consumed. */
  | { readonly kind: 'http' }

/**
 * The first four bytes of an HTTP health check. Read as a start-up packet's length, each would far exceed the limit.
 */
const httpMethods: ReadonlySet<string> = new Set(['GET ', 'HEAD', 'OPTI', 'POST'])

/**
 * Negotiates encryption and reads the client's opening request.
 * @throws AllwriteError to be sent to the client as FATAL; ClosedError if the client disconnects
 */
export const readOpening = async (channel: Channel, tls: TlsSource | undefined): Promise<Opening> => {
  channel.offersTls = tls !== undefined
  const start = await channel.reader.peek(4)
  if (httpMethods.has(start.toString('latin1'))) return { kind: 'http' }
  if (start.readInt32BE(0) === preambleBytes && isPreamble(await channel.reader.peek(8))) {
    channel.binding = decodePreamble(await channel.reader.read(preambleBytes))
    if (!channel.binding) return { kind: 'invalid', reason: 'unknown kind of endpoint' }
  }
  const first = await channel.reader.peek(1)
  if (first[0] === tlsHandshakeByte) {
    if (!tls) return { kind: 'invalid', reason: 'direct TLS connection, but TLS is off' }
    const early = channel.reader.release()
    channel.socket.unshift(early)
    const secured = await secure(channel, tls)
    if (secured.alpnProtocol !== alpnName)
      return { kind: 'invalid', reason: 'direct TLS connection without ALPN protocol negotiation' }
  }
  let sslAllowed = !channel.secure
  let gssAllowed = !channel.secure
  for (;;) {
    const length = startPacketLength(await channel.reader.read(4))
    if (length === undefined) return { kind: 'invalid', reason: 'invalid length of startup packet' }
    const packet = parseStartPacket(await channel.reader.read(length))
    if (packet.kind === 'ssl' && sslAllowed) {
      sslAllowed = false
      if (tls) {
        gssAllowed = false
        refuseEarlyBytes(channel, 'SSL')
        channel.reader.release()
        channel.socket.write('S')
        await secure(channel, tls)
      } else answerNo(channel, 'SSL')
    } else if (packet.kind === 'gssenc' && gssAllowed) {
      gssAllowed = false
      answerNo(channel, 'GSSAPI encryption')
    } else if (packet.kind === 'ssl' || packet.kind === 'gssenc') {
      const minor = packet.kind === 'ssl' ? 5679 : 5680
      throw new AllwriteError('unsupported', `unsupported frontend protocol 1234.${minor}: server supports 3.0 to 3.2`)
    } else return packet
  }
}

/**
 * Sends `message`, if given, and closes the connection. If the client does not close its side, the socket is destroyed
 * after a second.
 */
export const closeChannel = (channel: Channel, message?: Buffer): void => {
  const { socket, reader } = channel
  reader.release()
  socket.on('error', () => {})
  const timer = setTimeout(() => socket.destroy(), refusalMsMax)
  socket.once('close', () => clearTimeout(timer))
  if (socket.destroyed) clearTimeout(timer)
  // Discard further input. Unread input would turn the close into a TCP reset, and the client might lose the message.
  socket.resume()
  if (message === undefined) socket.destroy()
  else socket.end(message)
}

const answerNo = (channel: Channel, what: string): void => {
  refuseEarlyBytes(channel, what)
  channel.socket.write('N')
}

// Reject data sent before the response to an encryption request. It could be an attempt to have plaintext treated as
// encrypted (CVE-2021-3935, CVE-2021-23214).
const refuseEarlyBytes = (channel: Channel, what: string): void => {
  if (channel.reader.unread === 0) return
  throw new AllwriteError('protocol', `received unencrypted data after ${what} request`, {
    detail: 'This could be either a client-software bug or evidence of an attempted man-in-the-middle attack.',
  })
}

const secure = async (channel: Channel, tls: TlsSource): Promise<TLSSocket> => {
  const identity = await tls()
  const { secured, clientCertificate } = await startTls(channel.socket, identity)
  channel.socket = secured
  channel.reader = createByteReader(secured)
  channel.secure = true
  channel.endPointHash = identity.endPointHash
  channel.clientCertificate = clientCertificate
  return secured
}
