/**
 * The file `etcd.json`, which holds the local state of a copy of a journal in etcd, apart from its entries. A directory
 * that has this file can no longer be used as a standalone journal.
 *
 * @module
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { AllwriteError } from '../../core/errors.ts'
import { replaceFile } from '../../wire/durable-file.ts'
import { errnoOf, nodeDisk } from '../file/disk.ts'
import type { CopyCheckpoint } from '../file/frames.ts'

export interface LocalState {
  /**
   * The current claim and all claims attempted since. A process may have been killed before it learned which one is
   * current.
   */
  readonly claims: readonly string[]
  /**
   * The point up to which entries are on disk. etcd has everything after it, and may have compacted the history before
   * it. Revision 0 means that etcd has not yet confirmed that the directory takes part in the journal.
   */
  readonly place: CopyCheckpoint
  /** The claim of the last process that stopped cleanly. If it is the newest claim, every entry that a node has read is on disk. */
  readonly stoppedClaim?: string
}

const memoryName = 'etcd.json'

export const readLocalState = (directory: string): LocalState | undefined => {
  const path = join(directory, memoryName)
  try {
    const memory: LocalState = JSON.parse(readFileSync(path, 'utf8'))
    return memory
  } catch (error) {
    if (errnoOf(error) === 'ENOENT') return undefined
    throw new AllwriteError('configuration', `"${path}" is damaged`, { cause: error })
  }
}

/** Returns true if the last journal process stopped cleanly, so that every entry that a node has read is on disk. */
export const isStoppedCleanly = (directory: string): boolean => {
  const memory = readLocalState(directory)
  return memory?.stoppedClaim !== undefined && memory.stoppedClaim === memory.claims.at(-1)
}

/** Replaces the file atomically. It is durable when this resolves. */
export const writeLocalState = async (directory: string, memory: LocalState): Promise<void> => {
  const path = join(directory, memoryName)
  await replaceFile(path, `${JSON.stringify(memory)}\n`, { temporary: `${path}.new` })
}

/** Deletes the file. Use it only if the directory does not take part in a journal in etcd. */
export const deleteLocalState = (directory: string): void => {
  nodeDisk.unlink(join(directory, memoryName))
  nodeDisk.syncDirectory(directory)
}
