/**
 * The channel between a cluster process and its supervisor. The process listens on a private socket. Each new
 * connection first receives the current state and then every update. A supervisor that adopts a process therefore knows
 * as much as the one that started it.
 *
 * A process survives its supervisor, except in two cases:
 * - After a `leave` message, it exits when that supervisor disconnects. An interrupted shutdown thus still completes.
 * - If it has no supervisor and the cluster directory is gone, it exits, because no supervisor could find it again.
 *
 * In both cases it sends itself SIGTERM.
 *
 * @module
 */
import { chmodSync, existsSync, rmSync } from 'node:fs'
import { connect, createServer, type Socket } from 'node:net'
import { join } from 'node:path'
import { jsonLine, readJsonLines } from './json-lines.ts'
import { parseChildMessage, parseParentMessage, type ChildMessage, type ParentMessage } from './messages.ts'

export interface Channel {
  readonly sendMessage: (message: ChildMessage) => void
  /** Sends a final message before the process exits. Resolves once it is sent, or if no supervisor connects in time. */
  readonly sendFinalMessage: (message: ChildMessage) => Promise<void>
}

export interface ChannelOptions {
  /** The socket path. If undefined, the channel discards all messages. */
  readonly path: string | undefined
  /** The cluster directory. */
  readonly dir: string
  readonly onMessage?: (message: ParentMessage) => void
}

/** A peer with more unread bytes than this is disconnected. It then reconnects. */
const unreadBytesMax = 1024 * 1024
/** How often a process without a supervisor checks that the cluster directory still exists, in ms. */
const pollEveryMs = 2_000
/** How long the final message waits for a supervisor to connect, in ms. A supervisor connects as soon as it can. */
const finalMessageMsMax = 500

/** Opens the process's end of the channel. Call it before anything that may fail. */
export const openChannel = async ({ path, dir, onMessage }: ChannelOptions): Promise<Channel> => {
  /** The latest message of each type, in the order in which they were sent. */
  const latest = new Map<ChildMessage['type'], string>()
  const listeners = new Set<Socket>()
  const send = (message: ChildMessage): void => {
    const line = jsonLine(message)
    latest.delete(message.type)
    // Start-up progress is obsolete once the process is ready.
    if (message.type === 'ready') latest.delete('progress')
    if (message.type !== 'progress' || !latest.has('ready')) latest.set(message.type, line)
    for (const listener of listeners) {
      if (listener.writableLength > unreadBytesMax) listener.destroy()
      else listener.write(line)
    }
  }
  if (path === undefined) return { sendMessage: send, sendFinalMessage: () => Promise.resolve() }

  const end = (): void => void process.kill(process.pid, 'SIGTERM')
  let onReceived: () => void = () => undefined
  const server = createServer((socket) => {
    let endsWithIt = false
    listeners.add(socket)
    socket.on('error', () => socket.destroy())
    socket.once('close', () => {
      listeners.delete(socket)
      if (endsWithIt) end()
    })
    readJsonLines(socket, (value) => {
      const message = parseParentMessage(value)
      if (message?.type === 'leave') endsWithIt = true
      else if (message !== undefined) onMessage?.(message)
    })
    for (const line of latest.values()) socket.write(line)
    socket.write(jsonLine({ type: 'here' }))
    onReceived()
  })
  // Remove the socket that a killed predecessor may have left.
  rmSync(path, { force: true })
  await new Promise<void>((resolve, reject) => server.once('error', reject).listen(path, resolve))
  chmodSync(path, 0o600)
  setInterval(() => {
    if (listeners.size === 0 && !existsSync(join(dir, 'cluster.json'))) end()
  }, pollEveryMs).unref()
  return {
    sendMessage: send,
    async sendFinalMessage(message) {
      send(message)
      if (listeners.size === 0) {
        await new Promise<void>((resolve) => {
          onReceived = resolve
          setTimeout(resolve, finalMessageMsMax)
        })
      }
      await Promise.all([...listeners].map((socket) => new Promise<void>((resolve) => socket.end(() => resolve()))))
    },
  }
}

export interface ProcessConnection extends Disposable {
  /** @returns false if the process is not connected right now */
  send(message: ParentMessage): boolean
  /** Resolves when all messages from a process that has exited have been received. */
  readonly closed: Promise<void>
}

/** The delay before the next attempt to connect to a process that is not listening yet, in ms. */
const againMs = 20

/** Opens the supervisor's end of the channel. It reconnects as needed until it is disposed. */
export const connectToProcess = (path: string, onMessage: (message: ChildMessage) => void): ProcessConnection => {
  let socket: Socket | undefined
  let again: NodeJS.Timeout | undefined
  let isOver = false
  let closed = Promise.resolve()
  const open = (): void => {
    const opened = connect({ path })
    socket = opened
    closed = new Promise((resolve) => void opened.once('close', () => resolve()))
    opened.on('error', () => undefined)
    readJsonLines(opened, (value) => {
      const message = parseChildMessage(value)
      if (message !== undefined && !isOver) onMessage(message)
    })
    opened.once('close', () => {
      if (!isOver) again = setTimeout(open, againMs)
    })
  }
  open()
  return {
    send(message) {
      if (socket?.readyState !== 'open') return false
      socket.write(jsonLine(message))
      return true
    },
    get closed() {
      return closed
    },
    [Symbol.dispose]() {
      isOver = true
      clearTimeout(again)
      socket?.destroy()
    },
  }
}
