/**
 * The clients' default role.
 *
 * @module
 */
import { createHash } from 'node:crypto'
import { permanentSecret, type ClusterSecrets } from '../../core/secrets.ts'
import { verifierOfPassword } from '../../wire/pgwire/scram-client.ts'
import { defaultIterations } from '../../wire/pgwire/scram.ts'

/**
 * Returns the SCRAM verifier for the role's initial password. The salt is derived from the cluster's permanent secret, so
 * the verifier is the same on every node.
 */
export const appVerifier = (name: string, password: string, secrets: ClusterSecrets): string => {
  const salt = createHash('sha256')
    .update(`salt ${permanentSecret(secrets)} ${name}`)
    .digest()
    .subarray(0, 16)
  return verifierOfPassword(password, salt, defaultIterations)
}
