/**
 * The proxy's side of a direct connection (protocol.ts).
 *
 * @module
 */
import { once } from 'node:events'
import { connect, type Socket } from 'node:net'
import { connect as connectTls, createSecureContext, type SecureContext, type TLSSocket } from 'node:tls'
import { unreachableMsMax } from '../../liveness/silence.ts'
import { silenceLimit } from '../../liveness/timers.ts'
import { createByteReader } from '../byte-reader.ts'
import { decodeGrant, directHeader, directRequest, followTunnel, idBytes, keyBytes, tlsOptions } from './protocol.ts'

export interface LinkAddress {
  readonly host: string
  readonly port: number
}

/** As for the link's own streams, in ms. */
const keepAliveInitialDelay = 10_000

let secureContext: SecureContext | undefined

/** Sends a request and reads its answer. The caller handles the socket's later errors. */
async function exchange(socket: Socket, request: Buffer, answerBytes: number, signal: AbortSignal): Promise<Buffer> {
  const reader = createByteReader(socket.on('error', () => undefined))
  const stop = (): void => void socket.destroy()
  signal.addEventListener('abort', stop)
  try {
    signal.throwIfAborted()
    socket.write(request)
    return await reader.read(answerBytes)
  } finally {
    signal.removeEventListener('abort', stop)
    reader.release()
  }
}

const startTls = (socket: Socket, psk: Buffer): TLSSocket =>
  connectTls({
    socket,
    secureContext: (secureContext ??= createSecureContext({ ...tlsOptions, ca: [] })),
    pskCallback: () => ({ psk, identity: 'allwrite' }),
    // Node.js calls this only if the server has ignored the key and presented a certificate.
    checkServerIdentity: () => new Error('the server does not know the key'),
  }).on('error', () => undefined)

/**
 * Takes over a new tunnel to the node. Returns undefined, and closes the tunnel, if the node cannot be reached directly.
 * @param link the address of the link on the node's machine
 */
export async function connectDirectly(
  tunnel: Socket,
  node: number,
  link: LinkAddress,
  signal: AbortSignal,
): Promise<TLSSocket | undefined> {
  let socket: Socket | undefined
  try {
    const { id, key } = decodeGrant(await exchange(tunnel, directRequest, idBytes + keyBytes, signal))
    using limit = silenceLimit(unreachableMsMax, signal)
    socket = connect({ ...link, noDelay: true, keepAlive: true, keepAliveInitialDelay })
    await exchange(socket, directHeader(node, id), 1, limit.signal)
    const secured = startTls(socket, key)
    await once(secured, 'secureConnect', { signal: limit.signal })
    followTunnel(tunnel, secured)
    return secured.once('close', () => tunnel.destroy())
  } catch {
    tunnel.destroy()
    socket?.destroy()
    return undefined
  }
}
