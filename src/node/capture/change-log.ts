/**
 * The changes of one running transaction, in stream order. They are kept in memory up to a limit, and in a spool file
 * beyond it. If the file cannot be written, only this transaction is rejected. Each frame records its (sub)transaction,
 * so that the frames of a rolled-back savepoint can be skipped.
 *
 * @module
 */
import { closeSync, openSync, readSync, unlinkSync, writeSync } from 'node:fs'
import { AllwriteError, assert } from '../../core/errors.ts'

/** Changes beyond this size go to the spool file, which limits memory use to this amount per session. */
const memoryBytesMax = 1024 * 1024
/** The size of one read from the spool file. A larger frame is read in one piece. */
const readBytes = 1024 * 1024
/** The frame header: u32 message length, u32 subtransaction ID, f64 LSN. */
const headerBytes = 16

export interface FrameReader {
  /** Receives one message and the LSN of its change. The buffer is valid only during the call. */
  message(message: Buffer, at: number): void
}

export interface Frame {
  /** Valid only until the next frame is read. */
  readonly message: Buffer
  /** The LSN of the change. */
  readonly at: number
  /** The frame's position in the log, in bytes. Reading can resume there. */
  readonly offset: number
}

export class ChangeLog {
  readonly #spoolPath: string
  readonly #aborted = new Set<number>()
  #tail: Buffer
  #tailBytes = 0
  #fileBytes = 0
  #fd: number | undefined
  #frames = 0
  #failure: AllwriteError | undefined

  /** @param spoolPath the file to create if the memory limit is exceeded; `dispose` removes it */
  constructor(spoolPath: string) {
    this.#spoolPath = spoolPath
    this.#tail = Buffer.allocUnsafe(512)
  }

  get frames(): number {
    return this.#frames
  }

  /** The stored bytes, including frame headers. It is an upper bound on the payload's size. */
  get byteLength(): number {
    return this.#fileBytes + this.#tailBytes
  }

  get spooled(): boolean {
    return this.#fd !== undefined
  }

  /** The error that caused frames to be lost, or undefined if none were. */
  get failure(): AllwriteError | undefined {
    return this.#failure
  }

  /**
   * Reserves space for a message of `length` bytes. The caller must fill the returned view immediately.
   * @param subxid the subtransaction that made the change, or 0 if no rollback removes it
   * @param place the LSN of the change
   * @param restBytes the length of the rest of the message, which the caller then passes to {@link append}
   */
  reserve(subxid: number, length: number, place = 0, restBytes = 0): Buffer {
    const need = headerBytes + length
    if (this.#tailBytes + need > this.#tail.length) this.#grow(need)
    const at = this.#tailBytes
    this.#tail.writeUInt32BE(length + restBytes, at)
    this.#tail.writeUInt32BE(subxid, at + 4)
    this.#tail.writeDoubleBE(place, at + 8)
    this.#tailBytes += need
    this.#frames += 1
    return this.#tail.subarray(at + headerBytes, at + need)
  }

  /** Adds the rest of the last message. If that exceeds the memory limit, it goes to the file without a copy. */
  append(bytes: Buffer, start: number, end: number): void {
    const need = end - start
    if (need > memoryBytesMax) {
      this.#spill()
      return this.#write(bytes.subarray(start, end))
    }
    if (this.#tailBytes + need > this.#tail.length) this.#grow(need)
    this.#tailBytes += bytes.copy(this.#tail, this.#tailBytes, start, end)
  }

  #grow(need: number): void {
    if (this.#tailBytes + need > memoryBytesMax) {
      this.#spill()
      if (need > this.#tail.length) this.#tail = Buffer.allocUnsafe(need)
      return
    }
    const grown = Buffer.allocUnsafe(Math.min(memoryBytesMax, Math.max(this.#tail.length * 4, this.#tailBytes + need)))
    this.#tail.copy(grown, 0, 0, this.#tailBytes)
    this.#tail = grown
  }

  #spill(): void {
    if (this.#tailBytes === 0) return
    this.#write(this.#tail.subarray(0, this.#tailBytes))
    this.#tailBytes = 0
  }

  #write(bytes: Buffer): void {
    if (this.#failure !== undefined) return
    try {
      // Synchronous on purpose. The write goes to the page cache, and it provides backpressure on the capture stream.
      this.#fd ??= openSync(this.#spoolPath, 'wx+', 0o600)
      let done = 0
      while (done < bytes.length) done += writeSync(this.#fd, bytes, done, bytes.length - done, this.#fileBytes + done)
      this.#fileBytes += bytes.length
    } catch (error) {
      this.#failure = new AllwriteError('unavailable', 'could not write the changes of the transaction to disk', {
        sqlState: '53100',
        detail: error instanceof Error ? error.message : String(error),
        hint: 'Free space on the file system of the node, or make the transaction smaller.',
        cause: error,
      })
      // Free the disk space for other transactions.
      this.#removeFile()
    }
  }

  /** Discards the changes of a subtransaction. */
  abortSubtransaction(subxid: number): void {
    this.#aborted.add(subxid)
  }

  /** Whether no frame has been added. Frames of rolled-back savepoints still count. */
  get isEmpty(): boolean {
    return this.#frames === 0
  }

  #isLive(bytes: Buffer, start: number): boolean {
    const subxid = bytes.readUInt32BE(start + 4)
    return subxid === 0 || !this.#aborted.has(subxid)
  }

  /**
   * Delivers all frames at once, without allocating an object for each. Only for a log that has not been spooled.
   * @throws AllwriteError the log's `failure`
   */
  forEach(reader: FrameReader): void {
    if (this.#failure !== undefined) throw this.#failure
    assert(this.#fd === undefined, 'a spooled change log is read frame by frame')
    const bytes = this.#tail
    for (let start = 0, end = 0; start < this.#tailBytes; start = end) {
      end = start + headerBytes + bytes.readUInt32BE(start)
      if (this.#isLive(bytes, start))
        reader.message(bytes.subarray(start + headerBytes, end), bytes.readDoubleBE(start + 8))
    }
  }

  /**
   * Yields the frames from this offset on, and holds about a megabyte of them in memory. Several readers may be active
   * at once.
   * @throws AllwriteError the log's `failure`
   */
  *read(offset = 0): Generator<Frame, void> {
    if (this.#fd !== undefined) this.#spill()
    // Check after the final write, which may fail too. A partial transaction must never be taken for a complete one.
    if (this.#failure !== undefined) throw this.#failure
    if (this.#fd === undefined) {
      yield* this.#wholeFrames(this.#tail.subarray(offset, this.#tailBytes), offset)
      return
    }
    let buffer = Buffer.allocUnsafe(readBytes)
    while (offset < this.#fileBytes) {
      const read = readSync(this.#fd, buffer, 0, Math.min(buffer.length, this.#fileBytes - offset), offset)
      assert(read > 0, 'the spool file contains all bytes written to it')
      const used = yield* this.#wholeFrames(buffer.subarray(0, read), offset)
      if (used === 0) buffer = Buffer.allocUnsafe(Math.max(buffer.length * 2, headerBytes + buffer.readUInt32BE(0)))
      offset += used
    }
  }

  /** Yields the complete frames in `bytes`, which begin at `offset` in the log, and returns their total length. */
  *#wholeFrames(bytes: Buffer, offset: number): Generator<Frame, number> {
    let start = 0
    while (bytes.length - start >= headerBytes) {
      const end = start + headerBytes + bytes.readUInt32BE(start)
      if (end > bytes.length) break
      if (this.#isLive(bytes, start))
        yield {
          message: bytes.subarray(start + headerBytes, end),
          at: bytes.readDoubleBE(start + 8),
          offset: offset + start,
        }
      start = end
    }
    return start
  }

  dispose(): void {
    this.#tail = Buffer.alloc(0)
    this.#tailBytes = 0
    this.#removeFile()
  }

  #removeFile(): void {
    if (this.#fd === undefined) return
    closeSync(this.#fd)
    unlinkSync(this.#spoolPath)
    this.#fd = undefined
  }
}
