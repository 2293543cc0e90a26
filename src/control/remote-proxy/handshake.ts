/**
 * The start of each stream from a remote proxy to a machine's link. The proxy verifies no certificate. Instead, both sides prove that
 * they know the token, as in SCRAM (RFC 5802). The proofs cover the TLS session's channel binding (RFC 9266), so they are useless on
 * any other connection.
 *
 * @module
 */
import type { Socket } from 'node:net'
import type { TLSSocket } from 'node:tls'
import * as v from 'valibot'
import { AllwriteError } from '../../core/errors.ts'
import { parseAs, wholeNumber } from '../../core/json-schema.ts'
import type { Address } from '../../link/guest.ts'
import { dial, proxyProtocol } from '../../link/streams.ts'
import { hungMsMax, silentMsMax } from '../../liveness/silence.ts'
import { afterSilence } from '../../liveness/timers.ts'
import { createByteReader } from '../../login/byte-reader.ts'
import { isSameSecret } from '../../wire/constant-time.ts'
import { hmac, sha256, xor } from '../../wire/pgwire/scram.ts'
import { clientKeyOf, verifierOf, type ProxyToken } from './token.ts'
import type { Verifier } from '../model/remote-proxies.ts'

const requestSchema = v.object({
  /** Identifies the proxy's process. */
  instance: v.pipe(v.string(), v.uuid()),
  /** The node to connect to, and the history that it must belong to. If absent, the stream is a channel to the supervisor. */
  target: v.optional(v.object({ node: wholeNumber, history: v.string() })),
})
export type StreamRequest = v.InferOutput<typeof requestSchema>

const helloSchema = v.object({
  name: v.string(),
  proof: v.pipe(v.string(), v.hexadecimal(), v.length(64)),
  request: requestSchema,
})

const refusals = {
  token: 'the token is revoked, or belongs to another cluster',
  closed: 'the machine accepts no proxies yet',
  target: 'the machine does not know the node',
} as const
export type Refusal = keyof typeof refusals

const answerSchema = v.union([
  v.object({ signature: v.string() }),
  v.object({ refusal: v.picklist(['token', 'closed', 'target']) }),
])

const messageBytesMax = 1024

const sign = (key: string, stream: TLSSocket): Buffer =>
  hmac(Buffer.from(key, 'hex'), stream.exportKeyingMaterial(32, 'EXPORTER-Channel-Binding', Buffer.alloc(0)))

/** Writes a u16 length and that many bytes of JSON. */
export function writeMessage(stream: Socket, value: object): void {
  const bytes = Buffer.from(`\0\0${JSON.stringify(value)}`)
  bytes.writeUInt16BE(bytes.length - 2)
  stream.write(bytes)
}

/** Reads one message, and leaves the stream paused. @throws if the message is invalid or late, or the stream closes */
export async function readMessage<Schema extends v.GenericSchema>(
  stream: Socket,
  schema: Schema,
): Promise<v.InferOutput<Schema>> {
  using _ = afterSilence(hungMsMax, () => stream.destroy())
  const reader = createByteReader(stream)
  const length = (await reader.read(2)).readUInt16BE()
  if (length > messageBytesMax) throw new AllwriteError('protocol', 'invalid handshake')
  const text = (await reader.read(length)).toString()
  stream.unshift(reader.release())
  return parseAs(v.pipe(v.string(), v.parseJson(), schema), text, 'invalid handshake')
}

/**
 * Opens a stream, and returns it paused.
 * @throws the system's error, or an AllwriteError with the reason for a refusal
 */
export async function openStream(address: Address, token: ProxyToken, request: StreamRequest): Promise<TLSSocket> {
  const { host, port } = address
  const stream = await dial({ host, port, rejectUnauthorized: false, ALPNProtocols: [proxyProtocol] }, silentMsMax)
  try {
    if (stream.alpnProtocol !== proxyProtocol)
      throw new AllwriteError('unavailable', 'the machine is waiting for its peers')
    const { name, storedKey, serverKey } = verifierOf(token)
    writeMessage(stream, { name, proof: xor(clientKeyOf(token), sign(storedKey, stream)).toString('hex'), request })
    const signature = sign(serverKey, stream).toString('hex')
    const answer = await readMessage(stream, answerSchema)
    if ('refusal' in answer) throw new AllwriteError('unavailable', refusals[answer.refusal])
    if (isSameSecret(answer.signature, signature)) return stream
    throw new AllwriteError('unavailable', 'the machine could not prove that it knows the token')
  } catch (thrown) {
    stream.destroy()
    throw thrown
  }
}

export interface Hello {
  readonly request: StreamRequest
  /** Returns true if the proxy has proven that it has this verifier's token. */
  readonly matches: (verifier: Verifier) => boolean
}

/** @throws as {@link readMessage} */
export async function readHello(stream: TLSSocket): Promise<Hello> {
  const hello = await readMessage(stream, helloSchema)
  const proof = Buffer.from(hello.proof, 'hex')
  return {
    request: hello.request,
    matches: ({ name, storedKey }) =>
      name === hello.name && isSameSecret(sha256(xor(proof, sign(storedKey, stream))).toString('hex'), storedKey),
  }
}

export const acceptStream = (stream: TLSSocket, { serverKey }: Verifier): void =>
  writeMessage(stream, { signature: sign(serverKey, stream).toString('hex') })

export function refuseStream(stream: TLSSocket, refusal: Refusal): void {
  writeMessage(stream, { refusal })
  stream.destroySoon()
}
