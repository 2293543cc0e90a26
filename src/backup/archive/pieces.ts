/**
 * Splits the data of a base backup into objects that are small enough for a single request.
 *
 * @module
 */
import { Writable } from 'node:stream'
import { writeBackupFile, readBackupFile, type StoredBackup, type BackupFile } from './catalog.ts'
import type { Destination } from '../destination/destination.ts'

/** The size of a piece. A terabyte takes about 64,000 pieces, and a few pieces are in memory at a time. */
const pieceBytes = 16 * 1024 * 1024

export interface PieceWriter extends Writable {
  /** The pieces written so far, in order. The list is complete once the stream has finished. */
  readonly pieces: readonly BackupFile[]
}

/** Returns a stream that uploads one piece while it fills the next. */
export const createPieceWriter = (destination: Destination, directory: string): PieceWriter => {
  const pieces: BackupFile[] = []
  let chunks: Buffer[] = []
  let bytes = 0
  let number = 0
  let writing = Promise.resolve()

  const send = async (): Promise<void> => {
    const piece = Buffer.concat(chunks)
    chunks = []
    bytes = 0
    number += 1
    const name = String(number).padStart(5, '0')
    await writing
    writing = writeBackupFile(destination, directory, name, piece).then((kept) => void pieces.push(kept))
    // A failure is reported when the next piece is sent.
    writing.catch(() => undefined)
  }

  const target = new Writable({
    write(chunk: Buffer, _, done) {
      chunks.push(chunk)
      bytes += chunk.length
      if (bytes < pieceBytes) done()
      else send().then(() => done(), done)
    },
    final(done) {
      send()
        .then(() => writing)
        .then(() => done(), done)
    },
  })
  return Object.assign(target, { pieces })
}

/**
 * Yields the compressed data of a base backup.
 *
 * @throws AllwriteError configuration if the backup is damaged
 */
export async function* readPieces(destination: Destination, copy: StoredBackup): AsyncGenerator<Buffer> {
  let next = copy.pieces[0] && readBackupFile(destination, copy, copy.pieces[0])
  for (let i = 1; next !== undefined; i++) {
    const bytes = await next
    const piece = copy.pieces[i]
    next = piece && readBackupFile(destination, copy, piece)
    // A failed prefetch is reported when its piece is awaited.
    next?.catch(() => undefined)
    yield bytes
  }
}
