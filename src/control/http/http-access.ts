/**
 * Access control for the HTTP routes of the supervisor and the nodes.
 *
 * - Health checks and metrics are open and accept any Host header: load balancers and Prometheus send names that we cannot know.
 * - A request that changes state needs the bearer token, unless its socket belongs to the cluster's user or to root.
 * - A browser runs as its user but acts for a web page. Requests without the token are therefore rejected if they come from another
 *   origin, or use a host name that the page could have pointed at this machine (DNS rebinding).
 * - The console has its own logins (console/server/access).
 *
 * @module
 */
import { createHmac } from 'node:crypto'
import { isSameSecret } from '../../wire/constant-time.ts'
import { readFileSync } from 'node:fs'
import type { IncomingMessage } from 'node:http'
import { isIP, type Socket } from 'node:net'
import { hostname } from 'node:os'
import { TLSSocket } from 'node:tls'
import type { Transport } from '../../console/server/index.ts'
import { clientCertificateOf } from './optional-tls.ts'
import { findPeerOwner, isLoopback, type SocketOwner } from './socket-owner.ts'

export interface Denial {
  readonly status: 401 | 403
  readonly message: string
  readonly hint: string
}

export interface HttpAccess {
  /** Returns the accepted tokens. There are two during a rotation. If undefined, no token is accepted. */
  readonly tokens?: () => readonly string[]
  /** Whether the socket carries another client's bytes, so that its owner does not identify the sender. */
  readonly isRelayed?: (owner: SocketOwner) => Promise<boolean>
}

/** The token is derived from the cluster's secret, so it is the same on every machine. */
export const deriveHttpToken = (agentSecret: string): string =>
  createHmac('sha256', agentSecret).update('allwrite http token').digest('base64url')

const tokenHint =
  'Send the header "Authorization: Bearer TOKEN". The token is in the data directory, in the file "http-token".'

/** Checks a request that changes state. Returns undefined if it is allowed. */
export async function checkWriteAccess(request: IncomingMessage, access: HttpAccess): Promise<Denial | undefined> {
  if (hasToken(request, access)) return undefined
  const denial = checkHostAndOrigin(request)
  if (denial !== undefined) return denial
  const owner = await findPeerOwner(request.socket)
  const isPrivileged = owner !== undefined && (owner.uid === 0 || owner.uid === process.getuid?.())
  if (isPrivileged && (await access.isRelayed?.(owner).catch(() => true)) !== true) return undefined
  return { status: 401, message: 'authentication is required', hint: tokenHint }
}

/**
 * Checks a request for the cluster's status. Returns undefined if it is allowed. Only loopback connections are restricted: clients on the
 * network reach a `--listen` address under names that we cannot know.
 */
export const checkReadAccess = (request: IncomingMessage, access: HttpAccess): Denial | undefined =>
  !isLoopback(request.socket.localAddress ?? '::1') || hasToken(request, access)
    ? undefined
    : checkHostAndOrigin(request)

/** Describes the connection of a request for the console. */
export function transportOf({ socket, headers: { host = '' } }: IncomingMessage): Transport {
  const address = socket.remoteAddress ?? ''
  return {
    address,
    secure: socket instanceof TLSSocket,
    clientCertificate: clientCertificateOf(socket),
    isLoopback: isLoopback(address),
    isOwnHost: isOwnName(host, socket),
  }
}

function hasToken({ headers }: IncomingMessage, { tokens }: HttpAccess): boolean {
  const sent = /^Bearer +(\S+)$/i.exec(headers.authorization ?? '')?.[1]
  return sent !== undefined && (tokens?.() ?? []).some((token) => isSameSecret(sent, token))
}

function checkHostAndOrigin({ socket, headers: { host, origin } }: IncomingMessage): Denial | undefined {
  // Browsers always send Host. HTTP/1.0 clients may omit it.
  if (host !== undefined && !isOwnName(host, socket)) {
    const hint = `Use an IP address, "localhost" or a name from /etc/hosts, or authenticate. ${tokenHint}`
    return { status: 403, message: 'the Host header does not name this machine', hint }
  }
  if (origin === undefined || origin === `${socket instanceof TLSSocket ? 'https' : 'http'}://${host}`) return undefined
  return { status: 403, message: 'cross-origin requests are not allowed', hint: tokenHint }
}

/** Whether the name in a Host header resolves without DNS, or is in the certificate of this connection. */
function isOwnName(host: string, socket: Socket): boolean {
  const [, ipv6, other = ''] = /^(?:\[(.+)\]|([^:]+))(?::\d*)?$/.exec(host.toLowerCase()) ?? []
  const name = ipv6 ?? other
  if (name === '') return false
  if (socket instanceof TLSSocket && /^[\w.-]+$/.test(name) && socket.getX509Certificate()?.checkHost(name)) return true
  return isIP(name) > 0 || name === 'localhost' || name === hostname().toLowerCase() || readHostsFile().includes(name)
}

function readHostsFile(): readonly string[] {
  try {
    return readFileSync('/etc/hosts', 'utf8').replaceAll(/#.*/g, '').toLowerCase().split(/\s+/)
  } catch {
    return []
  }
}
