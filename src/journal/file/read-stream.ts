/**
 * The client side of one journal read: buffers the entries received but not yet consumed, and manages the credit that
 * bounds them.
 *
 * @module
 */
import type { AllwriteError } from '../../core/errors.ts'
import type { StoredEntry } from '../contract.ts'
import { MalformedFrame, subscribeFrame } from './frames.ts'
import { decodeRecords } from './record.ts'

/**
 * The read-ahead of one stream in bytes; one more frame may arrive on top. At 50 MB/s and a 1 ms round trip, 50 kB
 * would be enough.
 */
export const windowBytes = 2 * 1024 * 1024

interface Batch {
  readonly entries: StoredEntry[]
  readonly bytes: number
}

/** The receiving end of a subscription. It survives reconnects. */
export class ReadStream {
  readonly #id: number
  readonly #to: number
  readonly #windowBytes: number
  readonly #grant: (bytes: number) => void
  readonly #batches: Batch[] = []
  /** The next position expected from the server. */
  #next: number
  #queuedBytes = 0
  /** Bytes that the consumer has taken and that have not yet been returned as credit. */
  #takenBytes = 0
  #error: AllwriteError | undefined
  #cancelled: AllwriteError | undefined
  #wake: (() => void) | undefined
  /** True once no more entries will arrive. */
  over = false

  /** If `to` is 0, the stream never ends. `grant` sends credit to the server if the client is connected. */
  constructor(id: number, from: number, to: number, grant: (bytes: number) => void, window = windowBytes) {
    this.#windowBytes = window
    this.#id = id
    this.#next = from
    this.#to = to
    this.#grant = grant
  }

  /** Returns the frame that starts or resumes the stream on a new connection. */
  subscribe(): Buffer {
    this.#takenBytes = 0
    return subscribeFrame(this.#id, this.#next, this.#to, Math.max(this.#windowBytes - this.#queuedBytes, 1))
  }

  /**
   * Queues received entries and returns the last position.
   * @throws MalformedFrame | RangeError if there is a gap
   */
  push(first: number, records: Buffer): number {
    if (first !== this.#next) throw new MalformedFrame(`entries from ${first} instead of ${this.#next}`)
    const entries = decodeRecords(records, first)
    this.#next = first + entries.length
    if (entries.length > 0) {
      this.#batches.push({ entries, bytes: records.length })
      this.#queuedBytes += records.length
      // The last entry arrives before the server's `ended` frame. Mark the stream as over now, so that a reconnect does
      // not subscribe past `to`.
      if (this.#to !== 0 && this.#next > this.#to) this.over = true
      this.#wake?.()
    }
    return this.#next - 1
  }

  /** Ends the stream. The consumer still gets the entries already received. */
  end(error?: AllwriteError): void {
    this.over = true
    this.#error = error
    this.#wake?.()
  }

  /** Cancels the stream. The consumer does not get the entries already received. */
  cancel(error: AllwriteError): void {
    this.#cancelled = error
    this.#wake?.()
  }

  /**
   * Returns the next batch, or undefined at the end of the stream.
   * @throws AllwriteError the error that ended or cancelled the stream
   */
  async next(): Promise<readonly StoredEntry[] | undefined> {
    for (;;) {
      if (this.#cancelled !== undefined) throw this.#cancelled
      const batch = this.#batches.shift()
      if (batch !== undefined) {
        this.#queuedBytes -= batch.bytes
        this.#takenBytes += batch.bytes
        // Return credit in bulk. Sending a frame and waking the server for every commit would cost more than the
        // commit.
        if (this.#takenBytes >= this.#windowBytes / 4 && !this.over) {
          this.#grant(this.#takenBytes)
          this.#takenBytes = 0
        }
        return batch.entries
      }
      if (this.#error !== undefined) throw this.#error
      if (this.over) return undefined
      await new Promise<void>((resolve) => {
        this.#wake = resolve
      })
    }
  }
}
