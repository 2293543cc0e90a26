/**
 * Passes TCP sockets between two threads or processes over a Unix socket (SCM_RIGHTS).
 *
 * `postMessage` transfers only a socket that has read nothing, and an agent returns HTTP clients after their first bytes.
 * This file therefore uses the same internal classes as `node:child_process`. No other file depends on them.
 * Threads cannot simply share a descriptor: each would close it, and the second close could
 * hit another client's connection or a file.
 *
 * @module
 */
import { once } from 'node:events'
import { mkdtemp, open, rm } from 'node:fs/promises'
import { createServer, Socket, type SocketConstructorOpts } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { assert } from '../core/errors.ts'

interface Handle {
  readonly fd: number
  readStop(): number
}

interface PipeHandle {
  /** The socket that arrived with the latest read. */
  pendingHandle?: Handle | undefined
  open(fd: number): number
  writeUtf8String(request: WriteRequest, text: string, attached: Handle): number
}

interface WriteRequest {
  oncomplete?: (status: number) => void
}

interface Internals {
  binding(name: 'pipe_wrap'): {
    Pipe: { new (type: number): PipeHandle; prototype: object }
    constants: { IPC: number }
  }
  binding(name: 'stream_wrap'): { WriteWrap: new () => WriteRequest }
}

const internals = process as unknown as Internals
const handleOf = (socket: Socket): Handle | null => Reflect.get(socket, '_handle') as Handle | null
const wrap = (handle: Handle | PipeHandle, options: object): Socket =>
  new Socket({ handle, pauseOnCreate: true, ...options } as unknown as SocketConstructorOpts)

/** Returns true if this Node.js has the internal classes and methods that {@link DescriptorPipe} uses. */
export function canPassSockets(): boolean {
  try {
    const { Pipe, constants } = internals.binding('pipe_wrap')
    const { WriteWrap } = internals.binding('stream_wrap')
    const methods = ['open', 'readStop', 'writeUtf8String'].every((name) => name in Pipe.prototype)
    return methods && typeof constants.IPC === 'number' && typeof WriteWrap === 'function' && '_handle' in new Socket()
  } catch {
    return false
  }
}

/** The accepted sockets whose descriptors belong to pipes. They must never be closed or collected. */
const descriptorOwners: Socket[] = []

const labelBytesMax = 16

export class DescriptorPipe {
  readonly #handle: PipeHandle
  readonly #socket: Socket
  readonly #WriteRequest = internals.binding('stream_wrap').WriteWrap
  /** Receives each socket, paused and in the order of sending. Undefined stands for one that exceeded the limit on open files. */
  onSocket: (socket: Socket | undefined, label: string) => void = () => undefined

  private constructor(fd?: number) {
    const { Pipe, constants } = internals.binding('pipe_wrap')
    const handle = (this.#handle = new Pipe(constants.IPC))
    if (fd !== undefined) assert(handle.open(fd) === 0, 'an accepted Unix socket opens as a pipe')
    const buffer = Buffer.alloc(labelBytesMax)
    const callback = (length: number): boolean => {
      const received = handle.pendingHandle
      handle.pendingHandle = undefined
      this.onSocket(received && wrap(received, {}), buffer.toString('latin1', 0, length))
      return true
    }
    // Linux ends a read after the bytes that carry a descriptor, so each read returns one label.
    this.#socket = wrap(handle, { onread: { buffer, callback } }).on('error', () => undefined)
  }

  static #adopt(accepted: Socket): DescriptorPipe {
    descriptorOwners.push(accepted.unref())
    const pipe = new DescriptorPipe(handleOf(accepted)?.fd)
    pipe.#socket.unref().resume()
    return pipe
  }

  /** Receives the sockets of every process that connects to the path. Each such process should stay connected. */
  static async listen(path: string, onSocket: DescriptorPipe['onSocket']): Promise<Disposable> {
    const server = createServer({ pauseOnConnect: true }, (accepted) => {
      DescriptorPipe.#adopt(accepted).onSocket = onSocket
    })
    await once(server.listen(path).unref(), 'listening')
    server.on('error', () => undefined)
    return { [Symbol.dispose]: () => void server.close() }
  }

  /** Opens the main thread's end. @param start makes the worker connect to the path, and rejects if the worker fails */
  static async accept(start: (path: string) => Promise<never>): Promise<DescriptorPipe> {
    const dir = await mkdtemp(join(tmpdir(), 'allwrite-thread-'))
    const opened = await open(dir)
    // The directory's own path may be too long for a socket.
    const path = `/proc/self/fd/${opened.fd}/socket`
    const server = createServer({ pauseOnConnect: true })
    try {
      await once(server.listen(path), 'listening')
      const [accepted] = (await Promise.race([once(server, 'connection'), start(path)])) as [Socket]
      return DescriptorPipe.#adopt(accepted)
    } finally {
      server.close()
      await opened.close()
      await rm(dir, { recursive: true, force: true })
    }
  }

  /** Opens the other end. */
  static async connect(path: string): Promise<DescriptorPipe> {
    const pipe = new DescriptorPipe()
    await once(pipe.#socket.connect(path), 'connect')
    pipe.#socket.resume()
    return pipe
  }

  /** From now on, the pipe does not keep the process running. */
  onceClosed(call: () => void): void {
    this.#socket.unref().once('close', call)
  }

  /**
   * Sends a socket, which nothing else may use or destroy from now on. It emits `close` here, but its connection stays open.
   * @param label from 1 to {@link labelBytesMax} ASCII characters
   * @returns whether the socket was sent
   */
  send(socket: Socket, label = '.'): Promise<boolean> {
    const handle = handleOf(socket)
    if (handle === null || this.#socket.destroyed) return Promise.resolve(false)
    handle.readStop()
    return new Promise((resolve) => {
      const request = new this.#WriteRequest()
      request.oncomplete = (status) => {
        socket.destroy()
        resolve(status === 0)
      }
      const status = this.#handle.writeUtf8String(request, label, handle)
      if (status !== 0) request.oncomplete(status)
    })
  }
}
