/**
 * Session state outside transactions: settings, prepared statements and pin reasons. Pure. The pool does not derive
 * changes from statements. It queries the server after the agent has reported that the state may have changed.
 *
 * @module
 */
import { quoteIdentifier, quoteString } from '../../../core/quote.ts'
import type { SessionTraces } from '../connections/backend-state.ts'
import { excludeVariableSets } from '../settings.ts'
import { encodingName, isAscii, textArray } from '../messages/encoding.ts'
import { SequenceValues } from './sequence-values.ts'
import { SessionStatements } from '../statements/statements.ts'

/** A reason why a session is pinned to its connection. */
export type PinReason =
  | (typeof reportedPins)[number]
  | 'SET SESSION AUTHORIZATION'
  | 'a setting made under SET ROLE'
  | 'a setting whose name is not known'

/** The reasons that the server reports. */
const reportedPins = [
  'temporary objects',
  'a session-level advisory lock',
  'a WITH HOLD cursor',
  'LISTEN',
  'pg_backend_pid()',
  'a statement made by PREPARE',
  'setseed()',
  'a setting that its role cannot change',
  'dblink or a procedural language with global variables',
  'a C extension that may keep state',
  'a temporary replication slot',
] as const

export interface SessionState extends SessionTraces {
  /** The settings that differ from the connection's initial values, by name. */
  settings: Map<string, string>
  readonly statements: SessionStatements
  /** The reasons why the session is pinned. Empty if it is not. */
  pins: ReadonlySet<PinReason>
  /** The names of custom (dotted) settings, which no system view lists. */
  readonly customNames: Set<string>
  /** When it was last checked, the session had a setting that is not in `settings`. */
  hasUnknownSettings: boolean
  /** The session has seeded its connection's random number generator. */
  seeded: boolean
  readonly sequences: SequenceValues
  /** The client's start-up value of `application_name`, unless that is a part of its pool key (pool-keys.ts). */
  readonly applicationName: string | undefined
}

export const freshState = (applicationName?: string): SessionState => ({
  applicationName,
  settings: new Map(applicationName === undefined ? [] : [['application_name', applicationName]]),
  statements: new SessionStatements(),
  pins: new Set(),
  customNames: new Set(),
  marks: new Set(),
  paths: new Set(),
  hasUnknownSettings: false,
  seeded: false,
  sequences: new SequenceValues(),
})

/** Gives the session its start-up name again if it has reset `application_name`. Its next transaction gets the setting. */
export function restoreApplicationName({ settings, applicationName }: SessionState): void {
  if (applicationName !== undefined && !settings.has('application_name'))
    settings.set('application_name', applicationName)
}

/** Returns true if an idle session holds a lock or listens, so that its client relies on it without sending requests. */
export const isReliedOn = ({ pins }: SessionState): boolean =>
  pins.has('a session-level advisory lock') || pins.has('LISTEN')

/** Returns true if the SQL may contain the name of a custom setting that it sets. */
export const maySetCustom = (text: string): boolean => /set_config|^\s*do\b/i.test(text)

/** Bounds the query that checks the hints. If the right name is cut off, the session is pinned. */
const hintsMax = 1_000

/** Returns the dotted names in the texts. They are only guesses at the names of custom settings, which the server checks. */
export function settingHints(texts: Iterable<string>): Set<string> {
  const hints = new Set<string>()
  for (const text of texts) {
    for (const [name] of text.replaceAll('"', '').matchAll(/\b[a-z_]\w{0,62}(?:\.[a-z_]\w{0,62}){1,7}/gi)) {
      if (hints.size === hintsMax) return hints
      hints.add(name.toLowerCase())
    }
  }
  return hints
}

/**
 * Builds the query for settings and pin reasons (node/catalog/sql/session/leftover-state.sql). Run it outside a transaction,
 * when transaction-level state is gone.
 */
export const stateQuery = (customNames: Iterable<string>): string =>
  `SELECT * FROM allwrite.left_in_session(${textArray(customNames)})`

/** Asks for the names of the settings that the session has besides `known` (node/catalog/sql/session/custom-settings.sql). */
export const findSettingsQuery = (known: Iterable<string>, hints: Iterable<string>): string =>
  `SELECT * FROM allwrite.find_settings(${textArray(known)}, ${textArray(hints)})`

const isPinReason = (text: string): text is PinReason => reportedPins.some((reason) => reason === text)

/**
 * Updates the state from the result of {@link stateQuery}.
 * @param user the role that the session logged in as
 * @param readOnly the reported `default_transaction_read_only`, if the session has set it
 */
export function updateSessionState(
  state: SessionState,
  rows: readonly (readonly (string | null)[])[],
  context: {
    readonly user: string
    readonly readOnly: string | undefined
    readonly filters: readonly string[]
  },
): void {
  const settings = new Map<string, string>()
  const pins = new Set<PinReason>()
  for (const [kind, name, value] of rows) {
    if (typeof name !== 'string') continue
    if (kind === 's' && typeof value === 'string') settings.set(name, value)
    else if (kind === 'p' && isPinReason(name)) pins.add(name)
    else if (kind === 'role') {
      if (value !== context.user) pins.add('SET SESSION AUTHORIZATION')
      if (name !== 'none') settings.set('role', name === '' ? 'none' : name)
    }
  }
  if (context.readOnly !== undefined) settings.set('default_transaction_read_only', context.readOnly)
  if (settings.has('role') && changedBesides(state.settings, settings)) pins.add('a setting made under SET ROLE')
  // The role that made the setting may not be able to make it again.
  if (state.pins.has('a setting made under SET ROLE')) pins.add('a setting made under SET ROLE')
  state.hasUnknownSettings = rows.some(([kind]) => kind === 'hidden')
  if (state.hasUnknownSettings && !context.filters.includes(excludeVariableSets))
    pins.add('a setting whose name is not known')
  // DEALLOCATE ALL removes the server's marker, but not the seed.
  state.seeded ||= pins.has('setseed()')
  if (state.seeded) pins.add('setseed()')
  state.settings = settings
  state.pins = pins
}

/** Returns true if any setting other than the role differs. */
function changedBesides(before: ReadonlyMap<string, string>, after: ReadonlyMap<string, string>): boolean {
  for (const [name, value] of after) if (name !== 'role' && before.get(name) !== value) return true
  for (const name of before.keys()) if (name !== 'role' && !after.has(name)) return true
  return false
}

/** Applies a successful DISCARD ALL. */
export function discardSessionState(state: SessionState): void {
  state.statements.deallocateAll()
  state.settings = new Map()
  state.pins = new Set()
  state.customNames.clear()
  state.hasUnknownSettings = false
  state.seeded = false
  state.sequences.forget()
  restoreApplicationName(state)
}

/**
 * Returns the statements that change a connection's settings from `has` to `wants`. The role is set last, because it
 * may lack the privileges for the others. If the statements are not ASCII, they run under the encoding in which the pool sends them.
 */
export function settingChanges(has: ReadonlyMap<string, string>, wants: ReadonlyMap<string, string>): string[] {
  const changes = differences(has, wants)
  if (changes.every(isAscii)) return changes
  const inUtf8 = (settings: ReadonlyMap<string, string>) => new Map(settings).set(encodingName, 'UTF8')
  return [
    `SET ${settingName(encodingName)} TO 'UTF8'`,
    ...differences(inUtf8(has), inUtf8(wants)),
    // Every role may set the encoding, and the role's name could not be sent after it.
    ...differences(inUtf8(new Map()), new Map([...wants].filter(([name]) => name === encodingName))),
  ]
}

function differences(has: ReadonlyMap<string, string>, wants: ReadonlyMap<string, string>): string[] {
  const changes: string[] = []
  const setsRole = has.get('role') !== wants.get('role') || changedBesides(has, wants)
  if (has.has('role') && setsRole) changes.push('RESET ROLE')
  for (const name of has.keys()) if (name !== 'role' && !wants.has(name)) changes.push(`RESET ${settingName(name)}`)
  for (const [name, value] of wants) {
    if (name !== 'role' && has.get(name) !== value)
      changes.push(`SET ${settingName(name)} TO ${settingValue(name, value)}`)
  }
  const role = wants.get('role')
  if (role !== undefined && setsRole) changes.push(`SET ROLE ${quoteIdentifier(role)}`)
  return changes
}

const settingName = (name: string): string => name.split('.').map(quoteIdentifier).join('.')

/** Settings whose value is a list of identifiers. Quoted as one literal, the list would become a single name. */
const nameLists: ReadonlySet<string> = new Set(['search_path', 'temp_tablespaces'])

function settingValue(name: string, value: string): string {
  if (!nameLists.has(name.toLowerCase())) return quoteString(value)
  const names = splitIdentifiers(value)
  // An empty name, which pg_dump puts in its search_path, cannot be quoted as an identifier.
  return names.length === 0 ? "''" : names.map((each) => (each === '' ? "''" : quoteIdentifier(each))).join(', ')
}

/**
 * Splits a list like PostgreSQL's SplitIdentifierString (varlena.c). Handles commas, white space and double quotes, and
 * folds unquoted names to lower case. Both apply only to ASCII.
 */
export function splitIdentifiers(text: string): string[] {
  return [...text.matchAll(/(?:"((?:[^"]|"")*)"|([^ \t-\r,"]+))[ \t-\r]*(?:,|$)/g)].map(([, inQuotes, plain]) =>
    inQuotes === undefined
      ? (plain ?? '').replaceAll(/[A-Z]/g, (letter) => letter.toLowerCase())
      : inQuotes.replaceAll('""', '"'),
  )
}
