/**
 * Applies bulk loads (ADR 73). The data of one load goes to a single COPY, which stays open from one step to the next.
 *
 * COPY FROM STDIN cannot run inside a function, and so cannot run as the table's owner (as-owner.ts). If it could call
 * code of an owner that is not a superuser, the rows are inserted by statements instead. So are the rows of a rewritten
 * table whose indexes read the role, because the origin has built those as the owner.
 *
 * @module
 */
import { PassThrough } from 'node:stream'
import type pg from 'pg'
import { quoteIdentifier, quoteLiteral } from '../../../core/quote.ts'
import type { Statement } from '../../../core/writeset.ts'
import type { Load } from '../../catalog/bulk-loads.ts'
import { parseCopyRows } from '../../catalog/copy-text.ts'
import { copyIn } from '../../util/copy-in.ts'
import { waitForDrain } from '../../util/drained.ts'
import { tableOf } from './row-sql.ts'
import type { Settings } from './steps.ts'

/** A speculative apply runs under REPEATABLE READ, while DDL can commit. */
const mayCopySql = `SELECT (r.rolsuper OR $2 AND NOT allwrite.may_run_code(c.oid, '{}',
         pg_catalog.current_setting('transaction_isolation') OPERATOR(pg_catalog.<>) 'read committed'))::pg_catalog.text AS allowed,
       CASE WHEN $3 AND r.rolsuper AND 'allwrite.writer' OPERATOR(pg_catalog.=) ANY (allwrite.observed_settings(c.oid))
            THEN r.rolname END AS writer
  FROM pg_catalog.pg_class c JOIN pg_catalog.pg_roles r ON r.oid OPERATOR(pg_catalog.=) c.relowner
 WHERE c.oid OPERATOR(pg_catalog.=) $1::pg_catalog.regclass`

const swapSettingsSql = `SELECT name, pg_catalog.current_setting(name) AS old, pg_catalog.set_config(name, value, true)
  FROM pg_catalog.json_each_text($1::pg_catalog.json) AS s (name, value)`

export interface OpenLoad {
  /** Applies whole lines of COPY text. The buffer must stay valid. */
  write(lines: Buffer): Promise<void>
  /** Resolves when all rows are stored. No other statement may be sent on the connection before. */
  end(): Promise<void>
  /** Gives up the load, so that the transaction can be rolled back. */
  abort(): Promise<void>
}

export interface LoadOptions {
  /** True if the transaction has truncated the table, and the origin's COPY had the option FREEZE. */
  readonly freeze: boolean
  /** Returns false if DDL may have committed since the transaction began, which its snapshot would not show. */
  readonly isCatalogCurrent: () => boolean
  /** Runs an INSERT as the table's owner. @param writer the owner's name, if the agent's role cannot take its place */
  readonly insert: (statement: Statement, writer?: string) => Promise<void>
}

const columnList = ({ columns }: Load): string =>
  columns.length === 0 ? '' : ` (${columns.map(quoteIdentifier).join(', ')})`

/** Sets the settings until the end of the transaction, and returns their previous values. */
const swapSettings = async (client: pg.Client, settings: Settings): Promise<Settings> => {
  const { rows } = await client.query<{ name: string; old: string }>(swapSettingsSql, [JSON.stringify(settings)])
  return Object.fromEntries(rows.map(({ name, old }) => [name, old]))
}

const openCopy = async (client: pg.Client, load: Load, freeze: boolean): Promise<OpenLoad> => {
  const previous = await swapSettings(client, load.settings)
  const data = new PassThrough()
  const sql = `COPY ${tableOf(load)}${columnList(load)} FROM STDIN (ENCODING 'UTF8', FREEZE ${freeze})`
  let failed = false
  const copied = copyIn(client, sql, data)
  const settled = copied.catch(() => {
    failed = true
    data.destroy()
  })
  // `copied` reports every failure.
  data.on('error', () => undefined)
  return {
    async write(lines) {
      if (!data.destroyed && !data.write(lines)) await waitForDrain(data)
      if (failed || data.destroyed) await copied
    },
    async end() {
      data.end()
      await copied
      await swapSettings(client, previous)
    },
    async abort() {
      data.destroy(new Error('the load was given up'))
      await settled
    },
  }
}

const insertSql = (load: Load, lines: Buffer): string => {
  const rows = [...parseCopyRows(lines, load.columns.length)]
  // VALUES cannot express a row without columns.
  if (load.columns.length === 0)
    return `INSERT INTO ${tableOf(load)} SELECT FROM pg_catalog.generate_series(1, ${rows.length})`
  const tuples = rows.map(
    (row) => `(${row.map((value) => (value ? quoteLiteral(value.toString()) : 'NULL')).join(', ')})`,
  )
  return `INSERT INTO ${tableOf(load)}${columnList(load)} OVERRIDING SYSTEM VALUE VALUES ${tuples.join(', ')}`
}

/** Starts a load in the open transaction. */
export const openLoad = async (client: pg.Client, load: Load, options: LoadOptions): Promise<OpenLoad> => {
  const table = tableOf(load)
  await client.query(`LOCK TABLE ONLY ${table} IN ROW EXCLUSIVE MODE`)
  const values = [table, options.isCatalogCurrent(), load.existing]
  const { rows } = await client.query<{ allowed: string; writer: string | null }>(mayCopySql, values)
  const writer = rows[0]?.writer ?? undefined
  if (rows[0]?.allowed === 'true' && writer === undefined) return openCopy(client, load, options.freeze)
  return {
    write: (lines) =>
      options.insert({ text: insertSql(load, lines), role: 'allwrite', settings: load.settings }, writer),
    end: () => Promise.resolve(),
    abort: () => Promise.resolve(),
  }
}
