/**
 * Restores inserted rows during a replay. Generated IDs, random values and timestamps differ when an INSERT runs again,
 * so this module updates the rows to the values that the client has already received (ADR 29).
 *
 * It handles only a plain INSERT … RETURNING into a table without user triggers. Any other difference fails the replay.
 *
 * @module
 */
import { quoteString } from '../../../core/quote.ts'
import { backendType } from '../../../wire/pgwire/frames.ts'
import { comparableDescription, forEachColumn, framesOf, valuesOf } from '../connections/responses.ts'
import type { ServerConnection } from '../connections/server-connection.ts'

interface Column {
  readonly table: number
  readonly number: number
  readonly type: number
  readonly isBinary: boolean
}

/** One row's original and replayed values. A SQL NULL is null. */
interface Pair {
  readonly was: readonly (Buffer | null)[]
  readonly now: readonly (Buffer | null)[]
}

const type = {
  int8: 20,
  int2: 21,
  int4: 23,
  text: 25,
  oid: 26,
  varchar: 1043,
  timestamp: 1114,
  timestamptz: 1184,
  uuid: 2950,
}
/** The column types whose values are used to identify a row. */
const telling: ReadonlySet<number> = new Set([type.int8, type.int2, type.int4, type.text, type.varchar, type.uuid])

/** Matches an INSERT … RETURNING without ON CONFLICT that is the only statement in its SQL string. */
const plainInsert = /^\s*insert\s+into\b(?!.*\bon\s+conflict\b)(?!.*;\s*\S).*\breturning\b/is
/** A replay gives a new large object another OID. The original OID would refer to no object, so it is never restored. */
const createsLargeObject = /\blo_(?:creat|from_bytea|import)/i

/**
 * @param text the statement's SQL
 * @param was the response that the client received, without table OIDs
 * @param now the replayed response
 * @returns true if the rows now have their original values. Otherwise the transaction is unusable.
 * @throws ConnectionLost
 */
export async function restoreRows(server: ServerConnection, text: string, was: Buffer, now: Buffer): Promise<boolean> {
  const found = plainInsert.test(text) && !createsLargeObject.test(text) ? compare(was, now) : undefined
  const [first] = found?.columns ?? []
  if (found === undefined || first === undefined) return false
  const { error, rows } = await server.runInternal(tableQuery(first.table))
  const [name, names] = rows[0] ?? []
  if (error || typeof name !== 'string' || typeof names !== 'string') return false
  const nameOf = JSON.parse(names) as Readonly<Record<string, string>>
  for (const pair of found.pairs) {
    const sql = restoring(name, nameOf, found.columns, pair)
    if (sql === undefined) return false
    const answer = sql === '' ? undefined : await server.runInternal(sql)
    if (answer && (answer.error || answer.rows.length !== 1)) return false
  }
  return true
}

/** Maps each integer that a replayed INSERT has returned to the different one that the client has received. */
export function originalIntegers(was: Buffer, now: Buffer): Map<string, string> {
  const originals = new Map<string, string>()
  const { columns = [], pairs = [] } = compare(was, now) ?? {}
  for (const pair of pairs) {
    for (const [index, column] of columns.entries()) {
      const [before, after] = [pair.was[index], pair.now[index]].map(
        (value) => value && /^'(-?\d+)'$/.exec(literalOf(value, column) ?? '')?.[1],
      )
      if (before && after && before !== after) originals.set(after, before)
    }
  }
  return originals
}

/**
 * Builds a query for the names of the table and its updatable columns. It returns no row if a rule or user trigger
 * would see the update.
 */
const tableQuery = (
  table: number,
): string => `SELECT pg_catalog.format('%I.%I', n.nspname, c.relname) AS allwrite_table, (SELECT pg_catalog.json_object_agg(a.attnum, pg_catalog.quote_ident(a.attname))
    FROM pg_catalog.pg_attribute AS a WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated = '' AND a.attidentity <> 'a')
  FROM pg_catalog.pg_class AS c JOIN pg_catalog.pg_namespace AS n ON n.oid = c.relnamespace
 WHERE c.oid = ${table} AND c.relkind = 'r' AND NOT c.relhasrules
   AND NOT EXISTS (SELECT FROM pg_catalog.pg_trigger AS t WHERE t.tgrelid = c.oid AND NOT t.tgisinternal)`

/**
 * Returns the UPDATE that restores one row, an empty string if none is needed, or undefined if the row cannot be
 * restored.
 */
function restoring(
  table: string,
  nameOf: Readonly<Record<string, string>>,
  columns: readonly Column[],
  { was, now }: Pair,
): string | undefined {
  const changes: string[] = []
  const conditions: string[] = []
  for (const [index, column] of columns.entries()) {
    const [before, after] = [was[index] ?? null, now[index] ?? null]
    const differs = before === null || after === null ? before !== after : !before.equals(after)
    const name = nameOf[column.number]
    if (differs) {
      const value = before === null ? 'NULL' : literalOf(before, column)
      if (name === undefined || value === undefined || column.type === type.oid) return undefined
      changes.push(`${name} = ${value}`)
    }
    const value = after !== null && telling.has(column.type) ? literalOf(after, column) : undefined
    if (name !== undefined && value !== undefined) conditions.push(`${name} OPERATOR(pg_catalog.=) ${value}`)
  }
  if (changes.length === 0) return ''
  if (conditions.length === 0) return undefined
  return `UPDATE ${table} SET ${changes.join(', ')} WHERE ${conditions.join(' AND ')} RETURNING 1`
}

/** Returns a SQL expression for the value, or undefined if it cannot be converted reliably. */
function literalOf(value: Buffer, { type: kind, isBinary }: Column): string | undefined {
  if (!isBinary) {
    const text = value.toString('latin1')
    // Other characters would depend on the client's encoding.
    return /^[\x20-\x7e]*$/.test(text) ? quoteString(text) : undefined
  }
  if (kind === type.int8 && value.length === 8) return quoteString(String(value.readBigInt64BE()))
  if (kind === type.int4 && value.length === 4) return quoteString(String(value.readInt32BE()))
  if (kind === type.int2 && value.length === 2) return quoteString(String(value.readInt16BE()))
  if (kind === type.uuid && value.length === 16) return quoteString(value.toString('hex'))
  if ((kind === type.timestamp || kind === type.timestamptz) && value.length === 8) return timeOf(value, kind)
  return undefined
}

/** Converts microseconds since 2000 to an exact expression. PostgreSQL's intervals have microsecond precision. */
function timeOf(value: Buffer, kind: number): string {
  const micros = value.readBigInt64BE()
  const epoch = kind === type.timestamp ? `timestamp '2000-01-01'` : `timestamptz '2000-01-01 00:00:00+00'`
  return `(${epoch} + interval '${micros / 1_000_000n} seconds ${micros % 1_000_000n} microseconds')`
}

/**
 * Pairs the rows of two responses. Returns undefined if they differ in more than row values, or if the columns are not
 * from one table.
 */
function compare(
  was: Buffer,
  now: Buffer,
): { readonly columns: readonly Column[]; readonly pairs: readonly Pair[] } | undefined {
  const [before, after] = [messagesOf(was), messagesOf(now)]
  if (before.length !== after.length) return undefined
  let columns: readonly Column[] = []
  const pairs: Pair[] = []
  for (const [index, message] of after.entries()) {
    const old = before[index]
    if (old === undefined || old[0] !== message[0]) return undefined
    if (message[0] === backendType.description && columns.length > 0) return undefined
    if (message[0] === backendType.description) columns = columnsIn(message)
    if (message[0] === backendType.row)
      pairs.push({ was: valuesOf(old.subarray(bodyAt)), now: valuesOf(message.subarray(bodyAt)) })
    else if (!comparable(old).equals(comparable(message))) return undefined
  }
  const [first] = columns
  const isOfOne = first !== undefined && first.table > 0 && columns.every(({ table }) => table === first.table)
  return isOfOne ? { columns, pairs } : undefined
}

/** The offset of a message's body, after its type and length. */
const bodyAt = 5

const messagesOf = (answer: Buffer): Buffer[] => framesOf(answer).map(({ start, end }) => answer.subarray(start, end))

const comparable = (message: Buffer): Buffer =>
  message[0] === backendType.description ? comparableDescription(message) : message

function columnsIn(description: Buffer): Column[] {
  const columns: Column[] = []
  forEachColumn(description, 0, (at) =>
    columns.push({
      table: description.readUInt32BE(at),
      number: description.readUInt16BE(at + 4),
      type: description.readUInt32BE(at + 6),
      isBinary: description.readUInt16BE(at + 16) === 1,
    }),
  )
  return columns
}
