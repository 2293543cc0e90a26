/**
 * An archive in a bucket of Amazon S3 or an S3-compatible service.
 *
 * The endpoint, region and credentials come from the environment variables and profile files that the AWS tools use.
 * Each object is small enough for a single request, so a failed upload leaves nothing behind, including billable
 * multipart fragments.
 *
 * @module
 */
import type { S3Client } from '@aws-sdk/client-s3'
import { createHash } from 'node:crypto'
import { AllwriteError } from '../../core/errors.ts'
import type { Destination, StoredObject } from './destination.ts'

/** The number of attempts per request. The backoff grows to 20 s, for about half a minute in total. */
const attemptsMax = 10
/**
 * The number of attempts until the service has responded once. Before that, a configuration error is more likely than
 * an outage.
 */
const firstAttemptsMax = 3
/** The connect timeout and the socket idle timeout, ms. */
const connectMsMax = 5_000
const silentMsMax = 30_000
/** The number of concurrent delete requests. */
const deletesMax = 16

const scheme = 's3://'

/** @throws AllwriteError configuration if no bucket is named, or if the S3 client is not installed */
export const s3Destination = async (where: string): Promise<Destination> => {
  const [bucket = '', ...path] = where.slice(scheme.length).split('/').filter(Boolean)
  if (bucket === '') {
    throw new AllwriteError('configuration', `"${where}" does not specify a bucket`, {
      hint: 'Expected s3://bucket/prefix.',
    })
  }
  const prefix = path.map((part) => `${part}/`).join('')
  const sdk = await loadSdk()
  let client = await connect(sdk, firstAttemptsMax)
  const retryingClient = await connect(sdk, attemptsMax)

  const withContext = async <T>(what: string, work: Promise<T>): Promise<T> => {
    try {
      const value = await work
      client = retryingClient
      return value
    } catch (thrown) {
      throw refusal(`could not ${what} "${where}"`, bucket, thrown)
    }
  }

  const list = async (below: string): Promise<readonly StoredObject[]> => {
    const found: StoredObject[] = []
    let isTruncated = false
    const pages = sdk.paginateListObjectsV2({ client }, { Bucket: bucket, Prefix: prefix + below })
    const tokens = new Set<string>()
    for await (const { Contents = [], IsTruncated, NextContinuationToken: token } of pages) {
      for (const { Key, LastModified } of Contents) {
        if (Key !== undefined) found.push({ name: Key.slice(prefix.length), ms: LastModified?.getTime() ?? 0 })
      }
      isTruncated = IsTruncated ?? Boolean(token)
      if (!isTruncated || tokens.has(token ?? '')) break
      tokens.add(token ?? '')
    }
    // An incomplete listing would look like a shorter archive.
    if (isTruncated) throw new Error('The service truncated a listing and returned no new continuation token.')
    return found
  }

  const read = async (name: string): Promise<Buffer | undefined> => {
    // The SDK does not retry if the connection breaks in the middle of a response.
    for (let attempt = 1; ; attempt++) {
      try {
        const { Body } = await client.send(new sdk.GetObjectCommand({ Bucket: bucket, Key: prefix + name }))
        return Buffer.from((await Body?.transformToByteArray()) ?? [])
      } catch (thrown) {
        if (thrown instanceof sdk.NoSuchKey) return undefined
        if (thrown instanceof sdk.S3ServiceException || attempt === firstAttemptsMax) throw thrown
      }
    }
  }

  const remove = async (names: readonly string[]): Promise<void> => {
    const left = [...names]
    // Delete objects individually, because not all services support the bulk request.
    const worker = async (): Promise<void> => {
      for (let name = left.pop(); name !== undefined; name = left.pop()) {
        await client.send(new sdk.DeleteObjectCommand({ Bucket: bucket, Key: prefix + name }))
      }
    }
    await Promise.all(Array.from({ length: deletesMax }, worker))
  }

  return {
    name: where,
    isEmpty: () =>
      withContext(
        'read',
        client
          .send(new sdk.ListObjectsV2Command({ Bucket: bucket, Prefix: prefix, MaxKeys: 1 }))
          .then(({ Contents }) => (Contents ?? []).length === 0),
      ),
    list: (below) => withContext('read', list(below)),
    read: (name) => withContext('read', read(name)),
    write: async (name, bytes) => {
      // Buckets with Object Lock require a checksum. Content-MD5 is the one that every S3-compatible service supports.
      const ContentMD5 = createHash('md5').update(bytes).digest('base64')
      const input = { Bucket: bucket, Key: prefix + name, Body: bytes, ContentMD5 }
      await withContext('write to', client.send(new sdk.PutObjectCommand(input)))
    },
    remove: (names) => withContext('delete from', remove(names)),
  }
}

type Sdk = typeof import('@aws-sdk/client-s3')

/**
 * Disables the lookup of instance credentials unless the user enables it. Outside EC2, the metadata address may belong
 * to something else.
 */
export const disableMetadataByDefault = (env: Record<string, string | undefined>): void => {
  env['AWS_EC2_METADATA_DISABLED'] ??= 'true'
}

const loadSdk = async (): Promise<Sdk> => {
  disableMetadataByDefault(process.env)
  // Keep the SDK's warning about the Node.js version out of the command's output.
  process.env['AWS_SDK_JS_NODE_VERSION_SUPPORT_WARNING_DISABLED'] ??= 'true'
  try {
    return await import('@aws-sdk/client-s3')
  } catch (thrown) {
    throw new AllwriteError('configuration', 'the S3 client is not installed', {
      detail: AllwriteError.from(thrown).message,
      hint: 'Install it alongside Allwrite with "npm install @aws-sdk/client-s3".',
      cause: thrown,
    })
  }
}

const connect = async ({ S3Client }: Sdk, maxAttempts: number): Promise<S3Client> => {
  const { config } = new S3Client()
  const { AWS_REGION, AWS_DEFAULT_REGION } = process.env
  // Like the AWS tools, allow for self-hosted services, which rarely have a region or a host name for each bucket.
  const region = AWS_REGION ?? AWS_DEFAULT_REGION ?? (await config.region().catch(() => 'us-east-1'))
  const endpoint = await config.serviceConfiguredEndpoint?.()
  return new S3Client({
    region,
    followRegionRedirects: true,
    forcePathStyle: endpoint !== undefined,
    maxAttempts,
    requestHandler: { connectionTimeout: connectMsMax, socketTimeout: silentMsMax },
    // Not every service supports the SDK's default checksums.
    requestChecksumCalculation: 'WHEN_REQUIRED',
    responseChecksumValidation: 'WHEN_REQUIRED',
  })
}

const hints: Readonly<Record<string, string>> = {
  CredentialsProviderError:
    'Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE. To use the instance role on EC2, set AWS_EC2_METADATA_DISABLED=false.',
  InvalidAccessKeyId: 'Check AWS_ACCESS_KEY_ID or AWS_PROFILE.',
  SignatureDoesNotMatch: 'Check AWS_SECRET_ACCESS_KEY or AWS_PROFILE.',
  AccessDenied:
    'The user needs s3:ListBucket on the bucket, and s3:GetObject, s3:PutObject and s3:DeleteObject on its objects.',
  NoSuchBucket: 'Create the bucket first, or check AWS_ENDPOINT_URL.',
}

const refusal = (message: string, bucket: string, thrown: unknown): AllwriteError => {
  const { name, message: text } = thrown instanceof Error ? thrown : new Error(String(thrown))
  const hint = hints[name] ?? (thrown instanceof Error && 'code' in thrown ? 'Check AWS_ENDPOINT_URL.' : undefined)
  const detail = name === 'NoSuchBucket' ? `There is no bucket "${bucket}".` : text || name
  return new AllwriteError('unavailable', message, { detail, hint, cause: thrown })
}
