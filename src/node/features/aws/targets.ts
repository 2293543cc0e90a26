/**
 * Validates the names that SQL passes, and checks them against the operator's policy. The AWS SDK validates little: it
 * would send `..` in a key unchanged, past a prefix in the policy, and an ARN as the bucket would change the host.
 *
 * @module
 */
import { defaultAccount, type AwsConfig, type FunctionConfig } from '../../../aws/config.ts'
import { isAllowed, type Policy } from '../../../aws/policy.ts'
import { callError, invalidArgument } from './errors.ts'

/** A text argument from SQL. */
export type Argument = string | null | undefined

export interface S3Location {
  readonly bucket: string
  readonly key: string
  /** Undefined means the agent's default region. */
  readonly region: string | undefined
}

export interface FunctionName {
  readonly name: string
  readonly region: string | undefined
  readonly account: string | undefined
  readonly qualifier: string | undefined
}

/** A function that the policy allows. */
export interface FunctionTarget extends FunctionName, FunctionConfig {
  readonly region: string
  readonly arn: string
}

/** S3's limit of 1,024 bytes, less room for the suffix `_partN`. */
const keyBytesMax = 1014

const collapseSlashes = (key: string): string => key.replaceAll(/\/{2,}/g, '/')

const partitionOf = (region: string): string =>
  region.startsWith('cn-') ? 'aws-cn' : region.startsWith('us-gov-') ? 'aws-us-gov' : 'aws'

function parseRegion(region: Argument): string | undefined {
  if (!region) return undefined
  // The SDK puts the region into a host name. One that starts with "s3" would turn it into the host name of a bucket.
  if (!/^(?!s3)[a-z0-9-]{1,63}$/.test(region)) throw invalidArgument('invalid region name', 'For example: us-east-1.')
  return region
}

/** As in Aurora, the bucket argument may include the start of the path. @throws AllwriteError 22023 */
export function parseS3Location(given: { bucket: Argument; path: Argument; region: Argument }): S3Location {
  const prefix = (given.bucket ?? '').replace(/\/$/, '')
  const [bucket = '', ...segments] = `${prefix}/${(given.path ?? '').replace(/^\//, '')}`.split('/')
  // Legacy names may have capitals and underscores. The SDK puts such a name into the path, not the host name.
  if (!/^[A-Za-z0-9][\w.-]{2,254}$/.test(bucket))
    throw invalidArgument('invalid bucket name', 'Pass the name of the bucket, not a URL or an ARN.')
  const key = segments.join('/')
  // Some services normalize such paths, and would then access an object other than the one that the policy allowed.
  if (
    collapseSlashes(key)
      .split(/[/\\]/)
      .some((segment) => /^\.{0,2}$/.test(segment))
  )
    throw invalidArgument(
      'invalid file path',
      'The first and last segments of the path must not be empty, and no segment may be "." or "..".',
    )
  if (Buffer.byteLength(key.replace(/_part\d{1,4}$/, '')) > keyBytesMax)
    throw invalidArgument(`the file path is longer than ${keyBytesMax} bytes`)
  return { bucket, key, region: parseRegion(given.region) }
}

const functionPattern = /^(?:(?:arn:aws[a-z-]*:lambda:([^:]+):)?(\d{12}):function:)?([\w-]{1,64})(?::([^:]+))?$/

/** Accepts a name, a partial ARN or an ARN, each with an optional qualifier. @throws AllwriteError 22023 */
export function parseFunctionName(given: { name: Argument; region: Argument; qualifier: Argument }): FunctionName {
  const [, region, account, name, qualifier] = functionPattern.exec(given.name ?? '') ?? []
  if (name === undefined) throw invalidArgument('invalid function name', 'Pass the name or the ARN of the function.')
  const either = (what: string, inName: string | undefined, argument: Argument): string | undefined => {
    if (inName && argument && inName !== argument)
      throw invalidArgument(`the ${what} argument differs from the ${what} in the function name`)
    return inName ?? (argument || undefined)
  }
  const version = either('qualifier', qualifier, given.qualifier)
  if (version !== undefined && !/^[\w$][\w$.-]{0,127}$/.test(version)) throw invalidArgument('invalid qualifier')
  return { name, account, region: parseRegion(either('region', region, given.region)), qualifier: version }
}

function assertAllowed(policy: Policy | undefined, action: string, arn: string): asserts policy {
  if (policy !== undefined && isAllowed(policy, action, arn)) return
  throw callError('42501', `the cluster's policy does not allow ${action} on "${arn}"`, {
    detail: policy === undefined ? 'The cluster has no valid aws.json.' : undefined,
    hint: 'The operator can allow it in aws.json.',
  })
}

/** @throws AllwriteError 42501 */
export function assertObjectAllowed(
  policy: Policy | undefined,
  action: 's3:GetObject' | 's3:PutObject',
  { bucket, key }: S3Location,
): asserts policy {
  // S3 keeps repeated slashes, but other services collapse them, so the policy must allow both objects.
  for (const name of new Set([key, collapseSlashes(key)]))
    assertAllowed(policy, action, `arn:aws:s3:::${bucket}/${name}`)
}

/** @throws AllwriteError 42501 */
export function authorizeFunction(
  config: AwsConfig | undefined,
  given: FunctionName,
  defaultRegion: string,
): FunctionTarget {
  const configured = config?.functions.get(given.name)
  // An HTTP function has a single ARN. Otherwise a caller could avoid a Deny statement by naming another region.
  const {
    name,
    account,
    qualifier,
    region = defaultRegion,
  } = configured?.url === undefined
    ? given
    : { name: given.name, account: undefined, qualifier: undefined, region: undefined }
  const unqualified = `arn:${partitionOf(region)}:lambda:${region}:${account ?? config?.account ?? defaultAccount}:function:${name}`
  const arn = qualifier === undefined ? unqualified : `${unqualified}:${qualifier}`
  assertAllowed(config?.policy, 'lambda:InvokeFunction', arn)
  return { ...configured, name, account, qualifier, region, arn }
}
