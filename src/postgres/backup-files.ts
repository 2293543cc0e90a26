/**
 * Writes the members of a base backup's tar archive to disk. The files are private to the server's user and are synced
 * on request. Only one file is open for writing at a time.
 *
 * All calls except the final syncs are synchronous. A data directory has about a thousand small files, and a round trip
 * through Node's thread pool costs more than each call. The copying process has no other work except for its timers,
 * which run between chunks.
 *
 * @module
 */
import { chownSync, closeSync, fchownSync, mkdirSync, openSync, writeSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { AllwriteError, assert } from '../core/errors.ts'
import { fsyncDirectory } from '../wire/durable-file.ts'
import { syncFile } from './data-dir.ts'
import type { Identity } from './identity.ts'
import type { TarHeader, TarPart } from './tar.ts'

export interface BackupFiles extends Disposable {
  take(part: TarPart): void
  /** Resolves when all files are written and, if requested, synced. */
  finish(): Promise<void>
}

export interface BackupFilesOptions {
  /** An empty directory that the caller has created. */
  readonly folder: string
  readonly identity: Identity | undefined
  readonly fsync: boolean
}

/**
 * The number of concurrent syncs. It equals the size of Node's thread pool, so that the file system can overlap them.
 */
const syncsMax = 4

export const createBackupFiles = (options: BackupFilesOptions): BackupFiles => {
  const { folder: directory, identity } = options
  let current: number | undefined
  const folders = new Set([directory])
  const files: string[] = []

  const close = (): void => {
    if (current !== undefined) closeSync(current)
    current = undefined
  }

  const makeFolder = (path: string): void => {
    if (folders.has(path)) return
    makeFolder(dirname(path))
    mkdirSync(path, { mode: 0o700 })
    if (identity) chownSync(path, identity.uid, identity.gid)
    folders.add(path)
  }

  const begin = (header: TarHeader): void => {
    close()
    const path = join(directory, header.name)
    if (header.kind === 'folder') return makeFolder(path)
    // The only links in a data directory point to tablespaces, and a donor with tablespaces has already been rejected.
    if (header.kind === 'link')
      throw new AllwriteError('unsupported', `the base backup contains a symbolic link, "${header.name}"`)
    makeFolder(dirname(path))
    current = openSync(path, 'wx', 0o600)
    files.push(path)
    if (identity) fchownSync(current, identity.uid, identity.gid)
  }

  const write = (bytes: Buffer): void => {
    assert(current !== undefined, 'bytes follow the header of their file')
    for (let at = 0; at < bytes.length;) at += writeSync(current, bytes, at)
  }

  // Sync at the end, when the kernel has written most of the data. Syncing each file earlier would wait for the disk
  // every time.
  const syncFiles = async (): Promise<void> => {
    for (let path = files.pop(); path !== undefined; path = files.pop()) await syncFile(path)
  }

  return {
    take(part) {
      if (part.kind === 'bytes') write(part.bytes)
      else begin(part.header)
    },
    async finish() {
      close()
      if (!options.fsync) return
      await Promise.all(Array.from({ length: syncsMax }, syncFiles))
      // Children were created after their parents, so the reverse order syncs them first.
      for (const path of [...folders].toReversed()) await fsyncDirectory(path)
    },
    [Symbol.dispose]: close,
  }
}
