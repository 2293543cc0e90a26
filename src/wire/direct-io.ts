/**
 * Reads and writes a socket without Node's stream machinery, which costs more than the system call for a short message.
 *
 * Both directions use members of `net.Socket` that Node does not document. If one is missing, they fall back to the
 * stream methods, so the only difference is speed. So do the writes to a TLS socket. The socket remains a normal stream for
 * everything else: `pause`, `resume`, `end`, errors and events.
 *
 * @module
 */
import { writeSync } from 'node:fs'
import { Socket } from 'node:net'

interface NativeHandle {
  readonly fd?: number
  useUserBuffer?(buffer: Uint8Array): void
}

const handleOf = (socket: Socket): NativeHandle | undefined =>
  (Reflect.get(socket, '_handle') as NativeHandle | null) ?? undefined

/** The properties that hold a socket's `onread` option. Node accepts that option only for a socket that it has not created yet. */
const [bufferKey, callbackKey] = ['kBuffer', 'kBufferCb'].map((name) =>
  Object.getOwnPropertySymbols(new Socket()).find(({ description }) => description === name),
)

/** All sockets read into this buffer. Without it, Node allocates and shrinks 64 KiB for every read. */
const readBuffer = Buffer.allocUnsafeSlow(64 * 1024)

/** Like `socket.on('data', take)`. The receiver owns each chunk. Once it is called, no other 'data' listener receives anything.
 * If the receiver pauses a TLS socket, the records that were read with this chunk still follow. */
export function receiveChunks(socket: Socket, take: (chunk: Buffer) => void): void {
  const onRead = (length: number): boolean => {
    const chunk = Buffer.allocUnsafe(length)
    readBuffer.copy(chunk, 0, 0, length)
    take(chunk)
    return !socket.isPaused()
  }
  socket.on('data', (chunk: Buffer) => {
    // Switch only when the stream has delivered all that it has buffered, so that the chunks stay in order.
    if (socket.readableLength === 0) useReadBuffer(socket, onRead)
    take(chunk)
  })
}

function useReadBuffer(socket: Socket, onRead: (length: number) => boolean): void {
  const handle = handleOf(socket)
  if (bufferKey === undefined || callbackKey === undefined || handle?.useUserBuffer === undefined) return
  Reflect.set(socket, bufferKey, readBuffer)
  Reflect.set(socket, callbackKey, onRead)
  handle.useUserBuffer(readBuffer)
}

/** Up to this many bytes, copying slices into one buffer is cheaper than a vectored write. */
export const joinBytesMax = 16 * 1024

/** Writes to one socket. Other code may also write to it with the stream methods; the order of all writes is kept. */
export class SocketWriter {
  readonly #socket: Socket
  /** The file descriptor, or -1 if every write goes through the stream. It is valid while the socket is writable. */
  readonly #fd: number

  constructor(socket: Socket) {
    this.#socket = socket
    this.#fd = socket.connecting || 'encrypted' in socket ? -1 : (handleOf(socket)?.fd ?? -1)
  }

  /** Like `socket.write(bytes)`. */
  write(bytes: Buffer): boolean {
    const socket = this.#socket
    const isFree = this.#fd >= 0 && socket.writable && socket.writableLength === 0 && socket.writableCorked === 0
    const written = isFree && bytes.length <= joinBytesMax ? this.#writeNow(bytes) : 0
    if (written === bytes.length) return true
    return socket.write(written === 0 ? bytes : bytes.subarray(written))
  }

  /** Sends the slices with one system call. Returns false on back-pressure. */
  writeAll(slices: readonly Buffer[]): boolean {
    const first = slices[0]
    if (first === undefined) return true
    if (slices.length === 1) return this.write(first)
    let bytes = 0
    for (const slice of slices) bytes += slice.length
    if (bytes <= joinBytesMax) return this.write(Buffer.concat(slices, bytes))
    const socket = this.#socket
    let free = true
    socket.cork()
    for (const slice of slices) free = socket.write(slice)
    socket.uncork()
    return free
  }

  /** Returns the number of bytes written. After an error, the stream repeats the write, and waits or reports the error. */
  #writeNow(bytes: Buffer): number {
    try {
      return writeSync(this.#fd, bytes, 0, bytes.length)
    } catch {
      return 0
    }
  }
}
