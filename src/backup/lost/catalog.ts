/**
 * Looks up the names of the databases for a report of lost transactions, because the journal does not contain them.
 *
 * @module
 */
import { firstDatabase } from '../../core/ids.ts'
import { connectAsAgent, queryOf } from '../../node/server/server.ts'
import type { Query } from '../../node/util/query.ts'

export interface DatabaseCatalog {
  readonly name: string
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
        catalog.set(name === database ? firstDatabase : Number(row['oid']), { name })
      }
      return catalog
    } catch {
      // The node may be stopped or being rebuilt.
    }
  }
  return undefined
}
