/**
 * Allwrite's own message with which a pool tells an agent whose requests follow on a connection. The monitoring views show that client's address.
 *
 * @module
 */
import { isIP } from 'node:net'
import { AllwriteError } from '../../core/errors.ts'
import { frame } from './messages.ts'

export interface ClientAddress {
  readonly host: string
  readonly port: number
}

/** Returns the address of a socket's peer as PostgreSQL would show it, or undefined if the socket is closed. */
export const clientAddressOf = (socket: {
  readonly remoteAddress?: string | undefined
  readonly remotePort?: number | undefined
}): ClientAddress | undefined => {
  // Node.js reports an IPv4 client of an IPv6 socket as a mapped address. The type inet accepts no zone.
  const host = socket.remoteAddress?.replace(/^::ffff:(?=\d+\.)/, '').replace(/%.*$/, '')
  return host === undefined ? undefined : { host, port: socket.remotePort ?? 0 }
}

/** Builds the message: a u16 port, followed by the host as text. */
export const clientAddressMessage = ({ host, port }: ClientAddress): Buffer =>
  frame('a', Buffer.concat([Buffer.from([port >> 8, port & 0xff]), Buffer.from(host, 'latin1')]))

/** @throws AllwriteError protocol if the message has no IP address */
export const readClientAddress = (whole: Buffer): ClientAddress => {
  const host = whole.toString('latin1', 7)
  if (isIP(host) === 0 || host.includes('%')) throw new AllwriteError('protocol', 'invalid message format')
  return { host, port: whole.readUInt16BE(5) }
}
