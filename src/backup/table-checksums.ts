/**
 * Summarizes the data of a restored node as checksums that can be compared.
 *
 * @module
 */
import type { Query } from '../node/util/query.ts'
import { queryOf, type LocalServer } from '../node/server/server.ts'

/** Maps `database.schema.table` to `<rows> rows, <sum of their hashes>`, which is independent of physical row order. */
export type TableChecksums = ReadonlyMap<string, string>

const tablesSql = `SELECT format('%I.%I', n.nspname, c.relname) AS name FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
  WHERE (c.relkind = 'r' OR c.relkind = 'm' AND c.relispopulated) AND n.nspname !~ '^(pg_|allwrite)' AND n.nspname <> 'information_schema'
  ORDER BY 1`

/** Summarizes large objects with their owners, privileges and pages. Returns no row if there are none. */
const largeObjectsSql = `SELECT format('%s rows, %s', count(*), sum(hashtextextended(part, 0))) AS sum
  FROM (SELECT concat_ws(' ', oid, lomowner::regrole, lomacl) FROM pg_largeobject_metadata
        UNION ALL SELECT concat_ws(' ', loid, pageno, md5(data)) FROM pg_largeobject) AS parts (part)
  HAVING count(*) > 0`

const databasesSql = 'SELECT datname AS name FROM pg_database WHERE datallowconn AND NOT datistemplate ORDER BY 1'

/** Reads every row of every user table, and every large object, in all databases. */
export const readTableChecksums = async (server: LocalServer): Promise<TableChecksums> => {
  const contents = new Map<string, string>()
  for (const database of await ask(server, undefined, (query) => namesOf(query, databasesSql))) {
    await ask(server, database, async (query) => {
      for (const table of await namesOf(query, tablesSql)) {
        const [row] = await query(
          `SELECT format('%s rows, %s', count(*), coalesce(sum(hashtextextended(t::text, 0)), 0)) AS sum FROM ${table} t`,
        )
        contents.set(`${database}.${table}`, row?.['sum'] ?? '')
      }
      const [objects] = await query(largeObjectsSql)
      if (objects?.['sum'] != null) contents.set(`${database}.pg_catalog.pg_largeobject`, objects['sum'])
    })
  }
  return contents
}

const ask = async <T>(
  server: LocalServer,
  database: string | undefined,
  work: (query: Query) => Promise<T>,
): Promise<T> => {
  const client = await server.connectSpare('contents', database)
  try {
    return await work(queryOf(client))
  } finally {
    await client.end()
  }
}

const namesOf = async (query: Query, sql: string): Promise<string[]> =>
  (await query(sql)).flatMap(({ name }) => (name == null ? [] : [name]))

/** Returns the tables that differ between the two. */
export const differingTables = (one: TableChecksums, other: TableChecksums): readonly string[] =>
  [...new Set([...one.keys(), ...other.keys()])].filter((table) => one.get(table) !== other.get(table))
