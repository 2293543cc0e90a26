/**
 * Writes the console's HTTP responses.
 *
 * @module
 */
import type { IncomingMessage, OutgoingHttpHeaders, ServerResponse } from 'node:http'
import { promisify } from 'node:util'
import { gzip } from 'node:zlib'

/** Every response has these headers. */
export const securityHeaders: OutgoingHttpHeaders = {
  'content-security-policy': [
    "default-src 'none'",
    "script-src 'self'",
    "style-src 'self'",
    "img-src 'self' data:",
    "font-src 'self'",
    "connect-src 'self'",
    "base-uri 'none'",
    "form-action 'none'",
    "frame-ancestors 'none'",
  ].join('; '),
  'x-content-type-options': 'nosniff',
  'x-frame-options': 'DENY',
  'referrer-policy': 'same-origin',
  'cross-origin-opener-policy': 'same-origin',
  'cross-origin-resource-policy': 'same-origin',
  'cache-control': 'no-store',
}

/** A smaller body fits into one packet, so compression saves nothing. */
const compressedBytesMin = 1_400

export const acceptsGzip = ({ headers }: IncomingMessage): boolean =>
  /(?:^|,)\s*gzip\s*(?:,|$|;\s*q=(?!0(?:\.0*)?\s*(?:,|$)))/i.test(headers['accept-encoding'] ?? '')

export const compress = (body: Buffer, level: number): Promise<Buffer> => promisify(gzip)(body, { level })

export function send(response: ServerResponse, status: number, headers: OutgoingHttpHeaders, body?: Buffer): void {
  response.writeHead(status, {
    ...securityHeaders,
    ...(status !== 304 && { 'content-length': body?.length ?? 0 }),
    ...headers,
  })
  response.end(body)
}

export async function sendJson(response: ServerResponse, status: number, value: object): Promise<void> {
  const body = Buffer.from(JSON.stringify(value))
  const headers = { 'content-type': 'application/json; charset=utf-8' }
  if (body.length < compressedBytesMin || !acceptsGzip(response.req)) send(response, status, headers, body)
  else send(response, status, { ...headers, 'content-encoding': 'gzip' }, await compress(body, 1))
}
