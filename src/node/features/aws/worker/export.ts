/**
 * One export: it formats the rows that the backend sends, compresses them, and splits them into objects between rows.
 * No object is committed before all are uploaded.
 *
 * @module
 */
import { finished } from 'node:stream/promises'
import { createGzip, type Gzip } from 'node:zlib'
import type { Policy } from '../../../../aws/policy.ts'
import type { ExportFormat } from '../copy-options.ts'
import { callError } from '../errors.ts'
import { exportFilesMax, exportRowBytesMax, rowFramingBytes } from '../limits.ts'
import { assertObjectAllowed, type S3Location } from '../targets.ts'
import { RowFormatter, type ExportLayout } from './row-formatter.ts'
import type { Upload } from './upload.ts'

export interface ExportOptions {
  readonly location: S3Location
  /** Each additional object is checked against it. */
  readonly policy: Policy
  readonly format: ExportFormat
  readonly layout: ExportLayout
}

export interface ExportTotals {
  readonly rows: number
  readonly files: number
  /** The size of the objects as they are stored. */
  readonly bytes: number
}

interface OpenFile {
  readonly upload: Upload
  readonly gzip: Gzip | undefined
  /** The formatted bytes that have been written to it, before compression. */
  bytes: number
  rows: number
}

const lengthBytes = 4

export class Export {
  readonly #options: ExportOptions
  readonly #createUpload: (location: S3Location) => Upload
  readonly #formatter: RowFormatter
  readonly #uploads: Upload[] = []
  #file: OpenFile
  /** The compressor's output that has not been uploaded yet. */
  readonly #compressed: Buffer[] = []
  /** The start of a row that continues in the next write, and the number of bytes that it still needs. */
  #partial: Buffer[] = []
  #missingBytes = 0
  #rows = 0
  #storedBytes = 0
  #isAborted = false

  /** @throws AllwriteError if the options name a column that the query does not have */
  constructor(options: ExportOptions, createUpload: (location: S3Location) => Upload) {
    this.#options = options
    this.#createUpload = createUpload
    this.#formatter = new RowFormatter(options.format, options.layout)
    this.#file = this.#openFile()
  }

  /** @param chunk the next part of a stream of rows, each preceded by its length */
  async write(chunk: Buffer): Promise<void> {
    this.#partial.push(chunk)
    this.#missingBytes -= chunk.length
    if (this.#missingBytes > 0) return
    const data = this.#partial.length === 1 ? chunk : Buffer.concat(this.#partial)
    let offset = 0
    this.#missingBytes = 0
    while (offset + lengthBytes <= data.length) {
      const length = data.readUInt32BE(offset)
      if (length > exportRowBytesMax)
        throw callError('54000', 'a row is too large to export', { detail: `The limit is ${exportRowBytesMax} bytes.` })
      const end = offset + lengthBytes + length
      if (end > data.length) {
        this.#missingBytes = end - data.length
        break
      }
      if (this.#isFileFull()) {
        await this.#closeFile(false)
        this.#file = this.#openFile()
      }
      this.#formatter.addRow(data, offset + lengthBytes, end)
      this.#rows++
      this.#file.rows++
      offset = end
    }
    this.#partial = offset < data.length ? [data.subarray(offset)] : []
    await this.#flush()
  }

  async finish(): Promise<ExportTotals> {
    await this.#closeFile(true)
    for (const upload of this.#uploads) await upload.commit()
    return { rows: this.#rows, files: this.#uploads.length, bytes: this.#storedBytes }
  }

  /** Removes the parts of all objects that are not committed. */
  async abort(): Promise<void> {
    this.#isAborted = true
    this.#file.gzip?.destroy()
    await Promise.all(this.#uploads.map((upload) => upload.abort()))
  }

  #isFileFull(): boolean {
    const { format, layout } = this.#options
    const { bytes, rows } = this.#file
    const size = Math.max(bytes + this.#formatter.length, rows * rowFramingBytes(layout.columns.length))
    return rows > 0 && size >= format.fileBytes
  }

  #openFile(): OpenFile {
    if (this.#isAborted) throw callError('57014', 'the export was cancelled')
    const { location: first, policy, format } = this.#options
    const number = this.#uploads.length + 1
    if (number > exportFilesMax)
      throw callError('54000', `an export cannot have more than ${exportFilesMax} objects`, {
        hint: 'Raise the option file_size_mb.',
      })
    const location = number === 1 ? first : { ...first, key: `${first.key}_part${number}` }
    assertObjectAllowed(policy, 's3:PutObject', location)
    const upload = this.#createUpload(location)
    this.#uploads.push(upload)
    this.#formatter.addHeader()
    const gzip = format.gzip ? createGzip({ chunkSize: 64 * 1024 }) : undefined
    gzip?.on('data', (chunk: Buffer) => this.#compressed.push(chunk))
    return { upload, gzip, bytes: 0, rows: 0 }
  }

  async #closeFile(isLast: boolean): Promise<void> {
    const { upload, gzip } = this.#file
    this.#formatter.addTrailer()
    await this.#flush()
    if (gzip) await finished(gzip.end())
    await this.#store(this.#compressed.splice(0))
    await upload.end(isLast)
  }

  async #flush(): Promise<void> {
    const data = this.#formatter.take()
    const { gzip } = this.#file
    this.#file.bytes += data.length
    if (gzip) await new Promise((resolve) => gzip.write(data, resolve))
    await this.#store(gzip ? this.#compressed.splice(0) : [data])
  }

  async #store(chunks: readonly Buffer[]): Promise<void> {
    for (const chunk of chunks) {
      this.#storedBytes += chunk.length
      await this.#file.upload.write(chunk)
    }
  }
}
