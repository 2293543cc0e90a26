/**
 * A client's prepared statement, and the rules by which sessions share its copies on server connections (ADR 28). Pure.
 *
 * The server analyzes a statement when it parses it, and again after any invalidation. The settings at that time decide
 * the types of the parameters and the values of the literals. A session must not get those of another session's settings.
 *
 * @module
 */
import { createHash } from 'node:crypto'
import type { Description } from '../connections/responses.ts'
import type { StatementCopy } from '../connections/server-connection.ts'

type Settings = ReadonlyMap<string, string>

/** A prepared statement of the extended protocol. */
export interface Statement {
  /**
   * The name on server connections, which is the same for equal statements under equal settings. Empty for the unnamed
   * statement.
   */
  readonly serverName: string
  /** The bytes of its Parse message after the name. */
  readonly body: Buffer
  /** Its SQL, if that may drop prepared statements. */
  readonly deallocation: string | undefined
  /** A digest of the session's settings at the start of the transaction that parsed it. */
  readonly settings: string
  /** Its parameter and result types, once they are known. Every copy must have them. */
  description: Description | undefined
  /** False if all copies with the same description have the same meaning, whatever the settings. */
  dependsOnSettings: boolean
  /** True if its transaction may have changed a setting before the server parsed it. */
  isPrivate: boolean
}

/** The prefix of every pool-assigned statement name. */
export const namePrefix = 'allwrite_'

/** A session replaces its map of settings when they change. */
const digests = new WeakMap<Settings, string>()

function digestOf(settings: Settings): string {
  const known = digests.get(settings)
  if (known !== undefined) return known
  const hash = createHash('sha256')
  for (const [name, value] of [...settings].sort(([one], [other]) => (one < other ? -1 : 1)))
    if (name !== 'application_name') hash.update(`\0${name}\0${value}`)
  const digest = hash.digest('hex')
  digests.set(settings, digest)
  return digest
}

const sqlOf = (body: Buffer): string => body.toString('latin1', 0, body.indexOf(0))

/** Longer SQL is not checked for DEALLOCATE. */
export const deallocationBytesMax = 1_000

function deallocationOf(body: Buffer): string | undefined {
  const sql = body.length > deallocationBytesMax ? '' : sqlOf(body)
  return /\b(?:deallocate|discard)\b/i.test(sql) ? sql : undefined
}

/**
 * Matches, among other SQL, all that settings can give another meaning: a string literal (`TimeZone`, `DateStyle`), a
 * character outside ASCII (`client_encoding`) and `= NULL` (`transform_null_equals`).
 */
const mayDependOnSettings = /'|\$\D|[\x80-\xff]|\bnull\b(?<!\b(?:is|not) null)/i

/** Returns false for a statement whose result is that of a cursor or of another statement. */
export const hasFixedResult = ({ body }: Statement): boolean => !/^\s*(?:fetch|execute)\b/i.test(sqlOf(body))

/** @param body the bytes of a Parse message after the name */
export const unnamedStatement = (body: Buffer): Statement => ({
  serverName: '',
  body,
  deallocation: deallocationOf(body),
  settings: '',
  description: undefined,
  dependsOnSettings: false,
  isPrivate: false,
})

/** @param body the bytes of a Parse message after the name */
export function namedStatement(settings: Settings, body: Buffer): Statement {
  const digest = digestOf(settings)
  return {
    ...unnamedStatement(Buffer.from(body)),
    serverName: namePrefix + createHash('sha256').update(body).update(digest).digest('hex').slice(0, 32),
    settings: digest,
    dependsOnSettings: true,
  }
}

/** A user-defined type depends on `search_path`, and the description does not identify it. */
export function recordDescription(statement: Statement, description: Description): void {
  statement.description = description
  if (statement.serverName === '') return
  statement.dependsOnSettings = description.hasUserDefinedType || mayDependOnSettings.test(sqlOf(statement.body))
}

/** Returns the body for a new copy. It declares the inferred types, which PostgreSQL also keeps when it analyzes again. */
export function bodyOfCopy({ body, description }: Statement): Buffer {
  if (description === undefined) return body
  const typesStart = body.indexOf(0) + 1
  const types = Buffer.from(description.parameters)
  for (let at = 2; at < types.length && typesStart + at < body.length; at += 4)
    if (types.readUInt32BE(at) === 0) types.writeUInt32BE(body.readUInt32BE(typesStart + at), at)
  return Buffer.concat([body.subarray(0, typesStart), types])
}

/** Returns true if the statement's name does not describe the settings that it was parsed with, or is now used with. */
export const isUnderOtherSettings = (statement: Statement, settings: Settings): boolean =>
  statement.isPrivate || statement.settings !== digestOf(settings)

/**
 * Returns true if a copy means what the statement means.
 * @param settingsChanged true if the transaction may have changed a setting
 */
export function isCopyOf(
  statement: Statement,
  copy: StatementCopy | undefined,
  settings: Settings,
  settingsChanged: boolean,
): boolean {
  const { description } = statement
  if (copy === undefined || copy.isStale) return false
  if (description !== undefined && copy.description?.digest !== description.digest) return false
  if (!statement.dependsOnSettings) return true
  if (copy.owner === undefined) return !statement.isPrivate
  return copy.owner === statement && (settingsChanged || isUnderOtherSettings(statement, settings))
}
