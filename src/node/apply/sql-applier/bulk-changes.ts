/**
 * Combines consecutive updates or deletes into one statement. The order of updates does not matter if the primary key is
 * the table's only unique index. Updated rows are sent as an array of the table's row type, so that each column's input
 * function parses its text.
 *
 * @module
 */
import { quoteIdentifier } from '../../../core/quote.ts'
import type { Relation, RowChange, Value } from '../../../wire/pgoutput/messages.ts'
import { hasBuiltInEquality, tableOf, textOf, typedNull, type SqlStatement } from './row-sql.ts'
import type { ChangeStep, Step } from './steps.ts'

/** The maximum number of rows per statement. The event loop runs between statements. With 32 key columns, the parameters still fit. */
export const rowsMax = 2_047

/**
 * The positions of the primary key's columns, or none if the key alone does not identify rows. Cached because a record
 * can have millions of rows.
 */
const keyColumnsByRelation = new WeakMap<Relation, readonly number[]>()

const keyColumnIndexes = (relation: Relation): readonly number[] => {
  let columnIndexes = keyColumnsByRelation.get(relation)
  if (columnIndexes === undefined) {
    const { columns, identity } = relation
    columnIndexes = columns.flatMap(({ key }, i) => (key ? i : []))
    if (identity !== 'd' || !columns.every((column) => !column.key || hasBuiltInEquality(column))) columnIndexes = []
    keyColumnsByRelation.set(relation, columnIndexes)
  }
  return columnIndexes
}

/**
 * Returns true if the change can be reordered among changes of the same table and kind.
 * @param hasOnlyKey whether the primary key is the table's only unique index
 */
export const isReorderable = (relation: Relation, change: RowChange, hasOnlyKey: boolean): boolean => {
  if (change.kind === 'insert') return true
  if (change.kind === 'update' && !hasOnlyKey) return false
  if (change.kind === 'update' && (change.old !== undefined || change.new.includes(undefined))) return false
  return keyColumnIndexes(relation).length > 0
}

/** Joins the key values with NUL, which no text value can contain. */
const keysOf = ({ change, relation }: ChangeStep): string => {
  const tuple = change.kind === 'delete' ? change.old : change.new
  let keys = ''
  for (const columnIndex of keyColumnIndexes(relation)) keys += `${textOf(tuple[columnIndex])}\0`
  return keys
}

/** Returns the step at `index` and the following steps that one statement can apply. Each row appears at most once. */
export const collectCombinableSteps = (
  steps: readonly Step[],
  index: number,
  hasOnlyKey: boolean,
): readonly ChangeStep[] => {
  const alike: ChangeStep[] = []
  const rows = new Set<string>()
  let first: ChangeStep | undefined
  for (let at = index; alike.length < rowsMax; at++) {
    const step = steps[at]
    if (step?.kind !== 'change' || !isReorderable(step.relation, step.change, hasOnlyKey)) break
    first ??= step
    if (step.relation !== first.relation || step.change.kind !== first.change.kind) break
    const row = keysOf(step)
    if (rows.has(row)) break
    rows.add(row)
    alike.push(step)
  }
  return alike
}

/**
 * Returns true if the stream has all of the table's local columns. Otherwise its rows would lack some, such as virtual
 * columns.
 */
export const hasAllColumns = (relation: Relation, columns: readonly string[]): boolean =>
  relation.columns.length === columns.length && relation.columns.every(({ name }, i) => name === columns[i])

/**
 * Formats a value for a row literal that is itself an array element. Simple values need no quoting, and others are
 * quoted for both levels.
 */
const valueLiteral = (value: Value): string => {
  const text = textOf(value)
  if (text === null) return ''
  if (text !== '' && !/[^\w .:+-]/.test(text)) return text
  return `\\"${text.replaceAll(/["\\]/g, String.raw`\\\$&`)}\\"`
}

/** One element of an array of the table's row type. */
export const rowLiteral = (tuple: readonly Value[]): string => {
  let row = ''
  for (const value of tuple) row += row === '' ? `"(${valueLiteral(value)}` : `,${valueLiteral(value)}`
  return `${row})"`
}

/**
 * Lists the rows' keys as table `n`. A delete has no values for the other columns, whose domains may reject NULL. The first
 * row matches nothing, and gives the parameters their types.
 */
const keysSql = (relation: Relation, rows: readonly (readonly Value[])[]): SqlStatement => {
  const columnIndexes = keyColumnIndexes(relation)
  const names = columnIndexes.map((columnIndex) => relation.columns[columnIndex]?.name ?? '')
  const typed = names.map((name) => typedNull(relation, name))
  const tuples = [
    typed,
    ...rows.map((_, at) => columnIndexes.map((_column, i) => `$${at * columnIndexes.length + i + 1}`)),
  ]
  return {
    text: `(VALUES ${tuples.map((tuple) => `(${tuple.join(', ')})`).join(', ')}) AS n (${names.map(quoteIdentifier).join(', ')})`,
    values: rows.flatMap((row) => columnIndexes.map((columnIndex) => textOf(row[columnIndex]))),
  }
}

/**
 * Joins a key column of table `o` with a column of list `n`. If the statistics show only one row, the equality alone does
 * not count as selective, and the planner offers no bitmap scan (`joinByIndex`).
 */
export const keyMatchSql = (column: string, given: string): string =>
  `o.${column} OPERATOR(pg_catalog.=) n.${given} AND o.${column} OPERATOR(pg_catalog.>=) n.${given}`

/** @param alike changes of the same table and kind */
export const bulkChangesSql = (alike: readonly ChangeStep[]): SqlStatement | undefined => {
  const [first] = alike
  if (first === undefined) return undefined
  const { relation, change } = first
  const table = tableOf(relation)
  const names = relation.columns.map(({ name }) => quoteIdentifier(name))
  const same = names
    .filter((_, i) => relation.columns[i]?.key === true)
    .map((name) => keyMatchSql(name, name))
    .join(' AND ')
  const rows = alike.map((step) => (step.change.kind === 'delete' ? step.change.old : step.change.new))
  if (change.kind === 'delete') {
    const keys = keysSql(relation, rows)
    return { text: `DELETE FROM ONLY ${table} AS o USING ${keys.text} WHERE ${same}`, values: keys.values }
  }
  const given = `pg_catalog.unnest($1::${table}[]) AS n`
  const values = [`{${rows.map(rowLiteral).join(',')}}`]
  const others = names.filter((_, i) => relation.columns[i]?.key !== true)
  const assigned = others.length > 0 ? others : names.slice(-1)
  const assignments = assigned.map((name) => `${name} = n.${name}`).join(', ')
  return { text: `UPDATE ONLY ${table} AS o SET ${assignments} FROM ${given} WHERE ${same}`, values }
}
