/**
 * The rules that protect the console from other web pages and from the network: Host and Origin checks, the transports
 * that may carry a password, and the session cookie. Pure.
 *
 * @module
 */
import type { IncomingHttpHeaders } from 'node:http'
import type { Peer } from '../../../login/identify.ts'
import { HttpError } from '../http/errors.ts'

/** The properties of the connection on which a request arrived. */
export interface Transport extends Peer {
  readonly isLoopback: boolean
  /** True if the Host header is a name of this machine that another web page cannot have pointed here (DNS rebinding). */
  readonly isOwnHost: boolean
}

/** @throws HttpError 403 unless the Host header names this machine */
export function checkHost({ isOwnHost }: Transport): void {
  if (isOwnHost) return
  const hint = 'Use an IP address, "localhost", a name from /etc/hosts, or a name in the TLS certificate.'
  throw new HttpError(403, 'the Host header does not name this machine', hint)
}

/**
 * Rejects API requests from other origins. SameSite cookies do not suffice, because another port of the same host is the
 * same site. A request without these headers does not come from a page.
 * @throws HttpError 403
 */
export function checkOrigin(headers: IncomingHttpHeaders, { secure }: Transport): void {
  const own = `${secure ? 'https' : 'http'}://${headers.host ?? ''}`.toLowerCase()
  const { origin = own, 'sec-fetch-site': site = 'none' } = headers
  if (origin !== own || (site !== 'none' && site !== 'same-origin'))
    throw new HttpError(403, 'cross-origin requests are not allowed')
}

/** A request that a local reverse proxy has forwarded may have crossed the network unencrypted. */
export const acceptsPasswords = (headers: IncomingHttpHeaders, { secure, isLoopback }: Transport): boolean =>
  secure || (isLoopback && ['forwarded', 'x-forwarded-for', 'x-real-ip'].every((name) => headers[name] === undefined))

/** Browsers send a host's cookies to all of its ports, so the name includes the port to keep clusters apart. */
const cookieName = ({ host = '' }: IncomingHttpHeaders): string => `allwrite_console_${/:(\d+)$/.exec(host)?.[1] ?? ''}`

export function readSessionCookie(headers: IncomingHttpHeaders): string | undefined {
  const prefix = `${cookieName(headers)}=`
  const cookies = (headers.cookie ?? '').split(';').map((cookie) => cookie.trim())
  return cookies.find((cookie) => cookie.startsWith(prefix))?.slice(prefix.length)
}

/** Returns the Set-Cookie value that stores a session's secret, or that deletes the cookie if there is none. */
export const sessionCookie = (
  headers: IncomingHttpHeaders,
  { secure }: Transport,
  secret: string | undefined,
): string =>
  [
    `${cookieName(headers)}=${secret ?? ''}`,
    'Path=/console/',
    'HttpOnly',
    'SameSite=Strict',
    ...(secure ? ['Secure'] : []),
    ...(secret === undefined ? ['Max-Age=0'] : []),
  ].join('; ')
