/**
 * What is needed to run a transaction again so that its client does not notice: what it sent, and a digest of what it got.
 *
 * @module
 */
import { createHash, type Hash } from 'node:crypto'
import type { ClientFrame } from '../../login/client-input.ts'
import { maskDescription } from './answers.ts'

/** Of what a client sent in one transaction, so much is kept, bytes. A larger one is not replayed. */
export const recordedBytesMax = 1024 * 1024
/** Answers up to this are kept as they are and hashed only if the transaction goes on, bytes. */
const keptBytesMax = 16 * 1024
/** Behind its end a unit's answer is kept up to this, bytes: rows that were inserted may have to be made the same (same-rows.ts). */
const settledBytesMax = 2048

/** What a client was told in answer to one unit, up to now. Reports, notices and notifications don't count, nor what of descriptions is a node's own. */
export class Delivered {
  bytes = 0
  #kept: Buffer[] = []
  /** Where in it descriptions begin. */
  #descriptions: number[] = []
  #keptBytes = 0
  #hash: Hash | undefined
  /** The slice that the next one may continue. */
  #run: Buffer | undefined
  #runStart = 0
  #runEnd = 0

  /** @param isDescription it is a RowDescription, whole */
  add(buffer: Buffer, start: number, end: number, isDescription: boolean): void {
    if (isDescription) this.#descriptions.push(this.#keptBytes)
    this.bytes += end - start
    this.#keptBytes += end - start
    if (buffer === this.#run && start === this.#runEnd) this.#runEnd = end
    else {
      this.#endRun()
      this.#run = buffer
      this.#runStart = start
      this.#runEnd = end
    }
    if (this.#keptBytes > keptBytesMax) this.#digestKept()
  }

  /** Lets go of the buffers. */
  settle(): void {
    this.#endRun()
    if (this.#hash || this.#keptBytes > settledBytesMax) this.#digestKept()
    else this.#kept = [this.#comparable()]
  }

  /** All of it, once it is settled; undefined: it was too long. */
  get answer(): Buffer | undefined {
    return this.#hash || this.#descriptions.length > 0 ? undefined : Buffer.concat(this.#kept)
  }

  /** Of all that was added. */
  digest(): string {
    return this.#digestKept().copy().digest('hex')
  }

  #endRun(): void {
    if (this.#run) this.#kept.push(this.#run.subarray(this.#runStart, this.#runEnd))
    this.#run = undefined
  }

  /** All that is kept, in a buffer of its own. */
  #comparable(): Buffer {
    const whole = Buffer.concat(this.#kept, this.#keptBytes)
    for (const start of this.#descriptions) maskDescription(whole, start)
    this.#descriptions = []
    return whole
  }

  #digestKept(): Hash {
    this.#endRun()
    const hash = (this.#hash ??= createHash('sha256'))
    if (this.#descriptions.length > 0) hash.update(this.#comparable())
    else for (const slice of this.#kept) hash.update(slice)
    this.#kept = []
    this.#keptBytes = 0
    return hash
  }
}

/** A Query, a function call, or an extended batch up to its Sync. */
export interface Unit {
  readonly frames: ClientFrame[]
  readonly delivered: Delivered
  /** How often its connection was lost while it was under way. */
  losses: number
}

export const newUnit = (): Unit => ({ frames: [], delivered: new Delivered(), losses: 0 })

/** The units of one transaction, the one under way being the last. */
export class Recording {
  units: Unit[] = []
  /** It can't be run again. Only the unit under way is kept then, unless that is too large itself: it may be what ends the block. */
  lost = false
  #bytes = 0

  begin(): Unit {
    const unit = newUnit()
    if (this.lost) {
      this.units = []
      this.#bytes = 0
    }
    this.units.push(unit)
    return unit
  }

  add(unit: Unit, frame: ClientFrame): void {
    this.#bytes += frame.bytes.length
    if (this.#bytes <= recordedBytesMax) {
      unit.frames.push(frame)
      return
    }
    this.lost = true
    for (const one of this.units) one.frames.length = 0
  }

  clear(): void {
    this.units = []
    this.#bytes = 0
    this.lost = false
  }
}

/**
 * Compares what a unit is answered now with what it was answered the first time. One that was answered completely must be
 * answered by the same bytes; of one that was under way, what the client has had must come again, and the rest is new.
 */
export class Comparison {
  /** The client has not had all of the unit's answer. */
  readonly open: boolean
  /** The ReadyForQuery that came before the comparison was over. */
  ready: number | undefined
  readonly #expected: Delivered
  readonly #seen = new Delivered()
  /** All that came, of a unit that was answered completely. */
  readonly #came: Buffer[] = []
  #cameBytes = 0
  #more = false

  constructor(expected: Delivered, open: boolean) {
    this.#expected = expected
    this.open = open
  }

  /** Undefined: it is too long. */
  get answer(): Buffer | undefined {
    return this.#cameBytes <= settledBytesMax ? Buffer.concat(this.#came) : undefined
  }

  /** All that was delivered has come again. */
  get complete(): boolean {
    return this.#seen.bytes === this.#expected.bytes
  }

  /** It has: and was the same, with nothing behind it. */
  get equal(): boolean {
    return this.complete && !this.#more && this.#seen.digest() === this.#expected.digest()
  }

  /** It can't become equal any more. */
  get failed(): boolean {
    return (this.ready !== undefined || this.complete) && !this.equal
  }

  /** Takes what belongs to the part that was delivered; returns where the rest begins. */
  take(buffer: Buffer, start: number, end: number, isDescription: boolean): number {
    if (!this.open && (this.#cameBytes += end - start) <= settledBytesMax)
      this.#came.push(Buffer.from(buffer.subarray(start, end)))
    const taken = Math.min(end - start, this.#expected.bytes - this.#seen.bytes)
    if (taken > 0) this.#seen.add(buffer, start, start + taken, isDescription && start + taken === end)
    if (!this.open && start + taken < end) this.#more = true
    return start + taken
  }
}
