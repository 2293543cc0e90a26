/**
 * Installs the login trigger (ADR 32) in the template databases. A new database is a copy of a template, and its
 * `allwrite` schema is complete only after the agent has opened it. The trigger ensures that only the agent can log in
 * to a new database, from the moment of its creation.
 *
 * Contract: runs before any journal entry is executed. It is idempotent, and does its work only once for a data
 * directory and its copies.
 *
 * @module
 */
import { sqlFile } from '../catalog/sql-file.ts'
import type { LocalServer } from '../server/server.ts'
import type { Query } from '../util/query.ts'

/**
 * Finds templates that lack the trigger, and template0 if an agent that exited during this step left it open to
 * connections.
 */
const dueSql = `SELECT datname::text AS name FROM pg_database
  WHERE datname IN ('template0', 'template1') AND NOT dathasloginevt OR datname = 'template0' AND datallowconn`

/**
 * Installs the login trigger in the templates that need it.
 * @param query runs on the first database, with write access
 */
export const installTemplateLoginTriggers = async (
  server: Pick<LocalServer, 'connectSpare'>,
  query: Query,
): Promise<void> => {
  for (const row of await query(dueSql)) {
    const name = row['name'] ?? ''
    await query(`ALTER DATABASE ${name} ALLOW_CONNECTIONS true`)
    const client = await server.connectSpare('templates', name)
    try {
      await client.query('SET default_transaction_read_only = off; SET session_replication_role = replica')
      await client.query(
        `CREATE SCHEMA IF NOT EXISTS allwrite AUTHORIZATION allwrite; ${sqlFile('catalog/sql/session/login.sql')}`,
      )
    } finally {
      await client.end()
    }
    if (name === 'template0') await query(`ALTER DATABASE ${name} ALLOW_CONNECTIONS false`)
  }
}
