/**
 * The journal process's server, which gives agents access to a store over a Unix socket.
 *
 * Contract: it serves every client that connects. The socket has mode 0600, so only the same user can connect. A client
 * that sends malformed data or disconnects affects only its own connection. If the store fails or closes, all
 * connections close; clients then reconnect to the next process and resend their unanswered requests.
 *
 * @module
 */
import { chmodSync, unlinkSync } from 'node:fs'
import { createServer } from 'node:net'
import { AllwriteError } from '../../core/errors.ts'
import { Connection } from './connection.ts'
import { errnoOf } from './disk.ts'
import type { Log } from './recover.ts'
import type { Appender, Store } from './store.ts'

export interface ServerOptions {
  readonly store: Store
  /** Receives appends instead of the store, if the store is a copy of another journal. */
  readonly appender?: Appender
  /** The path of the Unix socket. Its directory must exist. A stale socket file left by a dead process is replaced. */
  readonly socketPath: string
  readonly log?: Log
}

export interface JournalServer extends AsyncDisposable {
  /** Resumes the streams that {@link Appender.isBlocked} has held back. */
  pump(): void
}

/**
 * The maximum number of concurrent clients (agents, joiners, tools), so that a client in a reconnect loop cannot
 * exhaust resources.
 */
const connectionsMax = 1024

/**
 * Serves a store until disposed of. The caller must hold the directory's lock, so that no other process serves it.
 * @throws AllwriteError configuration if the socket cannot be created
 */
export const serveJournal = async ({
  store,
  appender = store,
  socketPath,
  log = () => {},
}: ServerOptions): Promise<JournalServer> => {
  const connections = new Set<Connection>()
  const server = createServer((socket) => {
    const connection = new Connection(socket, store, appender, log)
    connections.add(connection)
    socket.once('close', () => connections.delete(connection))
  })
  server.maxConnections = connectionsMax
  const forget = store.onChange(() => {
    if (store.ended === undefined) for (const connection of connections) connection.pump()
    else for (const connection of connections) connection.destroy()
  })
  try {
    unlinkSync(socketPath)
  } catch (error) {
    if (errnoOf(error) !== 'ENOENT') throw AllwriteError.from(error, 'configuration')
  }
  await new Promise<void>((resolve, reject) => {
    // Once the server is listening, an error is a failed accept (no file descriptors left) and affects only that
    // client.
    server.on('error', (error) => {
      log('warn', `journal: ${error.message}`)
      reject(AllwriteError.from(error, 'configuration'))
    })
    // bind(2) honours the umask, so the socket has mode 0600 from the moment it is created.
    const mask = process.umask(0o177)
    server.listen(socketPath, resolve)
    process.umask(mask)
  })
  chmodSync(socketPath, 0o600)
  return {
    pump() {
      for (const connection of connections) connection.pump()
    },
    async [Symbol.asyncDispose]() {
      forget()
      const closed = new Promise<void>((resolve) => server.close(() => resolve()))
      for (const connection of connections) connection.destroy()
      await closed
    },
  }
}
