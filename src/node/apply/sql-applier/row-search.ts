/**
 * Locates rows that can be identified only by the text of their columns: rows of tables without a key, or with a key of
 * a user-defined type. Searching for them one by one would scan the table for each row, so this module finds many in
 * one scan.
 *
 * A ctid stays valid until its row is changed. No other transaction changes the row in the meantime, because all
 * commits on a node have one order, and the table lock blocks every operation that moves rows.
 *
 * @module
 */
import { setImmediate as nextTurn } from 'node:timers/promises'
import type { Relation, RowChange, Value } from '../../../wire/pgoutput/messages.ts'
import { hasBuiltInEquality, isNotNull, keyColumns, outputOf, tableOf, textOf, type SqlStatement } from './row-sql.ts'

/** Identifies a row by its text. Duplicate rows have the same text. */
export interface RowSearchKey {
  /** Identifies the table and columns. Rows of the same kind can be searched together. */
  readonly kind: string
  readonly table: string
  readonly columns: readonly string[]
  /** An array literal of the columns' values. */
  readonly key: string
}

/** Quotes an element of an array literal or row literal. */
export const quotedElement = (text: string): string =>
  `"${/["\\]/.test(text) ? text.replaceAll(/["\\]/g, String.raw`\$&`) : text}"`

const element = (value: Value): string => {
  const text = textOf(value)
  return text === null ? 'NULL' : quotedElement(text)
}

/** The columns that identify the rows of one table. */
interface RowIdentity {
  readonly kind: string
  readonly table: string
  readonly columns: readonly string[]
  /** The columns' positions in a tuple. */
  readonly columnIndexes: readonly number[]
}

const identityFrom = (relation: Relation, columnIndexes: readonly number[]): RowIdentity => {
  const table = tableOf(relation)
  const columns = columnIndexes.map((columnIndex) => relation.columns[columnIndex]?.name ?? '')
  return { kind: JSON.stringify([table, columns]), table, columns, columnIndexes }
}

/** Caches the last result per relation, because there may be many rows. */
const known = new WeakMap<
  Relation,
  {
    readonly keyNames: ReadonlySet<string> | undefined
    readonly generated: ReadonlySet<string>
    readonly rowIdentity: RowIdentity | undefined
  }
>()

/** Returns the identifying columns, or undefined if an index can find the rows. */
const rowIdentityOf = (
  relation: Relation,
  keyNames: ReadonlySet<string> | undefined,
  generated: ReadonlySet<string>,
): RowIdentity | undefined => {
  const last = known.get(relation)
  if (last !== undefined && last.keyNames === keyNames && last.generated === generated) return last.rowIdentity
  const keys = keyColumns(relation, keyNames)
  const all = relation.columns.flatMap(({ name }, index) => (generated.has(name) ? [] : [index]))
  const rowIdentity =
    keys.length > 0 && keys.every(({ column }) => hasBuiltInEquality(column))
      ? undefined
      : identityFrom(relation, keys.length > 0 ? keys.map(({ index }) => index) : all)
  known.set(relation, { keyNames, generated, rowIdentity })
  return rowIdentity
}

/**
 * Describes how to search for a change's row. Returns undefined if an index can find it or there is no row to find.
 * @param keyNames the primary key's columns, if the caller knows them
 * @param generated the generated columns
 */
export const buildRowSearchKey = (
  relation: Relation,
  change: RowChange,
  keyNames: ReadonlySet<string> | undefined,
  generated: ReadonlySet<string>,
): RowSearchKey | undefined => {
  if (change.kind === 'insert') return undefined
  const tuple = change.kind === 'delete' ? change.old : (change.old ?? change.new)
  const all = rowIdentityOf(relation, keyNames, generated)
  if (all === undefined) return undefined
  // Unchanged TOAST values are not sent, so the other columns must suffice.
  const there = all.columnIndexes.filter((columnIndex) => tuple[columnIndex] !== undefined)
  if (there.length === 0) return undefined
  const rowIdentity = there.length === all.columnIndexes.length ? all : identityFrom(relation, there)
  const { kind, table, columns } = rowIdentity
  return { kind, table, columns, key: `{${there.map((columnIndex) => element(tuple[columnIndex])).join(',')}}` }
}

/** Separates keys without another level of quoting. An array literal never has three quotes in a row. */
const keySeparator = '"""'

/**
 * Builds a query that returns the zero-based index in `sought` and the ctid of each row found. Each duplicate row is
 * returned only once. All rows must be of one kind. Sorting and joining by hash is several times faster than by text,
 * and OFFSET 0 keeps each row's text from being computed more than once. The join has one equality, so that no plan
 * pairs every duplicate with every other one.
 */
export const searchSql = (sought: readonly [RowSearchKey, ...RowSearchKey[]]): SqlStatement => {
  const [{ table, columns }] = sought
  const key = columns.map((name) => `CASE WHEN ${isNotNull(name)} THEN ${outputOf(name)} END`).join(', ')
  return {
    text: `WITH wanted AS MATERIALIZED (
  SELECT index, hash, key, pg_catalog.row_number() OVER (PARTITION BY hash, key ORDER BY index) AS nth
    FROM (SELECT index, pg_catalog.hash_array_extended(key, 0) AS hash, key
            FROM (SELECT w.ordinality AS index, w.key::pg_catalog.text[] AS key
                    FROM pg_catalog.string_to_table($1::pg_catalog.text, $2::pg_catalog.text) WITH ORDINALITY AS w (key, ordinality) OFFSET 0) AS w OFFSET 0) AS w),
there AS (
  SELECT at, hash, key, pg_catalog.row_number() OVER (PARTITION BY hash, key) AS nth
    FROM (SELECT at, pg_catalog.hash_array_extended(key, 0) AS hash, key
            FROM (SELECT ctid AS at, ARRAY[${key}] AS key FROM ONLY ${table} OFFSET 0) AS r OFFSET 0) AS r
   WHERE hash OPERATOR(pg_catalog.=) ANY (SELECT hash FROM wanted))
SELECT (wanted.index OPERATOR(pg_catalog.-) 1)::pg_catalog.int4 AS index, there.at::pg_catalog.text AS at
  FROM wanted JOIN there ON pg_catalog.array_eq(wanted.key, there.key)
   AND pg_catalog.int8xor(wanted.hash, wanted.nth) OPERATOR(pg_catalog.=) pg_catalog.int8xor(there.hash, there.nth)`,
    values: [sought.map(({ key: row }) => row).join(keySeparator), keySeparator],
  }
}

/** The initial and maximum number of rows per search. */
const firstWindow = 64
const windowMax = 16_384

/** The number of rows to collect before yielding to the event loop. */
const rowsPerTurn = 256

/** The factor by which the window grows after a search that found all rows. Each search scans the table. */
const windowGrowth = 8

export interface RowSearch<Change> {
  /** Returns the ctid of a change's row if the table's most recent scan found it. */
  known(change: Change, table: string): string | undefined
  /**
   * Returns the ctid of a change's row, or undefined if the row does not exist yet or its own statement should find it.
   * @param following the later changes in order, up to the next step that is not a row change
   * @param always search even for a single row, because the statement that changes it will not search for it
   */
  locate(
    change: Change,
    sought: RowSearchKey,
    following: Iterable<readonly [Change, RowSearchKey]>,
    always?: boolean,
  ): Promise<string | undefined>
}

/**
 * Creates a row search whose window adapts to the number of rows found before. Rows that the record itself produces,
 * such as a row that is changed twice, do not exist yet. Searching for all of them repeatedly would cost more than the
 * table scans.
 */
export const createRowSearch = <Change extends object>(
  query: (table: string, sql: SqlStatement) => Promise<readonly { readonly index: number; readonly at: string }[]>,
  /** If this returns true, a single row is not searched for here, and the statement that changes it finds it. */
  byItself: () => boolean = () => true,
): RowSearch<Change> => {
  /** Keyed by table. Each holds the results of a single scan, so that no row is assigned to two changes. */
  const found = new Map<string, Map<Change, string>>()
  let window = firstWindow
  const ctidOf = (change: Change, table: string): string | undefined => found.get(table)?.get(change)
  return {
    known: ctidOf,
    async locate(change, sought, following, always = false) {
      const columnIndex = ctidOf(change, sought.table)
      if (columnIndex !== undefined) return columnIndex
      const changes = [change]
      const rows: [RowSearchKey, ...RowSearchKey[]] = [sought]
      for (const [next, row] of following) {
        if (rows.length >= window) break
        if (row.kind !== sought.kind) continue
        changes.push(next)
        if (rows.push(row) % rowsPerTurn === 0) await nextTurn()
      }
      const columnIndexes = rows.length === 1 && !always && byItself() ? [] : await query(sought.table, searchSql(rows))
      const growth = columnIndexes.length === rows.length ? windowGrowth : 2
      window = Math.min(growth * Math.max(columnIndexes.length, 1), windowMax)
      const located = new Map<Change, string>()
      for (const { index, at } of columnIndexes) {
        const owner = changes[index]
        if (owner !== undefined) located.set(owner, at)
      }
      found.set(sought.table, located)
      return located.get(change)
    },
  }
}
