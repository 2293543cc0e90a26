/**
 * Verifies AWS Signature Version 4, in an Authorization header or in the query string of a presigned URL (IAM User
 * Guide, "Create a signed AWS API request"). The module does no I/O, and the caller supplies the time.
 *
 * Verification has two steps, because the caller must look up the key in between: {@link parseSignature} validates
 * everything that needs no secret, and {@link isSignedBy} compares the signature.
 *
 * @module
 */
import { createHash, createHmac, timingSafeEqual } from 'node:crypto'

export interface SignedRequest {
  readonly method: string
  /** The decoded query parameters. The path is always `/`. */
  readonly query: ReadonlyMap<string, string>
  /** By lower-case name. */
  readonly headers: ReadonlyMap<string, string>
  readonly body: Buffer
}

/** The day, region and service to which a signing key is restricted. */
export interface CredentialScope {
  /** YYYYMMDD, in UTC. */
  readonly day: string
  readonly region: string
  readonly service: string
}

export interface Signature extends CredentialScope {
  readonly accessKeyId: string
  /** The value of X-Amz-Date. */
  readonly timestamp: string
  /** The end of the signature's validity, as Unix time in ms. */
  readonly expiresAtMs: number
  readonly signedHeaders: readonly string[]
  readonly value: Buffer
}

/** A signature is missing, malformed or out of date. The message never quotes the request. */
export class SignatureError extends Error {
  readonly kind: 'missing' | 'malformed' | 'expired'

  constructor(kind: SignatureError['kind'], message: string) {
    super(message)
    this.kind = kind
  }
}

/** The parameters that presigning adds to a URL. */
export const presignParameters: readonly string[] = [
  'X-Amz-Algorithm',
  'X-Amz-Credential',
  'X-Amz-Date',
  'X-Amz-Expires',
  'X-Amz-Security-Token',
  'X-Amz-SignedHeaders',
  'X-Amz-Signature',
]

const algorithm = 'AWS4-HMAC-SHA256'
/** The tolerated difference between the signer's clock and ours. */
const clockSkewMsMax = 5 * 60_000
/** The longest validity of a presigned URL. This is the lifetime of an RDS authentication token. */
const expiresSecondsMax = 900

const malformed = (message: string): SignatureError => new SignatureError('malformed', message)

/**
 * Decodes a query string or a form.
 * @throws SignatureError if a parameter occurs twice, because two readers could then disagree about its value
 */
export function parseQuery(text: string): ReadonlyMap<string, string> {
  const pairs = [...new URLSearchParams(text)]
  const query = new Map(pairs)
  if (query.size < pairs.length) throw malformed('a parameter occurs more than once')
  return query
}

/**
 * Extracts a request's signature, and checks its form and its time.
 * @throws SignatureError
 */
export function parseSignature(request: SignedRequest, nowMs: number): Signature {
  const { credential, signedHeaders, value, timestamp, validMs } = signatureFields(request)
  const [, accessKeyId, day, region, service] =
    /^([\w.-]{3,128})\/(\d{8})\/([a-z0-9-]{1,64})\/([a-z0-9-]{1,64})\/aws4_request$/.exec(credential) ?? []
  if (accessKeyId === undefined || day === undefined || region === undefined || service === undefined)
    throw malformed('the credential scope is invalid')
  if (!/^[0-9a-f]{64}$/.test(value)) throw malformed('the signature is not 64 hexadecimal digits')
  const names = signedHeaders.split(';')
  if (!names.includes('host')) throw malformed('the host is not signed')
  const signedAtMs = /^\d{8}T\d{6}Z$/.test(timestamp)
    ? Date.parse(timestamp.replace(/^(....)(..)(..)T(..)(..)/, '$1-$2-$3T$4:$5:'))
    : Number.NaN
  // Without the second check, a signing key of one day would be valid on every day.
  if (Number.isNaN(signedAtMs) || !timestamp.startsWith(day)) throw malformed('X-Amz-Date is invalid')
  const expiresAtMs = signedAtMs + validMs
  if (signedAtMs > nowMs + clockSkewMsMax) throw new SignatureError('expired', 'the signature is not yet valid')
  if (nowMs > expiresAtMs) throw new SignatureError('expired', 'the signature has expired')
  const scope = { day, region, service }
  return { ...scope, accessKeyId, timestamp, expiresAtMs, signedHeaders: names, value: Buffer.from(value, 'hex') }
}

function signatureFields({ query, headers }: SignedRequest) {
  const authorization = headers.get('authorization')
  if (query.has('X-Amz-Signature')) {
    const parameter = (name: string): string => query.get(`X-Amz-${name}`) ?? ''
    if (authorization !== undefined) throw malformed('the request has two signatures')
    if (parameter('Algorithm') !== algorithm) throw malformed(`the algorithm is not ${algorithm}`)
    const seconds = /^\d{1,6}$/.test(parameter('Expires')) ? Number(parameter('Expires')) : Infinity
    if (seconds > expiresSecondsMax) throw malformed(`X-Amz-Expires must be at most ${expiresSecondsMax}`)
    const credential = parameter('Credential')
    return {
      credential,
      signedHeaders: parameter('SignedHeaders'),
      value: parameter('Signature'),
      timestamp: parameter('Date'),
      // STS ignores X-Amz-Expires, and `aws eks get-token` relies on that: it writes 60 and reports 14 minutes.
      validMs: (credential.endsWith('/sts/aws4_request') ? expiresSecondsMax : seconds) * 1000,
    }
  }
  if (authorization === undefined) throw new SignatureError('missing', 'the request is not signed')
  const [, credential, signedHeaders, value] =
    /^AWS4-HMAC-SHA256 Credential=([^, ]+), ?SignedHeaders=([^, ]+), ?Signature=([^, ]+)$/.exec(authorization) ?? []
  if (credential === undefined || signedHeaders === undefined || value === undefined)
    throw malformed('the Authorization header is invalid')
  return { credential, signedHeaders, value, timestamp: headers.get('x-amz-date') ?? '', validMs: clockSkewMsMax }
}

export const deriveSigningKey = (secretAccessKey: string, { day, region, service }: CredentialScope): Buffer =>
  [day, region, service, 'aws4_request'].reduce(hmac, Buffer.from(`AWS4${secretAccessKey}`))

/** Compares the signature in constant time. The body always counts as signed: UNSIGNED-PAYLOAD is not accepted. */
export function isSignedBy(request: SignedRequest, signature: Signature, signingKey: Buffer): boolean {
  const { day, region, service, timestamp, signedHeaders, value } = signature
  const headerLine = (name: string): string =>
    `${name}:${(request.headers.get(name) ?? '').trim().replaceAll(/\s+/g, ' ')}\n`
  const canonicalRequest = [
    request.method,
    '/',
    encodeQuery([...request.query].filter(([name]) => name !== 'X-Amz-Signature')),
    signedHeaders.map(headerLine).join(''),
    signedHeaders.join(';'),
    sha256Hex(request.body),
  ].join('\n')
  const scope = `${day}/${region}/${service}/aws4_request`
  return timingSafeEqual(value, hmac(signingKey, [algorithm, timestamp, scope, sha256Hex(canonicalRequest)].join('\n')))
}

/** Returns the canonical query string: RFC 3986 encoding, sorted by encoded name. */
export const encodeQuery = (parameters: Iterable<readonly [string, string]>): string =>
  Array.from(parameters, ([name, value]) => [uriEncode(name), uriEncode(value)] as const)
    .sort(([one], [other]) => (one < other ? -1 : 1))
    .map((pair) => pair.join('='))
    .join('&')

const uriEncode = (text: string): string =>
  encodeURIComponent(text).replaceAll(/[!'()*]/g, (symbol) => `%${symbol.charCodeAt(0).toString(16).toUpperCase()}`)

const hmac = (key: Buffer, text: string): Buffer => createHmac('sha256', key).update(text).digest()
const sha256Hex = (data: Buffer | string): string => createHash('sha256').update(data).digest('hex')
