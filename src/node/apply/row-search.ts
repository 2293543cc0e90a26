/**
 * Where the rows are that can only be told by the text of their columns: those of tables without a key, and of keys whose types are the
 * user's. Looking for them one by one reads the table once for each; here many are looked for in one reading.
 *
 * A place that was found holds until its row is changed: rows of other transactions are not changed meanwhile, since all commits of a node
 * have one order, and nothing moves a row that its table's lock does not keep from it.
 *
 * @module
 */
import { setImmediate as nextTurn } from 'node:timers/promises'
import type { Relation, RowChange, Value } from '../../wire/pgoutput/messages.ts'
import { hasOwnEquality, isNotNull, keyColumns, outputOf, tableOf, textOf, type SqlStatement } from './row-sql.ts'

/** A row by its text, which equal rows share. */
export interface SoughtRow {
  /** Its table and columns: rows of one kind can be looked for together. */
  readonly kind: string
  readonly table: string
  readonly columns: readonly string[]
  /** An array literal of the columns' values. */
  readonly key: string
}

/** An element of an array literal, or of a row's. */
export const quotedElement = (text: string): string =>
  `"${/["\\]/.test(text) ? text.replaceAll(/["\\]/g, String.raw`\$&`) : text}"`

const element = (value: Value): string => {
  const text = textOf(value)
  return text === null ? 'NULL' : quotedElement(text)
}

/** The columns that tell rows of one table. */
interface Telling {
  readonly kind: string
  readonly table: string
  readonly columns: readonly string[]
  /** Where they stand in a tuple. */
  readonly places: readonly number[]
}

const tellingBy = (relation: Relation, places: readonly number[]): Telling => {
  const table = tableOf(relation)
  const columns = places.map((place) => relation.columns[place]?.name ?? '')
  return { kind: JSON.stringify([table, columns]), table, columns, places }
}

/** Of the relations that rows were looked for of last: there may be many rows. */
const known = new WeakMap<
  Relation,
  {
    readonly keyNames: ReadonlySet<string> | undefined
    readonly generated: ReadonlySet<string>
    readonly telling: Telling | undefined
  }
>()

/** undefined: an index finds them. */
const tellingOf = (
  relation: Relation,
  keyNames: ReadonlySet<string> | undefined,
  generated: ReadonlySet<string>,
): Telling | undefined => {
  const last = known.get(relation)
  if (last !== undefined && last.keyNames === keyNames && last.generated === generated) return last.telling
  const keys = keyColumns(relation, keyNames)
  const all = relation.columns.flatMap(({ name }, index) => (generated.has(name) ? [] : [index]))
  const telling =
    keys.length > 0 && keys.every(({ column }) => hasOwnEquality(column))
      ? undefined
      : tellingBy(relation, keys.length > 0 ? keys.map(({ index }) => index) : all)
  known.set(relation, { keyNames, generated, telling })
  return telling
}

/**
 * How a change's row is to be looked for; undefined where an index finds it, or there is none to find.
 * @param keyNames columns of the primary key where the caller knows it
 * @param generated columns that are computed from the others
 */
export const soughtRow = (
  relation: Relation,
  change: RowChange,
  keyNames: ReadonlySet<string> | undefined,
  generated: ReadonlySet<string>,
): SoughtRow | undefined => {
  if (change.kind === 'insert') return undefined
  const tuple = change.kind === 'delete' ? change.old : (change.old ?? change.new)
  const all = tellingOf(relation, keyNames, generated)
  if (all === undefined) return undefined
  // An unchanged TOAST value was not sent: the others have to do.
  const there = all.places.filter((place) => tuple[place] !== undefined)
  if (there.length === 0) return undefined
  const telling = there.length === all.places.length ? all : tellingBy(relation, there)
  const { kind, table, columns } = telling
  return { kind, table, columns, key: `{${there.map((place) => element(tuple[place])).join(',')}}` }
}

/** Between keys, which are not quoted once more so: in an array literal no more than two quotes stand together. */
const keySeparator = '"""'

/**
 * Answers (index in `sought`, from 0; ctid) of those that are there. Of equal rows each is given once. All are of one kind. Texts are sorted and joined by
 * their hashes, which is several times quicker; OFFSET 0 keeps each row's from being computed more than once.
 */
export const searchSql = (sought: readonly [SoughtRow, ...SoughtRow[]]): SqlStatement => {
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
  FROM wanted JOIN there ON wanted.hash OPERATOR(pg_catalog.=) there.hash AND wanted.nth OPERATOR(pg_catalog.=) there.nth
   AND wanted.key OPERATOR(pg_catalog.=) there.key`,
    values: [sought.map(({ key: row }) => row).join(keySeparator), keySeparator],
  }
}

/** How many rows are looked for at first, and at most. */
const firstWindow = 64
const windowMax = 16_384

/** Rows that are put together before others have their turn in this process. */
const rowsPerTurn = 256

/** After a search that found all, how many times more are looked for: each reads the table. */
const windowGrowth = 8

export interface RowSearch<Change> {
  /** The place of a change's row, where one reading with that of the row that was located last has found it. */
  known(change: Change, table: string): string | undefined
  /**
   * The place of a change's row; undefined: it is not there yet, or is to be looked for by itself.
   * @param following changes behind it, in order, up to where something else than rows changes
   * @param always also where it is the only one: the statement that changes it does not look for it
   */
  locate(
    change: Change,
    sought: SoughtRow,
    following: Iterable<readonly [Change, SoughtRow]>,
    always?: boolean,
  ): Promise<string | undefined>
}

/**
 * How many are looked for at once follows from how many were found before: rows that the record itself makes on the way (one that is
 * changed twice) are not there yet, and asking for all of them again and again would cost more than reading the table.
 */
export const createRowSearch = <Change extends object>(
  query: (table: string, sql: SqlStatement) => Promise<readonly { readonly index: number; readonly at: string }[]>,
  /** A row that is the only one to be looked for is found by the statement that changes it, unless this says no. */
  byItself: () => boolean = () => true,
): RowSearch<Change> => {
  /** By table: from one reading, so that no row is given away twice. */
  const found = new Map<string, Map<Change, string>>()
  let window = firstWindow
  const placeOf = (change: Change, table: string): string | undefined => found.get(table)?.get(change)
  return {
    known: placeOf,
    async locate(change, sought, following, always = false) {
      const place = placeOf(change, sought.table)
      if (place !== undefined) return place
      const changes = [change]
      const rows: [SoughtRow, ...SoughtRow[]] = [sought]
      for (const [next, row] of following) {
        if (rows.length >= window) break
        if (row.kind !== sought.kind) continue
        changes.push(next)
        if (rows.push(row) % rowsPerTurn === 0) await nextTurn()
      }
      const places = rows.length === 1 && !always && byItself() ? [] : await query(sought.table, searchSql(rows))
      const growth = places.length === rows.length ? windowGrowth : 2
      window = Math.min(growth * Math.max(places.length, 1), windowMax)
      const located = new Map<Change, string>()
      for (const { index, at } of places) {
        const owner = changes[index]
        if (owner !== undefined) located.set(owner, at)
      }
      found.set(sought.table, located)
      return located.get(change)
    },
  }
}
