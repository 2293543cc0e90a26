/**
 * Looks up what a report of lost transactions needs and the journal does not contain: database names and generated columns.
 *
 * @module
 */
import { firstDatabase } from '../../core/ids.ts'
import { connectAsAgent, queryOf } from '../../node/server/server.ts'
import type { Query } from '../../node/util/query.ts'

export interface DatabaseCatalog {
  readonly name: string
  /** Each column as the JSON of its schema, table and name. */
  readonly generatedColumns: ReadonlySet<string>
}

/** The databases by their ID in the journal. */
export type Catalog = ReadonlyMap<number, DatabaseCatalog>

export interface CatalogOptions {
  /** The socket directories of this machine's servers. */
  readonly socketDirs: readonly string[]
  /** The name of the first database. */
  readonly database: string
  readonly agentSecret: string
}

const answerMsMax = 5_000
const databasesSql = 'SELECT oid::text, datname::text AS name FROM pg_database WHERE datallowconn'
const generatedSql = `SELECT n.nspname::text AS schema, c.relname::text AS "table", a.attname::text AS name
  FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid JOIN pg_namespace n ON n.oid = c.relnamespace WHERE a.attgenerated <> ''`

/** Reads the catalog from the first server that responds. Returns undefined if none does. */
export const readCatalog = async ({
  socketDirs,
  database,
  agentSecret,
}: CatalogOptions): Promise<Catalog | undefined> => {
  const run = async (socketDir: string, name: string, sql: string): ReturnType<Query> => {
    const connection = { socketDir, database: name, agentPassword: agentSecret, answerMsMax }
    const client = await connectAsAgent({ ...connection, name: 'lost transactions', onLost: () => undefined })
    try {
      return await queryOf(client)(sql)
    } finally {
      await client.end()
    }
  }
  for (const socketDir of socketDirs) {
    try {
      const catalog = new Map<number, DatabaseCatalog>()
      for (const row of await run(socketDir, database, databasesSql)) {
        const name = row['name'] ?? ''
        const columns = await run(socketDir, name, generatedSql)
        const generatedColumns = new Set(
          columns.map((one) => JSON.stringify([one['schema'], one['table'], one['name']])),
        )
        catalog.set(name === database ? firstDatabase : Number(row['oid']), { name, generatedColumns })
      }
      return catalog
    } catch {
      // The node may be stopped or being rebuilt.
    }
  }
  return undefined
}
