/**
 * Creates the first node of a new cluster from an archive.
 *
 * @module
 */
import { mkdirSync } from 'node:fs'
import { pipeline } from 'node:stream/promises'
import { AllwriteError } from '../core/errors.ts'
import type { Position } from '../core/ids.ts'
import { createUnpacker, ensureOwned, serverIdentity } from '../postgres/index.ts'
import { damagedBackupError, readBackupFile, certificationResultsFile, type StoredBackup } from './archive/catalog.ts'
import { codecMethods } from './archive/compression.ts'
import { readEntries } from './archive/journal-archive.ts'
import { initializeNode, cancelled, type NewNodeOptions } from './new-node.ts'
import { readPieces } from './archive/pieces.ts'
import type { Destination } from './destination/destination.ts'

export interface RestoreSource {
  readonly place: Destination
  readonly copy: StoredBackup
  /** The last position that the cluster will contain. It must not be before the backup's position. */
  readonly to: Position
}

/** @throws AllwriteError configuration if the archive is damaged, and any error of `initializeNode` */
export const restoreNode = async (options: NewNodeOptions, { place, copy, to }: RestoreSource): Promise<void> => {
  options.onProgress(`restoring the base backup at position ${copy.position}`)
  await unpackData(options, place, copy)
  const certificationLog = copy.files.find(({ name }) => name === certificationResultsFile)
  if (certificationLog === undefined)
    throw damagedBackupError(copy, `The file "${certificationResultsFile}" is missing.`)
  await initializeNode(options, {
    copy,
    to,
    verdicts: await readBackupFile(place, copy, certificationLog),
    entries: (from, last) => readEntries(place, from, last),
  })
}

const unpackData = async (
  { dataDir, fsync, signal }: NewNodeOptions,
  place: Destination,
  copy: StoredBackup,
): Promise<void> => {
  mkdirSync(dataDir, { mode: 0o700 })
  ensureOwned(dataDir, serverIdentity())
  using unpacker = createUnpacker(dataDir, fsync)
  await pipeline(
    readPieces(place, copy),
    codecMethods(copy.codec).decompressor(),
    async (chunks: AsyncIterable<Buffer>) => {
      for await (const chunk of chunks) unpacker.push(chunk)
    },
    { signal },
  ).catch((thrown: unknown) => {
    if (signal.aborted) throw cancelled()
    if (thrown instanceof AllwriteError) throw thrown
    throw damagedBackupError(copy, `Its data could not be unpacked: ${AllwriteError.from(thrown).message}.`, thrown)
  })
  await unpacker.finish()
}
