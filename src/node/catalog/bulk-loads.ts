/**
 * The format of bulk loads (ADR 73). The origin's server exports a table's rows to a file in COPY text format
 * (sql/capture/bulk-rows.sql). A writeset carries them as one `load` message, followed by `loadData` messages that each
 * hold whole lines of that file.
 *
 * @module
 */
import { closeSync, constants, openSync, readSync } from 'node:fs'
import { basename } from 'node:path'
import { AllwriteError } from '../../core/errors.ts'
import { MessageType, type Relation } from '../../wire/pgoutput/messages.ts'

/** The content of a `load` message. */
export interface Load {
  readonly schema: string
  readonly name: string
  readonly columns: readonly string[]
  /** The settings under which the values are parsed. */
  readonly settings: Readonly<Record<string, string>>
  /** True if the rows were in the table before the transaction, as for a rewrite. They are not new rows to a backtrack. */
  readonly existing: boolean
  /** True if the columns include stored generated ones. */
  readonly generated: boolean
  /** True if the origin's COPY had the option FREEZE. */
  readonly freeze: boolean
}

/** The result of `allwrite.export_rows()`. */
export interface ExportedRows {
  readonly load: Load
  /** The absolute path of the file. It exists until the transaction ends. */
  readonly file: string
  readonly bytes: number
  readonly rows: number
}

/** The directory of the files within the data directory. Base backups and clones omit its contents. */
export const exportDirectory = 'pg_stat_tmp'
/** A file's name consists of this prefix, the 32-bit ID of its transaction, a dot and a UUID. */
export const exportPrefix = 'allwrite_rows.'

/** The size of one read from the file, and so the usual size of a `loadData` message. */
const pieceBytes = 256 * 1024
const newline = 0x0a
const dataHead = Buffer.from([MessageType.loadData])

export const loadMessage = (load: Load): Buffer =>
  Buffer.concat([Buffer.from([MessageType.load]), Buffer.from(JSON.stringify(load))])

export const parseLoad = (message: Buffer): Load => JSON.parse(message.toString('utf8', 1)) as Load

/** Returns the lines in a `loadData` message. */
export const linesOf = (message: Buffer): Buffer => message.subarray(1)

/** Describes the load's table as the stream would. Inserts depend only on column names, so the other fields are placeholders. */
export const relationOf = ({ schema, name, columns }: Load): Relation => ({
  schema,
  name,
  identity: 'd',
  columns: columns.map((column) => ({ name: column, key: false, typeOid: 0, typeModifier: -1 })),
})

/** Opens the file for each read, so that a reader that is abandoned holds no file descriptor. */
const readPiece = ({ file, bytes }: ExportedRows, offset: number): Buffer => {
  try {
    const piece = Buffer.allocUnsafe(Math.min(pieceBytes, bytes - offset))
    // The agent may have more privileges than the server that names the file.
    if (!basename(file).startsWith(exportPrefix)) throw new Error(`"${file}" is not an exported file`)
    const fd = openSync(file, constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK)
    try {
      const read = readSync(fd, piece, 0, piece.length, offset)
      if (read === 0) throw new Error(`the file ends at byte ${offset} of ${bytes}`)
      return piece.subarray(0, read)
    } finally {
      closeSync(fd)
    }
  } catch (cause) {
    // The usual cause is that the transaction has been aborted, and its files have been removed.
    throw new AllwriteError('postgres', 'could not read the rows of a bulk load', {
      sqlState: '40001',
      detail: cause instanceof Error ? cause.message : String(cause),
      hint: 'Retry the transaction.',
      cause,
    })
  }
}

/** Yields the `loadData` messages for an exported file. @throws AllwriteError if the file is missing or incomplete */
export function* readDataMessages(exported: ExportedRows): Generator<Buffer, undefined> {
  let parts: Buffer[] = [dataHead]
  for (let offset = 0; offset < exported.bytes;) {
    const piece = readPiece(exported, offset)
    offset += piece.length
    const end = offset === exported.bytes ? piece.length : piece.lastIndexOf(newline) + 1
    if (end > 0) {
      yield Buffer.concat([...parts, piece.subarray(0, end)])
      parts = [dataHead]
    }
    parts.push(piece.subarray(end))
  }
}
