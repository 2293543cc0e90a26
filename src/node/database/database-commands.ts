/**
 * Executes CREATE DATABASE, DROP DATABASE and ALTER DATABASE … RENAME on a node (ADR 30), and opens or closes a database
 * after a change of ALLOW_CONNECTIONS (ADR 66).
 *
 * A row of `allwrite.database_command` reaches every node at the same journal position, in the database where the
 * command was issued. Before it executes any later position, each node runs the command as the issuing role and then
 * deletes the row. All nodes have the same state at that position, so they get the same result. An error is returned to
 * the client, and the node continues.
 *
 * - A resource failure (a full disk, a lost connection) stops the agent. The row is still there after the restart.
 * - Every command can be repeated after a crash with the same result: an existing database is opened, and a missing one
 *   is not an error. An interrupted CREATE leaves a directory that is in no catalog, so that directory is removed
 *   first.
 * - A database must have no connections when it is dropped, renamed or copied. The agent disconnects, and this node's
 *   clients are terminated (57P01). On the origin node, either no client was connected just before, or the command
 *   specified FORCE.
 *
 * @module
 */
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import pg from 'pg'
import { AllwriteError } from '../../core/errors.ts'
import { databaseId, type Position } from '../../core/ids.ts'
import { isDataError } from '../apply/sql-applier/waivers.ts'
import type { Database, DatabaseIdentity } from './database.ts'
import type { Inspector } from '../server/inspector.ts'
import { sqlOriginName } from '../recovery/progress.ts'
import type { LocalServer } from '../server/server.ts'
import { postgresError } from '../server/postgres-error.ts'
import { awaitResult } from '../session/journaled-command.ts'
import type { BuildResult } from '../session/core/session-options.ts'
import type { NodeLog } from '../status.ts'

/** The interval between checks whether all connections to a database have ended, in ms. */
const leftEveryMs = 5
/**
 * How long to wait for terminated backends, in ms. A backend that takes longer is stopped or waits for the disk, so the
 * agent and its server restart.
 */
const leftMsMax = 60_000
/** The retry delay while a template or a database to be dropped is in use, for example by autovacuum, in ms. */
const againMs = 100
const template1Oid = 1

export interface DatabaseCommandsOptions {
  readonly server: LocalServer
  readonly dataDir: string
  readonly inspector: Inspector
  readonly applied: () => Position
  /** Returns the open database with this OID. */
  readonly find: (oid: number) => Database | undefined
  readonly open: (identity: Omit<DatabaseIdentity, 'port'>) => Promise<void>
  /** Stops admitting clients until the database is reopened or forgotten. New clients wait in the meantime. */
  readonly shut: (database: Database) => Promise<void>
  /** Makes the end of the database's sessions final. Otherwise a pool continues its idle clients under the same name. */
  readonly markTerminated: (database: Database) => void
  readonly forget: (database: Pick<DatabaseIdentity, 'id'>) => void
  /** Runs before template1 is copied, unless it is open or disallows connections. */
  readonly prepareTemplate1: () => Promise<void>
  readonly log: NodeLog
}

export interface DatabaseCommands {
  /**
   * Executes the commands that this database's latest schema change inserted, or that were pending when the agent
   * exited.
   */
  executePending(database: Database): Promise<void>
  /** Resolves with the result of the command with this ID. Call it before the command is journaled. */
  result(id: string, signal: AbortSignal): Promise<BuildResult>
}

interface Row {
  readonly id: string
  readonly kind: 'create' | 'drop' | 'rename' | 'open' | 'close'
  readonly target: number
  readonly name: string
  readonly newName: string | undefined
  readonly template: number
  readonly role: string
  readonly statement: string
}

const rowsSql = `SELECT id::text, kind, target::text, name, new_name, template::text, role, statement FROM allwrite.database_command ORDER BY id`

/** `subscribed` is false after an interrupted DROP, because such a database accepts no connection. */
const databaseSql = `SELECT datname::text AS name, datallowconn::text AS allows,
    (datconnlimit <> -2 AND EXISTS (SELECT FROM pg_subscription s WHERE s.subdbid = d.oid AND s.subname = 'allwrite'))::text AS subscribed
  FROM pg_database d WHERE oid = $1`

/** Whether the database is in use, by a server background process or by a backend that is still exiting. */
const isBusy = (error: unknown): boolean => error instanceof pg.DatabaseError && error.code === '55006'

export const createDatabaseCommands = (options: DatabaseCommandsOptions): DatabaseCommands => {
  const { server, inspector, log } = options
  const asked = new Map<string, PromiseWithResolvers<BuildResult>>()

  /** Runs `work` on a dedicated connection to the named database, or to the first database if no name is given. */
  const inDatabase = async <T>(name: string | undefined, work: (client: pg.Client) => Promise<T>): Promise<T> => {
    const client = await server.connectSpare('databases', name)
    try {
      await client.query(
        `SET default_transaction_read_only = off; SET session_replication_role = replica; SET search_path = pg_catalog`,
      )
      return await work(client)
    } finally {
      await client.end().catch(() => undefined)
    }
  }

  /**
   * Runs a statement as the issuing role. Returns its error, or undefined on success.
   * @throws any error that the command itself did not cause
   */
  const run = async (row: Row, statement: string): Promise<pg.DatabaseError | undefined> => {
    for (const until = performance.now() + leftMsMax; ;) {
      try {
        await inDatabase(undefined, async (client) => {
          await client.query(`SET ROLE ${pg.escapeIdentifier(row.role)}`)
          // With the extended protocol, the server rejects a second statement.
          const text: pg.QueryConfig & { readonly queryMode: string } = { text: statement, queryMode: 'extended' }
          await client.query(text)
        })
        return undefined
      } catch (error) {
        if (isBusy(error) && performance.now() < until) await delay(againMs)
        else if (error instanceof pg.DatabaseError && isDataError(error)) return error
        else throw error
      }
    }
  }

  /** Terminates all connections to a database. */
  const vacate = async (database: Database): Promise<void> => {
    await options.shut(database)
    for (const until = performance.now() + leftMsMax; ;) {
      const left = await inspector.connected(database.oid)
      if (left.length === 0) return
      for (const pid of left) await inspector.terminate(pid)
      if (performance.now() > until)
        throw new AllwriteError('unavailable', `could not terminate all connections to database "${database.name}"`)
      await delay(leftEveryMs)
    }
  }

  /** Returns the database's catalog row, or undefined if it does not exist. */
  const lookUp = async (query: Database['query'], oid: number) => {
    const [row] = await query(databaseSql, [oid])
    if (row === undefined) return undefined
    return { name: row['name'] ?? '', allows: row['allows'] === 'true', subscribed: row['subscribed'] === 'true' }
  }

  /** Opens or closes a database, according to whether it allows connections. */
  const followCatalog = async (row: Row, issuer: Database): Promise<undefined> => {
    const found = await lookUp(issuer.query, row.target)
    const database = options.find(row.target)
    if (found === undefined) return undefined
    if (found.allows) {
      if (database === undefined) await options.open({ id: databaseId(row.target), oid: row.target, name: found.name })
      return undefined
    }
    await keepPosition(issuer)
    if (database !== undefined) await vacate(database)
    // After a crash, the subscription may still be enabled, and ALTER SUBSCRIPTION would need a connection.
    await issuer.query(`UPDATE pg_subscription SET subenabled = false WHERE subdbid = $1 AND subenabled`, [row.target])
    options.forget({ id: databaseId(row.target) })
    return undefined
  }

  /** Stores the applied position in the issuing database, so that a restart reads no record of one that is gone. */
  const keepPosition = async (issuer: Database): Promise<void> => {
    if (options.applied() > 0) await issuer.applier.advance(options.applied())
  }

  const create = async (row: Row, issuer: Database): Promise<pg.DatabaseError | undefined> => {
    if ((await lookUp(issuer.query, row.target)) === undefined) {
      rmSync(join(options.dataDir, 'base', String(row.target)), { recursive: true, force: true })
      const template = options.find(row.template)
      if (template !== undefined) await vacate(template)
      else if (row.template === template1Oid && (await lookUp(issuer.query, template1Oid))?.allows)
        await options.prepareTemplate1()
      // Append the OID option on a new line, because the statement may end with a comment.
      const error = await run(row, `${row.statement}\n OID = ${row.target}`)
      if (template !== undefined) await options.open(template)
      if (error !== undefined) return error
    }
    return followCatalog(row, issuer)
  }

  /** Drops the subscription that the agent uses to apply changes in this database. That needs a connection to it. */
  const dropSubscription = async (name: string, allows: boolean, query: Database['query']): Promise<void> => {
    const allow = `ALTER DATABASE ${pg.escapeIdentifier(name)} ALLOW_CONNECTIONS`
    if (!allows) await query(`${allow} true`)
    await inDatabase(name, async (client) => {
      if (!allows) await query(`${allow} false`)
      await client.query('ALTER SUBSCRIPTION allwrite DISABLE')
      await client.query('ALTER SUBSCRIPTION allwrite SET (slot_name = NONE)')
      await client.query('DROP SUBSCRIPTION allwrite')
    })
  }

  const drop = async (row: Row, issuer: Database): Promise<pg.DatabaseError | undefined> => {
    const { query } = issuer
    const database = options.find(row.target)
    const found = await lookUp(query, row.target)
    if (found !== undefined) {
      const { name } = found
      if (database !== undefined) {
        options.markTerminated(database)
        await vacate(database)
      }
      await keepPosition(issuer)
      if (found.subscribed) await dropSubscription(name, found.allows, query)
      const error = await run(row, `DROP DATABASE ${pg.escapeIdentifier(name)}`)
      if (error !== undefined) {
        if (database !== undefined) await options.open(database)
        return error
      }
    }
    await query(`SELECT pg_replication_origin_drop(roname) FROM pg_replication_origin WHERE roname = $1`, [
      `${sqlOriginName}_${row.target}`,
    ])
    options.forget({ id: databaseId(row.target) })
    return undefined
  }

  const rename = async (row: Row, issuer: Database): Promise<pg.DatabaseError | undefined> => {
    const found = await lookUp(issuer.query, row.target)
    if (found === undefined || found.name === row.newName) return undefined
    const database = options.find(row.target)
    if (database !== undefined) await vacate(database)
    const error = await run(row, row.statement)
    await followCatalog(row, issuer)
    return error
  }

  const executors = { create, drop, rename, open: followCatalog, close: followCatalog }

  return {
    async executePending(issuer) {
      for (const found of await issuer.query(rowsSql)) {
        const row: Row = {
          id: found['id'] ?? '',
          kind: found['kind'] as Row['kind'],
          target: Number(found['target']),
          name: found['name'] ?? '',
          newName: found['new_name'] ?? undefined,
          template: Number(found['template'] ?? 0),
          role: found['role'] ?? '',
          statement: found['statement'] ?? '',
        }
        const begun = performance.now()
        const error = await executors[row.kind](row, issuer)
        await issuer.applier.local(async (client) => {
          await client.query('DELETE FROM allwrite.database_command WHERE id = $1', [row.id])
        })
        const ms = Math.round(performance.now() - begun)
        const what = `${row.kind} of database "${row.name}"`
        if (error === undefined) log.info({ database: row.target, ms }, what)
        else log.info({ database: row.target, err: error }, `${what} was rejected by the server`)
        asked.get(row.id)?.resolve({ notices: [], ...(error === undefined ? {} : { error: postgresError(error) }) })
        asked.delete(row.id)
      }
    },
    result: (id, signal) => awaitResult(asked, id, signal),
  }
}
