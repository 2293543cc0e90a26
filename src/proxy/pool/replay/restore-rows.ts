/**
 * Restores inserted rows during a replay. Generated IDs, random values and timestamps differ when an INSERT runs again,
 * so this module updates the rows to the values that the client has already received (ADR 29).
 *
 * It restores only values that a column's default or identity has generated, which the agent proves from the parse tree
 * and the catalog (node/features/generated-values). Any other value may have been computed from data that has changed
 * since, so a difference in it fails the replay.
 *
 * @module
 */
import { quoteLiteral, quoteString } from '../../../core/quote.ts'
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
  bytea: 17,
  int8: 20,
  int2: 21,
  int4: 23,
  text: 25,
  float8: 701,
  bpchar: 1042,
  varchar: 1043,
  timestamp: 1114,
  timestamptz: 1184,
  numeric: 1700,
  uuid: 2950,
}
/** The column types whose values are used to identify a row. */
const telling: ReadonlySet<number> = new Set(Object.values(type))

/** A column that an UPDATE can set. */
interface TableColumn {
  /** The quoted name. */
  readonly name: string
  /** True if the agent has proved that its default or identity generated the INSERT's values. */
  readonly isGenerated: boolean
}

/**
 * @param sql the only statement of the request, in the client's encoding
 * @param was the response that the client received, without table OIDs
 * @param now the replayed response
 * @returns true if the rows now have their original values. Otherwise the transaction is unusable.
 * @throws ConnectionLost
 */
export async function restoreRows(server: ServerConnection, sql: Buffer, was: Buffer, now: Buffer): Promise<boolean> {
  const found = compare(was, now)
  const [first] = found?.columns ?? []
  if (found === undefined || first === undefined) return false
  // An agent of release 0.4.0 lacks this function, so nothing is restored there.
  const proof = `SELECT * FROM allwrite.insert_columns(${first.table}, '${sql.toString('hex')}')`
  const { error, rows } = await server.runInternal(proof)
  const [table] = rows[0] ?? []
  if (error || typeof table !== 'string') return false
  const tableColumns = new Map(
    rows.map(([, number, name, isGenerated]) => [
      Number(number),
      { name: name ?? '', isGenerated: isGenerated === 't' },
    ]),
  )
  for (const pair of found.pairs) {
    const update = restoring(table, tableColumns, found.columns, pair)
    if (update === undefined) return false
    const answer = update === '' ? undefined : await server.runInternal(update)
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
 * Returns the UPDATE that restores one row, an empty string if none is needed, or undefined if the row cannot be
 * restored.
 */
function restoring(
  table: string,
  tableColumns: ReadonlyMap<number, TableColumn>,
  columns: readonly Column[],
  { was, now }: Pair,
): string | undefined {
  // RETURNING may list a column more than once.
  const changes = new Set<string>()
  const conditions: string[] = []
  let isIdentified = false
  for (const [index, column] of columns.entries()) {
    const [before, after] = [was[index] ?? null, now[index] ?? null]
    const differs = before === null || after === null ? before !== after : !before.equals(after)
    const found = tableColumns.get(column.number)
    if (differs) {
      const value = before === null ? 'NULL' : literalOf(before, column)
      if (found?.isGenerated !== true || value === undefined) return undefined
      changes.add(`${found.name} = ${value}`)
    }
    const value = after !== null && telling.has(column.type) ? literalOf(after, column) : undefined
    if (found === undefined || value === undefined) continue
    conditions.push(`${found.name} OPERATOR(pg_catalog.=) ${value}`)
    // Without a new value, the conditions could match only an older row, if row security hides the inserted one.
    isIdentified ||= differs
  }
  if (changes.size === 0) return ''
  if (!isIdentified) return undefined
  return `UPDATE ONLY ${table} SET ${[...changes].join(', ')} WHERE ${conditions.join(' AND ')} RETURNING 1`
}

/** Returns a SQL expression for the value, or undefined if it cannot be converted reliably. */
function literalOf(value: Buffer, { type: kind, isBinary }: Column): string | undefined {
  if (!isBinary) {
    const text = value.toString('latin1')
    // Other characters would depend on the client's encoding.
    return /^[\x20-\x7e]*$/.test(text) ? quoteLiteral(text) : undefined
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
