/**
 * Reads a store sequentially: from memory if possible, otherwise from the segment files, verifying each record's
 * checksum.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { errnoOf } from './disk.ts'
import type { Disk, DiskFile } from './disk.ts'
import { recordEnd, recordHeaderBytes, recordIsValid, recordPosition } from './record.ts'
import { cutRun } from './ring.ts'
import type { RecordRing, RecordRun } from './ring.ts'
import { addIndexPoint, indexPointFor, readBytes } from './segment.ts'
import type { Segment } from './segment.ts'

/** The parts of a store that a cursor uses. */
export interface CursorSource {
  readonly disk: Disk
  readonly ring: RecordRing
  /** The store's segments, oldest first. */
  readonly segments: readonly Segment[]
  /** Returns the last durable position. A cursor must not read past it. */
  durable(): number
}

/** The number of bytes requested in one file read. */
const readStepBytes = 256 * 1024

interface OpenSegment {
  readonly segment: Segment
  readonly file: DiskFile
  offset: number
  position: number
}

/** One reader's position in the store. Not safe for concurrent use. */
export class Cursor {
  readonly #source: CursorSource
  #open: OpenSegment | undefined
  /** The next position to be read. */
  position: number

  constructor(source: CursorSource, position: number) {
    this.#source = source
    this.position = position
  }

  /**
   * Returns the next records if they are in memory. Returns undefined at the tail, or if the caller must use {@link
   * fromDisk}.
   */
  fromMemory(to: number, bytesMax: number): RecordRun | undefined {
    const run = this.#source.ring.find(this.position)
    if (run === undefined) return undefined
    if (this.#open !== undefined) this.close()
    const cut = cutRun(run, this.position, to, bytesMax)
    this.position = cut.last + 1
    return cut
  }

  /** True if the cursor has read all durable entries. */
  get atTail(): boolean {
    return this.position > this.#source.durable()
  }

  /**
   * Reads the next records from the segment files. Must not be called at the tail.
   * @throws AllwriteError position_trimmed | journal_corrupt
   */
  async fromDisk(to: number, bytesMax: number): Promise<RecordRun> {
    const open = this.#seek()
    const limit = Math.min(to, this.#source.durable(), open.segment.last)
    let bytes = await readBytes(open.file, open.offset, readStepBytes)
    let from = 0
    let at = 0
    while (open.position <= limit) {
      const end = recordEnd(bytes, at)
      if ((end === undefined || end > bytes.length) && open.position <= this.position) {
        // The buffer holds only part of the record. Read again from the record's start, covering its declared length.
        const whole = await readBytes(open.file, open.offset + at, Math.max(readStepBytes, (end ?? at) - at))
        if (whole.length <= bytes.length - at) throw this.#corrupt(open)
        open.offset += at
        bytes = whole
        from = 0
        at = 0
        continue
      }
      if (end === undefined ? bytes.length - at >= recordHeaderBytes : end <= bytes.length) {
        const valid = recordPosition(bytes, at) === open.position && recordIsValid(bytes, at, open.segment.salt)
        if (!valid) {
          if (open.position > this.position) break
          throw this.#corrupt(open)
        }
      } else break
      if (open.position > this.position && end! - from > bytesMax) break
      addIndexPoint(open.segment, open.position, open.offset + at)
      at = end!
      open.position++
      if (open.position <= this.position) from = at
    }
    open.offset += at
    const first = this.position
    this.position = open.position
    return { first, last: open.position - 1, bytes: bytes.subarray(from, at) }
  }

  #corrupt(open: OpenSegment): AllwriteError {
    return new AllwriteError('journal_corrupt', `journal entry at position ${open.position} is damaged`, {
      detail: `File ${open.segment.path}.`,
    })
  }

  #seek(): OpenSegment {
    const { segments, disk } = this.#source
    const open = this.#open
    if (open !== undefined && open.position === this.position && this.position <= open.segment.last) return open
    this.close()
    const first = segments[0]?.first ?? 1
    const segment = segments.find(({ last }) => last >= this.position)
    if (segment === undefined || this.position < first) throw positionTrimmedError(this.position, first)
    const { position, offset } = indexPointFor(segment, this.position)
    try {
      this.#open = { segment, file: disk.open(segment.path, 'read'), position, offset }
    } catch (error) {
      if (errnoOf(error) === 'ENOENT') throw positionTrimmedError(this.position, first)
      throw AllwriteError.from(error, 'journal_corrupt')
    }
    return this.#open
  }

  close(): void {
    this.#open?.file.close()
    this.#open = undefined
  }
}

/** Creates the error for reading a position that retention has removed. */
const positionTrimmedError = (position: number, first: number): AllwriteError =>
  new AllwriteError('position_trimmed', `journal entry at position ${position} is no longer stored`, {
    detail: `The first stored position is ${first}.`,
    hint: 'If a node needs this entry, Allwrite rebuilds it from another running node.',
  })
