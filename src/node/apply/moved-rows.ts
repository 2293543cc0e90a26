/**
 * Applies rows that move between partitions. Logical decoding reports such an update as a delete and an insert. If the
 * apply worker applied it that way, a local transaction waiting for the row would find it deleted and change nothing.
 * The SQL applier updates the partitioned table instead, so PostgreSQL gives the waiter a serialization failure
 * (40001).
 *
 * A delete of one row followed by an insert of another is treated the same way. That is harmless, because a retry is
 * always correct.
 *
 * @module
 */
import type { DatabaseId } from '../../core/ids.ts'
import { quoteIdentifier } from '../../core/quote.ts'
import type { WrittenTables } from '../../core/writeset.ts'
import type { Relation, Value } from '../../wire/pgoutput/messages.ts'
import { nameHash } from '../capture/key-plan.ts'
import { isPartition, type RelationCatalog } from '../catalog/relations.ts'
import { keyMatchSql, rowLiteral } from './sql-applier/bulk-changes.ts'
import { quotedElement } from './sql-applier/row-search.ts'
import { keyColumns, sameValue, tableOf, type SqlStatement } from './sql-applier/row-sql.ts'
import type { ChangeStep, InsertStep } from './sql-applier/steps.ts'
import { hashText, hasAnyKeyHash, mayTruncateAny, packedHash } from './table-set.ts'

/**
 * Returns a predicate for records whose changes to partitions must be applied to their partitioned table: those that move
 * rows, and those that may truncate it (`allwrite.truncate`).
 */
export const createRootChangeDetector = (
  catalog: RelationCatalog,
  database: DatabaseId,
): ((record: WrittenTables) => boolean) => {
  /** Built on first use, because the catalog may be reloaded many times before a record arrives. */
  let moves: ReadonlySet<string> | undefined
  let tables: ReadonlySet<string> | undefined
  const read = (kind: 'moves' | 'table'): ReadonlySet<string> =>
    new Set(
      catalog.relations.filter(isPartition).map(({ root }) => hashText(packedHash(nameHash(database, kind, root)))),
    )
  return ({ keys }) =>
    hasAnyKeyHash(keys, (moves ??= read('moves'))) || mayTruncateAny(keys, (tables ??= read('table')))
}

/** The topmost partitioned table. */
export interface Root {
  /** The quoted table name. */
  readonly table: string
  /** The column names, in the order of the table's row type. */
  readonly columns: readonly string[]
  /** Names of stored generated columns. */
  readonly generated: ReadonlySet<string>
}

/** A delete and the insert that follows it. */
export interface Move {
  readonly from: ChangeStep
  readonly to: InsertStep
  /** The row's ctid, if it has been looked up. */
  readonly at: string | undefined
}

/** A row in the root's column order. Columns that are not in the stream are undefined. */
type RootRow = readonly Value[]

/**
 * Returns a function that reorders a partition's row into the root's column order. The mapping is cached, because many
 * rows use the same two relations.
 */
const createReader = (columns: readonly string[]): ((relation: Relation, row: readonly Value[]) => RootRow) => {
  const columnIndexes = new Map<Relation, readonly number[]>()
  return (relation, row) => {
    let known = columnIndexes.get(relation)
    if (known === undefined) {
      const names = relation.columns.map(({ name }) => name)
      columnIndexes.set(relation, (known = columns.map((name) => names.indexOf(name))))
    }
    return known.map((columnIndex) => row[columnIndex])
  }
}

/**
 * Describes how to find the old rows: a second array parallel to the new rows, its column names in `n`, and the join
 * condition.
 */
interface Finding {
  readonly type: string
  readonly names: string
  readonly condition: string
  readonly elements: readonly string[]
}

const byPlace = (moves: readonly Move[]): Finding => ({
  type: 'pg_catalog.tid',
  names: 'place',
  condition: 'o.ctid OPERATOR(pg_catalog.=) n.place',
  elements: moves.map(({ at }) => quotedElement(at ?? '')),
})

const byKey = (
  { table, columns }: Root,
  { relation }: ChangeStep,
  keys: ReadonlySet<string> | undefined,
  before: readonly RootRow[],
  after: readonly RootRow[],
): Finding => {
  const isKey = new Set(keyColumns(relation, keys).map(({ column }) => column.name))
  const same = columns.flatMap((name, i) => (isKey.has(name) ? [keyMatchSql(quoteIdentifier(name), `b${i}`)] : []))
  return {
    type: table,
    names: columns.map((_, i) => `b${i}`).join(', '),
    condition: same.join(' AND '),
    // Columns that the delete omits take their new value, because their type may not allow null.
    elements: before.map((row, n) => rowLiteral(row.map((value, i) => (value === undefined ? after[n]?.[i] : value)))),
  }
}

/**
 * Builds the UPDATE that moves the rows to their new partitions. The rows are sent as an array of the root's row type,
 * so that each column's input function parses its text.
 * @param moves moves out of one partition. Either all or none have a ctid.
 * @param keys as for `keyColumns`
 */
export const movesSql = (
  root: Root,
  moves: readonly [Move, ...Move[]],
  keys: ReadonlySet<string> | undefined,
): SqlStatement => {
  const { table, columns, generated } = root
  const read = createReader(columns)
  const [{ from, at }] = moves
  const after = moves.map(({ to }) => read(to.relation, to.rows[0] ?? []))
  // The old values, as far as the deletes contain them.
  const before = moves.map(({ from: { relation, change } }) =>
    read(
      relation,
      relation.columns.map(({ key }, i) => (key || !change.oldIsKey ? change.old?.[i] : undefined)),
    ),
  )
  const stays = (i: number): boolean =>
    before.every((row, n) => row[i] !== undefined && sameValue(row[i], after[n]?.[i]))
  const assigned = columns.flatMap((name, i) =>
    generated.has(name) || after[0]?.[i] === undefined || stays(i) ? [] : [`${quoteIdentifier(name)} = n.a${i}`],
  )
  const { type, names, condition, elements } =
    at === undefined ? byKey(root, from, keys, before, after) : byPlace(moves)
  return {
    text: `UPDATE ${table} AS o SET ${assigned.join(', ')}
  FROM ROWS FROM (pg_catalog.unnest($1::${table}[]), pg_catalog.unnest($2::${type}[])) AS n (${columns.map((_, i) => `a${i}`).join(', ')}, ${names})
 WHERE o.tableoid OPERATOR(pg_catalog.=) $3::pg_catalog.regclass AND ${condition}`,
    values: [`{${after.map(rowLiteral).join(',')}}`, `{${elements.join(',')}}`, tableOf(from.relation)],
  }
}
