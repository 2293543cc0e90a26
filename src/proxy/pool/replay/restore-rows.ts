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
import { comparableDescription, forEachColumn, framesOf, valuesOf } from '../messages/responses.ts'
import type { ServerConnection } from '../connections/server-connection.ts'
import type { RestoredSequences } from '../state/sequence-values.ts'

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
const identifyingTypes: ReadonlySet<number> = new Set(Object.values(type))

/** What the agent has proved about a column of the table. */
interface TableColumn {
  /** The quoted name. */
  readonly name: string
  /** True if its default or identity has generated the INSERT's values, and nothing else depends on them. */
  readonly isRestorable: boolean
  /** The OID of the sequence from which its default has allocated values. */
  readonly sequence: string | undefined
  /** True if the column has the sequence's values unchanged. */
  readonly isNextval: boolean
  readonly readsClock: boolean
}

export interface Restored {
  readonly sequences: RestoredSequences
  /** True if a restored value came from the clock. */
  readonly hasClock: boolean
}

/**
 * @param hexSql the only statement of the request, in hexadecimal
 * @param was the response that the client received, without table OIDs
 * @param now the replayed response
 * @returns undefined unless the rows now have their original values. The transaction is then unusable.
 * @throws ConnectionLost
 */
export async function restoreRows(
  server: ServerConnection,
  hexSql: string,
  was: Buffer,
  now: Buffer,
): Promise<Restored | undefined> {
  const { columns = [], pairs = [] } = compare(was, now) ?? {}
  if (columns[0] === undefined) return undefined
  const { error, rows } = await server.runInternal(
    `SELECT * FROM allwrite.insert_columns(${columns[0].table}, '${hexSql}')`,
  )
  const [table] = rows[0] ?? []
  if (error || typeof table !== 'string') return undefined
  const tableColumns = new Map(rows.map((row) => [Number(row[1]), tableColumnOf(row)]))
  const hasClock = columns.some(
    ({ number }, index) => tableColumns.get(number)?.readsClock && pairs.some((pair) => differs(pair, index)),
  )
  // A column that the client has not received would keep the time of the replay.
  const isReturned = (number: number): boolean => columns.some((column) => column.number === number)
  if (hasClock && [...tableColumns].some(([number, { readsClock }]) => readsClock && !isReturned(number)))
    return undefined
  for (const pair of pairs) {
    const update = restoring(table, tableColumns, columns, pair)
    if (update === undefined) return undefined
    const answer = update === '' ? undefined : await server.runInternal(update)
    if (answer && (answer.error || answer.rows.length !== 1)) return undefined
  }
  return { sequences: restoredSequences(tableColumns, columns, pairs), hasClock }
}

const tableColumnOf = ([, , name, isRestorable, sequence, isNextval, readsClock]: readonly (
  | string
  | null
)[]): TableColumn => ({
  name: name ?? '',
  isRestorable: isRestorable === 't',
  sequence: sequence ?? undefined,
  isNextval: isNextval === 't',
  readsClock: readsClock === 't',
})

function differs({ was, now }: Pair, index: number): boolean {
  const [before, after] = [was[index] ?? null, now[index] ?? null]
  return before === null || after === null ? before !== after : !before.equals(after)
}

function restoredSequences(
  tableColumns: ReadonlyMap<number, TableColumn>,
  columns: readonly Column[],
  pairs: readonly Pair[],
): RestoredSequences {
  const sequences = new Map<string, Map<string, string> | undefined>()
  for (const { sequence } of tableColumns.values()) if (sequence !== undefined) sequences.set(sequence, new Map())
  for (const [index, column] of columns.entries()) {
    const { sequence, isNextval } = tableColumns.get(column.number) ?? {}
    if (sequence === undefined) continue
    for (const pair of pairs.filter((one) => differs(one, index))) {
      const [before, after] = [pair.was[index], pair.now[index]].map(
        (value) => value && /^'(-?\d+)'$/.exec(literalOf(value, column) ?? '')?.[1],
      )
      if (isNextval && before && after) sequences.get(sequence)?.set(after, before)
      else sequences.set(sequence, undefined)
    }
  }
  return sequences
}

/**
 * Returns the UPDATE that restores one row, an empty string if none is needed, or undefined if the row cannot be
 * restored.
 */
function restoring(
  table: string,
  tableColumns: ReadonlyMap<number, TableColumn>,
  columns: readonly Column[],
  pair: Pair,
): string | undefined {
  // RETURNING may list a column more than once.
  const changes = new Set<string>()
  const conditions: string[] = []
  let isIdentified = false
  for (const [index, column] of columns.entries()) {
    const [before, after] = [pair.was[index] ?? null, pair.now[index] ?? null]
    const found = tableColumns.get(column.number)
    if (differs(pair, index)) {
      const value = before === null ? 'NULL' : literalOf(before, column)
      if (found?.isRestorable !== true || value === undefined) return undefined
      changes.add(`${found.name} = ${value}`)
    }
    const value = after !== null && identifyingTypes.has(column.type) ? literalOf(after, column) : undefined
    if (found === undefined || value === undefined) continue
    conditions.push(`${found.name} OPERATOR(pg_catalog.=) ${value}`)
    // Without a new value, the conditions could match only an older row, if row security hides the inserted one.
    isIdentified ||= differs(pair, index)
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
