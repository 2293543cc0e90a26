/**
 * Establishes a client's AWS identity through STS. The client sends what `aws eks get-token` prints: a presigned
 * GetCallerIdentity request that also signs the header `x-k8s-aws-id`. That header binds the token to one cluster and
 * one role.
 *
 * The client is not authenticated yet, so it must not choose the destination or the action. The request is rebuilt from
 * validated parameters, and goes only to the operator's endpoint or to an STS endpoint of AWS.
 *
 * @module
 */
import { createHash } from 'node:crypto'
import { LRUCache } from 'lru-cache'
import { encodeQuery, parseQuery, parseSignature, presignParameters, SignatureError } from './sigv4.ts'

export const stsTokenPrefix = 'k8s-aws-v1.'

const audienceHeader = 'x-k8s-aws-id'
const responseMsMax = 5_000
const responseBytesMax = 16 * 1024
const concurrentRequestsMax = 8
const waitingRequestsMax = 256
const cachedTokensMax = 10_000
/** This is deliberately strict. With a "region" such as `s3-us-west-2`, the host name would be that of an S3 bucket. */
const awsRegion = /^[a-z]{2}(?:-gov)?-[a-z]+-\d{1,2}$/

export interface StsRequest {
  readonly url: string
  readonly region: string
  readonly expiresAtMs: number
}

/** Returns the STS endpoint that the operator has configured, in the variables that the AWS SDKs read. */
export const configuredStsEndpoint = (env: NodeJS.ProcessEnv): string | undefined =>
  env['AWS_ENDPOINT_URL_STS'] || env['AWS_ENDPOINT_URL'] || undefined

/**
 * Validates a token and builds the request that STS must answer. It does no I/O.
 * @param endpoint the operator's STS endpoint, if any
 * @throws SignatureError
 */
export function parseStsToken(token: string, endpoint: string | undefined, nowMs: number): StsRequest {
  const presigned = Buffer.from(token.slice(stsTokenPrefix.length), 'base64url').toString()
  const [, origin, queryText] = /^(https?:\/\/[^/?#]+)\/?\?([^#]*)$/.exec(presigned) ?? []
  if (origin === undefined || queryText === undefined) throw malformed('the token is not a presigned URL')
  const query = parseQuery(queryText)
  if ([...query.keys()].some((name) => name !== 'Action' && name !== 'Version' && !presignParameters.includes(name)))
    throw malformed('the token has an unknown parameter')
  if (query.get('Action') !== 'GetCallerIdentity') throw malformed('the action is not GetCallerIdentity')
  const request = { method: 'GET', query, headers: new Map<string, string>(), body: Buffer.alloc(0) }
  const { service, region, signedHeaders, expiresAtMs } = parseSignature(request, nowMs)
  if (service !== 'sts') throw malformed('the token is not signed for STS')
  if (signedHeaders.join(';') !== `host;${audienceHeader}`) throw malformed(`the token does not sign ${audienceHeader}`)
  const trusted =
    endpoint !== undefined
      ? [URL.canParse(endpoint) && new URL(endpoint).origin]
      : ['https://sts.amazonaws.com', awsRegion.test(region) && `https://sts.${region}.amazonaws.com`]
  if (!trusted.includes(origin)) throw malformed('the token is signed for another STS endpoint')
  return { url: `${origin}/?${encodeQuery(query)}`, region, expiresAtMs }
}

const malformed = (message: string): SignatureError => new SignatureError('malformed', message)

/**
 * Returns the ARN under which an identity's policy is found. STS reports a role as `assumed-role/NAME/SESSION`, without
 * the role's path, so the path is removed too. Role names are unique in an account.
 */
export const canonicalIdentity = (arn: string): string =>
  arn
    .replace(/^(arn:[^:]+):sts::(\d+):assumed-role\/([^/]+)\/.*$/, '$1:iam::$2:role/$3')
    .replace(/^(arn:[^:]+:iam::\d+:role\/).*\/([^/]+)$/, '$1$2')

/** Asks STS, and remembers each confirmed identity until its token expires. */
export class StsClient {
  readonly #identities = new LRUCache<string, Promise<string>>({ max: cachedTokensMax })
  readonly #waiting: (() => void)[] = []
  #running = 0

  /**
   * Returns the ARN that STS reports.
   * @param audience the value that the token must have signed as `x-k8s-aws-id`
   * @throws Error with a message that contains no part of the token
   */
  identify({ url, expiresAtMs }: StsRequest, audience: string): Promise<string> {
    const key = createHash('sha256')
      .update(JSON.stringify([url, audience]))
      .digest('base64')
    let identity = this.#identities.get(key)
    if (identity === undefined) {
      identity = this.#limited(() => getCallerIdentity(url, audience))
      this.#identities.set(key, identity, { ttl: Math.max(expiresAtMs - Date.now(), 1) })
      identity.catch(() => this.#identities.delete(key))
    }
    return identity
  }

  async #limited(request: () => Promise<string>): Promise<string> {
    if (this.#running < concurrentRequestsMax) this.#running++
    else if (this.#waiting.length < waitingRequestsMax) await new Promise<void>((resume) => this.#waiting.push(resume))
    else throw new Error('too many logins are waiting for STS')
    try {
      return await request()
    } finally {
      const resumeNext = this.#waiting.shift()
      if (resumeNext === undefined) this.#running--
      else resumeNext()
    }
  }
}

async function getCallerIdentity(url: string, audience: string): Promise<string> {
  let status: number
  let xml = ''
  try {
    const signal = AbortSignal.timeout(responseMsMax)
    // A header value is a byte string, and the signer encoded the role's name as UTF-8.
    const headers = { [audienceHeader]: Buffer.from(audience).toString('latin1') }
    const response = await fetch(url, { headers, redirect: 'manual', signal })
    status = response.status
    for await (const chunk of response.body ?? []) {
      xml += Buffer.from(chunk).toString()
      if (xml.length > responseBytesMax) break
    }
  } catch {
    // The cause is dropped because it may quote the URL, which is a credential.
    throw new Error('STS did not respond')
  }
  if (status !== 200) throw new Error(`STS rejected the token with HTTP status ${status}`)
  const arn = /<GetCallerIdentityResult>[^]*?<Arn>(arn:[^<&\s]+)<\/Arn>/.exec(xml)?.[1]
  if (arn === undefined) throw new Error('the response of STS names no identity')
  return arn
}
