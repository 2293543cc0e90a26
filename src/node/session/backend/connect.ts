/**
 * Opens the local server connection for one client session. It uses the Unix socket, the client's role, and SCRAM with
 * the keys obtained from the client's own login. The read-only guard is set in the start-up packet, so that ALTER ROLE
 * SET, RESET and DISCARD ALL cannot undo it (RULES 4).
 *
 * Failure cases: a server error is thrown as AllwriteError `postgres` with the server's SQLSTATE and message. If the
 * server is unreachable or disconnects, the error is 57P03. A server that requests no password is rejected, because
 * with `trust` on its socket any session could open another connection that bypasses the agent (TRAPS, Guard).
 *
 * @module
 */
import { connect } from 'node:net'
import type { Socket } from 'node:net'
import { serverUnavailableError } from '../../contract.ts'
import { ClosedError, createByteReader } from '../../../login/byte-reader.ts'
import { loginToServer, type ServerCredentials, type ServerLogin } from '../../../login/server-login.ts'
import { startupMessage } from '../../../wire/pgwire/login-messages.ts'

export interface BackendOptions {
  /** `<directory>/.s.PGSQL.<port>` */
  readonly socketPath: string
  readonly user: string
  readonly database: string
  readonly credentials: ServerCredentials
  /** Start-up settings, excluding the read-only guard. */
  readonly settings?: readonly (readonly [name: string, value: string])[]
  /** Aborts the login and closes the connection. */
  readonly signal?: AbortSignal
}

/**
 * A backend that is waiting for its first query. Its socket is paused and has no listeners, so the caller must take it
 * over immediately.
 */
export interface Backend extends ServerLogin {
  readonly socket: Socket
  /** Bytes that came after ReadyForQuery. */
  readonly leftover: Buffer
}

/** Connects and logs in. @throws AllwriteError as described in the module comment */
export const connectBackend = async (options: BackendOptions): Promise<Backend> => {
  const socket = connect(options.socketPath)
  socket.setNoDelay(true)
  const reader = createByteReader(socket)
  const abort = (): void => {
    socket.destroy()
  }
  options.signal?.addEventListener('abort', abort)
  if (options.signal?.aborted) abort()
  try {
    socket.write(
      startupMessage([
        ['user', options.user],
        ['database', options.database],
        ...(options.settings ?? []),
        ['default_transaction_read_only', 'on'],
      ]),
    )
    const ready = await loginToServer(socket, reader, options.credentials)
    options.signal?.throwIfAborted()
    return { socket, leftover: reader.release(), ...ready }
  } catch (error) {
    socket.destroy()
    if (error instanceof ClosedError || options.signal?.aborted) throw serverUnavailableError(error)
    throw error
  } finally {
    options.signal?.removeEventListener('abort', abort)
  }
}
