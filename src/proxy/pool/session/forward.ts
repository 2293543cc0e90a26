/**
 * Forwards client messages to a server connection. Prepared statements are renamed to pool-assigned names, and are
 * prepared on the connection if it does not have them yet.
 *
 * @module
 */
import { calledName, describesPortal } from '../../../wire/pgwire/calls.ts'
import { errorResponse } from '../../../wire/pgwire/errors.ts'
import { typeByte } from '../../../wire/pgwire/frames.ts'
import { close, readBind, readExecute, readQuery, readTarget, describe } from '../../../wire/pgwire/messages.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import { unusedStatementName, buildParseMessage, type ResponseKind } from '../connections/responses.ts'
import { rollbackPattern } from './transaction-end.ts'
import type { ServerConnection } from '../connections/server-connection.ts'
import { afterDeallocating, commandName, deallocatedName, forwardDeallocate, prepareDeallocate } from './deallocate.ts'
import type { SessionState } from './state.ts'
import {
  bodyOfCopy,
  deallocationBytesMax,
  hasFixedResult,
  isCopyOf,
  isUnderOtherSettings,
  namedStatement,
  namePrefix,
  recordDescription,
  unnamedStatement,
  type Statement,
} from './statement.ts'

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
  if (connection.copyIn) {
    // A COPY ignores these messages, but the server would respond if the COPY has just failed.
    if (type === frontend.sync || type === frontend.flush) return 'sent'
  } else if (connection.isSyncInDoubt) return connection.settled().then(() => forward(frame, state, connection))
  if (connection.hasDeallocated) {
    connection.hasDeallocated = false
    // The meaning of a statement's name depends on the outcome of the command.
    if (type !== frontend.sync) return connection.settled().then(() => forward(frame, state, connection))
  }
  switch (type) {
    case frontend.query:
      return forwardQuery(bytes, state, connection)
    case frontend.parse:
      return forwardParse(bytes, state, connection)
    case frontend.bind:
      return forwardBind(bytes, state, connection)
    case frontend.execute: {
      const { deallocating } = connection
      connection.hasDeallocated = deallocating?.portal === readExecute(bytes)
      if (connection.hasDeallocated) connection.deallocating = undefined
      connection.forward('execute', bytes, connection.hasDeallocated ? deallocating?.done : undefined)
      return 'sent'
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
  if (statement === undefined || statement.deallocation !== undefined) return false
  if (connection.deallocating || connection.hasDeallocated || connection.isSyncInDoubt) return false
  if (!isPrepared(statement, state, connection)) return false
  recordUse(statement, state, connection)
  const renamed = name === '' ? bytes : renamedBind(bytes, '', name, statement.serverName)
  connection.forwardCall(renamed, describesPortal(bytes, 0))
  return true
}

/** Returns the type of an item's last message. */
export const lastTypeOf = ({ type, isCall }: ClientFrame): number => (isCall ? frontend.sync : type)

function kindOf(type: number): ResponseKind | undefined {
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

function forwardQuery(bytes: Buffer, state: SessionState, connection: ServerConnection): Forwarded {
  const mayDeallocate = state.statements.size > 0 && bytes.length <= deallocationBytesMax
  const name = mayDeallocate ? deallocatedName(readQuery(bytes).toString('latin1'), state) : undefined
  // A Query destroys the unnamed statement, even if it fails.
  state.unnamed = undefined
  if (name === undefined) connection.forward('query', bytes)
  else forwardDeallocate(name, state, connection)
  return 'sent'
}

function forwardParse(bytes: Buffer, state: SessionState, connection: ServerConnection): Forwarding {
  const nameEnd = bytes.indexOf(0, 5)
  const name = bytes.toString('latin1', 5, nameEnd)
  const body = bytes.subarray(nameEnd + 1)
  if (name === '') {
    const before = state.unnamed
    connection.unnamed = state.unnamed = unnamedStatement(body)
    connection.forward('parse', bytes, (outcome) => {
      if (outcome === 'answered') return
      connection.unnamed = undefined
      state.unnamed = outcome === 'skipped' ? before : undefined
    })
    return 'sent'
  }
  const existing = state.statements.get(name)
  if (existing) {
    // The server must report the duplicate name, so the statement has to exist on this connection.
    return afterPreparing(provide(existing, state, connection, name), () =>
      connection.forward('parse', buildParseMessage(existing.serverName, body), (outcome) => {
        // A function has deallocated the statement. Other sessions must not run this SQL under that name.
        if (outcome !== 'answered') return
        connection.remember(existing.serverName, undefined).isStale = true
        state.statements.set(name, namedStatement(state.settings, body))
      }),
    )
  }
  const statement = namedStatement(state.settings, body)
  const { serverName } = statement
  state.statements.set(name, statement)
  // Always prepare again on request, because the existing copy may predate a change to its tables.
  connection.forget(serverName)
  const copy = connection.remember(serverName, undefined)
  connection.ifSettingsChange(copy, () => {
    statement.isPrivate = true
    copy.owner = statement
  })
  connection.forward('parse', buildParseMessage(serverName, body), (outcome) => {
    if (outcome === 'answered') return
    copy.isStale = true
    state.statements.delete(name)
  })
  // A client may describe only the first portal, and rely on that description from then on.
  if (hasFixedResult(statement))
    connection.describeInternal(serverName, (_, description) => {
      copy.description = description
      if (description) recordDescription(statement, description)
    })
  return 'sent'
}

function forwardBind(bytes: Buffer, state: SessionState, connection: ServerConnection): Forwarding {
  const { portal, statement: name } = readBind(bytes)
  const statement = statementOf(state, name)
  if (connection.deallocating?.portal === portal) connection.deallocating = undefined
  if (statement?.deallocation !== undefined) {
    const dropped = deallocatedName(statement.deallocation, state)
    connection.deallocating = {
      portal,
      done: dropped === undefined ? undefined : afterDeallocating(dropped, connection),
    }
    if (dropped !== undefined) {
      prepareDeallocate(dropped, state, connection)
      connection.forward('bind', renamedBind(bytes, portal, name, commandName))
      return 'sent'
    }
  }
  return afterPreparing(provide(statement, state, connection, name), () => {
    const serverName = serverNameOf(statement, name)
    connection.forward('bind', serverName === name ? bytes : renamedBind(bytes, portal, name, serverName))
  })
}

/**
 * Ensures that the statement is prepared on the connection. Its description here must be the same, as PostgreSQL
 * requires of its own cached plans. Otherwise the client would misread the columns.
 */
function provide(
  statement: Statement | undefined,
  state: SessionState,
  connection: ServerConnection,
  name: string,
): Forwarding {
  if (statement === undefined) {
    if (name !== '') return 'sent'
    // The connection may have another session's unnamed statement.
    connection.unnamed = undefined
    connection.replaceInternal('')
    return 'sent'
  }
  if (!isPrepared(statement, state, connection)) return prepare(statement, state, connection)
  recordUse(statement, state, connection)
  return 'sent'
}

function isPrepared(statement: Statement, { settings }: SessionState, connection: ServerConnection): boolean {
  const { serverName } = statement
  if (serverName === '') return connection.unnamed === statement
  return isCopyOf(statement, connection.statements.get(serverName), settings, connection.settingsChanged)
}

/** Any use can make the server analyze a copy again. Under other settings, the copy is then no longer fit for sharing. */
function recordUse(statement: Statement, { settings }: SessionState, connection: ServerConnection): void {
  const copy = statement.dependsOnSettings ? connection.statements.get(statement.serverName) : undefined
  if (copy === undefined) return
  if (isUnderOtherSettings(statement, settings)) copy.owner = statement
  else connection.ifSettingsChange(copy, () => (copy.owner = statement))
}

async function prepare(statement: Statement, state: SessionState, connection: ServerConnection): Promise<Forwarded> {
  const { serverName } = statement
  const { errorFrame, description } = await connection.prepare(serverName, bodyOfCopy(statement))
  if (errorFrame) return { errorFrame }
  // The server has skipped the messages, because of an earlier error in the batch.
  if (description === undefined) return 'sent'
  if (serverName === '') connection.unnamed = statement
  else {
    connection.remember(serverName, description)
    recordUse(statement, state, connection)
  }
  return (statement.description ?? description).digest === description.digest ? 'sent' : fail(connection)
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
  return afterPreparing(provide(statement, state, connection, name), () => {
    const serverName = serverNameOf(statement, name)
    const copy = connection.statements.get(serverName)
    connection.forward('describe', describe('S', serverName), (_, description) => {
      if (!description || !statement) return
      recordDescription(statement, description)
      if (copy) copy.description = description
    })
  })
}

/** Closes a statement for the client. The connection keeps a named statement, because other sessions may use it. */
function forwardClose(name: string, state: SessionState, connection: ServerConnection): Forwarded {
  const statement = statementOf(state, name)
  if (name === '') connection.unnamed = state.unnamed = undefined
  else state.statements.delete(name)
  connection.forward('close', close('S', name === '' ? '' : unusedStatementName), (outcome) => {
    if (outcome === 'answered' || statement === undefined) return
    if (name === '') state.unnamed = statement
    else state.statements.set(name, statement)
  })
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

/** Returns true for a message of COPY … FROM STDIN. */
export const isCopy = (type: number): boolean =>
  type === frontend.copyData || type === frontend.copyDone || type === frontend.copyFail

/** Returns true if no more messages of the same request follow this one. */
export const endsRequest = (type: number): boolean =>
  type === frontend.query || type === frontend.call || type === frontend.sync || isCopy(type)

/**
 * Returns true for a Query that is only a ROLLBACK.
 */
export const isRollback = ({ type, bytes }: ClientFrame): boolean =>
  type === frontend.query && rollbackPattern.test(bytes.toString('latin1', 5, bytes.length - 1))

/** Returns true if the message may change the set of prepared statements. SQL strings can change it too. */
export const changesStatements = (type: number, bytes: Buffer): boolean =>
  type === frontend.close || (type === frontend.parse && bytes[5] !== 0)
