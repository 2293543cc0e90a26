/**
 * The asking end of a connection that is logged in: a session's with its backend, a pool's or a visitor's with a node. Which question a message answers is
 * its listener's to know.
 *
 * Contract
 * 1. Messages are handed on in order, as slices of the chunks they came in. A FATAL error is not: it is kept, for when the connection has ended.
 * 2. What can't be read ends the connection, never the process.
 * 3. What is sent together goes out in one write, so that the server wakes up once. Behind the end it is dropped.
 * 4. The end is told once.
 *
 * @module
 */
import type { Socket } from 'node:net'
import { AllwriteError } from '../../core/errors.ts'
import { parseErrorFields } from './errors.ts'
import { backendType, FrameScanner, type FrameRules, type FrameSink } from './frames.ts'

/** Up to so many bytes one copy costs less than a vectored write. */
export const joinBytesMax = 16 * 1024

export interface Listener {
  readonly frame: FrameSink
  /** Before and behind the messages of one chunk. */
  reading?(): void
  read?(): void
  /** Why the connection is about to end. */
  broken?(error: Error): void
  closed(): void
}

export class Conversation {
  readonly socket: Socket
  readonly #listener: Listener
  readonly #scanner: FrameScanner
  #unsent: Buffer[] = []
  #fatal: Buffer | undefined
  #lost = false
  #paused = false

  constructor(socket: Socket, rules: FrameRules, listener: Listener) {
    this.socket = socket
    this.#listener = listener
    this.#scanner = new FrameScanner(rules, (kind, buffer, start, end, part) => {
      if (kind === backendType.error && isFatal(buffer.subarray(start, end))) this.#fatal = buffer.subarray(start, end)
      else listener.frame(kind, buffer, start, end, part)
    })
    socket.on('data', (chunk: Buffer) => this.#take(chunk))
    socket.on('end', () => socket.destroy())
    socket.on('error', () => undefined)
    socket.once('close', () => {
      this.#lost = true
      listener.closed()
    })
  }

  /** Takes what came with the login, and begins to read. */
  start(leftover: Buffer): void {
    if (leftover.length > 0) this.#take(leftover)
    this.socket.resume()
  }

  get lost(): boolean {
    return this.#lost
  }

  /** The server's last words. */
  get fatal(): Buffer | undefined {
    return this.#fatal
  }

  /** The beginning of a message was handed on, and its rest has not come. */
  get midFrame(): boolean {
    return this.#scanner.midFrame
  }

  /** Nothing is half read, and nothing waits to be sent. */
  get atRest(): boolean {
    return this.#unsent.length === 0 && this.#scanner.atBoundary
  }

  setPaused(paused: boolean): void {
    if (paused === this.#paused) return
    this.#paused = paused
    if (paused) this.socket.pause()
    else this.socket.resume()
  }

  /** For the next {@link send}. */
  add(bytes: Buffer | readonly Buffer[]): void {
    if (Buffer.isBuffer(bytes)) this.#unsent.push(bytes)
    else for (const slice of bytes) this.#unsent.push(slice)
  }

  /** False: the server is slow, {@link drained} tells when to go on. */
  send(): boolean {
    const { socket } = this
    const slices = this.#unsent
    const first = slices[0]
    if (first === undefined) return true
    this.#unsent = []
    if (socket.destroyed) return true
    if (slices.length === 1) return socket.write(first)
    const bytes = slices.reduce((sum, slice) => sum + slice.length, 0)
    if (bytes <= joinBytesMax) return socket.write(Buffer.concat(slices, bytes))
    let free = true
    socket.cork()
    for (const slice of slices) free = socket.write(slice)
    socket.uncork()
    return free
  }

  /** Calls back once when the server has taken what was sent, or is gone. */
  drained(callback: () => void): void {
    if (this.#lost || !this.socket.writableNeedDrain) return callback()
    const done = (): void => {
      this.socket.off('drain', done).off('close', done)
      callback()
    }
    this.socket.on('drain', done).on('close', done)
  }

  /** The server rolls back what is open when it sees the end. */
  destroy(): void {
    this.socket.destroy()
  }

  #take(chunk: Buffer): void {
    this.#listener.reading?.()
    try {
      this.#scanner.push(chunk)
    } catch (thrown) {
      // A message that is shorter than its fields is read past its end.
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
