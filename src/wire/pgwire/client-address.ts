/**
 * Allwrite's own message with which a pool tells an agent whose requests follow on a connection. The monitoring views and
 * inet_client_addr() show that client's address.
 *
 * @module
 */
import { isIP } from 'node:net'
import { AllwriteError } from '../../core/errors.ts'
import { frame } from './messages.ts'

export interface ClientAddress {
  readonly host: string
  readonly port: number
  /** The address to which the client has connected. */
  readonly server?: { readonly host: string; readonly port: number }
}

/** Node.js reports an IPv4 address of an IPv6 socket as a mapped address. The type inet accepts no zone. */
const plainHost = (host: string): string => host.replace(/^::ffff:(?=\d+\.)/, '').replace(/%.*$/, '')

/** Returns the address of a socket's peer as PostgreSQL would show it, or undefined if the socket is closed. */
export function clientAddressOf(socket: {
  readonly remoteAddress?: string | undefined
  readonly remotePort?: number | undefined
  readonly localAddress?: string | undefined
  readonly localPort?: number | undefined
}): ClientAddress | undefined {
  const { remoteAddress, remotePort = 0, localAddress, localPort = 0 } = socket
  if (remoteAddress === undefined) return undefined
  const client = { host: plainHost(remoteAddress), port: remotePort }
  return localAddress === undefined ? client : { ...client, server: { host: plainHost(localAddress), port: localPort } }
}

const textStart = 7

/** Builds the message: a u16 port, followed by the host as text. The server's host and port may follow, each after a space. */
export const clientAddressMessage = ({ host, port, server }: ClientAddress): Buffer => {
  const text = server ? `${host} ${server.host} ${server.port}` : host
  return frame('a', Buffer.concat([Buffer.from([port >> 8, port & 0xff]), Buffer.from(text, 'latin1')]))
}

/** Returns the message without the server's address, which an agent of release 0.5.0 rejects. */
export const withoutServer = (whole: Buffer): Buffer => {
  const { host, port } = readClientAddress(whole)
  return clientAddressMessage({ host, port })
}

/** @throws AllwriteError protocol if the message has no IP address */
export function readClientAddress(whole: Buffer): ClientAddress {
  const [host = '', serverHost, serverPort = ''] = whole.toString('latin1', textStart).split(' ')
  const isHost = (text: string): boolean => isIP(text) !== 0 && !text.includes('%')
  if (!isHost(host) || (serverHost !== undefined && !(isHost(serverHost) && /^\d{1,5}$/.test(serverPort))))
    throw new AllwriteError('protocol', 'invalid message format')
  const client = { host, port: whole.readUInt16BE(5) }
  return serverHost === undefined ? client : { ...client, server: { host: serverHost, port: Number(serverPort) } }
}
