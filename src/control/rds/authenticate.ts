/**
 * Verifies the signature of an RDS API request, and returns the caller's policy.
 *
 * @module
 */
import { acceptedSecrets } from '../../core/secrets.ts'
import { rootAccessKey } from '../../aws/cluster-access.ts'
import { parsePolicy, type Policy } from '../../aws/policy.ts'
import { deriveSigningKey, isSignedBy, parseSignature, type Signature, type SignedRequest } from '../../aws/sigv4.ts'
import type { RdsHost } from './host.ts'
import { errorText, RdsError } from './protocol/errors.ts'
import { callSql } from './sql.ts'

export interface Caller {
  readonly signature: Signature
  /** The last part of the caller's ARN: `root` or `user/NAME`. */
  readonly name: string
  readonly policy: Policy
}

interface StoredKey {
  readonly name: string
  /** The signing key, in hexadecimal. */
  readonly key: string
  readonly policy: unknown
}

const lookupMsMax = 10_000
/** Lookups run one at a time, so unauthenticated clients can occupy only one session on a node. */
const waitingLookupsMax = 64

const rootPolicy: Policy = { statements: [{ effect: 'Allow', actions: ['*'], resources: ['*'] }] }

/** The returned function throws an RdsError or a SignatureError. */
export function createAuthenticator(host: RdsHost): (request: SignedRequest) => Promise<Caller> {
  let waiting = 0
  let previous: Promise<unknown> = Promise.resolve()

  // Keys are not cached, so a dropped key is rejected at once.
  const lookUp = async ({ accessKeyId: id, day, region, service }: Signature): Promise<StoredKey | null> => {
    if (waiting >= waitingLookupsMax) throw new RdsError('Throttling', 'Too many requests are waiting.')
    waiting++
    const call = { do: 'signingKey', id, day, region, service } as const
    const signal = AbortSignal.timeout(lookupMsMax)
    const lookup = previous.then(() => callSql<StoredKey | null>(host, call, signal))
    previous = lookup.catch(() => undefined).finally(() => waiting--)
    return lookup.catch((thrown: unknown) => {
      throw new RdsError(
        'ServiceUnavailable',
        `Could not look up the access key: ${errorText(thrown)} While no node is serving, use the root access key from "allwrite status --json".`,
      )
    })
  }

  return async (request) => {
    const signature = parseSignature(request, Date.now())
    const mismatch = new RdsError('SignatureDoesNotMatch', 'The signature does not match the request and the key.')
    if (signature.service !== 'rds' && signature.service !== 'sts')
      throw new RdsError('InvalidAction', 'This endpoint serves only the RDS API and GetCallerIdentity of STS.')
    const roots = acceptedSecrets(host.cluster.secrets).map(rootAccessKey)
    const root = roots.find(({ accessKeyId }) => accessKeyId === signature.accessKeyId)
    if (root !== undefined) {
      if (!isSignedBy(request, signature, deriveSigningKey(root.secretAccessKey, signature))) throw mismatch
      return { signature, name: 'root', policy: rootPolicy }
    }
    const stored = await lookUp(signature)
    if (stored === null)
      throw new RdsError(
        'InvalidClientTokenId',
        'The access key does not exist. Create one with "allwrite key create".',
      )
    if (!isSignedBy(request, signature, Buffer.from(stored.key, 'hex'))) throw mismatch
    return { signature, name: `user/${stored.name}`, policy: parsePolicy(stored.policy) }
  }
}
