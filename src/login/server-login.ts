/**
 * Logs in to a PostgreSQL server or an agent with SCRAM, using a password or the keys recovered from the client's own
 * login. An agent also answers its own server's request for a plain password. A server that requests neither is rejected.
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import type { Socket } from 'node:net'
import { AllwriteError, assert } from '../core/errors.ts'
import { parseErrorFields } from '../wire/pgwire/errors.ts'
import {
  AuthCode,
  parseParameterStatus,
  parseSaslMechanisms,
  passwordMessage,
  saslInitialResponse,
  saslResponse,
} from '../wire/pgwire/login-messages.ts'
import { scramClientFinal, scramClientFirst, scramClientVerify } from '../wire/pgwire/scram-client.ts'
import type { ScramClientState, ScramCredentials } from '../wire/pgwire/scram-client.ts'
import { nonceBytes, scramMechanism } from '../wire/pgwire/scram.ts'
import type { ByteReader } from './byte-reader.ts'

/** The maximum size of one message during login, in bytes. A ParameterStatus may contain a long search_path. */
const messageBytesMax = 1024 * 1024
/**
 * The maximum bytes of notices kept for the client during login (login event triggers may raise some). Further notices
 * are dropped.
 */
const noticeBytesMax = 64 * 1024

export type ServerCredentials = ScramCredentials & {
  /** Returns the response to a request for a plain password. Without it, such a request is an error. */
  readonly plainPassword?: () => Promise<string>
}

/** The information that the server sent during login. */
export interface ServerLogin {
  readonly pid: number
  readonly secret: Buffer
  /** The ParameterStatus values, by name. */
  readonly parameters: Map<string, string>
  /** The complete NoticeResponse messages received during login. */
  readonly notices: Buffer
}

/** Reads one message. Throws an AllwriteError if it is an ErrorResponse. */
const readMessage = async (reader: ByteReader): Promise<{ type: string; body: Buffer; head: Buffer }> => {
  const head = await reader.read(5)
  const length = head.readUInt32BE(1) - 4
  if (length < 0 || length > messageBytesMax)
    throw new AllwriteError('postgres', 'the server sent a message with an invalid length')
  const body = await reader.read(length)
  const type = String.fromCharCode(head[0] ?? 0)
  if (type === 'E') {
    const { message, sqlState, detail, hint } = parseErrorFields(body)
    throw new AllwriteError('postgres', message, { sqlState, detail, hint })
  }
  return { type, body, head }
}

/**
 * Completes a login up to the first ReadyForQuery. The caller must already have sent the StartupMessage.
 * @throws AllwriteError `postgres` if the server responds with an error; `configuration` if it does not request SCRAM;
 * ClosedError
 */
export const loginToServer = async (
  socket: Socket,
  reader: ByteReader,
  credentials: ServerCredentials,
): Promise<ServerLogin> => {
  await authenticate(socket, reader, credentials)
  return readUntilReady(reader)
}

const authenticate = async (socket: Socket, reader: ByteReader, credentials: ServerCredentials): Promise<void> => {
  let client: ScramClientState | undefined
  let serverSignature: Buffer | undefined
  let proven = false
  for (;;) {
    const { type, body } = await readMessage(reader)
    if (type === 'N') continue
    const code = type === 'R' && body.length >= 4 ? body.readInt32BE(0) : -1
    const data = body.subarray(4)
    if (code === AuthCode.cleartextPassword && credentials.plainPassword) {
      socket.write(passwordMessage(await credentials.plainPassword()))
      proven = true
    } else if (code === AuthCode.sasl && parseSaslMechanisms(data).includes(scramMechanism)) {
      const first = scramClientFirst(randomBytes(nonceBytes))
      client = first.state
      socket.write(saslInitialResponse(scramMechanism, first.message))
    } else if (code === AuthCode.saslContinue && client) {
      const final = scramClientFinal(client, data, credentials)
      serverSignature = final.serverSignature
      socket.write(saslResponse(final.message))
    } else if (code === AuthCode.saslFinal && serverSignature) {
      scramClientVerify(serverSignature, data)
      proven = true
    } else if (code === AuthCode.ok && proven) return
    else
      throw new AllwriteError('configuration', 'the server did not request SCRAM-SHA-256 authentication', {
        hint: 'Its pg_hba.conf must specify scram-sha-256 for these connections.',
      })
  }
}

const readUntilReady = async (reader: ByteReader): Promise<ServerLogin> => {
  const parameters = new Map<string, string>()
  const notices: Buffer[] = []
  let noticeBytes = 0
  let pid = 0
  let secret: Buffer = Buffer.alloc(0)
  for (;;) {
    const { type, body, head } = await readMessage(reader)
    if (type === 'S') parameters.set(...parseParameterStatus(body))
    else if (type === 'K' && body.length >= 8) {
      pid = body.readInt32BE(0)
      secret = Buffer.from(body.subarray(4))
    } else if (type === 'N') {
      noticeBytes += head.length + body.length
      if (noticeBytes <= noticeBytesMax) notices.push(head, body)
    } else if (type === 'Z') {
      assert(pid !== 0, 'a backend sends its process ID before ReadyForQuery')
      return { pid, secret, parameters, notices: Buffer.concat(notices) }
    } else throw new AllwriteError('postgres', `the server sent an unexpected message during login`)
  }
}
