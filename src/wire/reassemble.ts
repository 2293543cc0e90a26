/**
 * Restores length-prefixed messages from the chunks of a stream.
 *
 * @module
 */

export interface Framing {
  readonly headerBytes: number
  /** Returns the size of the message whose header starts at `at`, including that header. It may throw. */
  readonly sizeAt: (bytes: Buffer, at: number) => number
  /** Receives a message with its header. The bytes are valid only during the call. */
  readonly onMessage: (bytes: Buffer, start: number, end: number) => void
}

/** A message that lies within one chunk is not copied. No chunk is used after its `push`. */
export class Reassembler {
  readonly #framing: Framing
  /** An incomplete message or header. It is filled as its chunks arrive, because one copy of a huge message would block the thread. */
  #partial: Buffer | undefined
  #filled = 0

  constructor(framing: Framing) {
    this.#framing = framing
  }

  get isInsideMessage(): boolean {
    return this.#partial !== undefined
  }

  push(chunk: Buffer): void {
    let taken = 0
    for (let partial = this.#partial; partial !== undefined; partial = this.#partial) {
      const copied = chunk.copy(partial, this.#filled, taken)
      taken += copied
      this.#filled += copied
      if (this.#filled < partial.length) return
      this.#partial = undefined
      this.#split(partial, 0)
    }
    this.#split(chunk, taken)
  }

  #split(bytes: Buffer, from: number): void {
    const { headerBytes, sizeAt, onMessage } = this.#framing
    for (let at = from; at < bytes.length;) {
      const size = bytes.length - at < headerBytes ? headerBytes : sizeAt(bytes, at)
      if (at + size > bytes.length) {
        this.#partial = Buffer.allocUnsafe(size)
        this.#filled = bytes.copy(this.#partial, 0, at)
        return
      }
      onMessage(bytes, at, at + size)
      at += size
    }
  }
}
