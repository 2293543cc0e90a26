/**
 * Converts row changes to parameterized SQL. It is used for writesets that contain DDL, whose rows and statements run
 * in one SQL transaction, and for records that the apply worker cannot apply (RULES 8).
 *
 * Values are sent as text of unknown type, so the server parses them with the same input functions that its apply
 * worker uses.
 *
 * @module
 */
import { quoteIdentifier } from '../../../core/quote.ts'
import type { Relation, RelationColumn, RowChange, Value } from '../../../wire/pgoutput/messages.ts'
import { identifierTypes } from '../../catalog/object-identifiers.ts'

export interface SqlStatement {
  readonly text: string
  readonly values: readonly (string | null)[]
}

export const tableOf = ({ schema, name }: Pick<Relation, 'schema' | 'name'>): string =>
  `${quoteIdentifier(schema)}.${quoteIdentifier(name)}`

export const textOf = (value: Value): string | null =>
  value == null ? null : (Buffer.isBuffer(value) ? value : Buffer.from(value)).toString('utf8')

/** @param rows must be a single row if the table has no columns */
export const insertSql = (
  relation: Relation,
  rows: readonly (readonly Value[])[],
  generated: ReadonlySet<string> = new Set(),
): SqlStatement => {
  const given = relation.columns.map(({ name }) => !generated.has(name))
  const names = relation.columns.filter((_, i) => given[i]).map((column) => quoteIdentifier(column.name))
  if (names.length === 0) return { text: `INSERT INTO ${tableOf(relation)} DEFAULT VALUES`, values: [] }
  const tuples = rows.map((_, at) => `(${names.map((_name, i) => `$${at * names.length + i + 1}`).join(', ')})`)
  return {
    text: `INSERT INTO ${tableOf(relation)} (${names.join(', ')}) OVERRIDING SYSTEM VALUE VALUES ${tuples.join(', ')}`,
    values: rows.flatMap((row) => row.filter((_, i) => given[i]).map(textOf)),
  }
}

/** Built-in types have OIDs below this value (FirstNormalObjectId), and their operators are in pg_catalog. */
const builtinOids = 16_384

/**
 * Returns an expression for a column's text as its output function produces it, which is the form in the stream. A cast
 * differs for bool, char(n) and inet. `concat` uses the output function and returns '' for null. Its result would have the
 * column's collation, which can be nondeterministic or conflict with that of another column.
 */
export const outputOf = (name: string): string => `pg_catalog.concat(${quoteIdentifier(name)}) COLLATE pg_catalog."C"`

const outputIs = (name: string, placeholder: string): string =>
  `${outputOf(name)} OPERATOR(pg_catalog.=) ${placeholder}`

/** Avoids `IS NULL`, which is also true for a composite value whose fields are all null. */
const isNull = (name: string): string => `pg_catalog.num_nulls(${quoteIdentifier(name)}) OPERATOR(pg_catalog.=) 1`
export const isNotNull = (name: string): string =>
  `pg_catalog.num_nulls(${quoteIdentifier(name)}) OPERATOR(pg_catalog.=) 0`

/** Returns true if the column's type has a built-in equality operator. */
export const hasBuiltInEquality = (column: RelationColumn): boolean => column.typeOid < builtinOids

/**
 * Returns the key columns, or none if only the whole row identifies a row.
 * @param keyNames the primary key's columns, if the caller knows them. Otherwise the relation's key flags are used.
 */
export const keyColumns = (
  relation: Relation,
  keyNames: ReadonlySet<string> | undefined,
): readonly { readonly column: RelationColumn; readonly index: number }[] =>
  relation.columns
    .map((column, index) => ({ column, index }))
    .filter(({ column }) =>
      keyNames === undefined ? relation.identity !== 'f' && column.key : keyNames.has(column.name),
    )

/** Returns an expression for a NULL of the column's type. The type's OID may differ between nodes. */
export const typedNull = (relation: Relation, name: string): string =>
  `(NULL::${tableOf(relation)}).${quoteIdentifier(name)}`

/** Gives a parameter the column's type. */
const typed = (relation: Relation, name: string, placeholder: string): string =>
  `COALESCE(${placeholder}, ${typedNull(relation, name)})`

/** Compares by the built-in output functions, whose text the journal entries of releases before 0.4.0 have (ADR 87). */
const builtInTextIs = (relation: Relation, name: string, placeholder: string): string =>
  `allwrite.built_in_text(${quoteIdentifier(name)}) OPERATOR(pg_catalog.=) allwrite.built_in_text(${typed(relation, name, placeholder)})`

/** Selects only the table's own rows, or those of all its partitions. */
export type Scope = 'ONLY ' | ''

/** What the caller knows about the table and the row of a change. */
export interface RowLookup {
  /** The primary key's columns. By default, the relation's key flags are used. */
  readonly keyNames?: ReadonlySet<string> | undefined
  /** The stored generated columns, which are never assigned. */
  readonly generated?: ReadonlySet<string>
  /** The row's ctid, if it has been looked up (row-search.ts). */
  readonly at?: string | undefined
  /** Empty to include the partitions of a partitioned table. */
  readonly scope?: Scope
  /** True if the origin may have printed the row with other output functions than this node has. */
  readonly byBuiltInText?: boolean
  /** True if the row was printed under other settings, such as another time zone. */
  readonly hasOtherSettings?: boolean
}

/**
 * Builds the condition that finds the row. It compares the key columns for equality, or else picks one row whose
 * columns all have the same text. A table without a key may hold duplicates, and any of them will do. Operators are
 * qualified with pg_catalog, because any user could define a better-matching operator of the same name.
 */
const rowCondition = (
  relation: Relation,
  tuple: readonly Value[],
  firstParameter: number,
  { keyNames, generated, at, scope = 'ONLY ', byBuiltInText = false, hasOtherSettings = false }: RowLookup,
): SqlStatement => {
  if (at !== undefined) return { text: `ctid OPERATOR(pg_catalog.=) $${firstParameter}`, values: [at] }
  const values: (string | null)[] = []
  const placeholder = (value: Value): string => {
    values.push(textOf(value))
    return `$${firstParameter + values.length - 1}`
  }
  const textIs = (name: string, given: string): string =>
    outputIs(name, hasOtherSettings ? `pg_catalog.concat(${typed(relation, name, given)})` : given)
  const keys = keyColumns(relation, keyNames)
  if (keys.length > 0) {
    const conditions = keys.map(({ column, index }) => {
      const given = placeholder(tuple[index])
      if (!hasBuiltInEquality(column)) return textIs(column.name, given)
      // Compared with an object identifier, a parameter without a type would be parsed as a number.
      const value = identifierTypes.includes(column.typeOid) ? typed(relation, column.name, given) : given
      return `${quoteIdentifier(column.name)} OPERATOR(pg_catalog.=) ${value}`
    })
    return { text: conditions.join(' AND '), values }
  }
  const conditions = relation.columns.flatMap(({ name }, i) => {
    const value = tuple[i]
    // Unchanged TOAST values are not sent, and generated columns add no information. The other columns must suffice.
    if (value === undefined || generated?.has(name) === true) return []
    if (value === null) return [isNull(name)]
    return [
      isNotNull(name),
      byBuiltInText ? builtInTextIs(relation, name, placeholder(value)) : textIs(name, placeholder(value)),
    ]
  })
  const where = conditions.length === 0 ? 'true' : conditions.join(' AND ')
  const row = scope === '' ? ['(tableoid, ctid)', 'tableoid, ctid'] : ['ctid', 'ctid']
  return {
    text: `${row[0]} = (SELECT ${row[1]} FROM ${scope}${tableOf(relation)} WHERE ${where} LIMIT 1)`,
    values,
  }
}

/** The values of one column in several rows, in row order. */
export interface ColumnValues {
  readonly name: string
  readonly values: readonly (string | null)[]
}

/** Returns the origin's values of the stored generated columns in the given rows. */
export const computedValues = (
  relation: Relation,
  rows: readonly (readonly Value[])[],
  generated: ReadonlySet<string>,
): readonly ColumnValues[] =>
  relation.columns.flatMap(({ name }, i) =>
    // An unchanged TOAST value was not sent.
    generated.has(name) && rows.every((row) => row[i] !== undefined)
      ? [{ name, values: rows.map((row) => textOf(row[i])) }]
      : [],
  )

export const sameValue = (a: Value, b: Value): boolean =>
  a === b || (a != null && b != null && Buffer.compare(a, b) === 0)

/** Returns true if the message shows that an update leaves a column unchanged. */
const stays = (relation: Relation, change: Extract<RowChange, { kind: 'update' }>, i: number): boolean => {
  const isKey = relation.columns[i]?.key === true
  // Without an old tuple, the replica identity's columns are unchanged. An old key gives no information about other
  // columns.
  if (change.old === undefined) return isKey && relation.identity !== 'f'
  return (isKey || !change.oldIsKey) && sameValue(change.old[i], change.new[i])
}

/**
 * Returns the names of the columns that an update assigns. If it changes none, that is the last one that is not generated,
 * because replication slots show such an update too.
 */
export const assignedColumns = (
  relation: Relation,
  change: Extract<RowChange, { kind: 'update' }>,
  generated: ReadonlySet<string>,
): readonly string[] => {
  const stored = relation.columns.flatMap(({ name }, i) => (generated.has(name) ? [] : { name, i }))
  const changed = stored.filter(({ i }) => change.new[i] !== undefined && !stays(relation, change, i))
  return (changed.length > 0 ? changed : stored.slice(-1)).map(({ name }) => name)
}

/** Returns undefined for an update of a table that has no column to assign. */
export const rowChangeSql = (
  relation: Relation,
  change: RowChange,
  lookup: RowLookup = {},
): SqlStatement | undefined => {
  const { generated = new Set(), scope = 'ONLY ' } = lookup
  if (change.kind === 'insert') return insertSql(relation, [change.new], generated)
  if (change.kind === 'delete') {
    const condition = rowCondition(relation, change.old, 1, lookup)
    return { text: `DELETE FROM ${scope}${tableOf(relation)} WHERE ${condition.text}`, values: condition.values }
  }
  const values: (string | null)[] = []
  const assigned = new Set(assignedColumns(relation, change, generated))
  const assignments = relation.columns.flatMap(({ name }, i) => {
    if (!assigned.has(name)) return []
    const value = change.new[i]
    return `${quoteIdentifier(name)} = ${value === undefined ? quoteIdentifier(name) : `$${values.push(textOf(value))}`}`
  })
  if (assignments.length === 0) return undefined
  const condition = rowCondition(relation, change.old ?? change.new, values.length + 1, lookup)
  return {
    text: `UPDATE ${scope}${tableOf(relation)} SET ${assignments.join(', ')} WHERE ${condition.text}`,
    values: [...values, ...condition.values],
  }
}

export const truncateSql = (relations: readonly Relation[]): SqlStatement => ({
  text: `SELECT allwrite.truncate(${relations.map((_, index) => `$${index + 1}`).join(', ')})`,
  values: relations.map(tableOf),
})
