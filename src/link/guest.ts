/**
 * Connects a machine that has no certificate yet to a member of the cluster. It authenticates the member by the hash of
 * the cluster's CA certificate.
 *
 * @module
 */
import { X509Certificate } from 'node:crypto'
import type { ConnectionOptions, TLSSocket } from 'node:tls'
import { AllwriteError } from '../core/errors.ts'
import { fingerprintOf } from '../trust/certificates.ts'
import { dial } from './streams.ts'

export interface Address {
  readonly host: string
  readonly port: number
}

const connectWithinMs = 10_000
const answerLengthMax = 64 * 1024

/**
 * Opens a stream to the service that the machine offers to guests under `name`.
 * @param authority the base64url SHA-256 of the CA certificate. Nothing is sent until the machine has presented that
 * certificate.
 * @throws AllwriteError unavailable if the machine does not respond; configuration if it is not a member of that
 * cluster
 */
export const connectAsGuest = async (address: Address, authority: string, name: string): Promise<TLSSocket> => {
  const seen = await knock(address, { rejectUnauthorized: false })
  const shown = shownAuthority(seen)
  seen.destroy()
  if (shown === undefined || fingerprintOf(shown) !== authority) {
    throw new AllwriteError(
      'configuration',
      `${nameOf(address)} does not belong to the cluster that issued the token`,
      {
        hint: 'Check that the address and the token are for the same cluster.',
      },
    )
  }
  // Every certificate that this CA has signed belongs to a member, and any member will do.
  const stream = await knock(address, { ca: shown, checkServerIdentity: () => undefined })
  stream.write(`${name}\n`)
  return stream
}

/**
 * Sends one line to a guest service of a machine whose certificate cannot be verified, and returns its answer. The caller must
 * authenticate the answer, and send no secret.
 * @throws the system or TLS error
 */
export const requestUnauthenticated = async (
  address: Address,
  name: string,
  line: string,
  withinMs: number,
): Promise<string> => {
  const stream = await dial({ ...address, rejectUnauthorized: false }, withinMs)
  const timer = setTimeout(() => stream.destroy(new Error('no answer')), withinMs)
  try {
    stream.setEncoding('utf8').write(`${name}\n${line}\n`)
    let answer = ''
    for await (const part of stream) if ((answer += String(part)).length > answerLengthMax) break
    return answer
  } finally {
    clearTimeout(timer)
    stream.destroy()
  }
}

const nameOf = ({ host, port }: Address): string => `${host}:${port}`

/** Returns the last certificate of the peer's chain, as PEM. */
const shownAuthority = (stream: TLSSocket): string | undefined => {
  let shown = stream.getPeerCertificate(true)
  // The CA certificate is its own issuer.
  while (shown.issuerCertificate !== undefined && shown.issuerCertificate !== shown) shown = shown.issuerCertificate
  // If the peer presented no certificate, the object is empty.
  return 'raw' in shown ? new X509Certificate(shown.raw).toString() : undefined
}

const knock = async (address: Address, options: ConnectionOptions): Promise<TLSSocket> => {
  try {
    return await dial({ ...address, ...options }, connectWithinMs)
  } catch (cause) {
    const { message } = AllwriteError.from(cause)
    throw new AllwriteError('unavailable', `could not reach ${nameOf(address)}: ${message}`, { cause })
  }
}
