/**
 * Changes rows, and looks for them, as the owner of their table (catalog/sql/owners.sql): as the apply worker does it (run_as_owner = false).
 *
 * @module
 */
import type pg from 'pg'
import { assert } from '../../core/errors.ts'
import { quoteIdentifier, quoteLiteral } from '../../core/quote.ts'
import type { ColumnValues, SqlStatement } from './row-sql.ts'

export interface AsOwner {
  /** @param table its name, quoted */
  of(table: string): Promise<Owner>
  /** Nothing of it is left: before a schema change, and before COMMIT. */
  end(): Promise<void>
  /** The transaction was rolled back: there is nothing to undo. */
  forget(): void
}

/** Of one table. What it is asked for is on its way to the server when the call returns, behind all that was asked before. */
export interface Owner {
  /**
   * Runs a change of rows.
   * @param computed what generated columns are to hold then
   * @returns how many rows it met; 0 where that is not so
   */
  change(statement: SqlStatement, computed?: readonly ColumnValues[]): Promise<number>
  /** @returns the query's only value, a text */
  value(query: SqlStatement): Promise<string | null>
}

/** What `allwrite.open_to_owner` answers. */
interface Opened {
  readonly call: string
  readonly oid: string
  readonly undo: readonly string[]
}

/** How the names of the agent's own begin: its role is a superuser. */
const ownTables = '"allwrite".'

/** A statement with its values in it. Where it has some, names are quoted in it, and it has no other literals. */
const withValues = ({ text, values }: SqlStatement): string =>
  values.length === 0
    ? text
    : text.replaceAll(/"(?:[^"]|"")*"|\$(\d+)/g, (found, place?: string) => {
        if (place === undefined) return found
        const value = values[Number(place) - 1]
        assert(value !== undefined, 'a statement has a value for each of its places')
        return value === null ? 'NULL' : quoteLiteral(value)
      })

/** Counts the rows that a change meets, which come out as home has them. */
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
  /** By table; null: its owner is a superuser, as the agent is. */
  const tables = new Map<string, Opened | null>()
  /** OIDs of runners that are gone: the next ones take them again (catalog/sql/runners.sql). */
  const spare: string[] = []

  const forget = (): void => {
    for (const opened of tables.values()) if (opened !== null) spare.push(opened.oid)
    tables.clear()
  }

  const open = async (table: string): Promise<Opened | null> => {
    const known = tables.get(table)
    if (known !== undefined) return known
    if (table.startsWith(ownTables)) return null
    const { rows } = await client.query<{ opened: Opened | null }>(
      'SELECT allwrite.open_to_owner($1::pg_catalog.regclass, $2::pg_catalog.oid) AS opened',
      [table, spare.at(-1)],
    )
    const opened = rows[0]?.opened ?? null
    if (opened !== null) spare.pop()
    tables.set(table, opened)
    return opened
  }

  const valueOf = async (text: string, values: readonly unknown[]): Promise<string | null> => {
    const { rows } = await client.query<[string | null]>({ text, values: [...values], rowMode: 'array' })
    return rows[0]?.[0] ?? null
  }

  /** The agent's role may do all that they may. */
  const superuser: Owner = {
    async change({ text, values }, computed = []) {
      if (computed.length > 0) return Number(await valueOf(counting(text, computed), values))
      return (await client.query(text, [...values])).rowCount ?? 0
    },
    value: ({ text, values }) => valueOf(text, values),
  }

  /** The function is the owner's, and so is the code that runs in it, which may alter it: as SECURITY INVOKER it would have the agent's rights the next time. */
  const ownerBy = ({ call }: Opened): Owner => {
    const sql = `SELECT CASE WHEN prosecdef THEN ${call}($1) END FROM pg_catalog.pg_proc WHERE oid = '${call}(text)'::pg_catalog.regprocedure`
    return {
      change: async (statement, computed = []) =>
        Number(await valueOf(sql, [counting(withValues(statement), computed)])),
      value: (query) => valueOf(sql, [withValues(query)]),
    }
  }

  return {
    async of(table) {
      const opened = await open(table)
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
