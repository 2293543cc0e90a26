/**
 * Queries a publisher about its publications: which tables they contain, and which rows and columns to copy. Requires
 * PostgreSQL 15 or later, which exposes this information (see fetch_remote_table_info in its tablesync.c).
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { quoteIdentifier, quoteLiteral } from '../../../core/quote.ts'
import type { Publisher } from './publisher.ts'

const versionMin = 150_000
/** Earlier versions never send generated columns, although `pg_publication_tables` of version 15 lists them. */
const generatedSince = 180_000

/** Schema and name. */
export type TableName = readonly [schema: string, name: string]

export const versionOf = async (publisher: Publisher): Promise<number> => {
  const [row] = await publisher.query('SHOW server_version_num')
  return Number(row?.['server_version_num'])
}

/**
 * Checks the publisher's version.
 * @throws AllwriteError 0A000 if it is too old
 */
export const checkVersion = async (publisher: Publisher): Promise<void> => {
  if ((await versionOf(publisher)) < versionMin) {
    throw new AllwriteError('unsupported', 'a subscription to a publisher older than PostgreSQL 15 is not supported', {
      detail: 'Older versions do not report which columns and rows of a table are published.',
      hint: 'Upgrade the publisher, or copy its data with pg_dump.',
    })
  }
}

const listOf = (publications: readonly string[]): string => publications.map(quoteLiteral).join(', ')

/** Returns the named publications that do not exist on the publisher. */
export const missingPublications = async (
  publisher: Publisher,
  publications: readonly string[],
): Promise<readonly string[]> => {
  const rows = await publisher.query(
    `SELECT pubname FROM pg_catalog.pg_publication WHERE pubname IN (${listOf(publications)})`,
  )
  const there = new Set(rows.map((row) => row['pubname']))
  return publications.filter((name) => !there.has(name))
}

/**
 * Returns the published tables. Omits the `allwrite` schema of a publishing cluster, which does not appear in its
 * stream either.
 */
export const publishedTables = async (
  publisher: Publisher,
  publications: readonly string[],
): Promise<readonly TableName[]> => {
  const rows = await publisher.query(
    `SELECT DISTINCT schemaname, tablename FROM pg_catalog.pg_publication_tables
      WHERE pubname IN (${listOf(publications)}) AND schemaname <> 'allwrite' ORDER BY 1, 2`,
  )
  return rows.map((row): TableName => [row['schemaname'] ?? '', row['tablename'] ?? ''])
}

/** Returns the tables that the publications would have if those tables were not unlogged. */
export const omittedTables = async (publisher: Publisher, publications: readonly string[]): Promise<string[]> => {
  const rows = await publisher.query(
    `SELECT DISTINCT n.nspname || '.' || c.relname AS name
       FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace, pg_catalog.pg_publication p
      WHERE c.relkind = 'r' AND c.relpersistence = 'u' AND n.nspname <> 'allwrite' AND p.pubname IN (${listOf(publications)})
        AND (p.puballtables OR EXISTS (
              SELECT FROM pg_catalog.pg_publication_namespace s WHERE s.pnpubid = p.oid AND s.pnnspid = n.oid))
      ORDER BY 1`,
  )
  return rows.map((row) => row['name'] ?? '')
}

export interface CopySource {
  readonly columns: readonly string[]
  /** The COPY … TO STDOUT statement to run on the publisher. */
  readonly sql: string
}

/**
 * Returns the columns and the statement for copying a table.
 * @throws AllwriteError 0A000 if its publications have different column lists, or 42P01 if it is no longer published
 */
export const copySource = async (
  publisher: Publisher,
  publications: readonly string[],
  [schema, name]: TableName,
): Promise<CopySource> => {
  const rows = await publisher.query(
    `SELECT pg_catalog.array_to_json(attnames)::text AS columns, rowfilter FROM pg_catalog.pg_publication_tables
      WHERE pubname IN (${listOf(publications)}) AND schemaname = ${quoteLiteral(schema)} AND tablename = ${quoteLiteral(name)}`,
  )
  const lists = new Set(rows.map((row) => row['columns']))
  const [list] = lists
  if (list == null)
    throw new AllwriteError('unavailable', `table "${schema}.${name}" is not published`, { sqlState: '42P01' })
  if (lists.size > 1)
    throw new AllwriteError(
      'unsupported',
      `cannot use different column lists for table "${schema}.${name}" in different publications`,
    )
  // A row is published if it passes the filter of any publication.
  const filters = rows.map((row) => row['rowfilter'])
  const where = filters.every((filter) => filter != null)
    ? ` WHERE ${filters.map((filter) => `(${filter})`).join(' OR ')}`
    : ''
  const [kind] = await publisher.query(
    `SELECT c.relkind, pg_catalog.array_to_json(ARRAY(
              SELECT a.attname FROM pg_catalog.pg_attribute a WHERE a.attrelid = c.oid AND a.attgenerated <> ''))::text AS generated
       FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
      WHERE n.nspname = ${quoteLiteral(schema)} AND c.relname = ${quoteLiteral(name)}`,
  )
  const unsent =
    (await versionOf(publisher)) < generatedSince ? (JSON.parse(kind?.['generated'] ?? '[]') as string[]) : []
  const columns = (JSON.parse(list) as readonly string[]).filter((column) => !unsent.includes(column))
  const only = kind?.['relkind'] === 'p' ? '' : 'ONLY '
  const table = `${quoteIdentifier(schema)}.${quoteIdentifier(name)}`
  return {
    columns,
    sql: `COPY (SELECT ${columns.map(quoteIdentifier).join(', ')} FROM ${only}${table}${where}) TO STDOUT`,
  }
}
