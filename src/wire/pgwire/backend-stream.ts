/**
 * The client side of an authenticated connection: from a session to its backend, or from a pool
 * to a node. The listener is responsible for matching responses to requests.
 *
 * Contract
 * 1. Messages are delivered in order, as slices of the chunks they arrived in. A FATAL error is not delivered; it is
 *    stored for inspection after the connection closes.
 * 2. Malformed input closes the connection and never crashes the process.
 * 3. Messages that are sent together go out in one write, so that the server wakes up once. After the connection has
 *    closed, they are dropped.
 * 4. The listener is notified of the close exactly once.
 *
 * @module
 */
import type { Socket } from 'node:net'
import { AllwriteError } from '../../core/errors.ts'
import { receiveChunks, SocketWriter } from '../direct-io.ts'
import { parseErrorFields } from './errors.ts'
import { backendType, FrameScanner, type FrameRules, type FrameSink } from './frames.ts'

export interface BackendStreamListener {
  readonly frame: FrameSink
  /** `reading` is called before the messages of each chunk, and `read` after them. */
  reading?(): void
  read?(): void
  /** Receives the protocol error that is about to close the connection. */
  broken?(error: Error): void
  closed(): void
}

export class BackendStream {
  readonly socket: Socket
  readonly #listener: BackendStreamListener
  readonly #scanner: FrameScanner
  readonly #writer: SocketWriter
  #unsent: Buffer[] = []
  #fatal: Buffer | undefined
  #lost = false
  #paused = false

  constructor(socket: Socket, rules: FrameRules, listener: BackendStreamListener) {
    this.socket = socket
    this.#listener = listener
    this.#writer = new SocketWriter(socket)
    this.#scanner = new FrameScanner(rules, (kind, buffer, start, end, part) => {
      if (kind === backendType.error && isFatal(buffer.subarray(start, end))) this.#fatal = buffer.subarray(start, end)
      else listener.frame(kind, buffer, start, end, part)
    })
    receiveChunks(socket, (chunk) => void (this.#lost || this.#take(chunk)))
    socket.on('end', () => socket.destroy())
    socket.on('error', () => undefined)
    socket.once('close', () => this.detach())
  }

  /** Processes any bytes left over from the login, and starts reading. */
  start(leftover: Buffer): void {
    if (leftover.length > 0) this.#take(leftover)
    this.socket.resume()
  }

  get lost(): boolean {
    return this.#lost
  }

  /** The FATAL error that the server sent before closing, if any. */
  get fatal(): Buffer | undefined {
    return this.#fatal
  }

  /** True if the start of a message has been delivered and the rest has not arrived. */
  get midFrame(): boolean {
    return this.#scanner.midFrame
  }

  /** True if no message is partly read and nothing is waiting to be sent. */
  get atRest(): boolean {
    return this.#unsent.length === 0 && this.#scanner.atBoundary
  }

  setPaused(paused: boolean): void {
    if (paused === this.#paused) return
    this.#paused = paused
    if (paused) this.socket.pause()
    else this.socket.resume()
  }

  /** Queues bytes for the next {@link send}. */
  add(bytes: Buffer | readonly Buffer[]): void {
    if (Buffer.isBuffer(bytes)) this.#unsent.push(bytes)
    else for (const slice of bytes) this.#unsent.push(slice)
  }

  /** Writes the queued bytes. Returns false on back-pressure; use {@link drained} to learn when to continue. */
  send(): boolean {
    const slices = this.#unsent
    if (slices.length === 0) return true
    this.#unsent = []
    return this.#lost || this.socket.destroyed || this.#writer.writeAll(slices)
  }

  /** Calls `callback` once, when the write buffer has drained or the connection has closed. */
  drained(callback: () => void): void {
    if (this.#lost || !this.socket.writableNeedDrain) return callback()
    const done = (): void => {
      this.socket.off('drain', done).off('close', done)
      callback()
    }
    this.socket.on('drain', done).on('close', done)
  }

  /** Closes the connection. The server then rolls back any open transaction. @param last sent if the socket takes it at once */
  destroy(last?: Buffer): void {
    if (last && this.socket.writable) this.#writer.writeAll([last])
    this.socket.destroy()
  }

  /** Counts the connection as lost, and drops its further messages. The server notices nothing until {@link destroy}. */
  detach(): void {
    if (this.#lost) return
    this.#lost = true
    this.#listener.closed()
  }

  #take(chunk: Buffer): void {
    this.#listener.reading?.()
    try {
      this.#scanner.push(chunk)
    } catch (thrown) {
      // A RangeError means that a message is too short for its fields.
      if (!(thrown instanceof AllwriteError || thrown instanceof RangeError)) throw thrown
      this.#listener.broken?.(thrown)
      this.destroy()
    }
    this.#listener.read?.()
  }
}

const isFatal = (frame: Buffer): boolean => {
  const { severity } = parseErrorFields(frame.subarray(5))
  return severity === 'FATAL' || severity === 'PANIC'
}
