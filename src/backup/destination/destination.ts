/**
 * A backup destination: a directory or a bucket. The rest of `src/backup` uses only this interface.
 *
 * Contract
 * 1. A write is atomic and durable: an object exists completely or not at all. The same applies when an object is
 *    replaced.
 * 2. A completed write is visible to every later list or read.
 *
 * There are no locks, because a bucket has none. Each writer uses object names that no other writer uses.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { whenAborted } from '../../journal/cancel.ts'

/**
 * The object that identifies the archive's cluster. It is the first object to be written and the last to be deleted.
 */
export const archiveFile = 'archive.json'

/** An object was read, but it fails authentication: it is damaged, or was encrypted with another key. */
export class UndecryptableError extends AllwriteError {}

export interface StoredObject {
  readonly name: string
  /** The Unix time of the write in ms, by the destination's clock. */
  readonly ms: number
}

export interface Destination {
  /** The destination's name for messages. */
  readonly name: string
  isEmpty(): Promise<boolean>
  /** Returns all objects under a directory, whose name must end with a slash, in no particular order. */
  list(directory: string): Promise<readonly StoredObject[]>
  /** Returns undefined if the object does not exist. */
  read(name: string): Promise<Buffer | undefined>
  write(name: string, bytes: Buffer): Promise<void>
  /** Deletes objects, and ignores those that do not exist. */
  remove(names: readonly string[]): Promise<void>
  /** Set for a bucket, which may keep deleted and replaced objects as hidden versions. */
  readonly versions?: {
    /** Returns true if an earlier response has shown that the bucket does so. */
    areKept(): boolean
    /** Deletes the versions that were hidden before this Unix time. Returns false if the bucket refuses some. */
    purge(beforeMs: number): Promise<boolean>
  }
}

/** Returns a destination whose reads reject as soon as the signal aborts. The underlying requests are abandoned. */
export const withCancellableReads = (destination: Destination, signal: AbortSignal): Destination => {
  const cancellable = <T>(work: Promise<T>): Promise<T> =>
    new Promise((resolve, reject) => {
      const removeListener = whenAborted(signal, reject)
      void work.then(resolve, reject).finally(removeListener)
    })
  return {
    ...destination,
    list: (directory) => cancellable(destination.list(directory)),
    read: (name) => cancellable(destination.read(name)),
  }
}
