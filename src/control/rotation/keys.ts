/**
 * This machine's keys during a rotation. `DIR/rotation-keys.json` holds both generations and the phase that the machine has
 * entered. `DIR/secret`, `DIR/http-token` and the CA's files in `DIR/tls` are derived from it, so a crash between two writes is
 * repaired at the next start. The last phase deletes the file.
 *
 * @module
 */
import { createHmac } from 'node:crypto'
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import * as v from 'valibot'
import { AllwriteError } from '../../core/errors.ts'
import { text } from '../../core/json-schema.ts'
import { permanentSecret } from '../../core/secrets.ts'
import { makeAuthority } from '../../trust/certificates.ts'
import { fsyncDirectorySync } from '../../wire/durable-file.ts'
import { generateSecret, type OpenClusterDir } from '../data-dir/cluster-dir.ts'
import { publishHttpToken } from '../http/token-file.ts'
import { readJsonAs, writeJson } from '../json.ts'
import { readAuthority, writeAuthority } from '../members/credentials.ts'
import { isBefore, keysInPhase, phases, type Step } from '../model/rotation-phases.ts'

export const keysSchema = v.object({
  secret: text,
  /** Absent if the cluster was never opened to other machines, and so has no CA. */
  authority: v.optional(v.object({ cert: text, key: text })),
})

/** One generation of the cluster's keys. */
export type Keys = Readonly<v.InferOutput<typeof keysSchema>>

const storedSchema = v.object({ phase: v.picklist(phases), previous: keysSchema, next: keysSchema })

type KeyDirectory = Pick<OpenClusterDir, 'dir' | 'secrets' | 'changeSecrets'>

const pathOf = (dir: string): string => join(dir, 'rotation-keys.json')

/** Returns the ID of the rotation that introduces `secret`. It reveals nothing about the secret. */
export const rotationIdOf = (secret: string): string =>
  createHmac('sha256', secret).update('rotation id').digest('hex').slice(0, 16)

export async function generateKeys(hasAuthority: boolean): Promise<Keys> {
  const secret = generateSecret()
  // Two CAs are trusted at the same time, and a verifier finds the issuer of a certificate by its name.
  return { secret, ...(hasAuthority && { authority: await makeAuthority(`allwrite ${rotationIdOf(secret)}`) }) }
}

/**
 * Durably stores the keys of a new rotation, in place of any that this machine does not use yet.
 * @throws AllwriteError unavailable if this machine has switched to the keys of an unfinished rotation
 */
export function storeKeys(cluster: KeyDirectory, next: Keys): void {
  const { dir, secrets } = cluster
  const stored = readJsonAs(storedSchema, pathOf(dir))
  if (stored?.next.secret === next.secret) return
  if (stored !== undefined && !isBefore(stored.phase, 'use'))
    throw new AllwriteError('unavailable', 'this machine has not completed the previous rotation')
  const previous: Keys = { secret: secrets.agentSecret, ...(next.authority && { authority: readAuthority(dir) }) }
  writeJson(pathOf(dir), { phase: 'distribute', previous, next })
  installKeys(cluster)
}

/**
 * Writes the files for a phase. It never returns to an earlier phase, which the registry can show after a regional failover.
 * @returns false if this machine does not have the rotation's keys
 */
export function enterPhase(cluster: KeyDirectory, { id, phase }: Pick<Step, 'id' | 'phase'>): boolean {
  const stored = readJsonAs(storedSchema, pathOf(cluster.dir))
  if (stored === undefined) return rotationIdOf(cluster.secrets.agentSecret) === id
  if (rotationIdOf(stored.next.secret) !== id) return false
  if (isBefore(stored.phase, phase)) writeJson(pathOf(cluster.dir), { ...stored, phase })
  installKeys(cluster)
  return true
}

/** Makes the files match the phase that this machine has entered. Idempotent. */
export function installKeys(cluster: KeyDirectory): void {
  const { dir, secrets } = cluster
  const stored = readJsonAs(storedSchema, pathOf(dir))
  if (stored === undefined) {
    // A restored backup, a clone or a recovered machine can have the secrets of a rotation that it takes no part in.
    const { agentSecret, originalSecret, otherSecret } = secrets
    if (otherSecret !== undefined) cluster.changeSecrets({ agentSecret, originalSecret, otherSecret: undefined })
    return
  }
  const { presented, other } = keysInPhase(stored.phase, stored.previous, stored.next)
  cluster.changeSecrets({
    agentSecret: presented.secret,
    originalSecret: permanentSecret(secrets),
    otherSecret: other?.secret,
  })
  publishHttpToken(cluster)
  if (presented.authority !== undefined) writeAuthority(dir, presented.authority, other?.authority?.cert)
  if (stored.phase === 'drop') discardKeys(dir)
}

/** Deletes the keys that this machine does not present. */
export function discardKeys(dir: string): void {
  rmSync(pathOf(dir), { force: true })
  fsyncDirectorySync(dir)
}
