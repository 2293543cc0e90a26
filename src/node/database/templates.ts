/**
 * Prepares the template databases. Both get the login trigger (ADR 32). A new database is a copy of a template, and its
 * `allwrite` schema is complete only after the agent has opened it. The trigger ensures that only the agent can log in
 * to a new database, from the moment of its creation.
 *
 * Contract: the trigger is installed before any journal entry is executed. That step is idempotent, and does its work only once for a data
 * directory and its copies.
 *
 * @module
 */
import { registerExtensionMembers } from '../catalog/extension-members.ts'
import { installSchema, type FeatureSql, type InstallOptions } from '../catalog/install.ts'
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

/**
 * Installs or updates schema `allwrite` in template1, so that its copies need no installation (ADR 104). A copy of
 * template0 may have another locale, so that template must stay without indexed text.
 */
export const installInTemplate1 = async (
  server: Pick<LocalServer, 'connectSpare'>,
  features: readonly FeatureSql[],
  secrets: InstallOptions,
): Promise<void> => {
  const client = await server.connectSpare('templates', 'template1')
  try {
    await client.query('SET default_transaction_read_only = off; SET session_replication_role = replica')
    await installSchema(client, features, secrets)
    await registerExtensionMembers(client)
  } finally {
    await client.end()
  }
}
