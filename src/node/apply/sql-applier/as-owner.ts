/**
 * Changes and searches rows as the owner of their table (catalog/sql/apply/owners.sql), as the apply worker does with
 * run_as_owner = false.
 *
 * @module
 */
import type pg from 'pg'
import { assert } from '../../../core/errors.ts'
import { quoteIdentifier, quoteLiteral } from '../../../core/quote.ts'
import type { ColumnValues, SqlStatement } from './row-sql.ts'

export interface AsOwner {
  /**
   * @param table the quoted table name
   * @param writer the role that takes the owner's place if the table's indexes depend on the role
   */
  of(table: string, writer?: string): Promise<Owner>
  /** Removes the temporary catalog changes. Call it before DDL and before COMMIT. */
  end(): Promise<void>
  /** Discards the state after a rollback, which leaves nothing to undo. */
  forget(): void
}

/**
 * Runs statements as one table's owner. Each call queues its statement before it returns, so statements run in call
 * order.
 */
export interface Owner {
  /**
   * Runs a statement that changes rows.
   * @param computed the expected values of generated columns after the change
   * @returns the number of affected rows, or 0 if a generated value differs
   */
  change(statement: SqlStatement, computed?: readonly ColumnValues[]): Promise<number>
  /** @returns the query's single text value */
  value(query: SqlStatement): Promise<string | null>
}

/** The result of `allwrite.open_to_owner`. */
interface Opened {
  readonly call: string
  readonly oid: string
  readonly undo: readonly string[]
}

/** The name prefix of the agent's own tables, whose owner is a superuser. */
const ownTables = '"allwrite".'

/**
 * Inlines a statement's parameters. A statement with parameters must quote its identifiers and contain no other
 * literals.
 */
const withValues = ({ text, values }: SqlStatement): string =>
  values.length === 0
    ? text
    : text.replaceAll(/"(?:[^"]|"")*"|\$(\d+)/g, (found, parameter?: string) => {
        if (parameter === undefined) return found
        const value = values[Number(parameter) - 1]
        assert(value !== undefined, 'a statement has a value for each placeholder')
        return value === null ? 'NULL' : quoteLiteral(value)
      })

/**
 * Wraps a change in a query that counts the affected rows. The count is 0 if generated values differ from the origin's.
 */
const counting = (change: string, computed: readonly ColumnValues[]): string => {
  const texts = computed.map(({ name }, i) => `allwrite.exact_text(${quoteIdentifier(name)}) AS v${i}`)
  const same = computed.map(({ values }, i) => {
    const wanted = values.map((value) => quoteLiteral(value === null ? 'null' : `=${value}`))
    return `pg_catalog.array_eq(pg_catalog.array_agg(v${i}), ARRAY[${wanted.join(', ')}]::pg_catalog.text[])`
  })
  const count = same.length === 0 ? 'count(*)' : `count(*) * (${same.join(' AND ')})::pg_catalog.int4`
  return `WITH changed AS (${change} RETURNING ${['1', ...texts].join(', ')}) SELECT pg_catalog.${count} FROM changed`
}

export const createAsOwner = (client: pg.Client): AsOwner => {
  /** Keyed by table and writer. Null if that role needs no runner. */
  const tables = new Map<string, Opened | null>()
  /** The OIDs of removed runner functions, which later runners reuse (catalog/sql/apply/runners.sql). */
  const spare: string[] = []

  const forget = (): void => {
    for (const opened of tables.values()) if (opened !== null) spare.push(opened.oid)
    tables.clear()
  }

  const open = async (table: string, writer?: string): Promise<Opened | null> => {
    const key = writer === undefined ? table : `${table} ${writer}`
    const known = tables.get(key)
    if (known !== undefined) return known
    if (table.startsWith(ownTables)) return null
    const call = writer === undefined ? 'open_to_owner($1, $2)' : 'open_to_writer($1, $2, $3)'
    const values = [table, spare.at(-1), ...(writer === undefined ? [] : [writer])]
    const { rows } = await client.query<{ opened: Opened | null }>(`SELECT allwrite.${call} AS opened`, values)
    const opened = rows[0]?.opened ?? null
    if (opened !== null) spare.pop()
    tables.set(key, opened)
    return opened
  }

  const valueOf = async (text: string, values: readonly unknown[]): Promise<string | null> => {
    const { rows } = await client.query<[string | null]>({ text, values: [...values], rowMode: 'array' })
    return rows[0]?.[0] ?? null
  }

  /** Runs statements directly for a superuser owner, because the agent's role has the same privileges. */
  const superuser: Owner = {
    async change({ text, values }, computed = []) {
      if (computed.length > 0) return Number(await valueOf(counting(text, computed), values))
      return (await client.query(text, [...values])).rowCount ?? 0
    },
    value: ({ text, values }) => valueOf(text, values),
  }

  /**
   * The runner function belongs to the table owner, whose code can alter it. Each call therefore checks that it is
   * still SECURITY DEFINER: as SECURITY INVOKER it would run with the agent's privileges.
   */
  const ownerBy = ({ call }: Opened): Owner => {
    const sql = `SELECT CASE WHEN prosecdef THEN ${call}($1) END FROM pg_catalog.pg_proc WHERE oid = '${call}(text)'::pg_catalog.regprocedure`
    return {
      change: async (statement, computed = []) =>
        Number(await valueOf(sql, [counting(withValues(statement), computed)])),
      value: (query) => valueOf(sql, [withValues(query)]),
    }
  }

  return {
    async of(table, writer) {
      const opened = (writer === undefined ? null : await open(table, writer)) ?? (await open(table))
      return opened === null ? superuser : ownerBy(opened)
    },
    async end() {
      for (const opened of [...tables.values()].toReversed())
        for (const sql of opened?.undo ?? []) await client.query(sql)
      forget()
    },
    forget,
  }
}
