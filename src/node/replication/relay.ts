/**
 * Relays a client's replication connection (`replication=database`) to a WAL sender on the node's server (ADR 36).
 *
 * Contract
 * - The WAL sender runs as the client's role, and PostgreSQL checks its privileges. The relay withholds only the
 *   agent's own objects and data (replication-commands.ts, stream.ts).
 * - A WAL sender can run SQL, and would commit without the agent. Only provably read-only statements are therefore
 *   forwarded, and the backend is read-only as well. All others are rejected (0A000).
 * - If the client has come through an endpoint, a feature answers the commands for cluster slots (contract.ts).
 * - Only one Query runs at a time. The next one stays unread until the previous one is answered, so that a rejection by
 *   the relay arrives in order.
 * - Backpressure applies in both directions. A slow client uses no memory here, and the WAL that its slot retains is
 *   bounded (slots.ts).
 *
 * Failure cases: if either side closes, so does the other. A malformed message from the client ends its connection
 * (08P01). If the node ends the connection, the client gets 57P01.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { errorResponse, fieldsOfError } from '../../wire/pgwire/errors.ts'
import { parseParameterStatus } from '../../wire/pgwire/login-messages.ts'
import { typeByte } from '../../wire/pgwire/frames.ts'
import { query as queryMessage, readyForQuery } from '../../wire/pgwire/messages.ts'
import type { SessionInit } from '../session/core/session-options.ts'
import type { ClassifiedQuery, ClassifiedStatement, SessionFacts } from '../statement/contract.ts'
import { parseReplicationCommand } from '../parser/replication-commands.ts'
import { waitForDrain } from '../util/drained.ts'
import type { ReplicationHandler, ReplicationSession } from './contract.ts'
import { startHiddenQuery, type HiddenQuery } from './hidden-query.ts'
import { createServerOutputFilter, createChangeFilter } from './stream.ts'

/** The maximum size of a client message. Its queries are short, and its status updates are shorter. */
const clientMessageBytesMax = 1024 * 1024
/** How long a client may take to read the final messages, in ms. */
const lingerMsMax = 2_000

export interface ReplicationOptions {
  readonly classify: (text: string, facts: SessionFacts) => ClassifiedQuery
  /** Returns the output plugin of a slot, or undefined if the slot does not exist. */
  readonly pluginOf: (slot: string) => Promise<string | undefined>
  /**
   * Checks that another slot may be created.
   * @throws AllwriteError 53400 if the limit has been reached
   */
  readonly admitSlot: () => Promise<void>
  readonly handlerOf?: ((session: ReplicationSession) => ReplicationHandler) | undefined
}

/** A running relay, with the operations that the node needs from any session. */
export interface Replication {
  /** Resolves when both connections are closed. Never rejects. */
  readonly closed: Promise<void>
  /** Ends the connection with 57P01. The slot keeps the client's position. @param isOrderly true to wait briefly for it */
  end(isOrderly?: boolean): void
}

const type = {
  query: typeByte('Q'),
  bye: typeByte('X'),
  sync: typeByte('S'),
  flush: typeByte('H'),
  copyData: typeByte('d'),
  copyDone: typeByte('c'),
  copyFail: typeByte('f'),
  ready: typeByte('Z'),
  parameter: typeByte('S'),
} as const

const extended: ReadonlySet<number> = new Set(['P', 'B', 'E', 'C', 'D', 'F'].map(typeByte))

/** Matches the first statement of every subscriber (ALWAYS_SECURE_SEARCH_PATH_SQL in PostgreSQL's fe_utils). */
const secureSearchPath = /^\s*SELECT\s+pg_catalog\.set_config\('search_path',\s*'',\s*false\)\s*;?\s*$/i

const nonWritingKinds: ReadonlySet<ClassifiedStatement['kind']> = new Set([
  'empty',
  'readOnly',
  'setting',
  'begin',
  'commit',
  'rollback',
])

/**
 * Checks that a SQL string is provably read-only.
 * @throws AllwriteError 0A000, or the statement's own rejection
 */
const checkSql = (text: string, standardConformingStrings: boolean, classify: ReplicationOptions['classify']): void => {
  if (secureSearchPath.test(text)) return
  for (const statement of classify(text, { standardConformingStrings, temporaryObjects: false }).statements) {
    if (nonWritingKinds.has(statement.kind)) continue
    if (statement.kind === 'refused') {
      const { message, sqlState, detail, hint } = statement
      throw new AllwriteError('unsupported', message, { sqlState, detail, hint })
    }
    throw new AllwriteError('unsupported', 'this statement is not supported in a replication connection', {
      detail: 'Only provably read-only statements are allowed, because a write would commit on this node only.',
      hint: 'Run the statement in a regular connection.',
    })
  }
}

/** Takes over two authenticated connections synchronously, and relays between them. */
export const runReplication = (start: SessionInit, options: ReplicationOptions): Replication => {
  const { client, backend } = start
  /** Whether the server has yet to answer the last Query. */
  let busy = false
  /** The transaction status of the last ReadyForQuery. */
  let status = typeByte('I')
  let standardStrings = start.parameters.get('standard_conforming_strings') !== 'off'
  let unread: Buffer = start.clientLeftover
  let over = false
  /** Whether a client message is being processed. */
  let serving = false
  let isHandling = false
  let hidden: HiddenQuery | undefined
  const ended = new AbortController()

  const sieve = createServerOutputFilter({
    forward(bytes) {
      if (hidden !== undefined) hidden.push(bytes)
      else if (!client.write(bytes)) backend.pause()
    },
    onMessage(code, body) {
      if (code === type.ready) {
        busy = false
        status = body[0] ?? status
      } else if (code === type.parameter) {
        const [name, value] = parseParameterStatus(body)
        if (name === 'standard_conforming_strings') standardStrings = value !== 'off'
      }
    },
  })

  const closedOf = (socket: typeof client): Promise<void> =>
    socket.closed ? Promise.resolve() : new Promise((resolve) => socket.once('close', resolve))

  /** Closes both sides, and sends the error to the client if that is possible. */
  const finish = (error?: AllwriteError): void => {
    if (over) return
    over = true
    ended.abort(new AllwriteError('cancelled', 'the replication connection has ended'))
    backend.destroy()
    const timer = setTimeout(() => client.destroy(), lingerMsMax)
    client.once('close', () => clearTimeout(timer))
    // Read and discard further input, so that the client's disconnect is noticed.
    client.resume()
    if (error === undefined || sieve.midMessage) client.end()
    else client.end(errorResponse(fieldsOfError(error, 'FATAL')))
  }

  const send = (message: Buffer): void => {
    if (!backend.write(message)) client.pause()
  }

  const handler = options.handlerOf?.({
    pid: start.backendPid,
    isInTransaction: () => status !== typeByte('I'),
    query(sql) {
      hidden = startHiddenQuery(ended.signal)
      if (!over) send(queryMessage(sql))
      return hidden.row.finally(() => (hidden = undefined))
    },
    send: async (messages) => (over || client.write(messages) ? undefined : waitForDrain(client)),
    end: finish,
    signal: ended.signal,
  })

  /** Lets the handler respond. The client's further messages are read meanwhile. */
  const handle = async (respond: () => Promise<void>): Promise<void> => {
    isHandling = true
    try {
      await respond()
      if (!over) client.write(readyForQuery(status))
    } catch (error) {
      if (!over) refuse(AllwriteError.from(error))
    }
    isHandling = false
    await serve()
  }

  /**
   * Checks a Query message and forwards it.
   * @throws AllwriteError if the query is rejected
   */
  const query = async (message: Buffer): Promise<void> => {
    const text = message.toString('utf8', 5, message.length - 1)
    const command = parseReplicationCommand(text)
    if (command.kind === 'refused') throw command.error
    if (command.kind === 'sql') checkSql(text, standardStrings, options.classify)
    const request = command.kind === 'sql' ? undefined : command.request
    const respond = await handler?.claim(request)
    if (respond !== undefined) return over ? undefined : void handle(respond)
    if (request?.verb === 'create') await options.admitSlot()
    if (request?.verb === 'start') sieve.show(createChangeFilter(await options.pluginOf(request.slot)))
    busy = true
    if (!over) send(command.kind === 'sql' ? message : queryMessage(command.text))
  }

  const refuse = (error: AllwriteError): void => {
    // The server would not know that its open transaction has failed, so end the connection.
    if (status !== typeByte('I')) return finish(error)
    client.write(Buffer.concat([errorResponse(fieldsOfError(error)), readyForQuery(status)]))
  }

  /**
   * Returns the next complete message, or undefined if none can be processed yet.
   * @throws AllwriteError 08P01
   */
  const take = (): Buffer | undefined => {
    if (unread.length < 5) return undefined
    const length = unread.readUInt32BE(1)
    if (length < 4 || length > clientMessageBytesMax) throw new AllwriteError('protocol', 'invalid message length')
    if (unread.length < 1 + length) return undefined
    if ((busy || isHandling) && unread[0] === type.query) return undefined
    const message = unread.subarray(0, 1 + length)
    unread = unread.subarray(1 + length)
    return message
  }

  const serveOne = async (message: Buffer): Promise<void> => {
    const code = message[0] ?? 0
    if (code === type.query) {
      await query(message).catch((error: unknown) => refuse(AllwriteError.from(error)))
    } else if (extended.has(code)) {
      throw new AllwriteError('protocol', 'extended query protocol not supported in a replication connection')
    } else if (isHandling && (code === type.copyData || code === type.copyDone)) {
      handler?.receive(message)
    } else if (
      code === type.copyData ||
      code === type.copyDone ||
      code === type.copyFail ||
      code === type.sync ||
      code === type.flush ||
      code === type.bye
    ) {
      send(message)
    } else throw new AllwriteError('protocol', `invalid frontend message type ${code}`)
  }

  /** Pauses or resumes the client, depending on the buffered input and the server's backpressure. */
  const takeMore = (): void => {
    if (over) return
    if (unread.length > clientMessageBytesMax || backend.writableNeedDrain) client.pause()
    else client.resume()
  }

  const serve = async (): Promise<void> => {
    if (serving) return
    serving = true
    try {
      for (let message = take(); message !== undefined && !over; message = take()) await serveOne(message)
    } catch (error) {
      finish(AllwriteError.from(error))
    } finally {
      serving = false
    }
    takeMore()
  }

  client.on('error', () => undefined)
  backend.on('error', () => undefined)
  client.on('drain', () => backend.resume())
  backend.on('drain', takeMore)
  client.on('data', (chunk: Buffer) => {
    if (over) return
    unread = unread.length === 0 ? chunk : Buffer.concat([unread, chunk])
    void serve()
    takeMore()
  })
  backend.on('data', (chunk: Buffer) => {
    if (over) return
    try {
      sieve.push(chunk)
    } catch (error) {
      return finish(AllwriteError.from(error))
    }
    if (!busy) void serve()
  })
  // Any error from the server has already been forwarded.
  backend.on('close', () => finish())
  client.on('close', () => finish())
  if (start.backendLeftover.length > 0) sieve.push(start.backendLeftover)
  backend.resume()
  client.resume()
  void serve()

  return {
    closed: Promise.all([closedOf(client), closedOf(backend)]).then(() => handler?.close()),
    end(isOrderly = false) {
      const message = 'terminating connection due to administrator command'
      const terminate = (): void => finish(new AllwriteError('unavailable', message, { sqlState: '57P01' }))
      if (isOrderly && handler !== undefined) void handler.finish().then(terminate)
      else terminate()
    },
  }
}
