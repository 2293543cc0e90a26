/**
 * Reads a client's messages as whole frames, which the session takes one at a time when it is ready. Unconsumed frames
 * are buffered here up to a limit and then stay in the kernel, which applies back-pressure to the client.
 *
 * Adjacent CopyData frames in one chunk are merged into one item. If a CopyData frame spans chunks, each part becomes a
 * frame of its own, which is equivalent because COPY ignores frame boundaries. A session that forwards the data can
 * therefore stop after any item and send another message.
 *
 * A session can also ask for a chunk that is one whole request, to avoid the work per frame.
 *
 * @module
 */
import type { Socket } from 'node:net'
import { AllwriteError } from '../core/errors.ts'
import { receiveChunks } from '../wire/direct-io.ts'
import { callEnd, isFinalSync } from '../wire/pgwire/calls.ts'
import { FrameScanner, frontendRules, headBytes, Part, typeByte, type FrameRules } from '../wire/pgwire/frames.ts'
import { copyData } from '../wire/pgwire/messages.ts'

/**
 * The bytes buffered before the socket is paused. This is a few chunks, so that a pipelined session never runs out of
 * input.
 */
const inputBytesMax = 256 * 1024

/** How long a client has to read the final message and close its side, in ms. */
const lingerMsMax = 2_000

/** One client frame, several adjacent CopyData frames, or a whole call. */
export interface ClientFrame {
  readonly type: number
  /** True if the bytes are a call (wire/pgwire/calls.ts) and its Sync. `type` is then that of its Bind. */
  readonly isCall: boolean
  readonly bytes: Buffer
}

export interface ClientInputOptions {
  /** Called whenever the result of `take` or `exhausted` may have changed. */
  readonly onMore?: () => void
  readonly rules?: FrameRules | undefined
  /** Receives each chunk that no unread input precedes. If it returns true, it has consumed the chunk. */
  readonly offer?: (chunk: Buffer) => boolean
  /** Receives each frame when its turn has come. If it returns true, it has consumed the frame, and `take` skips it. */
  readonly intercept?: (frame: ClientFrame) => boolean
  /** Deliver a chunk that consists of a call and its Sync as one item. */
  readonly joinsCalls?: boolean
}

/** Returns the single frames of an item that may be a whole call. */
export function singleFramesOf(item: ClientFrame): readonly ClientFrame[] {
  if (!item.isCall) return [item]
  const frames: ClientFrame[] = []
  new FrameScanner(frontendRules, (type, buffer, start, end) =>
    frames.push({ type, isCall: false, bytes: buffer.subarray(start, end) }),
  ).push(item.bytes)
  return frames
}

const bindType = typeByte('B')
const copyDataType = typeByte('d')
const byeType = typeByte('X')

export class ClientInput {
  readonly #socket: Socket
  readonly #scanner: FrameScanner
  #queue: ClientFrame[] = []
  #head = 0
  #bytes = 0
  /** The total size of the frames that have been taken. */
  takenBytes = 0
  #paused = false
  #ended = false
  #failure: AllwriteError | undefined
  #wake: (() => void) | undefined
  /**
   * Resolves when the client's Terminate arrives, even if earlier frames are still queued, or when the connection
   * closes.
   */
  readonly left: Promise<void>
  #leave: () => void = () => undefined

  readonly #options: ClientInputOptions

  constructor(socket: Socket, leftover: Buffer, options: ClientInputOptions = {}) {
    this.#socket = socket
    this.#options = options
    this.left = new Promise((resolve) => {
      this.#leave = resolve
    })
    this.#scanner = new FrameScanner(options.rules ?? frontendRules, (type, buffer, start, end, part) =>
      part === Part.whole ? this.#add(type, buffer, start, end) : this.#addCopyDataPart(buffer, start, end, part),
    )
    receiveChunks(socket, (chunk) => {
      if (!this.#isOffered(chunk)) this.#take(chunk)
    })
    socket.on('end', () => this.#end())
    socket.on('close', () => {
      this.#end()
      this.#leave()
    })
    if (leftover.length > 0) this.#take(leftover)
    if (!this.#paused) socket.resume()
  }

  /**
   * Returns the next frame, or undefined if none has arrived.
   * @throws AllwriteError protocol after all frames that precede a malformed one have been taken
   */
  take(): ClientFrame | undefined {
    let frame = this.#shift()
    while (frame && this.#options.intercept?.(frame)) frame = this.#shift()
    return frame
  }

  #shift(): ClientFrame | undefined {
    const frame = this.#queue[this.#head]
    if (frame === undefined) {
      if (this.#failure) throw this.#failure
      return undefined
    }
    this.#head++
    if (this.#head === this.#queue.length) {
      this.#queue = []
      this.#head = 0
    }
    this.#bytes -= frame.bytes.length
    this.takenBytes += frame.bytes.length
    if (this.#paused && this.#bytes < inputBytesMax / 2) {
      this.#paused = false
      this.#socket.resume()
    }
    return frame
  }

  /** Puts back the frame that `take` last returned, because it belongs to the next request. */
  putBack(frame: ClientFrame): void {
    if (this.#head > 0) this.#queue[--this.#head] = frame
    else this.#queue.unshift(frame)
    this.#bytes += frame.bytes.length
    this.takenBytes -= frame.bytes.length
  }

  /** Returns a queued frame without consuming it (0 is the next one), or undefined if it has not arrived. */
  peek(ahead: number): ClientFrame | undefined {
    return this.#queue[this.#head + ahead]
  }

  /** The number of buffered bytes. */
  get bytes(): number {
    return this.#bytes
  }

  /** The total size of the frames that have been taken or are buffered. */
  get receivedBytes(): number {
    return this.takenBytes + this.#bytes
  }

  /** True if the input has ended and all frames have been taken. */
  get exhausted(): boolean {
    return this.#ended && this.#queue.length === this.#head && !this.#failure
  }

  /**
   * Resolves when a frame, an error or the end of input is available, or when `wake` is called. Only one caller may
   * wait at a time.
   */
  wait(): Promise<void> {
    if (this.#queue.length > this.#head || this.#ended || this.#failure) return Promise.resolve()
    return new Promise((resolve) => {
      this.#wake = resolve
    })
  }

  /** Wakes the waiting caller, so that it checks the input again. */
  wake(): void {
    const wake = this.#wake
    this.#wake = undefined
    wake?.()
    this.#options.onMore?.()
  }

  /** Waits for the next frame. Resolves to undefined at the end of input. */
  async next(): Promise<ClientFrame | undefined> {
    for (;;) {
      const frame = this.take()
      if (frame || this.exhausted) return frame
      await this.wait()
    }
  }

  #isOffered(chunk: Buffer): boolean {
    const { offer } = this.#options
    if (offer === undefined || this.#failure || this.#ended) return false
    return this.#queue.length === this.#head && this.#scanner.atBoundary && offer(chunk)
  }

  #take(chunk: Buffer): void {
    if (this.#failure || this.#ended) return
    try {
      const end = this.#options.joinsCalls && this.#scanner.atBoundary ? callEnd(chunk, 0) : 0
      if (end > 0 && isFinalSync(chunk, end)) {
        this.#bytes += chunk.length
        this.#queue.push({ type: bindType, isCall: true, bytes: chunk })
      } else this.#scanner.push(chunk)
    } catch (thrown) {
      this.#failure = AllwriteError.from(thrown, 'protocol')
      this.#socket.pause()
    }
    if (this.#bytes > inputBytesMax && !this.#paused) {
      this.#paused = true
      this.#socket.pause()
    }
    this.wake()
  }

  #addCopyDataPart(buffer: Buffer, start: number, end: number, part: number): void {
    const frame = copyData(buffer.subarray(part === Part.first ? start + headBytes : start, end))
    this.#add(copyDataType, frame, 0, frame.length)
  }

  #add(type: number, buffer: Buffer, start: number, end: number): void {
    this.#bytes += end - start
    if (type === byeType) this.#leave()
    const last = this.#queue.length - 1
    const before = last >= this.#head ? this.#queue[last] : undefined
    if (type === copyDataType && before?.type === type && before.bytes.buffer === buffer.buffer) {
      const from = before.bytes.byteOffset - buffer.byteOffset
      // Two chunks can be neighbours in Node's buffer pool. Then `from` is negative.
      if (from >= 0 && from + before.bytes.length === start) {
        this.#queue[last] = { type, isCall: false, bytes: buffer.subarray(from, end) }
        return
      }
    }
    this.#queue.push({ type, isCall: false, bytes: buffer.subarray(start, end) })
  }

  /** Ends the input because the session is ending. Frames that have not arrived yet are ignored. */
  stop(): void {
    this.#end()
  }

  #end(): void {
    this.#ended = true
    this.wake()
  }
}

/**
 * Call after `socket.end()`. Resolves when the client has closed its side, or when the socket is destroyed after a
 * timeout.
 */
export function waitForClientClose(socket: Socket): Promise<void> {
  if (socket.closed) return Promise.resolve()
  const timer = setTimeout(() => socket.destroy(), lingerMsMax)
  // Read and discard any further input, so that the client's close is detected.
  socket.resume()
  return new Promise((resolve) => {
    socket.once('close', () => {
      clearTimeout(timer)
      resolve()
    })
  })
}
