/**
 * Gives a backend the prepared statements of a session that has come from another one. Each is prepared when it is first used.
 *
 * @module
 */
import { isDeepStrictEqual } from 'node:util'
import { AllwriteError } from '../../../core/errors.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import { errorResponse } from '../../../wire/pgwire/errors.ts'
import {
  close,
  describe,
  flush,
  readBind,
  readParse,
  readQuery,
  readTarget,
  Status,
  sync,
} from '../../../wire/pgwire/messages.ts'
import type { Receiver } from '../connections/exchange.ts'
import { buildParseMessage, emptyResponse } from '../messages/responses.ts'
import type { ServerConnection } from '../connections/server-connection.ts'
import { errorFrame } from '../errors.ts'
import { encodingName, isAscii } from '../messages/encoding.ts'
import { frontend } from '../messages/frames.ts'
import type { SessionState } from './state.ts'
import {
  dependsOnSettings,
  finishHidden,
  sessionSettingsOf,
  settingsForCopy,
  showSettings,
  switchSettings,
} from './parse-settings.ts'
import { commandsOf, hasVariableResult, referencesOf, type Reference } from '../statements/parse-tree.ts'
import { bodyOfCopy, keyOf, sqlOf, type SessionStatements, type Statement } from '../statements/statements.ts'

/** An empty statement without parameters. The server accepts it even in a failed transaction. */
const placeholder = Buffer.alloc(3)

/** Call it before a request and its placement. Closes the statements of other sessions, and supplies some that a Query names. */
export function prepareBackend(
  server: ServerConnection,
  { statements, settings }: SessionState,
  first: ClientFrame,
): void {
  const { exchange } = server
  const backend = server.backend.statements
  const isOwn = backend.session === statements
  const foreign = isOwn && statements.backend === backend ? [] : backend.assignTo(statements, settings.size === 0)
  if (!isOwn && !foreign.every(isAscii)) {
    // The other session's names may be in another encoding.
    server.require(server.queueInternal('DEALLOCATE ALL'))
    backend.copies.clear()
    backend.mayLackSome = true
  } else if (foreign.length > 0) {
    const response = emptyResponse()
    for (const name of foreign) exchange.send('close', close('S', name, 'latin1'), response)
    server.require(exchange.request('sync', sync, response))
  }
  if (first.type !== frontend.query || !backend.mayLackSome) return
  for (const reference of referencesOfQuery(first.bytes, server, 'before')) {
    const statement = statements.get(reference.name)
    if (statement === undefined || backend.copies.get(reference.name) === statement) continue
    if (reference.isExecuted && statement.origin && server.status === Status.idle) {
      const current = sessionSettingsOf(server)
      switchSettings(server, current, settingsForCopy(statement.origin.settings, current, false), emptyResponse())
    }
    supply(server, statements, reference, emptyResponse())
    exchange.send('sync', sync, emptyResponse())
  }
}

/**
 * Returns the statements that are supplied before a Query's request, or within it. The Parse of an executed statement can
 * fail or take the transaction's snapshot, so it belongs to the request, unless the Query may first start a transaction.
 */
function referencesOfQuery(bytes: Buffer, server: ServerConnection, when: 'before' | 'within'): Reference[] {
  const sql = readQuery(bytes).toString('latin1')
  const isWithin = ({ isExecuted }: Reference): boolean =>
    server.exchange.protocol.phase === 'batch' ||
    (isExecuted && (server.status === Status.open || commandsOf(sql).length === 1))
  return referencesOf(sql).filter((reference) => isWithin(reference) === (when === 'within'))
}

/** The statements that the backend lacks for a message. */
export interface Needs {
  /** The statement that the message binds or describes. */
  readonly used: string | undefined
  readonly isDescribed: boolean
  readonly references: readonly Reference[]
}

/** @param replaced the names that earlier messages of the request have parsed or closed */
export function needsOf(
  { type, bytes }: ClientFrame,
  server: ServerConnection,
  statements: SessionStatements,
  replaced: ReadonlyMap<string, Statement | undefined> | undefined,
): Needs | undefined {
  const { copies, mayLackSome } = server.backend.statements
  const lacks = (name: string): boolean =>
    replaced?.has(name) !== true && (statements.all.has(name) ? copies.get(name) !== statements.get(name) : name === '')
  const name = usedName(type, bytes)
  const used = name !== undefined && lacks(name) ? name : undefined
  let references: Reference[] = []
  if (mayLackSome) {
    const statement = name === undefined ? undefined : (replaced?.get(name) ?? statements.get(name))
    if (statement) references = referencesOf(sqlOf(statement))
    else if (type === frontend.parse) references = referencesOfParse(bytes)
    else if (type === frontend.query) references = referencesOfQuery(bytes, server, 'within')
    references = references.filter((one) => lacks(one.name))
  }
  return used === undefined && references.length === 0
    ? undefined
    : { used, isDescribed: type === frontend.describe, references }
}

/** The server must report a duplicate name. */
function referencesOfParse(bytes: Buffer): Reference[] {
  const { name, sql } = readParse(bytes)
  return [...(name === '' ? [] : [{ name: keyOf(name), isExecuted: false }]), ...referencesOf(sql.toString('latin1'))]
}

function usedName(type: number, bytes: Buffer): string | undefined {
  if (type === frontend.bind) return keyOf(readBind(bytes).statement)
  const target = type === frontend.describe ? readTarget(bytes) : undefined
  return target?.kind === 'S' ? keyOf(target.name) : undefined
}

/**
 * Prepares the statements as part of the client's batch. If that fails, the server skips the rest of the batch.
 * @param mayHaveOtherSettings true if the transaction may have changed a setting that affects a Parse
 * @returns the error for the client, if any
 * @throws ConnectionLost
 */
export async function restoreStatements(
  server: ServerConnection,
  statements: SessionStatements,
  { used, isDescribed, references }: Needs,
  mayHaveOtherSettings: boolean,
): Promise<Buffer | undefined> {
  const { exchange } = server
  for (const reference of references) {
    const executed = reference.isExecuted ? statements.get(reference.name) : undefined
    const error = await underSettingsOf(executed, server, mayHaveOtherSettings, () =>
      supply(server, statements, reference, 'errors'),
    )
    if (error) return error
  }
  if (used === undefined) return undefined
  const statement = statements.get(used)
  if (statement === undefined) {
    // The backend may have another session's unnamed statement.
    server.backend.statements.copies.delete('')
    exchange.send('close', close('S', ''), 'errors')
  } else if (isDescribed && server.status === Status.failed && statement.description?.hasRows === false) {
    // In a failed transaction, the server describes such a statement, but parses only an empty one.
    replace(server, used, statement, bodyOfCopy(statement).subarray(statement.body.indexOf(0)), 'errors')
  } else return underSettingsOf(statement, server, mayHaveOtherSettings, () => prepareAgain(server, used, statement))
  return undefined
}

/** Runs `prepare` under the settings of the statement's first Parse. Both return the error for the client, if any. */
async function underSettingsOf(
  statement: Statement | undefined,
  server: ServerConnection,
  mayHaveOtherSettings: boolean,
  prepare: () => Promise<Buffer | undefined> | undefined,
): Promise<Buffer | undefined> {
  const origin = statement?.origin
  const isSame = !mayHaveOtherSettings && isDeepStrictEqual(origin?.settings, sessionSettingsOf(server))
  if (statement === undefined || origin === undefined || isSame || !dependsOnSettings(sqlOf(statement)))
    return prepare()
  const { settings: current, error } = await showSettings(server)
  if (current === undefined) return error
  const wanted = settingsForCopy(origin.settings, current, server.backend.schemaChangedAt > origin.position)
  if (isDeepStrictEqual(wanted, current)) return prepare()
  const response = emptyResponse()
  switchSettings(server, current, wanted, response)
  // After an error, the server skips the rest, and the rollback restores the settings.
  const failure = await prepare()
  switchSettings(server, wanted, current, response)
  return (await finishHidden(server, response)).errorFrame ?? failure
}

async function prepareAgain(server: ServerConnection, used: string, statement: Statement): Promise<Buffer | undefined> {
  const { exchange } = server
  const isReadable = isInCurrentEncoding(statement, server)
  const response = emptyResponse()
  replace(server, used, statement, isReadable ? bodyOfCopy(statement) : placeholder, response)
  const answer = exchange.request('describe', describe('S', used, 'latin1'), response)
  exchange.send('flush', flush)
  server.flush()
  const { errorFrame: error, description } = await answer
  if (description === undefined) return error
  // PostgreSQL requires the same of its own cached plans. Otherwise the client would misread the columns.
  const isSame = (statement.description ?? description).digest === description.digest
  if (isReadable && (isSame || hasVariableResult(sqlOf(statement)))) {
    server.backend.statements.restored(used, statement)
    return undefined
  }
  exchange.failBatch()
  return isReadable ? resultChanged : errorFrame(encodingChanged, 'ERROR')
}

const isInCurrentEncoding = (statement: Statement, { reported }: ServerConnection): boolean =>
  statement.encoding === reported.get(encodingName) || isAscii(sqlOf(statement))

/** Prepares a statement for SQL that names it. */
function supply(
  server: ServerConnection,
  statements: SessionStatements,
  { name, isExecuted }: Reference,
  receiver: Receiver,
): undefined {
  const statement = statements.get(name)
  const { copies } = server.backend.statements
  if (statement === undefined || copies.get(name) === statement) return
  if (!isExecuted) replace(server, name, statement, placeholder, receiver)
  else
    replace(
      server,
      name,
      statement,
      isInCurrentEncoding(statement, server) ? bodyOfCopy(statement) : undefined,
      receiver,
    )
}

/** The new copy is not the session's own object, because nobody has checked its description. Without a body, only closes the old one. */
function replace(
  { exchange, backend }: ServerConnection,
  name: string,
  statement: Statement,
  body: Buffer | undefined,
  receiver: Receiver,
): void {
  const { copies } = backend.statements
  if (copies.has(name)) exchange.send('close', close('S', name, 'latin1'), receiver)
  copies.set(name, { ...statement, description: undefined })
  if (body) exchange.send('parse', buildParseMessage(name, body), receiver)
}

/** Drivers recognize this error by its routine, and then prepare the statement again. */
const resultChanged = errorResponse({
  severity: 'ERROR',
  sqlState: '0A000',
  message: 'cached plan must not change result type',
  routine: 'RevalidateCachedQuery',
})

const encodingChanged = new AllwriteError('unsupported', 'cannot prepare the statement again on another connection', {
  detail: 'It has characters outside ASCII, and the session has changed client_encoding since it was prepared.',
  hint: 'Set client_encoding before you prepare statements.',
})
