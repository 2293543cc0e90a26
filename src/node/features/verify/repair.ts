/**
 * Repairs a table on a quarantined node: deletes the rows that only this node has, and inserts those that it lacks.
 *
 * The rows were compared at an earlier position, and later commits may have changed them. The repair therefore deletes a row
 * only if it still has its hash, and otherwise changes nothing. The node returns to service only after another comparison.
 *
 * The transaction runs on the SQL applier's connection. It is not captured, fires no trigger, and runs the table's code as
 * the table's owner (ADR 47). The inserted rows exist on other nodes, so they are not checked again.
 *
 * @module
 */
import { mkdirSync, readdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { AllwriteError } from '../../../core/errors.ts'
import { quoteIdentifier, quoteLiteral } from '../../../core/quote.ts'
import { fsyncDirectory, replaceFile } from '../../../wire/durable-file.ts'
import { createCheckBypass, queryOf, type Query, type SqlApplier } from '../../feature-api.ts'
import type { Row, RowDifference, Target } from './messages.ts'
import { rowTextSettings } from './scan/snapshot.ts'
import { hashOf, type Table } from './scan/source.ts'

/** The number of files with differing rows that a node keeps. */
const filesMax = 100

const repairSettings = {
  ...rowTextSettings,
  // A remote table lock can block the repair, and is released only after the commit order continues.
  lock_timeout: '1s',
  statement_timeout: '1min',
  // RESET ALL ends the applier's setting, which rejects the writes of the table's code (catalog/sql/capture/hidden-writes.sql).
  'allwrite.applying': 'on',
}

/** Writes the differing rows to a file that only the cluster's user can read, and returns its path. */
export const keepRows = async (
  nodeDir: string,
  about: { readonly time: string; readonly database: string; readonly position: number } & Target,
  { columns, extra, missing, isComplete }: RowDifference,
): Promise<string> => {
  const dir = join(nodeDir, 'differences')
  mkdirSync(dir, { recursive: true, mode: 0o700 })
  for (const old of readdirSync(dir)
    .toSorted()
    .slice(0, 1 - filesMax))
    rmSync(join(dir, old), { force: true })
  const describe = ({ key, values }: Pick<Row, 'key' | 'values'>, copies: number): object => ({ key, copies, values })
  const content = {
    ...about,
    isComplete,
    columns,
    extra: extra.map((row) => describe(row, row.ctids.length)),
    missing: missing.map((row) => describe(row, row.copies)),
  }
  const path = join(dir, `${about.time.replaceAll(/[-:]|\.\d+/g, '')}-${about.position}.json`)
  await replaceFile(path, `${JSON.stringify(content, undefined, 2)}\n`)
  await fsyncDirectory(nodeDir)
  return path
}

/** SQL cannot change the rows of a materialized view, and large objects have state in other tables. */
export const isRepairable = (name: string, table: Table, { columns, isComplete }: RowDifference): boolean =>
  isComplete &&
  table.kind === 'r' &&
  !name.startsWith('pg_catalog.') &&
  JSON.stringify(table.columns) === JSON.stringify(columns)

/** The settings and the role with which the missing rows were written are unknown, so their index entries could be wrong. */
export const needsWriterContext = async (query: Query, name: string, { missing }: RowDifference): Promise<boolean> =>
  missing.length > 0 && (await query('SELECT FROM allwrite.context_indexes($1::regclass)', [name])).length > 0

const deleteSql = (name: string, { columns, extra }: RowDifference): string => {
  const rows = extra.flatMap(({ hash, ctids }) =>
    ctids.map((ctid) => ({ ctid: quoteLiteral(ctid), hash: BigInt(hash) })),
  )
  return `DELETE FROM ONLY ${name} t WHERE t.ctid = ANY (ARRAY[${rows.map(({ ctid }) => ctid).join(', ')}]::tid[])
    AND (t.ctid, ${hashOf(columns)}) IN (VALUES ${rows.map(({ ctid, hash }) => `(${ctid}::tid, '${hash}'::int8)`).join(', ')})`
}

const insertSql = (name: string, { columns, missing }: RowDifference): string => {
  const literal = (value: string | null): string => (value === null ? 'NULL' : quoteLiteral(value))
  const rows = missing.flatMap(({ values, copies }) =>
    Array<string>(copies).fill(`(${values?.map(literal).join(', ')})`),
  )
  return `INSERT INTO ${name} (${columns.map(quoteIdentifier).join(', ')}) OVERRIDING SYSTEM VALUE VALUES ${rows.join(', ')}`
}

const useRepairSettings = (query: Query): Promise<unknown> =>
  query('SELECT pg_catalog.set_config(key, value, true) FROM pg_catalog.json_each_text($1)', [
    JSON.stringify(repairSettings),
  ])

/**
 * Replaces the differing rows. Call it while the commit order is paused.
 * @throws after rolling back
 */
export const replaceRows = (
  applier: Pick<SqlApplier, 'local'>,
  name: string,
  difference: RowDifference,
): Promise<void> =>
  applier.local(async (client) => {
    const query = queryOf(client)
    const change = async (sql: string, expected: number): Promise<void> => {
      const counting = `WITH changed AS (${sql} RETURNING 1) SELECT count(*) FROM changed`
      const [row] = await query('SELECT allwrite.as_owner($1::regclass, $2) AS count', [name, counting])
      // The owner's code may have changed settings of the applier's session.
      await query('RESET ALL')
      await useRepairSettings(query)
      if (Number(row?.['count']) !== expected) throw new AllwriteError('conflict', 'the rows have changed meanwhile')
    }
    await useRepairSettings(query)
    const extra = difference.extra.reduce((sum, { ctids }) => sum + ctids.length, 0)
    const missing = difference.missing.reduce((sum, { copies }) => sum + copies, 0)
    if (extra > 0) await change(deleteSql(name, difference), extra)
    if (missing === 0) return
    const bypass = createCheckBypass(client)
    await bypass.begin(name, new Set(['checks', 'generated']))
    await change(insertSql(name, difference), missing)
    await bypass.end()
  })
