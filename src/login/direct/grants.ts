/**
 * A session thread's side of a direct connection (protocol.ts).
 *
 * @module
 */
import { randomBytes, randomInt } from 'node:crypto'
import type { Socket } from 'node:net'
import { createSecureContext, TLSSocket, type SecureContext } from 'node:tls'
import type { ThreadPlace } from '../../threads/group.ts'
import { ClosedError } from '../byte-reader.ts'
import { encodeGrant, followTunnel, idBytes, keyBytes, tlsOptions } from './protocol.ts'

export class DirectGrants {
  readonly #place: ThreadPlace
  /** Each entry belongs to an open tunnel, so the limit on logins bounds their number. */
  readonly #waiting = new Map<number, (socket: Socket) => void>()
  #secureContext: SecureContext | undefined

  constructor(place: ThreadPlace) {
    this.#place = place
  }

  /**
   * Answers the request on a tunnel, and waits for the direct connection. It has no certificate, so it delivers data only from a peer that
   * knows the key.
   * @throws ClosedError if the tunnel closes first
   */
  readonly grant = async (tunnel: Socket): Promise<TLSSocket> => {
    const { index, count } = this.#place
    const id = randomInt(Math.floor((2 ** (8 * idBytes) - 1) / count)) * count + index
    const key = randomBytes(keyBytes)
    const arrival = Promise.withResolvers<Socket>()
    if (tunnel.destroyed) throw new ClosedError()
    tunnel.on('error', () => undefined).once('close', () => arrival.reject(new ClosedError()))
    this.#waiting.set(id, arrival.resolve)
    tunnel.resume().write(encodeGrant({ id, key }))
    const socket = await arrival.promise.finally(() => this.#waiting.delete(id))
    socket.on('error', () => undefined).write('S')
    const secureContext = (this.#secureContext ??= createSecureContext(tlsOptions))
    const options = { isServer: true, secureContext, pskCallback: () => key }
    const secured = new TLSSocket(socket, options)
    followTunnel(tunnel, secured)
    return secured
  }

  /** Takes a socket that the link has passed. */
  readonly receive = (socket: Socket, id: number): void => {
    const deliver = this.#waiting.get(id)
    this.#waiting.delete(id)
    if (deliver === undefined) socket.destroy()
    else deliver(socket)
  }
}
