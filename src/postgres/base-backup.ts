/**
 * Copies a running server's data directory over a replication connection with BASE_BACKUP (PostgreSQL manual,
 * "Streaming Replication Protocol"). The copy includes the WAL written during the backup, so it can start on its own.
 * It recovers to the end of the backup, exactly as the donor would after a crash at that point.
 *
 * Contract
 * 1. The result gets its final name with one rename, after everything is written and, if requested, synced. A directory
 *    with that name is therefore complete. Until then it is named `<target>.partial`. A failure removes it, and after a
 *    crash the next call does.
 * 2. Memory use is bounded. More bytes are read from the socket only after the previous ones were passed to the file
 *    system.
 * 3. Files have mode 0600 and directories 0700, and the server's user owns all of them.
 * 4. The donor retains its WAL only for the lifetime of the connection, by means of a temporary slot.
 *
 * Failures: AllwriteError `postgres` with the donor's error text, `unsupported` (tablespaces), `unavailable` (the donor
 * disconnected or is unresponsive), `cancelled`, or `configuration` (the target is in use). File system errors are
 * passed through unchanged.
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import { mkdirSync, renameSync, rmSync } from 'node:fs'
import type { Socket } from 'node:net'
import { dirname } from 'node:path'
import { AllwriteError } from '../core/errors.ts'
import { quoteString } from '../core/quote.ts'
import { parseErrorFields } from '../wire/pgwire/errors.ts'
import { FrameScanner, type FrameRules } from '../wire/pgwire/frames.ts'
import { query } from '../wire/pgwire/messages.ts'
import { fsyncDirectory } from '../wire/durable-file.ts'
import { assertReachable, ensureOwned, serverIdentity } from './identity.ts'
import { createUnpacker } from './unpack.ts'

export interface BaseBackupStreamOptions {
  /** An authenticated replication connection that is ready for a command. It is closed afterwards. */
  readonly socket: Socket
  /** The rate limit in bytes per second (PostgreSQL's MAX_RATE, 32 kB to 1 GB). If absent, the rate is unlimited. */
  readonly rateBytesMax?: number
  /** The label that appears in the copy's backup_label, and in pg_stat_replication on the donor. */
  readonly label: string
  /** Receives the bytes copied so far and the donor's estimate of the total, which may be exceeded. */
  readonly onProgress?: (bytes: number, total: number) => void
  readonly signal?: AbortSignal
}

export interface BaseBackupOptions extends BaseBackupStreamOptions {
  /** The directory to create. It must be absent or empty. Its parent must exist and be on the same file system. */
  readonly target: string
  /** If false, the copy need not survive a machine crash. */
  readonly fsync: boolean
  /**
   * Called when the copy is complete on disk but still has its temporary name. It can do a final step, or throw to
   * reject the copy.
   */
  readonly beforeRename?: (directory: string) => Promise<void>
}

export interface BaseBackup {
  readonly bytes: number
  /** The donor's LSN at which the copy becomes consistent, in PostgreSQL's text format. */
  readonly endLsn: string
}

/**
 * A donor that sends nothing for this long is considered lost, in ms. Its initial checkpoint can be slow on a busy
 * disk.
 */
const silentMsMax = 300_000

/** The size limit for a message in a base backup. The donor sends data in 32 KiB pieces (basebackup_copy.c). */
const messageBytesMax = 1024 * 1024

const rules: FrameRules = { lengthMax: new Float64Array(256).fill(messageBytesMax), streamed: new Uint8Array(256) }

interface Frame {
  /** The letter that identifies the message type. */
  readonly type: string
  readonly body: Buffer
}

/** @throws AllwriteError as listed in the module comment */
export const takeBaseBackup = async (options: BaseBackupOptions): Promise<BaseBackup> => {
  const { target, signal, fsync } = options
  const partial = `${target}.partial`
  const identity = serverIdentity()
  try {
    assertReachable(target, identity)
    rmSync(partial, { recursive: true, force: true })
    mkdirSync(partial, { mode: 0o700 })
    ensureOwned(partial, identity)
    using unpacker = createUnpacker(partial, fsync)
    const backup = await streamBaseBackup(options, (chunk) => unpacker.push(chunk))
    await unpacker.finish()
    await options.beforeRename?.(partial)
    if (signal?.aborted) throw new AllwriteError('cancelled', 'the base backup was cancelled')
    // The rename replaces an existing target only if that is an empty directory.
    renameSync(partial, target)
    if (fsync) await fsyncDirectory(dirname(target))
    return backup
  } finally {
    options.socket.destroy()
    rmSync(partial, { recursive: true, force: true })
  }
}

/**
 * Streams a base backup's tar archive in chunks. The caller must check that the archive is complete.
 * @throws AllwriteError as listed in the module comment
 */
export const streamBaseBackup = async (
  options: BaseBackupStreamOptions,
  onChunk: (chunk: Buffer) => Promise<void> | void,
): Promise<BaseBackup> => {
  const { socket, signal } = options
  const onAbort = (): void => {
    socket.destroy(new AllwriteError('cancelled', 'the base backup was cancelled'))
  }
  const onSilence = (): void => {
    socket.destroy(new AllwriteError('unavailable', `the donor sent nothing for ${silentMsMax / 1000} s`))
  }
  socket.setTimeout(silentMsMax, onSilence)
  signal?.addEventListener('abort', onAbort, { once: true })
  if (signal?.aborted) onAbort()
  try {
    const backup = await receive(options, onChunk)
    socket.end()
    return backup
  } finally {
    signal?.removeEventListener('abort', onAbort)
    socket.destroy()
  }
}

const receive = async (
  options: BaseBackupStreamOptions,
  onChunk: (chunk: Buffer) => Promise<void> | void,
): Promise<BaseBackup> => {
  const { socket } = options
  const frames = framesOf(socket)
  const slot = `allwrite_copy_${randomBytes(8).toString('hex')}`
  // Without a slot, a busy donor's checkpoints could remove the WAL from the start of a long backup.
  socket.write(query(`CREATE_REPLICATION_SLOT ${slot} TEMPORARY PHYSICAL (RESERVE_WAL)`))
  await resultsOf(frames)
  const rate = options.rateBytesMax === undefined ? '' : `, MAX_RATE ${rateOf(options.rateBytesMax)}`
  socket.write(
    query(
      `BASE_BACKUP (LABEL ${quoteString(options.label)}, PROGRESS true, CHECKPOINT 'fast', WAL true, MANIFEST 'no'${rate})`,
    ),
  )

  let total = 0
  let bytes = 0
  const onCopy = async (body: Buffer): Promise<void> => {
    const kind = String.fromCharCode(body[0] ?? 0)
    const data = body.subarray(1)
    if (kind === 'd') {
      bytes += data.length
      await onChunk(data)
      options.onProgress?.(bytes, total)
    } else if (kind === 'n') requireOwnFolder(data)
    else if (kind !== 'p') throw new AllwriteError('protocol', `a base backup sent data of an unknown kind, "${kind}"`)
  }
  const results = await resultsOf(frames, onCopy, ([, spaces = []]) => {
    total = totalOf(spaces)
  })
  return { bytes, endLsn: results.at(-1)?.[0]?.[0] ?? '' }
}

/** Converts a rate to kB, clamped to PostgreSQL's range (MAX_RATE_LOWER and MAX_RATE_UPPER in basebackup_sink.h). */
const rateOf = (bytes: number): number => Math.min(Math.max(Math.round(bytes / 1024), 32), 1_048_576)

/**
 * Rejects a tablespace's archive. `data` holds the archive name and the tablespace path, which is empty for the data
 * directory.
 */
const requireOwnFolder = (data: Buffer): void => {
  const [name, place] = data.toString('utf8').split('\0')
  if (place !== '') throw tablespaces(`"${name}" belongs to the tablespace in "${place}".`)
}

/**
 * Returns the total bytes from the tablespace list (OID, path, size in KiB). The data directory's row has no OID or
 * path.
 */
const totalOf = (spaces: readonly Row[]): number => {
  for (const [oid, place] of spaces) if (oid != null) throw tablespaces(`Tablespace ${oid} is in "${place}".`)
  return 1024 * spaces.reduce((sum, [, , size]) => sum + Number(size ?? 0), 0)
}

const tablespaces = (detail: string): AllwriteError =>
  new AllwriteError('unsupported', 'cannot copy a server that has tablespaces', {
    detail,
    hint: 'Move its tables to the default tablespace, and drop the others.',
  })

type Row = readonly (string | null)[]

/**
 * Reads the rest of a command's response and returns the rows of each result set. COPY data goes to `onCopy`, after a
 * call to `onCopyBegin`.
 */
const resultsOf = async (
  frames: AsyncGenerator<Frame>,
  onCopy?: (body: Buffer) => Promise<void>,
  onCopyBegin?: (results: readonly (readonly Row[])[]) => void,
): Promise<readonly (readonly Row[])[]> => {
  const results: Row[][] = []
  for (;;) {
    const { value: frame, done } = await frames.next()
    if (done === true) throw new AllwriteError('unavailable', 'the donor closed the connection')
    const { type, body } = frame
    if (type === 'Z') return results
    if (type === 'T') results.push([])
    else if (type === 'D') results.at(-1)?.push(rowOf(body))
    else if (type === 'H') onCopyBegin?.(results)
    else if (type === 'd' && onCopy) await onCopy(body)
    else if (type === 'E') throw refusal(body)
    // Ignore CommandComplete (C), NoticeResponse (N), ParameterStatus (S) and CopyDone (c).
    else if (!'CNSc'.includes(type))
      throw new AllwriteError('protocol', `unexpected message "${type}" in a base backup`)
  }
}

async function* framesOf(socket: Socket): AsyncGenerator<Frame> {
  let whole: Frame[] = []
  const scanner = new FrameScanner(rules, (type, buffer, start, end) => {
    whole.push({ type: String.fromCharCode(type), body: buffer.subarray(start + 5, end) })
  })
  try {
    // The next chunk is read only after all frames of this one have been consumed, which provides backpressure.
    for await (const chunk of socket) {
      scanner.push(chunk as Buffer)
      const frames = whole
      whole = []
      yield* frames
    }
  } catch (error) {
    throw AllwriteError.from(error, 'unavailable')
  }
}

const rowOf = (body: Buffer): Row => {
  const row: (string | null)[] = []
  let at = 2
  for (let column = 0; column < body.readUInt16BE(0); column++) {
    const length = body.readInt32BE(at)
    at += 4
    row.push(length < 0 ? null : body.toString('utf8', at, at + length))
    at += Math.max(length, 0)
  }
  return row
}

const refusal = (body: Buffer): AllwriteError => {
  const { message, sqlState, detail, hint } = parseErrorFields(body)
  return new AllwriteError('postgres', `base backup: ${message}`, { sqlState, detail, hint })
}
