/**
 * Restores the borrowing session's state on a connection, and removes the state of any other session (ADR 28).
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import { quoteString } from '../../../core/quote.ts'
import { sequenceValuesName } from '../../../wire/pgwire/login-messages.ts'
import { ConnectionLost, type ServerConnection } from '../connections/server-connection.ts'
import { isCustomName, tempMark } from '../connections/backend-state.ts'
import { SequenceValues } from './sequence-values.ts'
import { settingChanges, type SessionState } from './state.ts'
import { restoreStateError } from '../errors.ts'

/** Thrown if the node has not applied all earlier commits, which the session may have seen on another node. */
export class NodeLaggingError extends Error {
  constructor() {
    super('the node has not caught up')
    this.name = 'Behind'
  }
}

const noSequenceValues = new SequenceValues()

/**
 * @param session the borrower, with the connection that it used last
 * @param moved true if the node must first catch up with the whole cluster
 * @param isProvenRead true for one provably read-only query. It needs no sequence values, and changes no session state.
 * @returns undefined if there is nothing to wait for
 * @throws ConnectionLost; Behind; AllwriteError if the state cannot be restored on this connection
 */
export function restoreSessionState(
  connection: ServerConnection,
  session: { readonly last: ServerConnection | undefined; readonly state: SessionState },
  moved: boolean,
  isProvenRead = false,
): Promise<void> | undefined {
  const { initial } = connection.backend
  const { settings: own } = session.state
  const sequences = isProvenRead ? noSequenceValues : session.state.sequences
  const settings = initial.size === 0 ? own : new Map([...initial, ...own])
  // If the session has used another connection in between, its own state here is stale.
  const continues = !isProvenRead && connection.backend.lastUser === session && session.last === connection
  connection.backend.lastUser = isProvenRead ? undefined : session
  const resets = !continues && connection.backend.hasUnknownSettings
  if (resets) {
    connection.backend.hasUnknownSettings = false
    // RESET ALL also clears the sequence values.
    connection.backend.sequenceValues = ''
  }
  const applied = withUndefined(resets ? new Map() : connection.backend.applied, connection, session.state)
  const differences = applied.size === 0 && settings.size === 0 ? [] : settingChanges(applied, settings)
  const changes = resets ? ['RESET ROLE', 'RESET ALL', ...differences] : differences
  const changing = changes.length === 0 && !moved ? undefined : change(connection, changes, settings, moved)
  if (!continues) reseed(connection)
  if (!isProvenRead) discardForeignPlans(connection)
  if (!continues || connection.backend.sequenceValues === undefined) restoreSequenceValues(connection, sequences)
  return changing
}

/** Adds the custom settings that the borrower has defined and the backend has not, so that a SET or RESET defines them. */
function withUndefined(
  applied: ReadonlyMap<string, string>,
  { backend }: ServerConnection,
  { marks }: SessionState,
): ReadonlyMap<string, string> {
  if (marks.size === backend.marks.size) return applied
  const names = [...marks].filter((mark) => isCustomName(mark) && !backend.marks.has(mark))
  for (const name of names) backend.marks.add(name)
  // No setting can have this value.
  return new Map([...applied, ...names.map((name) => [name, '\0'] as const)])
}

/** The cached plans of functions have the literals of the session that called them first, such as `'now'` or a local time. */
function discardForeignPlans(connection: ServerConnection): void {
  const { backend, borrower } = connection
  if (backend.plannedFor === undefined || backend.plannedFor === borrower) return
  backend.plannedFor = undefined
  sendPipelined(connection, 'DISCARD PLANS')
}

/** Replaces the connection's values of currval() and lastval(). The borrower's statements are pipelined after this. */
export function restoreSequenceValues(connection: ServerConnection, values: SequenceValues): void {
  for (const sql of sequenceChanges(connection, values)) sendPipelined(connection, sql)
}

/** Returns the statements that replace the connection's values of currval() and lastval(). The caller must run them. */
export function sequenceChanges(connection: ServerConnection, { setting }: SequenceValues): string[] {
  const changes = connection.backend.sequencesUsed ? ['DISCARD SEQUENCES'] : []
  if (connection.backend.sequenceValues !== setting)
    changes.push(`SET ${sequenceValuesName} TO ${quoteString(setting)}`)
  connection.backend.sequencesUsed = false
  connection.backend.sequenceValues = setting
  return changes
}

/** Replaces the seed, which no query can report. The borrower's statements are pipelined after this. */
function reseed(connection: ServerConnection): void {
  if (connection.backend.mayBeSeeded) sendPipelined(connection, `SET seed TO '${randomSeed()}'`)
  connection.backend.mayBeSeeded = false
}

/** @param sql a statement that cannot fail outside a transaction */
const sendPipelined = (connection: ServerConnection, sql: string): void =>
  connection.require(connection.queueInternal(sql))

/** Between -1 and 1, with the 53 bits that PostgreSQL uses of a seed. */
const randomSeed = (): number => Number(randomBytes(8).readBigInt64BE() >> 11n) / 2 ** 52

async function change(
  connection: ServerConnection,
  changes: readonly string[],
  settings: ReadonlyMap<string, string>,
  moved: boolean,
): Promise<void> {
  const ask = (statements: readonly string[]) => Promise.all(statements.map((sql) => connection.runInternal(sql)))
  // The new node waits until it has applied all earlier commits, including the session's own.
  const waits = moved ? catchUp(settings.get('allwrite.consistency')) : []
  const [changed, waited] = await Promise.all([ask(changes), ask(waits)])
  // Another backend may accept the session's temp_buffers.
  if (connection.backend.marks.has(tempMark) && changed.some(({ error }) => error?.sqlState === '22023'))
    throw new ConnectionLost()
  for (const { error } of changed) if (error) throw restoreStateError(error.message)
  for (const { error } of waited)
    if (error) throw error.sqlState === '40001' ? new NodeLaggingError() : restoreStateError(error.message)
  connection.backend.applied.clear()
  for (const [name, value] of settings) connection.backend.applied.set(name, value)
}

/**
 * Returns statements that wait until the node has applied all commits in the cluster, and then restore the consistency
 * level.
 */
const catchUp = (level: string | undefined): readonly string[] => [
  "SET allwrite.consistency TO 'cluster'",
  // The alias keeps it apart from clients' queries in pg_stat_statements.
  'SELECT 1 FROM (SELECT) AS allwrite_catch_up',
  level === undefined ? 'RESET allwrite.consistency' : `SET allwrite.consistency TO ${quoteString(level)}`,
]
