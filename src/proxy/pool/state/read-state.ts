/**
 * Reads from a connection the state that a transaction has left in its session (ADR 28).
 *
 * @module
 */
import { isDeepStrictEqual } from 'node:util'
import { isCancel } from '../../../wire/pgwire/errors.ts'
import {
  findSettingsQuery,
  restoreApplicationName,
  updateSessionState,
  settingHints,
  stateQuery,
  type SessionState,
} from './state.ts'
import { isCustomName, tempMark } from '../connections/backend-state.ts'
import { candidatesIn, definedQuery, functionCandidatesQuery, maySeed, unnamedQuery } from './defined-settings.ts'
import { encodingName, fromHex, hexQuery } from '../messages/encoding.ts'
import type { InternalResponse } from '../messages/responses.ts'
import type { PoolKey } from '../connections/connections.ts'
import type { ServerConnection } from '../connections/server-connection.ts'
import { excludeVariableSets, type PoolSettings } from '../settings.ts'
import { restoreStateError } from '../errors.ts'

type Rows = InternalResponse['rows']

const readOnlyName = 'default_transaction_read_only'
/** Concurrent DDL can disturb a search. After the last one, the setting stays unknown, which is safe. */
const searchesMax = 2
/** Each try survives one cancel. */
const triesMax = 10

/** A cancel may come after the statement that it was meant for has ended. */
export async function askPastCancels(server: ServerConnection, sql: string): Promise<InternalResponse> {
  for (let tries = 1; ; tries++) {
    const answer = await server.runInternal(sql)
    if (!answer.error || !isCancel(answer.error) || tries === triesMax) return answer
  }
}

/** Runs a query whose columns may contain any character. */
async function askForText(server: ServerConnection, sql: string, columnCount: number): Promise<InternalResponse> {
  if (server.reported.get(encodingName) === 'UTF8') return askPastCancels(server, sql)
  const answer = await askPastCancels(server, hexQuery(sql, columnCount))
  return { ...answer, rows: answer.rows.map((row) => row.map(fromHex)) }
}

const settingsOf = (rows: Rows): Map<string, string> =>
  new Map(rows.flatMap(([kind, name, value]) => (kind === 's' && name && value != null ? [[name, value]] : [])))

/**
 * Returns the rows of `left_in_session()`. If the session has a setting whose name is unknown, searches for the name and adds it to `customNames`.
 * @param texts where the name may appear; undefined: do not search
 */
async function readState(
  server: ServerConnection,
  customNames: Set<string>,
  texts: Iterable<string> | undefined,
  searchesLeft = searchesMax,
): Promise<Rows> {
  const { rows, error } = await askForText(server, stateQuery(customNames), 3)
  if (error) throw restoreStateError(error.message)
  if (texts === undefined || searchesLeft === 0 || !rows.some(([kind]) => kind === 'hidden')) return rows
  const hints = settingHints(texts)
  const found = await askForText(server, findSettingsQuery(settingsOf(rows).keys(), hints), 1)
  for (const [name] of found.rows) if (name) customNames.add(name)
  return readState(server, customNames, hints, searchesLeft - 1)
}

function setApplied(server: ServerConnection, settings: ReadonlyMap<string, string>): void {
  server.backend.applied.clear()
  for (const [name, value] of settings) server.backend.applied.set(name, value)
}

/** Records the settings that `InitQuery` has made on a new connection. @throws as {@link refreshSessionState} */
export async function recordInitialSettings(server: ServerConnection, initQuery: string): Promise<void> {
  server.backend.initial = settingsOf(await readState(server, new Set(), [initQuery]))
  setApplied(server, server.backend.initial)
}

/** Reads the session's sequence values after a transaction for which the agent has not reported them. @throws ConnectionLost */
export async function readSequenceValues(server: ServerConnection, { sequences }: SessionState): Promise<void> {
  const [report] = (await askPastCancels(server, sequences.query)).rows[0] ?? []
  if (report) sequences.record(report)
}

/** Runs a query for the names of settings. @throws as {@link refreshSessionState} */
async function readNames(server: ServerConnection, sql: string): Promise<string[]> {
  const { rows, error } = await askForText(server, sql, 1)
  if (error) throw restoreStateError(error.message)
  return rows.map(([name]) => name ?? '')
}

/** Returns the settings that the database's functions may set. */
async function functionCandidatesOf(server: ServerConnection): Promise<readonly string[]> {
  const { backend } = server
  const { catalogVersion } = backend
  if (backend.functionCandidates === undefined || backend.functionCandidates.catalogVersion !== catalogVersion)
    backend.functionCandidates = { catalogVersion, names: await readNames(server, functionCandidatesQuery) }
  return backend.functionCandidates.names
}

async function markDefined(server: ServerConnection, candidates: Iterable<string>): Promise<void> {
  const sql = definedQuery(new Set(candidates), server.backend)
  if (sql !== undefined) for (const name of await readNames(server, sql)) server.mark(name)
}

/** For each connection, the number of its variables when all of them were last accounted for. */
const variableCounts = new WeakMap<ServerConnection, string>()

/**
 * Records the custom settings that code has defined for one transaction (defined-settings.ts). If the name of one cannot be found,
 * no other session may use the backend.
 * @param count undefined if the agent does not report the number of variables, and empty if it could not measure it
 */
async function markDefinitions(
  server: ServerConnection,
  { state, poolKey, settings }: RefreshedSession,
  texts: readonly string[],
  count: string | undefined,
): Promise<void> {
  const { backend } = server
  if (count && variableCounts.get(server) === count) return
  await markDefined(server, [...(await functionCandidatesOf(server)), ...candidatesIn(texts)])
  if (count === undefined) return
  variableCounts.set(server, count)
  if (settings.SessionPinningFilters.includes(excludeVariableSets)) return
  const fromLogin = [
    ...settingHints([...poolKey.parameters.flat(), ...poolKey.login.defaults]),
    ...backend.initial.keys(),
  ]
  const hasUnnamed = async (): Promise<boolean> =>
    (await readNames(server, unnamedQuery([...fromLogin, ...state.customNames, ...backend.marks])))[0] !== 'f'
  if (!(await hasUnnamed())) return
  await markDefined(server, settingHints(texts))
  if (await hasUnnamed()) server.markAsOwn()
}

interface RefreshedSession {
  readonly state: SessionState
  /** What the agent has reported about the transaction. */
  readonly changes: ReadonlySet<string>
  /** Texts that may contain the name of a custom setting. */
  readonly texts: Iterable<string>
  readonly poolKey: Pick<PoolKey, 'user' | 'codeChangesSessions' | 'parameters' | 'login'>
  readonly settings: PoolSettings
}

/** Updates the session's state and the connection's. @throws ConnectionLost; AllwriteError if the state cannot be read */
export async function refreshSessionState(server: ServerConnection, session: RefreshedSession): Promise<void> {
  const { state, changes, poolKey } = session
  const named = [...changes].flatMap((what) => (what.startsWith('setting ') ? [what.slice('setting '.length)] : []))
  for (const name of [...named, ...server.backend.initial.keys()]) if (name.includes('.')) state.customNames.add(name)
  state.seeded ||= named.includes('seed')
  const mayDefine = ['code', 'confined', 'incidental', 'prepare', 'cursor'].some((what) => changes.has(what))
  const sent = mayDefine && server.reportsTraces ? [...session.texts] : undefined
  const texts = sent ?? session.texts
  if (sent && changes.has('code'))
    state.seeded ||= maySeed(sent) || (await functionCandidatesOf(server)).includes('seed')
  // A search that has failed is not repeated after every transaction.
  const rows = await readState(server, state.customNames, state.hasUnknownSettings ? undefined : texts)
  const before = [new Map(server.backend.applied), state.pins]
  const readOnly = server.reported.get(readOnlyName)
  updateSessionState(state, rows, {
    user: poolKey.user,
    readOnly: named.includes(readOnlyName) || state.settings.has(readOnlyName) ? readOnly : undefined,
    filters: session.settings.SessionPinningFilters,
  })
  if (changes.has('code') || changes.has('incidental'))
    poolKey.codeChangesSessions ||= !isDeepStrictEqual(before, [state.settings, state.pins])
  setApplied(server, state.settings)
  restoreApplicationName(state)
  server.backend.hasUnknownSettings = state.hasUnknownSettings
  if (rows.some(([rowKind]) => rowKind === 'temp')) server.mark(tempMark)
  for (const name of state.customNames)
    if (isCustomName(name) && state.settings.has(name) && !server.backend.initial.has(name)) server.mark(name)
  if (sent) await markDefinitions(server, session, sent, rows.find(([one]) => one === 'variables')?.[1] ?? undefined)
}
