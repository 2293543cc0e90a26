/**
 * The cluster as an AWS resource: its resource ID, its root access key, and the authorization of requests for it.
 *
 * @module
 */
import { createHmac } from 'node:crypto'
import { isAllowed, type Policy } from './policy.ts'

export interface AccessKeyPair {
  readonly accessKeyId: string
  readonly secretAccessKey: string
}

/** Returns upper-case hexadecimal digits that depend only on the key and the label. */
export const deriveId = (key: Buffer | string, label: string, length: number): string =>
  createHmac('sha256', key).update(label).digest('hex').slice(0, length).toUpperCase()

/**
 * Returns the DbClusterResourceId, which policies for `rds-db:connect` name. It is not a secret.
 * @param sealKey a key that nodes and proxies share, and that no rotation changes (login/proxy-token.ts)
 */
export const clusterResourceId = (sealKey: Buffer): string => `cluster-${deriveId(sealKey, 'rds resource id', 26)}`

/** Returns the key that may call every action of the RDS API, even while no node is serving. It cannot log in. */
export const rootAccessKey = (agentSecret: string): AccessKeyPair => ({
  accessKeyId: `AWRT${deriveId(agentSecret, 'root access key id', 16)}`,
  secretAccessKey: createHmac('sha256', agentSecret).update('root secret access key').digest('base64url').slice(0, 40),
})

/**
 * Like `isAllowed`, for an ARN whose region the client chose when it signed. A cluster accepts every region, so a Deny
 * statement applies in all of them. Otherwise a client could avoid it by signing for another region.
 */
export function isAllowedOnCluster({ statements }: Policy, action: string, arn: string): boolean {
  const inAnyRegion = (pattern: string): string => pattern.replace(/^(arn:[^:]*:[^:]*:)[^:]*:/, '$1*:')
  const widened = statements.map((statement) =>
    statement.effect === 'Deny' ? { ...statement, resources: statement.resources.map(inAnyRegion) } : statement,
  )
  return isAllowed({ statements: widened }, action, arn)
}
