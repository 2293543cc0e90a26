/**
 * Reads the _sealed verifier_ that a role got at its first token login up to release 0.5.0. The role keeps it until its password is set.
 *
 * Its keys are derived from its salt and the cluster's seal key, and no password produces them. The salt is the role's former verifier,
 * encrypted with AES-GCM. If the role leaves `rds_iam`, clients are checked against that former verifier.
 *
 * @module
 */
import { createDecipheriv, timingSafeEqual } from 'node:crypto'
import { hmac, parseVerifier, sha256, type ScramKeys } from '../../wire/pgwire/scram.ts'

const nonceBytes = 12
const tagBytes = 16

export interface Unsealed {
  /** The keys with which the cluster logs in as the role. */
  readonly keys: ScramKeys
  /** The role's verifier before it was sealed, or null if it had none. */
  readonly former: string | null
}

/** Returns undefined if the verifier was not sealed by this cluster. */
export function unsealVerifier(sealKey: Buffer, verifier: string | null | undefined): Unsealed | undefined {
  const parsed = parseVerifier(verifier ?? '')
  if (parsed === undefined || parsed.salt.length < nonceBytes + tagBytes) return undefined
  const { salt, storedKey } = parsed
  const keys = keysOf(sealKey, salt)
  if (!timingSafeEqual(sha256(keys.clientKey), storedKey)) return undefined
  const decipher = createDecipheriv('aes-256-gcm', encryptionKey(sealKey), salt.subarray(0, nonceBytes))
  decipher.setAuthTag(salt.subarray(-tagBytes))
  const former = Buffer.concat([decipher.update(salt.subarray(nonceBytes, -tagBytes)), decipher.final()]).toString()
  return { keys, former: former === '' ? null : former }
}

const encryptionKey = (sealKey: Buffer): Buffer => hmac(sealKey, 'sealed verifier encryption')

const keysOf = (sealKey: Buffer, salt: Buffer): ScramKeys => ({
  clientKey: hmac(hmac(sealKey, 'sealed verifier client key'), salt),
  serverKey: hmac(hmac(sealKey, 'sealed verifier server key'), salt),
})
