/** Handles one session's upcalls for imports and exports (s3.sql). */
import { randomUUID } from 'node:crypto'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../../core/errors.ts'
import { parseExportOptions, parseImportOptions } from './copy-options.ts'
import { callError, invalidArgument } from './errors.ts'
import { nestedExportsMax } from './limits.ts'
import type { AwsServices } from './services.ts'
import { assertObjectAllowed, parseS3Location, type Argument } from './targets.ts'
import type { ExportLayout } from './worker/row-formatter.ts'
import type { Credentials } from './worker/sdk.ts'

type S3Request = Readonly<Record<'bucket' | 'path' | 'region' | 'options', Argument>>
export type ImportRequest = S3Request &
  Readonly<Record<'accessKey' | 'secretKey' | 'sessionToken' | 'textColumn', Argument>>
export type ExportRequest = S3Request & ExportLayout & { readonly export: string; readonly kmsKey: Argument }

/** How long a failed export waits for the removal of its parts, in ms. The removal then continues in the background. */
const abortMsMax = 500

function credentialsOf({ accessKey, secretKey, sessionToken }: ImportRequest): Credentials | undefined {
  if (!accessKey && !secretKey && !sessionToken) return undefined
  if (!accessKey || !secretKey) throw invalidArgument('credentials must have both an access key and a secret key')
  return { accessKeyId: accessKey, secretAccessKey: secretKey, ...(sessionToken ? { sessionToken } : {}) }
}

export class S3Calls {
  readonly #services: AwsServices
  /** The worker's ID of each unfinished export, by the backend's ID. */
  readonly #exports = new Map<string, string>()
  /** Releases the slot that the session holds while it has unfinished exports. Nested transfers share it, or they could deadlock. */
  #releaseSlot: (() => void) | undefined

  constructor(services: AwsServices) {
    this.#services = services
  }

  /** @param createFile creates the file that receives the object */
  async import(request: ImportRequest, createFile: () => Promise<string>, signal: AbortSignal): Promise<object> {
    const { config, run, transfers } = this.#services
    const location = parseS3Location(request)
    assertObjectAllowed(config()?.policy, 's3:GetObject', location)
    const { sql, isBinary, skipsHeader } = parseImportOptions(request.options ?? '')
    if (isBinary && request.textColumn)
      throw new AllwriteError('unsupported', `column "${request.textColumn}" cannot be imported in binary format`, {
        detail: 'Its type contains a composite type, an array or range of a domain, or an object identifier type.',
        hint: 'Use the text or CSV format.',
      })
    const credentials = credentialsOf(request)
    const release = this.#releaseSlot === undefined ? await transfers.acquire(signal) : undefined
    try {
      const file = await createFile()
      const { bytes, byteOrderMark } = await run('download', { location, credentials, file }, signal)
      const isHarmless = skipsHeader && byteOrderMark === 'UTF-8'
      return { file, options: sql, bytes, byteOrderMark: isHarmless ? undefined : byteOrderMark }
    } finally {
      release?.()
    }
  }

  /** Validates an export before its query runs. */
  checkExport(request: S3Request): object {
    assertObjectAllowed(this.#services.config()?.policy, 's3:PutObject', parseS3Location(request))
    const { sql, format } = parseExportOptions(request.options ?? '')
    return { ...format, options: sql }
  }

  async writeExport(request: ExportRequest, base64: string, signal: AbortSignal): Promise<object> {
    const id = await this.#open(request, signal)
    await this.#services.run('exportWrite', { id, base64 }, signal)
    return {}
  }

  async finishExport(request: ExportRequest, signal: AbortSignal): Promise<object> {
    const totals = await this.#services.run('exportFinish', { id: await this.#open(request, signal) }, signal)
    void this.#close(request.export)
    return totals
  }

  async abortExport(request: ExportRequest): Promise<object> {
    await Promise.race([this.#close(request.export), delay(abortMsMax)])
    return {}
  }

  /** Aborts the exports that the backend could not abort itself, for example because it was terminated. */
  abortAll(): void {
    for (const name of this.#exports.keys()) void this.#close(name)
  }

  /** Starts the export when its first rows arrive, so that a query that is waiting for a lock holds no slot. */
  async #open(request: ExportRequest, signal: AbortSignal): Promise<string> {
    const known = this.#exports.get(request.export)
    if (known !== undefined) return known
    if (this.#exports.size >= nestedExportsMax) throw callError('54000', 'exports to S3 are nested too deeply')
    const { config, run, transfers } = this.#services
    const location = parseS3Location(request)
    const policy = config()?.policy
    assertObjectAllowed(policy, 's3:PutObject', location)
    const { format } = parseExportOptions(request.options ?? '')
    const release = this.#releaseSlot === undefined ? await transfers.acquire(signal) : undefined
    if (signal.aborted) release?.()
    signal.throwIfAborted()
    this.#releaseSlot ??= release
    const id = randomUUID()
    this.#exports.set(request.export, id)
    const { encoding, nullBase64, columns, kmsKey } = request
    const layout = { encoding, nullBase64, columns }
    await run('exportOpen', { id, location, policy, format, layout, kmsKey: kmsKey || undefined })
    return id
  }

  /** Frees an export's resources, and removes its parts unless it has finished. Never rejects. */
  async #close(name: string): Promise<void> {
    const id = this.#exports.get(name)
    if (id === undefined) return
    this.#exports.delete(name)
    const release = this.#exports.size === 0 ? this.#releaseSlot : undefined
    if (release) this.#releaseSlot = undefined
    await this.#services
      .run('exportClose', { id })
      .catch((error: unknown) =>
        this.#services.log.warn({ err: error }, 'could not remove the parts of a failed export'),
      )
    release?.()
  }
}
