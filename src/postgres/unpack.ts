/**
 * Unpacks a base backup's archive to disk as it arrives.
 *
 * @module
 */
import { AllwriteError } from '../core/errors.ts'
import { createBackupFiles } from './backup-files.ts'
import { serverIdentity } from './identity.ts'
import { createTarReader } from './tar.ts'

export interface Unpacker extends Disposable {
  push(chunk: Buffer): void
  /**
   * Resolves when all files are written and, if requested, synced.
   * @throws AllwriteError protocol if the archive is incomplete
   */
  finish(): Promise<void>
}

/** @param directory an empty directory that the caller has created and the server's user owns */
export const createUnpacker = (directory: string, fsync: boolean): Unpacker => {
  const tar = createTarReader()
  const files = createBackupFiles({ folder: directory, identity: serverIdentity(), fsync })
  return {
    push(chunk) {
      for (const part of tar.push(chunk)) files.take(part)
    },
    async finish() {
      if (!tar.ended) throw new AllwriteError('protocol', 'the base backup ended before its archive did')
      await files.finish()
    },
    [Symbol.dispose]: () => files[Symbol.dispose](),
  }
}
