/**
 * Rotates log files by size while other processes append to them. `<name>.1` is the newest rotated file.
 *
 * The writers (PostgreSQL, etcd, the standard error of our own processes) hold an `O_APPEND` descriptor that they cannot reopen. A log
 * is therefore copied and truncated in place. A line that another process writes between the last read and the truncation is lost;
 * those are two consecutive system calls.
 *
 * @module
 */
import { ftruncateSync, readSync, renameSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { open, stat, type FileHandle } from 'node:fs/promises'

/** The size above which a log is rotated, and the default size of the rotated files that are kept. */
export const logBytesMax = 16 * 1024 * 1024

/** How often {@link startLogRotation} checks the sizes, ms. */
const checkEveryMs = 1_000
const chunkBytes = 1024 * 1024
/** Bounds the synchronous part of a copy, if the writer is faster than the copy. */
const lastChunksMax = 16

export interface RotationLimits {
  readonly bytesMax?: number
  /** Returns the size of the rotated files to keep. The oldest file that is kept may exceed it. */
  readonly retainBytes?: () => number
}

/**
 * If the log is larger than `bytesMax`, moves its contents to `<path>.1` and empties it.
 * Never rejects: a log that is missing or cannot be rotated must not stop a process.
 */
export async function rotateLog(path: string, limits: RotationLimits = {}): Promise<void> {
  const { bytesMax = logBytesMax } = limits
  const temporary = `${path}.copy`
  try {
    const { size } = await stat(path)
    if (size <= bytesMax) return
    const retainBytes = limits.retainBytes?.() ?? bytesMax
    await using log = await open(path, 'r+')
    await using copy = await open(temporary, 'w', 0o600).catch(() => undefined)
    try {
      if (copy === undefined) return
      // Only a flood loses its beginning.
      const start = Math.max(0, size - Math.max(retainBytes, 4 * bytesMax))
      const end = await copyRange(log, copy, start, size)
      makeRoom(path, retainBytes - (size - start))
      renameSync(temporary, `${path}.1`)
      copyRest(log, copy, end)
    } finally {
      // If the copy failed because the disk is full, truncating matters most.
      ftruncateSync(log.fd)
      rmSync(temporary, { force: true })
    }
  } catch {
    // The next check tries again.
  }
}

/** Returns the position after the copied bytes. */
async function copyRange(log: FileHandle, copy: FileHandle, start: number, end: number): Promise<number> {
  const buffer = Buffer.allocUnsafe(chunkBytes)
  let position = start
  while (position < end) {
    const { bytesRead } = await log.read(buffer, { position })
    if (bytesRead === 0) break
    await copy.writeFile(buffer.subarray(0, bytesRead))
    position += bytesRead
  }
  return position
}

function copyRest(log: FileHandle, copy: FileHandle, start: number): void {
  const buffer = Buffer.allocUnsafe(chunkBytes)
  for (let [chunks, position] = [0, start]; chunks < lastChunksMax; chunks++) {
    const bytesRead = readSync(log.fd, buffer, 0, chunkBytes, position)
    if (bytesRead === 0) return
    writeFileSync(copy.fd, buffer.subarray(0, bytesRead))
    position += bytesRead
  }
}

/** Returns the sizes of the rotated files, the newest first. An interrupted renaming leaves one number out, which counts as empty. */
function rotatedSizes(path: string): number[] {
  const sizeOf = (number: number): number | undefined => statSync(`${path}.${number}`, { throwIfNoEntry: false })?.size
  const sizes: number[] = []
  for (let number = 1; (sizeOf(number) ?? sizeOf(number + 1)) !== undefined; number++) sizes.push(sizeOf(number) ?? 0)
  return sizes
}

/** Frees the name `<path>.1`. It renames the newest files until they make up `keepBytes`, and deletes the others. */
function makeRoom(path: string, keepBytes: number): void {
  const sizes = rotatedSizes(path)
  let newerBytes = sizes.reduce((sum, size) => sum + size, 0)
  let next = sizes.length + 1
  for (const size of sizes.toReversed()) {
    const name = `${path}.${--next}`
    newerBytes -= size
    if (statSync(name, { throwIfNoEntry: false }) === undefined) continue
    if (newerBytes < keepBytes) renameSync(name, `${path}.${next + 1}`)
    else rmSync(name)
  }
}

/** Rotates a large log that no process has open, at the expense of the oldest rotated file. */
export function rotateClosedLog(path: string): void {
  if ((statSync(path, { throwIfNoEntry: false })?.size ?? 0) <= logBytesMax) return
  const kept = rotatedSizes(path).slice(0, -1)
  makeRoom(
    path,
    kept.reduce((sum, size) => sum + size, 0),
  )
  renameSync(path, `${path}.1`)
}

/** Rotates the log for as long as this process runs. The timer does not keep the process alive. */
export function startLogRotation(path: string, limits: RotationLimits = {}): void {
  const check = (): void => void rotateLog(path, limits).then(() => setTimeout(check, checkEveryMs).unref())
  check()
}
