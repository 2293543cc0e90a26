/**
 * Runs a concurrent index statement on a dedicated connection, because it cannot share a transaction with anything
 * else.
 *
 * @module
 */
import pg from 'pg'
import type { Query } from '../../feature-api.ts'

/**
 * A build checks for deadlocks long before a client does (PostgreSQL's default is 1 s), because the process that
 * detects a deadlock is the one aborted.
 */
const deadlockMs = 10

/** PostgreSQL checks only once in each wait, so the agent looks for a deadlock that arises later, at this interval in ms. */
const deadlockPollMs = 200
const cancelIfDeadlockedSql = `SELECT allwrite.raw_pg_cancel_backend($1) FROM pg_catalog.unnest(allwrite.raw_pg_blocking_pids($1)) AS blocker
  WHERE $1 = ANY (allwrite.raw_pg_blocking_pids(blocker)) LIMIT 1`

/** Cancels a build that waits, for example for an old snapshot, while another session waits for it. */
const cancelIfBlockingSql = `SELECT allwrite.raw_pg_cancel_backend($1) FROM pg_catalog.pg_lock_status() AS l
  WHERE NOT l.granted AND $1 = ANY (allwrite.raw_pg_blocking_pids(l.pid)) AND allwrite.raw_pg_blocking_pids($1) <> '{}' LIMIT 1`

/** The role and settings of the session that issued the statement. */
export interface Author {
  readonly role: string
  readonly settings: Readonly<Record<string, string>>
}

/** A statement that is running on a dedicated connection. */
export interface Build {
  readonly pid: number
  readonly notices: { readonly message: string; readonly sqlState: string }[]
  /** Resolves to the statement's error, or to undefined on success. */
  readonly done: Promise<Error | undefined>
}

/** Starts a statement as its author, or as the agent if there is none. Every failure is reported through `done`. */
export type StartBuild = (sql: string, author?: Author) => Promise<Build>

const errorFrom = (thrown: unknown): Error => (thrown instanceof Error ? thrown : new Error(String(thrown)))

/** Applies the author's settings and role to the agent's connection. */
const become = async (client: pg.Client, { role, settings }: Author): Promise<void> => {
  const set = (name: string, value: string | undefined) =>
    client.query('SELECT allwrite.adopt_setting($1, $2, false)', [name, value])
  for (const [name, value] of Object.entries(settings)) if (name !== 'search_path') await set(name, value)
  await set('search_path', settings['search_path'])
  await client.query(`SET ROLE ${pg.escapeIdentifier(role)}`)
}

/**
 * Creates the function that starts builds.
 * @param kind a `command` holds up other sessions as it would on one server. No client expects a `repair`, so it gives way.
 * @param query runs on another connection than the builds
 * @param connect opens a connection whose loss does not stop the node
 * @param onChanged called when a statement has ended, since no journal record reports its catalog changes
 */
export const createStartBuild =
  (kind: 'command' | 'repair', query: Query, connect: () => Promise<pg.Client>, onChanged: () => void): StartBuild =>
  async (sql, author) => {
    const notices: Build['notices'] = []
    let client: pg.Client | undefined
    const end = (): unknown => client?.end().catch(() => undefined)
    try {
      client = await connect()
      client.on('notice', ({ message, code }) => notices.push({ message: message ?? '', sqlState: code ?? '00000' }))
      // If the build waits for a client's transaction that needs the table's lock, the build is aborted and repaired
      // later. The functions of an index must not write (catalog/sql/capture/hidden-writes.sql).
      await client.query(
        `SET session_replication_role = replica; SET default_transaction_read_only = off; SET search_path = pg_catalog;
         SET deadlock_timeout = '${deadlockMs}ms'; SET allwrite.applying = on`,
      )
      // The index gets a local OID, which no other node must assign (catalog/sql/ddl/oids.sql).
      const { rows } = await client.query<{ pid: number }>(
        'SELECT pg_catalog.pg_backend_pid() AS pid, allwrite.enter_local_oids()',
      )
      if (author !== undefined) await become(client, author)
      // Use the extended protocol, so that the server itself rejects a second statement.
      const text: pg.QueryConfig & { readonly queryMode: string } = { text: sql, queryMode: 'extended' }
      const done = client.query(text).then(() => undefined, errorFrom)
      const pid = rows[0]?.pid ?? 0
      const cancelSql = kind === 'repair' ? cancelIfBlockingSql : cancelIfDeadlockedSql
      const watch = setInterval(() => void query(cancelSql, [pid]).catch(() => undefined), deadlockPollMs)
      void done
        .then(() => clearInterval(watch))
        .then(end)
        .then(onChanged)
      return { pid, notices, done }
    } catch (error) {
      await end()
      return { pid: 0, notices, done: Promise.resolve(errorFrom(error)) }
    }
  }
