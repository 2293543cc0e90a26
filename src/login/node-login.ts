/**
 * Opens connections to nodes on a client's behalf, using the SCRAM keys recovered from its login.
 *
 * @module
 */
import { connect } from 'node:net'
import type { Socket } from 'node:net'
import { addAbortSignal } from 'node:stream'
import { AllwriteError } from '../core/errors.ts'
import { startupMessage } from '../wire/pgwire/login-messages.ts'
import type { ScramCredentials } from '../wire/pgwire/scram-client.ts'
import { ClosedError, createByteReader } from './byte-reader.ts'
import { loginToServer, type ServerLogin } from './server-login.ts'
import { hungMsMax, silentMsMax } from '../liveness/silence.ts'
import { silenceLimit } from '../liveness/timers.ts'
import { connectDirectly, type LinkAddress } from './direct/connect.ts'

/** The start of the HTTP path with which an agent sends a request to another node's port (node/coordination/peer-requests.ts). */
export const peerPathPrefix = '/peer/'

export interface NodeAddress {
  readonly node: number
  /** A value that starts with a slash is the path of a Unix socket. */
  readonly host: string
  readonly port: number
  /** If the node is on another machine, the address of that machine's link. A login then tries a direct connection first. */
  readonly link?: LinkAddress | undefined
  /** The bytes to send before the start-up message; may be empty (core/preamble.ts). */
  readonly preamble: Uint8Array
}

export interface NodeLogin extends ServerLogin {
  /** The socket, paused and without listeners. The caller must take it over immediately. */
  readonly socket: Socket
  readonly leftover: Buffer
}

export const connectToNode = ({ host, port }: NodeAddress): Socket =>
  host.startsWith('/') ? connect({ path: host }) : connect({ host, port, noDelay: true, keepAlive: true })

/**
 * Connects to a node and logs in.
 * @throws AllwriteError `unavailable` if the node is unreachable or not accepting connections; `postgres` for any other
 * error response
 */
export async function loginToNode(
  target: NodeAddress,
  parameters: readonly (readonly [string, string])[],
  credentials: ScramCredentials,
): Promise<NodeLogin> {
  const beganMs = performance.now()
  using limit = silenceLimit(hungMsMax)
  const direct = target.link && (await connectDirectly(connectToNode(target), target.node, target.link, limit.signal))
  const socket = addAbortSignal(limit.signal, direct ?? connectToNode(target))
  const reader = createByteReader(socket)
  try {
    socket.write(Buffer.concat([target.preamble, startupMessage(parameters)]))
    const login = await loginToServer(socket, reader, credentials)
    return { ...login, socket, leftover: reader.release() }
  } catch (thrown) {
    socket.on('error', () => undefined)
    socket.destroy()
    // Only a prompt close shows that the node is dead. A late one is a timeout, here or in the link.
    const isLate = performance.now() - beganMs > silentMsMax
    if (thrown instanceof ClosedError)
      throw unavailable(target, isLate ? new AllwriteError('unavailable', 'the login timed out') : thrown)
    if (thrown instanceof AllwriteError && /^(?:57P0|53)/.test(thrown.sqlState)) throw unavailable(target, thrown)
    throw thrown
  }
}

const unavailable = (target: NodeAddress, cause: unknown): AllwriteError =>
  new AllwriteError('unavailable', `node ${target.node} is not accepting connections`, { cause })
