/**
 * Forwards client messages to a server connection. Prepared statements are renamed to pool-assigned names, and are
 * prepared on the connection if it does not have them yet.
 *
 * @module
 */
import { calledName, describesPortal } from '../../../wire/pgwire/calls.ts'
import { errorResponse } from '../../../wire/pgwire/errors.ts'
import { typeByte } from '../../../wire/pgwire/frames.ts'
import { close, query, readBind, readQuery, readTarget, describe } from '../../../wire/pgwire/messages.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import { unusedStatementName, buildParseMessage, type ResponseKind } from '../connections/responses.ts'
import { rollbackPattern } from './transaction-end.ts'
import type { ServerConnection } from '../connections/server-connection.ts'
import { namedStatement, namePrefix, type SessionState, type Statement } from './state.ts'

export const frontend = {
  bind: typeByte('B'),
  close: typeByte('C'),
  copyData: typeByte('d'),
  copyDone: typeByte('c'),
  copyFail: typeByte('f'),
  describe: typeByte('D'),
  execute: typeByte('E'),
  call: typeByte('F'),
  flush: typeByte('H'),
  parse: typeByte('P'),
  query: typeByte('Q'),
  sync: typeByte('S'),
  terminate: typeByte('X'),
} as const

/**
 * The result of forwarding a message: `sent`, or the error to return if its statement cannot be prepared as the client
 * knows it.
 */
export type Forwarded = 'sent' | { readonly errorFrame: Buffer }

const statementKind = 'S'.charCodeAt(0)

/** A promise only if a statement must be prepared first. */
type Forwarding = Forwarded | Promise<Forwarded>

/** Forwards one message. @throws ConnectionLost */
export function forward(frame: ClientFrame, state: SessionState, connection: ServerConnection): Forwarding {
  const { bytes, type } = frame
  switch (type) {
    case frontend.query: {
      // A Query destroys the unnamed statement, even if it fails.
      state.unnamed = undefined
      connection.forward('query', renamedDeallocate(bytes, state, connection) ?? bytes)
      return 'sent'
    }
    case frontend.parse:
      return forwardParse(bytes, state, connection)
    case frontend.bind: {
      const { portal, statement: name } = readBind(bytes)
      const statement = statementOf(state, name)
      return afterPreparing(statement ? provide(statement, connection) : 'sent', () => {
        const serverName = serverNameOf(statement, name)
        connection.forward('bind', name === '' ? bytes : renamedBind(bytes, portal, name, serverName))
      })
    }
    case frontend.describe:
    case frontend.close: {
      if (bytes[5] !== statementKind) {
        connection.forward(type === frontend.close ? 'close' : 'describe', bytes)
        return 'sent'
      }
      const { name } = readTarget(bytes)
      return type === frontend.close ? forwardClose(name, state, connection) : forwardDescribe(name, state, connection)
    }
    default:
      connection.forward(kindOf(type), bytes)
      return 'sent'
  }
}

/**
 * Forwards a whole call and its Sync. Returns false, without sending anything, unless the statement is already prepared
 * on the connection.
 */
export function forwardCall(bytes: Buffer, state: SessionState, connection: ServerConnection): boolean {
  const name = calledName(bytes, 0)
  const statement = statementOf(state, name)
  if (statement === undefined || !isPrepared(statement, connection)) return false
  const renamed = name === '' ? bytes : renamedBind(bytes, '', name, statement.serverName)
  connection.forwardCall(renamed, describesPortal(bytes, 0))
  return true
}

/** Returns the type of an item's last message. */
export const lastTypeOf = ({ type, isCall }: ClientFrame): number => (isCall ? frontend.sync : type)

function kindOf(type: number): ResponseKind | undefined {
  if (type === frontend.execute) return 'execute'
  if (type === frontend.sync) return 'sync'
  if (type === frontend.call) return 'call'
  return undefined
}

const statementOf = (state: SessionState, name: string): Statement | undefined =>
  name === '' ? state.unnamed : state.statements.get(name)

/** Returns the name to send to the server. A name that the client never prepared must not match a pool-assigned one. */
const serverNameOf = (statement: Statement | undefined, name: string): string =>
  statement?.serverName ?? (name.startsWith(namePrefix) ? `${name}?` : name)

/** Calls `send` once the statement is prepared. */
function afterPreparing(ready: Forwarding, send: () => void): Forwarding {
  if (ready instanceof Promise) return ready.then((later) => afterPreparingNow(later, send))
  return afterPreparingNow(ready, send)
}

function afterPreparingNow(ready: Forwarded, send: () => void): Forwarded {
  if (ready === 'sent') send()
  return ready
}

function forwardParse(bytes: Buffer, state: SessionState, connection: ServerConnection): Forwarding {
  const nameEnd = bytes.indexOf(0, 5)
  const name = bytes.toString('latin1', 5, nameEnd)
  const body = bytes.subarray(nameEnd + 1)
  if (name === '') {
    const statement: Statement = { serverName: '', body, description: undefined }
    state.unnamed = statement
    connection.unnamed = statement
    connection.forward('parse', renamedDeallocateParse(body, state, connection) ?? bytes, (answered) => {
      if (answered) return
      if (connection.unnamed === statement) connection.unnamed = undefined
      if (state.unnamed === statement) state.unnamed = undefined
    })
    return 'sent'
  }
  const existing = state.statements.get(name)
  if (existing) {
    // The server must report the duplicate name, so the statement has to exist on this connection.
    return afterPreparing(provide(existing, connection), () =>
      connection.forward('parse', buildParseMessage(existing.serverName, body)),
    )
  }
  const statement = namedStatement(state, body)
  state.statements.set(name, statement)
  // Always prepare again on request, because the existing statement may predate a change to its tables.
  connection.forget(statement.serverName)
  connection.remember(statement.serverName, undefined)
  connection.forward('parse', buildParseMessage(statement.serverName, body), (answered) => {
    if (answered) return
    connection.statements.delete(statement.serverName)
    if (state.statements.get(name) === statement) state.statements.delete(name)
  })
  return 'sent'
}

/**
 * Ensures that the statement is prepared on the connection. If the client has seen its description, the description
 * here must be the same, as PostgreSQL requires of its own cached plans. Otherwise the client would misread the
 * columns.
 */
const provide = (statement: Statement, connection: ServerConnection): Forwarding =>
  isPrepared(statement, connection) ? 'sent' : prepare(statement, connection)

function isPrepared(statement: Statement, { unnamed, statements }: ServerConnection): boolean {
  const { serverName, description } = statement
  if (serverName === '') return unnamed === statement
  return description === undefined ? statements.has(serverName) : statements.get(serverName) === description
}

async function prepare(statement: Statement, connection: ServerConnection): Promise<Forwarded> {
  const { serverName, body, description } = statement
  const answer = await connection.prepare(serverName, body)
  if (answer.errorFrame) return { errorFrame: answer.errorFrame }
  // The server has skipped the messages, because of an earlier error in the batch.
  if (answer.description === undefined) return 'sent'
  if (serverName === '') connection.unnamed = statement
  else connection.remember(serverName, answer.description)
  return description === undefined || answer.description === description ? 'sent' : fail(connection)
}

/** Makes the batch fail on the server too, so that none of it can commit. */
function fail(connection: ServerConnection): { readonly errorFrame: Buffer } {
  connection.forwardFailure()
  return { errorFrame: planChanged }
}

const planChanged = errorResponse({
  severity: 'ERROR',
  sqlState: '0A000',
  message: 'cached plan must not change result type',
})

function forwardDescribe(name: string, state: SessionState, connection: ServerConnection): Forwarding {
  const statement = statementOf(state, name)
  return afterPreparing(statement ? provide(statement, connection) : 'sent', () => {
    const sent = name === '' ? describe('S', '') : describe('S', serverNameOf(statement, name))
    connection.forward('describe', sent, (answered, description) => {
      if (!answered || !statement) return
      statement.description = description
      if (statement.serverName !== '') connection.remember(statement.serverName, description)
    })
  })
}

/** Closes a statement for the client. The connection keeps a named statement, because other sessions may use it. */
function forwardClose(name: string, state: SessionState, connection: ServerConnection): Forwarded {
  if (name === '') {
    state.unnamed = undefined
    connection.unnamed = undefined
  } else state.statements.delete(name)
  connection.forward('close', close('S', name === '' ? '' : unusedStatementName))
  return 'sent'
}

/** Replaces the statement's name in the Bind at the start of `bytes`, and keeps any messages after it. */
function renamedBind(bytes: Buffer, portal: string, name: string, serverName: string): Buffer {
  const nameStart = 5 + portal.length + 1
  const growth = serverName.length - name.length
  const whole = Buffer.allocUnsafe(bytes.length + growth)
  // The head is short, so loops are faster than the native copy functions.
  for (let at = 0; at < nameStart; at++) whole[at] = bytes[at] ?? 0
  for (let at = 0; at < serverName.length; at++) whole[nameStart + at] = serverName.charCodeAt(at)
  whole.writeUInt32BE(bytes.readUInt32BE(1) + growth, 1)
  bytes.copy(whole, nameStart + serverName.length, nameStart + name.length)
  return whole
}

const deallocate = /^\s*DEALLOCATE\s+(?:PREPARE\s+)?(?:"([^"]+)"|([A-Za-z_][\w$]*))\s*;?\s*$/i
/** Longer SQL strings are not checked for DEALLOCATE. */
const deallocateBytesMax = 200

/**
 * If the SQL deallocates a protocol-level prepared statement, as some drivers do, returns the SQL with the statement's
 * server-side name.
 */
function deallocated(text: Buffer, state: SessionState, connection: ServerConnection): string | undefined {
  if (text.length > deallocateBytesMax || state.statements.size === 0) return undefined
  const [, inQuotes, plain] = deallocate.exec(text.toString('latin1')) ?? []
  const name = inQuotes ?? plain?.toLowerCase()
  const statement = name === undefined ? undefined : state.statements.get(name)
  if (name === undefined || statement === undefined) return undefined
  state.statements.delete(name)
  const { serverName } = statement
  // The statement may not exist on this connection. Prepare a dummy so that the client gets the DEALLOCATE command tag.
  if (!connection.statements.delete(serverName))
    connection.runInternal(`PREPARE "${serverName}" AS SELECT 1`).catch(() => undefined)
  return `DEALLOCATE "${serverName}"`
}

function renamedDeallocate(bytes: Buffer, state: SessionState, connection: ServerConnection): Buffer | undefined {
  if (state.statements.size === 0) return undefined
  const text = deallocated(readQuery(bytes), state, connection)
  return text === undefined ? undefined : query(text, 'latin1')
}

function renamedDeallocateParse(body: Buffer, state: SessionState, connection: ServerConnection): Buffer | undefined {
  const end = body.indexOf(0)
  const text = deallocated(body.subarray(0, end), state, connection)
  return text === undefined
    ? undefined
    : buildParseMessage('', Buffer.concat([Buffer.from(text, 'latin1'), body.subarray(end)]))
}

/** Returns true for a message of COPY … FROM STDIN. */
export const isCopy = (type: number): boolean =>
  type === frontend.copyData || type === frontend.copyDone || type === frontend.copyFail

/** Returns true if no more messages of the same request follow this one. */
export const endsRequest = (type: number): boolean =>
  type === frontend.query || type === frontend.call || type === frontend.sync || isCopy(type)

/**
 * Returns true for a Query that is only a ROLLBACK. Any other request receives the pending error of a lost transaction.
 */
export const isRollback = ({ type, bytes }: ClientFrame): boolean =>
  type === frontend.query && rollbackPattern.test(bytes.toString('latin1', 5, bytes.length - 1))

/** Returns true if the message may change the set of prepared statements. SQL strings can change it too. */
export const changesStatements = (type: number, bytes: Buffer): boolean =>
  type === frontend.close || (type === frontend.parse && bytes[5] !== 0)
