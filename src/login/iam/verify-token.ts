/**
 * Decides whether a token lets its holder log in as a role. A token is either an RDS authentication token, signed with
 * one of the cluster's access keys, or an STS token of an AWS identity that aws.json lists.
 *
 * @module
 */
import { isAllowedOnCluster } from '../../aws/cluster-access.ts'
import { defaultAccount, type AwsConfig } from '../../aws/config.ts'
import { parsePolicy, type Policy } from '../../aws/policy.ts'
import { isSignedBy, parseQuery, parseSignature, presignParameters, type Signature } from '../../aws/sigv4.ts'
import { canonicalIdentity, parseStsToken, stsTokenPrefix, type StsClient } from '../../aws/sts.ts'

/** An access key, restricted to one day and one region of the service `rds-db`. */
export interface SigningKey {
  readonly key: Buffer
  /** The key's policy document. */
  readonly policy: unknown
}

export interface TokenContext {
  readonly resourceId: string
  readonly config: AwsConfig | undefined
  /** Returns undefined if the access key does not exist. */
  readonly lookupSigningKey: (signature: Signature) => Promise<SigningKey | undefined>
  readonly sts: Pick<StsClient, 'identify'>
  readonly stsEndpoint: string | undefined
  /** Unix time, ms. */
  readonly nowMs: number
}

interface Principal {
  /** The access key ID or the ARN. */
  readonly name: string
  readonly policy: Policy
  readonly region: string
}

/**
 * Returns the access key ID or the ARN that the token proves.
 * @throws Error with the reason for the log. It contains no secret, but the client must not see it.
 */
export async function verifyToken(token: string, user: string, context: TokenContext): Promise<string> {
  const { name, policy, region } = token.startsWith(stsTokenPrefix)
    ? await verifyStsToken(token, user, context)
    : await verifyRdsToken(token, user, context)
  const arn = `arn:aws:rds-db:${region}:${context.config?.account ?? defaultAccount}:dbuser:${context.resourceId}/${user}`
  if (!isAllowedOnCluster(policy, 'rds-db:connect', arn))
    throw new Error(`the policy of ${name} does not allow rds-db:connect on "${arn}"`)
  return name
}

async function verifyRdsToken(token: string, user: string, context: TokenContext): Promise<Principal> {
  // The SDK for Go omits the slash.
  const [, host, queryText] = /^([^/?\s]+)\/?\?(\S+)$/.exec(token) ?? []
  if (host === undefined || queryText === undefined) throw new Error('the password is not an authentication token')
  const query = parseQuery(queryText)
  if ([...query.keys()].some((name) => name !== 'Action' && name !== 'DBUser' && !presignParameters.includes(name)))
    throw new Error('the token has an unknown parameter')
  if (query.get('Action') !== 'connect') throw new Error('the action of the token is not "connect"')
  if (query.get('DBUser') !== user) throw new Error('the token is for another role')
  // The host is signed but not compared with ours, so aliases and tunnels work.
  const requestTo = (name: string) => ({
    method: 'GET',
    query,
    headers: new Map([['host', name]]),
    body: Buffer.alloc(0),
  })
  const signature = parseSignature(requestTo(host), context.nowMs)
  if (signature.service !== 'rds-db') throw new Error('the token is not signed for the service rds-db')
  const found = await context.lookupSigningKey(signature)
  if (found === undefined) throw new Error('the access key does not exist')
  // The AWS CLI signs the host in lower case and without the default port of HTTPS, and the JavaScript signer as it was
  // typed. Both print it as typed.
  if (
    ![host, host.toLowerCase().replace(/:443$/, '')].some((name) => isSignedBy(requestTo(name), signature, found.key))
  )
    throw new Error(`the signature does not match the access key ${signature.accessKeyId}`)
  return { name: signature.accessKeyId, policy: parsePolicy(found.policy), region: signature.region }
}

async function verifyStsToken(token: string, user: string, context: TokenContext): Promise<Principal> {
  const identities = [...(context.config?.identities ?? [])]
  // A cluster that lists no identity never contacts STS.
  if (identities.length === 0) throw new Error('aws.json lists no identities')
  const request = parseStsToken(token, context.stsEndpoint, context.nowMs)
  const name = await context.sts.identify(request, `${context.resourceId}/${user}`)
  // An entry that names a session applies to that session only. All entries that apply are combined, so Deny wins.
  const applies = (arn: string): boolean =>
    arn === name || (!arn.includes(':assumed-role/') && canonicalIdentity(arn) === canonicalIdentity(name))
  const policies = identities.filter(([arn]) => applies(arn))
  if (policies.length === 0) throw new Error(`aws.json does not list the identity ${name}`)
  return { name, policy: { statements: policies.flatMap(([, policy]) => policy.statements) }, region: request.region }
}
