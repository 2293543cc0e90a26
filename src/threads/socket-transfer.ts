/**
 * Moves plain TCP connections to the other thread of a link, with the bytes that have been received but not consumed.
 *
 * @module
 */
import type { Socket } from 'node:net'
import type { DescriptorPipe } from './descriptor-pipe.ts'
import type { Remote, ThreadLink } from './link.ts'

interface Arrival {
  readonly destination: string
  readonly unread: Buffer | null
  readonly allowHalfOpen: boolean
  readonly tag: number
}

interface Receiver {
  /** Describes the next socket in the pipe. Resolves when that socket has closed. */
  announce(arrival: Arrival): Promise<void>
}

/** Takes over a socket that has no listeners and is not reading yet. */
export type SocketHandler = (socket: Socket, tag: number) => void

export class SocketTransfer {
  readonly #pipe: DescriptorPipe
  readonly #receiver: Remote<Receiver>
  readonly #handlers = new Map<string, SocketHandler>()
  /** A socket and its description arrive separately, and either may come first. */
  readonly #sockets: (Socket | undefined)[] = []
  readonly #arrivals: (Arrival & { readonly onClosed: () => void })[] = []

  constructor(link: ThreadLink, pipe: DescriptorPipe) {
    this.#pipe = pipe
    this.#receiver = link.remote('sockets')
    link.serve<Receiver>('sockets', {
      announce: (arrival) =>
        new Promise((onClosed) => {
          this.#arrivals.push({ ...arrival, onClosed })
          this.#deliver()
        }),
    })
    pipe.onSocket = (socket) => {
      this.#sockets.push(socket)
      this.#deliver()
    }
  }

  /** Handles the sockets that are sent to a destination, until the returned function is called. Later ones are closed. */
  receive(destination: string, handler: SocketHandler): () => void {
    this.#handlers.set(destination, handler)
    return () => void this.#handlers.delete(destination)
  }

  /**
   * Gives up a paused socket that has no unsent output. Resolves when its connection has closed in the other thread.
   * @param tag a number for the handler
   */
  async send(destination: string, socket: Socket, tag = 0): Promise<void> {
    socket.on('error', () => undefined)
    const unread = socket.readableLength > 0 ? (socket.read() as Buffer) : null
    const { allowHalfOpen } = socket
    if (await this.#pipe.send(socket))
      await this.#receiver.call('announce', { destination, unread, allowHalfOpen, tag })
  }

  #deliver(): void {
    const arrival = this.#sockets.length > 0 ? this.#arrivals.shift() : undefined
    if (arrival === undefined) return
    const socket = this.#sockets.shift()
    if (socket === undefined) return arrival.onClosed()
    socket.once('close', () => arrival.onClosed())
    socket.allowHalfOpen = arrival.allowHalfOpen
    if (arrival.unread !== null) socket.unshift(arrival.unread)
    const handler = this.#handlers.get(arrival.destination)
    if (handler === undefined) socket.destroy()
    else handler(socket, arrival.tag)
  }
}
