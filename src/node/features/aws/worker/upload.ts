/** Uploads one object with bounded memory. The object becomes visible only on `commit`. */
import { createHash } from 'node:crypto'
import type { PutObjectRequest } from '@aws-sdk/client-s3'
import { uploadPartBytes } from '../limits.ts'
import type { S3Location } from '../targets.ts'
import { openS3, s3Error } from './sdk.ts'

/** Calls must not overlap, except that `abort` may be called at any time. */
export interface Upload {
  /** Copies the data. */
  write(data: Buffer): Promise<void>
  /** Uploads the remaining data. If an export's last object is small, `commit` sends it in one request instead. */
  end(isLast: boolean): Promise<void>
  commit(): Promise<void>
  /** Removes the uploaded parts, unless the object is committed. */
  abort(): Promise<void>
}

const noBytes = Buffer.alloc(0)

/** Buckets with Object Lock require a checksum. Content-MD5 is the one that every S3-compatible service supports. */
const bodyOf = (Body: Buffer) => ({ Body, ContentMD5: createHash('md5').update(Body).digest('base64') })

export class S3Upload implements Upload {
  readonly #location: S3Location
  readonly #object: { readonly Bucket: string; readonly Key: string }
  readonly #attributes: Pick<PutObjectRequest, 'ServerSideEncryption' | 'SSEKMSKeyId' | 'ContentEncoding'>
  readonly #aborted = new AbortController()
  #s3: ReturnType<typeof openS3> | undefined
  /** One buffer is filled while the other is uploaded. */
  #filling: Buffer = noBytes
  #spare: Buffer = noBytes
  #filledBytes = 0
  /** Settles when the last request has ended. */
  #sending: Promise<void> = Promise.resolve()
  /** Set while a multipart upload exists. */
  #uploadId: string | undefined
  readonly #parts: { PartNumber: number; ETag: string | undefined }[] = []

  constructor(location: S3Location, kmsKey: string | undefined, isGzip: boolean) {
    this.#location = location
    this.#object = { Bucket: location.bucket, Key: location.key }
    this.#attributes = {
      ...(kmsKey !== undefined && { ServerSideEncryption: 'aws:kms', SSEKMSKeyId: kmsKey }),
      // Aurora decompresses an object only if it has this metadata.
      ...(isGzip && { ContentEncoding: 'gzip' }),
    }
  }

  async write(data: Buffer): Promise<void> {
    for (let offset = 0; offset < data.length;) {
      if (this.#filledBytes === uploadPartBytes) await this.#startPart()
      if (this.#filling === noBytes) this.#filling = Buffer.allocUnsafeSlow(uploadPartBytes)
      const copied = data.copy(this.#filling, this.#filledBytes, offset)
      this.#filledBytes += copied
      offset += copied
    }
  }

  async end(isLast: boolean): Promise<void> {
    await this.#sending
    if (isLast && this.#uploadId === undefined) return
    await this.#startPart()
    await this.#sending
    this.#filling = this.#spare = noBytes
  }

  commit(): Promise<void> {
    const options = { abortSignal: this.#aborted.signal }
    return this.#send(async ({ sdk, client }) => {
      if (this.#uploadId === undefined) {
        const body = bodyOf(this.#filling.subarray(0, this.#filledBytes))
        await client.send(new sdk.PutObjectCommand({ ...this.#object, ...this.#attributes, ...body }), options)
        return
      }
      const input = { ...this.#object, UploadId: this.#uploadId, MultipartUpload: { Parts: this.#parts } }
      await client.send(new sdk.CompleteMultipartUploadCommand(input), options)
      this.#uploadId = undefined
    })
  }

  async abort(): Promise<void> {
    this.#aborted.abort()
    await this.#sending.catch(() => undefined)
    if (this.#uploadId === undefined) return
    const input = { ...this.#object, UploadId: this.#uploadId }
    await this.#withClient(
      async ({ sdk, client }) => void (await client.send(new sdk.AbortMultipartUploadCommand(input))),
    )
  }

  /** Waits for the previous part, and starts to upload the filled buffer in the background. */
  async #startPart(): Promise<void> {
    await this.#sending
    const body = this.#filling.subarray(0, this.#filledBytes)
    ;[this.#filling, this.#spare] = [this.#spare, this.#filling]
    this.#filledBytes = 0
    const sending = this.#send(async ({ sdk, client }) => {
      // This request is never cancelled, because `abort` needs the ID that it returns.
      const create = new sdk.CreateMultipartUploadCommand({ ...this.#object, ...this.#attributes })
      this.#uploadId ??= (await client.send(create)).UploadId
      const PartNumber = this.#parts.length + 1
      const part = new sdk.UploadPartCommand({ ...this.#object, UploadId: this.#uploadId, PartNumber, ...bodyOf(body) })
      this.#parts.push({ PartNumber, ETag: (await client.send(part, { abortSignal: this.#aborted.signal })).ETag })
    })
    // The next call reports a failure.
    sending.catch(() => undefined)
  }

  #send(request: (s3: Awaited<ReturnType<typeof openS3>>) => Promise<void>): Promise<void> {
    this.#aborted.signal.throwIfAborted()
    return (this.#sending = this.#withClient(request))
  }

  async #withClient(request: (s3: Awaited<ReturnType<typeof openS3>>) => Promise<void>): Promise<void> {
    try {
      await request(await (this.#s3 ??= openS3(this.#location.region)))
    } catch (thrown) {
      throw s3Error('write', this.#location, thrown)
    }
  }
}
