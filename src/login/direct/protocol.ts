/**
 * A _direct connection_ joins a proxy's thread and a session thread on another machine, with no process in between (ADR 132).
 *
 * 1. The proxy opens a tunnel to the node, which the link authenticates, and sends a {@link directRequest}.
 * 2. The agent answers with a {@link Grant}, which is valid for one connection.
 * 3. The proxy connects to the link's port and sends a {@link directHeader}. The link passes the socket to the agent.
 * 4. The agent sends one byte. Both sides then run a TLS 1.3 handshake with the grant's key, and the login follows.
 *
 * The tunnel stays open and carries nothing more. If it closes, both sides close the direct connection. Whatever ends a tunnel therefore
 * ends the session too: a revocation, a rotation, an expired lease or another history.
 *
 * @module
 */
import type { Socket } from 'node:net'
import { directRequestCode } from '../../wire/pgwire/startup.ts'

/** Has the layout of an SSLRequest. */
export const directRequest = Buffer.alloc(8)
directRequest.writeUInt32BE(directRequest.length)
directRequest.writeUInt32BE(directRequestCode, 4)

export interface Grant {
  /** A random u48. Its remainder by the number of session threads names the thread. */
  readonly id: number
  readonly key: Buffer
}

export const idBytes = 6
export const keyBytes = 32

export const encodeGrant = ({ id, key }: Grant): Buffer => {
  const bytes = Buffer.concat([Buffer.alloc(idBytes), key])
  bytes.writeUIntBE(id, 0, idBytes)
  return bytes
}

export const decodeGrant = (bytes: Buffer): Grant => ({
  id: bytes.readUIntBE(0, idBytes),
  key: bytes.subarray(idBytes),
})

export const headerBytes = 3 + idBytes

/** A zero byte, with which no TLS record begins, the u16 node and the grant's ID. */
export const directHeader = (node: number, id: number): Buffer => {
  const bytes = Buffer.alloc(headerBytes)
  bytes.writeUInt16BE(node, 1)
  bytes.writeUIntBE(id, 3, idBytes)
  return bytes
}

export const decodeHeader = (bytes: Buffer): { readonly node: number; readonly id: number } => ({
  node: bytes.readUInt16BE(1),
  id: bytes.readUIntBE(3, idBytes),
})

/** OpenSSL uses a key from a callback only with a SHA-256 suite. */
export const tlsOptions = { minVersion: 'TLSv1.3', ciphers: 'TLS_AES_128_GCM_SHA256' } as const

/** The last messages of a direct connection may arrive this many ms after the end of its tunnel. */
const lastMessagesMs = 100

/** Closes `direct` once the tunnel has ended. */
export function followTunnel(tunnel: Socket, direct: Socket): void {
  const close = (): void => void setTimeout(() => direct.destroy(), lastMessagesMs).unref()
  if (tunnel.destroyed) return close()
  tunnel.on('error', () => undefined)
  tunnel.once('end', () => tunnel.destroy())
  tunnel.once('close', close).resume()
}
