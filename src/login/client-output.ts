/**
 * Writes to a client: collects buffer slices, merges adjacent ones without copying, and sends them in one write.
 *
 * @module
 */
import type { Socket } from 'node:net'
import { SocketWriter } from '../wire/direct-io.ts'

/**
 * The bytes that may be written to a disconnected client before `onLost` is called. PostgreSQL usually notices a
 * disconnect when it flushes its 8 KiB buffer for the second time.
 */
const lostBytesMax = 16 * 1024
/** Buffered output is flushed immediately once it exceeds this many bytes. */
const gatherBytesMax = 256 * 1024

export class ClientOutput {
  readonly #socket: Socket
  readonly #writer: SocketWriter
  readonly #onPressure: (blocked: boolean) => void
  #ready: Buffer[] = []
  #readyBytes = 0
  #blocked = false
  readonly #onLost: () => void
  #lostBytes = 0
  /** The current slice, which the next `append` may extend. */
  #runBuffer: Buffer | undefined
  #runStart = 0
  #runEnd = 0

  /**
   * @param onPressure called with true when the client is not reading fast enough, and with false when it has caught up
   * @param onLost called once if more than `lostBytesMax` bytes are written to a disconnected client
   */
  constructor(socket: Socket, onPressure: (blocked: boolean) => void, onLost: () => void = () => undefined) {
    this.#onLost = onLost
    this.#socket = socket
    this.#writer = new SocketWriter(socket)
    this.#onPressure = onPressure
    socket.on('drain', () => this.#pressure(false))
    socket.on('close', () => this.#pressure(false))
  }

  /** True while the client is not reading fast enough. */
  get blocked(): boolean {
    return this.#blocked
  }

  /** Queues part of a buffer. Adjacent parts are merged without copying. */
  append(buffer: Buffer, start: number, end: number): void {
    if (buffer === this.#runBuffer && start === this.#runEnd) {
      this.#runEnd = end
      return
    }
    this.endRun()
    this.#runBuffer = buffer
    this.#runStart = start
    this.#runEnd = end
  }

  push(message: Buffer): void {
    this.endRun()
    this.add(message)
  }

  /** Sends the queued output in one write. */
  flush(): void {
    this.endRun()
    const slices = this.#ready
    if (slices.length === 0) return
    const bytes = this.#readyBytes
    this.#ready = []
    this.#readyBytes = 0
    if (this.#socket.destroyed || !this.#socket.writable) {
      const before = this.#lostBytes
      this.#lostBytes += bytes
      if (before <= lostBytesMax && this.#lostBytes > lostBytesMax) this.#onLost()
      return
    }
    if (!this.#writer.writeAll(slices)) this.#pressure(true)
  }

  /** Closes the current slice and queues it, so that later appends start a new one. */
  protected endRun(): void {
    const buffer = this.#runBuffer
    if (!buffer) return
    this.#runBuffer = undefined
    this.add(
      this.#runStart === 0 && this.#runEnd === buffer.length ? buffer : buffer.subarray(this.#runStart, this.#runEnd),
    )
  }

  protected add(slice: Buffer): void {
    this.#ready.push(slice)
    this.#readyBytes += slice.length
    if (this.#readyBytes > gatherBytesMax) this.flush()
  }

  #pressure(blocked: boolean): void {
    if (blocked === this.#blocked) return
    this.#blocked = blocked
    this.#onPressure(blocked)
  }
}
