/**
 * A login by MD5, certificate, LDAP or token reveals no SCRAM keys of the role. The process that has checked such a login uses
 * _attestation keys_ in their place (ADR 33). An agent accepts them only with a proxy's token, and only for a role that can log in
 * by that method.
 *
 * @module
 */
import { timingSafeEqual } from 'node:crypto'
import { hmac, sha256, type ScramKeys } from '../wire/pgwire/scram.ts'

/** `external` stands for a certificate, LDAP or a token. The keys for an MD5 hash change with the password, as SCRAM keys do. */
export type Attested = 'external' | `md5${string}`

export const attestationKeys = (sealKey: Buffer, attested: Attested): ScramKeys => ({
  clientKey: hmac(sealKey, `attestation client key ${attested}`),
  serverKey: hmac(sealKey, `attestation server key ${attested}`),
})

export const attestsExternalLogin = (sealKey: Buffer, { clientKey }: ScramKeys): boolean =>
  timingSafeEqual(clientKey, attestationKeys(sealKey, 'external').clientKey)

/** Returns a verifier that only those attestation keys match. Its salt is arbitrary, because no password produces them. */
export function attestationVerifier(sealKey: Buffer, attested: Attested): string {
  const { clientKey, serverKey } = attestationKeys(sealKey, attested)
  return `SCRAM-SHA-256$1:AA==$${sha256(clientKey).toString('base64')}:${serverKey.toString('base64')}`
}
