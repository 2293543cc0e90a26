/**
 * The minimal file system interface that the segment store needs, so that tests can substitute a simulated disk.
 *
 * The append path is deliberately synchronous: a round trip through libuv's thread pool costs more than fdatasync on a
 * fast disk (DESIGN.md has the figures). {@link DiskFile.datasync} is for slower disks.
 *
 * @module
 */
import { closeSync, constants, fdatasync, fdatasyncSync, openSync, read, readdirSync } from 'node:fs'
import { fstatSync, ftruncateSync, mkdirSync, renameSync, unlinkSync, write, writeSync } from 'node:fs'
import { fsyncDirectorySync } from '../../wire/durable-file.ts'

export interface DiskFile {
  /** Writes all of `bytes` at `at`. */
  writeNow(bytes: Uint8Array, at: number): void
  write(bytes: Uint8Array, at: number): Promise<void>
  /** Reads up to `bytes.length` bytes at `at` and returns the number of bytes read. */
  read(bytes: Uint8Array, at: number): Promise<number>
  datasyncNow(): void
  datasync(): Promise<void>
  truncateNow(size: number): void
  size(): number
  /** Returns the file's modification time, as Unix time in ms. */
  writtenMs(): number
  close(): void
}

export interface Disk {
  makeDirectory(path: string): void
  /** Returns the names of the files in a directory. */
  list(directory: string): string[]
  /** Opens a file. Throws ENOENT if it does not exist, except in `create` mode, which creates or truncates it. */
  open(path: string, mode: 'read' | 'write' | 'create'): DiskFile
  rename(from: string, to: string): void
  unlink(path: string): void
  /** Syncs a directory, making renames and new files in it durable. */
  syncDirectory(path: string): void
}

const flags = {
  read: constants.O_RDONLY,
  write: constants.O_RDWR,
  create: constants.O_RDWR | constants.O_CREAT | constants.O_TRUNC,
}

const nodeFile = (fd: number): DiskFile => ({
  writeNow(bytes, at) {
    let done = 0
    while (done < bytes.length) done += writeSync(fd, bytes, done, bytes.length - done, at + done)
  },
  write: (bytes, at) =>
    new Promise((resolve, reject) => {
      const step = (done: number): void => {
        write(fd, bytes, done, bytes.length - done, at + done, (error, written) => {
          if (error) reject(error)
          else if (done + written === bytes.length) resolve()
          else step(done + written)
        })
      }
      step(0)
    }),
  read: (bytes, at) =>
    new Promise((resolve, reject) => {
      const step = (done: number): void => {
        read(fd, bytes, done, bytes.length - done, at + done, (error, count) => {
          if (error) reject(error)
          else if (count === 0 || done + count === bytes.length) resolve(done + count)
          else step(done + count)
        })
      }
      step(0)
    }),
  datasyncNow: () => fdatasyncSync(fd),
  datasync: () => new Promise((resolve, reject) => fdatasync(fd, (error) => (error ? reject(error) : resolve()))),
  truncateNow: (size) => ftruncateSync(fd, size),
  size: () => fstatSync(fd).size,
  writtenMs: () => fstatSync(fd).mtimeMs,
  close: () => closeSync(fd),
})

/** The real file system. Only the owner can read the files, because they contain the database's data. */
export const nodeDisk: Disk = {
  makeDirectory: (path) => void mkdirSync(path, { recursive: true, mode: 0o700 }),
  list: (directory) => readdirSync(directory),
  open: (path, mode) => nodeFile(openSync(path, flags[mode], 0o600)),
  rename: renameSync,
  unlink: unlinkSync,
  syncDirectory: fsyncDirectorySync,
}

/** Returns the errno name of a system error, such as `ENOSPC`, or undefined if it has none. */
export const errnoOf = (thrown: unknown): string | undefined =>
  thrown instanceof Error && 'code' in thrown && typeof thrown.code === 'string' ? thrown.code : undefined
