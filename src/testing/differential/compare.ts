/**
 * Compares the schema `h` of some nodes with that of the plain server. The plain server's catalog defines the queries.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import type pg from 'pg'
import { catalogs } from '../equality.ts'
import { describeDifference, Failure, generalize, surplus } from './failure.ts'
import { rowsOf } from './sessions.ts'

export interface Replica {
  readonly name: string
  readonly client: pg.Client
}

/**
 * Lists each table with an expression for each of its values. The output text of a value may hide what is stored, so
 * built-in types add their binary form, and xml is cast to text. Types whose binary form has OIDs are left as text. A
 * row's partition is compared too, unless it depends on the OID of an enum label.
 */
const valuesSql = `WITH RECURSIVE
  tables AS (
    SELECT oid, CASE relkind WHEN 'p' THEN '' ELSE 'ONLY ' END || oid::regclass AS source, relkind FROM pg_class
     WHERE relnamespace = 'h'::regnamespace AND relkind IN ('r', 'p', 'm') AND NOT relispartition AND relispopulated),
  fields (source, path, type, nested) AS (
    SELECT source, quote_ident(attname), pg_basetype(atttypid), false FROM tables JOIN pg_attribute ON attrelid = oid WHERE attnum > 0 AND NOT attisdropped
    UNION ALL
    SELECT source, format('(%s%s).%I', path, CASE WHEN element.oid <> type THEN '[1]' END, attname), pg_basetype(atttypid), true
      FROM fields JOIN pg_type element ON type IN (element.oid, element.typarray) JOIN pg_attribute ON attrelid = element.typrelid
     WHERE attnum > 0 AND NOT attisdropped)
  SELECT source, path, CASE
      WHEN typname = 'xml' THEN path || '::text'
      WHEN typname = '_xml' THEN path || '::text[]'
      WHEN t.oid < 10000 AND typname !~ '^_?(reg|aclitem|refcursor|text$)' THEN format('%s, left(md5(%s(%1$s)), 8)', path, typsend)
      ELSE path END
    FROM fields JOIN pg_type t ON t.oid = type
  UNION ALL
  SELECT source, 'partition', 'tableoid::regclass' FROM tables JOIN pg_partitioned_table ON partrelid = oid WHERE partstrat <> 'h'`

/** Runs a query on the plain server and on all replicas. Returns the first replica whose rows differ. */
const firstDifferent = async (plain: pg.Client, replicas: readonly Replica[], sql: string) => {
  const lines = async (client: pg.Client): Promise<string[]> => (await rowsOf(client, sql)).map((row) => row.join(' '))
  const [expected = [], ...answers] = await Promise.all([plain, ...replicas.map(({ client }) => client)].map(lines))
  return replicas
    .map(({ name }, i) => ({
      name,
      expected,
      actual: answers[i] ?? [],
      detail: describeDifference(expected, answers[i] ?? [], name),
    }))
    .find(({ detail }) => detail !== '')
}

/** @throws Failure if a table of a replica has other rows or other stored values than the plain server's */
export const compareContents = async (plain: pg.Client, replicas: readonly Replica[]): Promise<void> => {
  const values = await rowsOf(plain, valuesSql)
  const tables = [...new Set(values.map(([source = '']) => source))].map((source) => {
    const fields = values.filter(([of]) => of === source).map(([, name = '', sql = '']) => ({ name, sql }))
    return { source, fields, row: `ROW(${fields.map(({ sql }) => sql).join(', ')})::text` }
  })
  if (tables.length === 0) return
  const digests = tables.map(
    ({ source, row }, i) => `SELECT ${i}, count(*), sum(hashtextextended(${row}, 0)) FROM ${source}`,
  )
  const found = await firstDifferent(plain, replicas, digests.join(' UNION ALL '))
  if (found === undefined) return
  const index = Number(surplus(found.expected, found.actual)[0]?.split(' ')[0])
  const { source, fields, row } = tables[index]!
  const table = generalize(source.replace('ONLY ', ''))
  const count = await firstDifferent(plain, replicas, `SELECT count(*) FROM ${source}`)
  for (const { name, sql } of count === undefined ? fields : []) {
    const column = await firstDifferent(plain, replicas, `SELECT ROW(${sql})::text FROM ${source}`)
    if (column !== undefined) throw new Failure(`values of ${name} differ`, `table ${source}\n${column.detail}`)
  }
  const rows = await firstDifferent(plain, replicas, `SELECT ${row} FROM ${source}`)
  throw new Failure(`rows of ${table} differ`, (rows ?? found).detail)
}

/** Lists the first key of each index and of each partitioned table. Evaluating the index `writing` would write. */
const keysSql = `
  SELECT indrelid::regclass, pg_get_indexdef(indexrelid, 1, true), coalesce(pg_get_expr(indpred, indrelid), 'true')
    FROM pg_index JOIN pg_class c ON c.oid = indexrelid JOIN pg_am a ON a.oid = relam
   WHERE relnamespace = 'h'::regnamespace AND NOT relispartition AND amname IN ('btree', 'hash') AND relname <> 'writing'
  UNION
  SELECT coalesce(pg_partition_root(partrelid), partrelid), quote_ident(attname), 'true'
    FROM pg_partitioned_table JOIN pg_attribute ON attrelid = partrelid AND attnum = partattrs[0]
   WHERE partrelid IN (SELECT oid FROM pg_class WHERE relnamespace = 'h'::regnamespace)`

/** @throws Failure if a lookup through an index or through partition pruning finds other rows on a replica */
export const compareLookups = async (plain: pg.Client, replicas: readonly Replica[]): Promise<void> => {
  const lookups = (await rowsOf(plain, keysSql)).map(
    ([table, key, predicate]) => `SELECT $key$${table} by ${key}:$key$, count(*)
      FROM (SELECT DISTINCT ${key} AS wanted FROM ${table} ORDER BY 1 LIMIT 200) keys,
      LATERAL (SELECT FROM ${table} WHERE ${key} = wanted AND ${predicate} OFFSET 0) found`,
  )
  if (lookups.length === 0) return
  const found = await firstDifferent(plain, replicas, lookups.join(' UNION ALL '))
  if (found !== undefined) throw new Failure('a lookup by key finds other rows', found.detail)
}

/** The time that a node gets to finish CREATE INDEX CONCURRENTLY in the background, ms. */
const indexBuildMsMax = 30_000

/**
 * An index whose function writes is valid only on the nodes that originated its rows. The other nodes then do not
 * rebuild an index that reads a setting either (docs/sql-reference.md).
 */
const [writingFunction, settingFunction] = ['logged_once(', 'local_hour(']

const catalogLines = async (client: pg.Client): Promise<string[]> => {
  const lines = Object.entries(await catalogs(client)).flatMap(([kind, all]) => all.map((line) => `${kind}: ${line}`))
  const mayBeInvalid = lines.some((line) => line.includes(writingFunction)) ? [writingFunction, settingFunction] : []
  return lines.filter((line) => !line.startsWith('indexes: ') || !mayBeInvalid.some((call) => line.includes(call)))
}

const catalogFailure = async (plain: pg.Client, replicas: readonly Replica[]): Promise<Failure | undefined> => {
  const [expected = [], ...answers] = await Promise.all(
    [plain, ...replicas.map(({ client }) => client)].map(catalogLines),
  )
  for (const [i, { name }] of replicas.entries()) {
    const actual = answers[i] ?? []
    const [line] = [...surplus(expected, actual), ...surplus(actual, expected)]
    if (line !== undefined)
      return new Failure(`the catalogs differ in ${line.split(':')[0]}`, describeDifference(expected, actual, name))
  }
  return undefined
}

/** @throws Failure if the catalog of a replica differs from that of the plain server, once it has had time to repair its indexes */
export const compareCatalogs = async (
  plain: pg.Client,
  replicas: readonly Replica[],
  msMax = indexBuildMsMax,
): Promise<void> => {
  const deadline = performance.now() + msMax
  for (;;) {
    const failure = await catalogFailure(plain, replicas)
    if (failure === undefined) return
    if (performance.now() > deadline) throw failure
    await delay(250)
  }
}
