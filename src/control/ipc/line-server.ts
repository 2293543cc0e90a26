/**
 * A request server on a Unix socket. A request is one line of JSON. The response is any number of lines, and the last
 * one has the field `ok`.
 *
 * @module
 */
import { chmodSync, rmSync } from 'node:fs'
import { createServer, type Socket } from 'node:net'
import { AllwriteError } from '../../core/errors.ts'
import { fieldsOf, type Fields } from '../json.ts'
import { jsonLine, readJsonLines } from './json-lines.ts'

export interface LineError {
  readonly message: string
  readonly detail?: string
  readonly hint?: string
}

export interface LineClient {
  /** Sends an intermediate line. If the client has disconnected, the line is dropped and the operation continues. */
  readonly send: (line: object) => void
  /** Resolves when the client disconnects. */
  readonly gone: Promise<void>
}

/** Handles a request. Returns the fields that the last line contains in addition to `ok: true`. */
export type LineHandler = (request: Fields, client: LineClient) => Promise<object>

/** The maximum size of a request. The longest valid request contains two copies of the registry. */
const requestBytesMax = 1024 * 1024
/** If a client has this many unread bytes, the server drops intermediate lines instead of waiting. */
const unreadBytesMax = 1024 * 1024

/** Listens on `path`. Replacing a socket left by a killed predecessor is safe, because the cluster's lock is held. */
export async function serveLines(path: string, answer: LineHandler): Promise<AsyncDisposable> {
  rmSync(path, { force: true })
  const sockets = new Set<Socket>()
  const server = createServer((socket) => {
    sockets.add(socket)
    socket.once('close', () => sockets.delete(socket))
    socket.on('error', () => socket.destroy())
    answerLine(socket, answer)
  })
  await new Promise<void>((resolve, reject) => {
    server.once('error', (error) => reject(AllwriteError.from(error, 'configuration')))
    server.listen(path, resolve)
  })
  chmodSync(path, 0o600)
  return {
    [Symbol.asyncDispose]: () =>
      new Promise((resolve) => {
        // end() flushes responses that were already written. Clients that are still waiting receive no result.
        for (const socket of sockets) socket.end()
        server.close(() => resolve())
        setTimeout(() => sockets.forEach((socket) => socket.destroy()), 200).unref()
      }),
  }
}

function answerLine(socket: Socket, answer: LineHandler): void {
  const gone = new Promise<void>((resolve) => void socket.once('close', () => resolve()))
  const send = (value: object) =>
    void (socket.writable && socket.writableLength < unreadBytesMax && socket.write(jsonLine(value)))
  let isAnswering = false
  const respond = async (result: () => Promise<object>): Promise<void> => {
    if (isAnswering) return
    isAnswering = true
    socket.end(jsonLine(await settled(result)))
  }
  readJsonLines(socket, (request) => void respond(() => answer(fieldsOf(request), { send, gone })), {
    lengthMax: requestBytesMax,
    onError: (error) => void respond(() => Promise.reject(error)),
  })
}

async function settled(result: () => Promise<object>): Promise<object> {
  try {
    return { ok: true, ...(await result()) }
  } catch (thrown) {
    const { message, detail, hint } = AllwriteError.from(thrown)
    const error: LineError = {
      message,
      ...(detail === undefined ? {} : { detail }),
      ...(hint === undefined ? {} : { hint }),
    }
    return { ok: false, error }
  }
}
