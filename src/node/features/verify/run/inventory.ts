/**
 * Lists the databases, tables and indexes to verify, from the catalogs of the coordinator's node. An object that only other
 * nodes have shows as a difference in the schema.
 *
 * @module
 */
import pg from 'pg'
import { AllwriteError } from '../../../../core/errors.ts'
import { queryOf, type LocalServer, type Query } from '../../../feature-api.ts'
import { isLastingIndex, isUserSchema } from '../scan/catalogs.ts'

/** The limits of one round. A larger table has a round of its own. */
const roundBytesMax = 64 * 1024 * 1024
const roundRelationsMax = 100

export interface Relation {
  /** The quoted and qualified name. */
  readonly name: string
  /** An estimate of the size. */
  readonly bytes: number
}

export interface Inventory {
  readonly tables: readonly Relation[]
  readonly indexes: readonly Relation[]
}

/** The databases that an agent opens (database/databases.ts). */
const databasesSql = `SELECT datname AS name, datname = current_database() AS is_first FROM pg_database d
  WHERE datallowconn AND datconnlimit <> -2 AND datname <> 'template0'
    AND (datname <> 'template1' OR EXISTS (SELECT FROM pg_subscription s WHERE s.subdbid = d.oid)) ORDER BY 2 DESC, 1`

/** The size of the table `t`. pg_table_size() would wait for DDL, and relpages is 0 until the table is analyzed. */
const bytesSql = `(SELECT sum(greatest(f.relpages * current_setting('block_size')::int8, (pg_stat_file(pg_relation_filepath(f.oid), true)).size))
  FROM pg_class f WHERE f.oid IN (t.oid, t.reltoastrelid))`

const relationsSql = `WITH RECURSIVE chosen (oid) AS (
    SELECT $1::oid UNION SELECT h.inhrelid FROM pg_inherits h JOIN chosen ON h.inhparent = chosen.oid)
  SELECT format('%I.%I', n.nspname, c.relname) AS name, c.relkind = 'i' AS is_index, ${bytesSql} AS bytes
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace LEFT JOIN pg_index i ON i.indexrelid = c.oid
    JOIN pg_class t ON t.oid = coalesce(i.indrelid, c.oid)
   WHERE (${isUserSchema} OR t.oid = 'pg_largeobject'::regclass) AND ($1 IS NULL OR t.oid IN (SELECT oid FROM chosen))
     AND (c.relkind IN ('r', 'm') OR c.relkind = 'i' AND c.relam = (SELECT oid FROM pg_am WHERE amname = 'btree') AND ${isLastingIndex})
   ORDER BY 1`

const tableSql = `SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
  WHERE c.oid = to_regclass($1) AND c.relkind IN ('r', 'p', 'm') AND (${isUserSchema} OR c.oid = 'pg_largeobject'::regclass)`

/** Returns the databases by name. The value is true for the first database. */
export const listDatabases = async (query: Query): Promise<ReadonlyMap<string, boolean>> =>
  new Map((await query(databasesSql)).map((row) => [row['name'] ?? '', row['is_first'] === 't']))

/** @throws AllwriteError configuration if there is no such table */
const resolveTable = async (query: Query, database: string, table: string): Promise<string> => {
  await query('SET search_path = pg_catalog, public')
  const rows = await query(tableSql, [table]).catch((error: unknown) => {
    if (error instanceof pg.DatabaseError && /^(?:42|0A)/.test(error.code ?? '')) return []
    throw error
  })
  await query('RESET search_path')
  const oid = rows[0]?.['oid']
  if (oid != null) return oid
  throw new AllwriteError(
    'configuration',
    `there is no table or materialized view "${table}" in database "${database}"`,
    {
      hint: 'Write the name as in SQL. Qualify it if its schema is not "public", and use --database for another database.',
    },
  )
}

/** @param table if given, only this table and its partitions or children are listed */
export const listRelations = async (
  server: Pick<LocalServer, 'connectSpare'>,
  database: string,
  table: string | undefined,
): Promise<Inventory> => {
  const client = await server.connectSpare('verify', database, { search_path: 'pg_catalog', jit: 'off' })
  try {
    const query = queryOf(client)
    const rows = await query(relationsSql, [table === undefined ? null : await resolveTable(query, database, table)])
    const listed = (isIndex: string): Relation[] =>
      rows
        .filter((row) => row['is_index'] === isIndex)
        .map(({ name, bytes }) => ({ name: name ?? '', bytes: Number(bytes) }))
    return { tables: listed('f'), indexes: listed('t') }
  } finally {
    await client.end()
  }
}

/** Divides relations among rounds. */
export const batchesOf = (relations: readonly Relation[]): readonly (readonly Relation[])[] => {
  const batches: Relation[][] = []
  let total = 0
  for (const relation of relations) {
    const last = batches.at(-1)
    total += relation.bytes
    if (last !== undefined && last.length < roundRelationsMax && total <= roundBytesMax) last.push(relation)
    else [batches[batches.length], total] = [[relation], relation.bytes]
  }
  return batches
}
