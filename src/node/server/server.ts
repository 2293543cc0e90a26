/**
 * Starts the node's PostgreSQL server, and creates its publication and its subscription to the agent's publisher.
 * Everything here is node-local and idempotent, so a new data directory and an existing one end up in the same state.
 *
 * Failure: any error makes the agent exit, and the supervisor restarts it.
 *
 * @module
 */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import pg from 'pg'
import { AllwriteError, assert } from '../../core/errors.ts'
import type { NodeId } from '../../core/ids.ts'
import {
  configure,
  copyDataDir,
  stopLeftoverServer,
  formatSettings,
  limitOf,
  locateBinaries,
  machineMemoryBytes,
  probe,
  readLastGoodSettings,
  readSettings,
  saveLastGoodSettings,
  startPostgres,
  serverSocketIn,
  serverSocketPort,
  type PostgresServer,
  type Setting,
} from '../../postgres/index.ts'
import type { Query } from '../util/query.ts'
import { databasesMax, subscriptionsMax, userSlotsMax } from '../util/limits.ts'
import { excludedOrigins } from '../catalog/install.ts'
import { agentRole } from '../catalog/agent-role.ts'
import { setAgentPassword } from './agent-password.ts'
import { DelegatedLogins } from './delegated-logins.ts'
import { rollBackLeftovers } from './prepared-transactions.ts'
import { separateRowIdentifiers } from './row-identifiers.ts'

export { agentRole }

/**
 * The connections reserved beyond client sessions, for control, liveness probes, index builds, donor duties and
 * autovacuum.
 */
const spareConnections = 20
/**
 * The connections reserved per database: control, applier, leases, ranges, procedures, two for advisory locks, table
 * lock responses, and the write throttle. Capture uses a WAL sender instead.
 */
const connectionsPerDatabase = 9
/** The maximum number of helper connections (features/table-locks) across all databases. */
export const helperConnectionsMax = databasesMax + 8
/**
 * The port number in the name of the first database's publisher socket, as libpq forms it. Other databases use higher
 * numbers.
 */
export const publisherPortMin = 5433

/** How long a reload waits for the postmaster to respond, ms. */
const reloadMsMax = 30_000

export interface ServerOptions {
  readonly pgBin: string | undefined
  readonly dataDir: string
  /**
   * The directory from which an empty data directory is initialized. Null if there is none, in which case a peer must
   * have been copied.
   */
  readonly templateDir: string | null
  /** The private directory for sockets. */
  readonly socketDir: string
  readonly logFile: string
  readonly fsync: boolean
  /** The limit on client sessions, unless the user's settings include `max_connections`. */
  readonly sessionsMax: number
  readonly database: string
  readonly agentPassword: string
  /** Set if the cluster's secret has been rotated. The data directory may then have an earlier password, which is replaced. */
  readonly originalSecret?: string | undefined
  /** The path of `postgresql.conf` in the cluster's directory. */
  readonly userSettings: string
  /** The number of nodes on this machine. */
  readonly nodesHere: number
  /** Receives -1 before a reload changes the settings of running sessions, and a new positive number after it. */
  readonly onSettingsVersion?: (version: number) => void
  /** Receives the user's settings at the start, and before each reload. */
  readonly onSettings?: (settings: readonly Setting[]) => void
  /** Set if the server will serve this node's clients. */
  readonly owner?: NodeId
  /** Settings in addition to those of every node's server. */
  readonly settings?: Readonly<Record<string, string>>
  /** Values that the user's settings may override. */
  readonly defaults?: Readonly<Record<string, string>>
  readonly onExit: () => void
  /** Reports that the server could not start with the user's settings, and runs with the previous ones. */
  readonly onSettingsRejected?: (error: AllwriteError) => void
}

export interface LocalServer {
  /** PostgreSQL's version, such as `18.4`. */
  readonly version: string
  readonly postgres: PostgresServer
  readonly socketPath: string
  /** The limit on client sessions. */
  readonly sessionsMax: number
  /**
   * Opens a connection as the agent's role, to the first database if none is named. Losing it is fatal for the agent,
   * unless its database has been closed, which `onLost` decides. `settings` become the session's defaults for RESET.
   */
  connect(
    name: string,
    database?: string,
    onLost?: (error: Error) => void,
    settings?: Readonly<Record<string, string>>,
  ): Promise<pg.Client>
  /** Opens a connection whose loss is not fatal. Its queries then fail. */
  connectSpare(name: string, database?: string, settings?: Readonly<Record<string, string>>): Promise<pg.Client>
  /** Returns true for the backend of a connection from {@link connect}. */
  isEssential(pid: number): boolean
  readonly delegateLogin: DelegatedLogins['delegate']
  /**
   * Reloads the user's settings.
   * @throws AllwriteError configuration if they are invalid; the previous settings stay in effect
   */
  reload(): Promise<void>
}

/** PostgreSQL's default for max_worker_processes. */
const workersDefault = 8

const settingsOf = (options: ServerOptions, workers: number): Record<string, string> => ({
  listen_addresses: '',
  wal_level: 'logical',
  fsync: options.fsync ? 'on' : 'off',
  // Full-page writes protect against pages torn by a machine crash. Without fsync, nothing can.
  full_page_writes: options.fsync ? 'on' : 'off',
  // Flushing the capture message writes a transaction's changes to disk here. The journal provides its durability.
  synchronous_commit: 'off',
  max_connections: String(
    options.sessionsMax +
      spareConnections +
      subscriptionsMax +
      helperConnectionsMax +
      connectionsPerDatabase * databasesMax,
  ),
  // Each cluster slot can have a reader here, besides its client's connection (features/slots).
  max_wal_senders: String(databasesMax + 8 + 2 * userSlotsMax),
  // Node slots count twice, because SQL functions can briefly create more. A cluster slot has a copy and a reader.
  max_replication_slots: String(databasesMax + 8 + 4 * userSlotsMax),
  // Two per database, for the subscription and the SQL applier, one per helper connection, and those for excluded commands.
  max_active_replication_origins: String(2 * databasesMax + helperConnectionsMax + excludedOrigins + 7),
  max_logical_replication_workers: String(databasesMax + 4),
  max_worker_processes: String(databasesMax + 8 + workers),
  // One SERIALIZABLE transaction per database (ADR 95). Clients cannot use two-phase commit, which would bypass the agent.
  max_prepared_transactions: String(databasesMax + 8),
  wal_retrieve_retry_interval: '100ms',
  // The agent exits with its server and both are restarted, which would only interrupt the server's own crash recovery.
  restart_after_crash: 'off',
  // The apply worker detects a dead publisher through its socket. This timeout would depend on a clock that may jump.
  wal_receiver_timeout: '0',
  password_encryption: 'scram-sha-256',
  // Backends do not correspond to clients. The endpoints log those instead (login/audit.ts).
  log_connections: '',
  log_disconnections: 'off',
})

const parameters = {
  datestyle: 'ISO, MDY',
  intervalstyle: 'postgres',
  timezone: 'UTC',
  extra_float_digits: '3',
  quote_all_identifiers: 'off',
  // The user's postgresql.conf may set these for clients.
  statement_timeout: '0',
  lock_timeout: '0',
  transaction_timeout: '0',
  idle_in_transaction_session_timeout: '0',
}

/**
 * Startup settings of the capture connection, which make values in the stream look the same on every node (TRAPS,
 * Capture).
 */
export const captureSettings: readonly (readonly [string, string])[] = [
  ['replication', 'database'],
  ...Object.entries(parameters),
]

export interface AgentConnectionOptions {
  readonly socketDir: string
  readonly database: string
  readonly agentPassword: string
  /** Shown in pg_stat_activity. */
  readonly name: string
  readonly onLost: (error: Error) => void
  readonly settings?: Readonly<Record<string, string>>
  /** The timeout for the login and for each query, in ms. By default there is none. */
  readonly answerMsMax?: number
}

/** Opens a connection to a server as the agent's role. */
export const connectAsAgent = async (options: AgentConnectionOptions): Promise<pg.Client> => {
  const client = new pg.Client({
    host: options.socketDir,
    port: serverSocketPort,
    user: agentRole,
    password: options.agentPassword,
    database: options.database,
    application_name: `allwrite ${options.name}`,
    ...(options.answerMsMax === undefined
      ? {}
      : { connectionTimeoutMillis: options.answerMsMax, query_timeout: options.answerMsMax }),
    options: Object.entries({ ...parameters, ...options.settings })
      .map(([key, value]) => `-c ${key}=${value.replaceAll(' ', '\\ ')}`)
      .join(' '),
  })
  // The next query reports a lost connection. Without a listener, the event would terminate the process.
  client.on('error', options.onLost)
  await client.connect()
  return client
}

const agentConnections = (options: ServerOptions): Pick<LocalServer, 'connect' | 'connectSpare' | 'isEssential'> => {
  const essentialPids = new Set<number>()
  return {
    async connect(name, database = options.database, onLost = options.onExit, settings = {}) {
      const report = (cause: Error): void => {
        const message = `lost the connection "${name}" to database "${database}": ${cause.message}`
        onLost(new AllwriteError('unavailable', message))
      }
      const client = await connectAsAgent({ ...options, database, name, onLost: report, settings })
      // node-postgres keeps the PID from BackendKeyData, but does not declare its type.
      const pid = Number(Reflect.get(client, 'processID'))
      essentialPids.add(pid)
      return client.once('end', () => essentialPids.delete(pid))
    },
    connectSpare: (name, database = options.database, settings = {}) =>
      connectAsAgent({ ...options, database, name, onLost: () => undefined, settings }),
    isEssential: (pid) => essentialPids.has(pid),
  }
}

/**
 * Returns the function that writes the server's configuration file. A custom setting stays defined after it has left the file, so
 * the file lists all that it has had (catalog/sql/session/unnamed-settings.sql).
 */
function createSettingsWriter({ dataDir, nodesHere, defaults, onSettings }: ServerOptions) {
  const customNames = new Set<string>()
  return (settings: readonly Setting[]): string => {
    onSettings?.(settings)
    for (const { name } of settings) if (name.includes('.')) customNames.add(name)
    const machine = { memory: machineMemoryBytes(), nodes: nodesHere }
    return configure(dataDir, settings, machine, { ...defaults, 'allwrite.file_settings': [...customNames].join() })
  }
}

function delegatingLogins(postgres: PostgresServer, dataDir: string, reload: () => Promise<void>) {
  const logins = new DelegatedLogins(dataDir, reload)
  void postgres.exited.then(() => logins[Symbol.dispose]())
  return (role: string) => logins.delegate(role)
}

export const startServer = async (options: ServerOptions): Promise<LocalServer> => {
  const binaries = await locateBinaries(options.pgBin)
  // Backends of the previous agent may still have an appended transaction open. They must exit before any status is
  // queried (RULES 1).
  await stopLeftoverServer(options.dataDir)
  if (!existsSync(join(options.dataDir, 'PG_VERSION'))) {
    assert(options.templateDir !== null, 'a node without a template already has a copy of a donor')
    await copyDataDir(options.templateDir, options.dataDir, { fsync: options.fsync })
  }
  if (options.owner !== undefined) await separateRowIdentifiers(binaries, options.dataDir, options.owner)
  const writeSettings = createSettingsWriter(options)
  const started = await startWithFallback(options, async (settings) => {
    const sessionsMax = limitOf(settings, 'max_connections') ?? options.sessionsMax
    const postgres = await startPostgres({
      binaries,
      dataDir: options.dataDir,
      socketDir: options.socketDir,
      port: serverSocketPort,
      settings: {
        ...settingsOf({ ...options, sessionsMax }, limitOf(settings, 'max_worker_processes') ?? workersDefault),
        ...options.settings,
        config_file: writeSettings(settings),
      },
      logFile: options.logFile,
      onExit: options.onExit,
    })
    return { postgres, sessionsMax, settings }
  })
  const { postgres, sessionsMax } = started
  const socketPath = serverSocketIn(options.socketDir)
  const connections = agentConnections(options)
  const reloadFiles = async (): Promise<void> => {
    process.kill(postgres.pid, 'SIGHUP')
    // The postmaster forwards the signal to its backends before it accepts another connection.
    await probe(socketPath, reloadMsMax)
  }
  try {
    const { dataDir, agentPassword: password } = options
    if (options.originalSecret !== undefined)
      await setAgentPassword({
        dataDir,
        password,
        connect: () => connections.connectSpare('password'),
        reload: reloadFiles,
      })
    await rollBackLeftovers((database) => connections.connectSpare('recovery', database))
  } catch (thrown) {
    await postgres.stop('immediate')
    throw thrown
  }
  let current = formatSettings(started.settings)
  let [version, reloading] = [0, 0]
  const reload = async (): Promise<void> => {
    const settings = await readSettings(options.userSettings)
    writeSettings(settings)
    const isChanged = current !== formatSettings(settings)
    current = formatSettings(settings)
    if (!isChanged) {
      process.kill(postgres.pid, 'SIGHUP')
      return
    }
    reloading++
    options.onSettingsVersion?.(-1)
    try {
      await reloadFiles()
    } finally {
      version++
      if (--reloading === 0) options.onSettingsVersion?.(version)
    }
  }
  return {
    version: binaries.version,
    postgres,
    socketPath,
    sessionsMax,
    ...connections,
    delegateLogin: delegatingLogins(postgres, options.dataDir, reloadFiles),
    reload,
  }
}

/**
 * Starts the server with the user's settings. If that fails, tries those of the last successful start: a file that was edited but never
 * validated, or a value that this machine cannot provide, must not keep a node down.
 */
async function startWithFallback<T>(
  options: ServerOptions,
  start: (settings: readonly Setting[]) => Promise<T>,
): Promise<T> {
  let wanted: readonly Setting[] | undefined
  let started: T
  try {
    wanted = await readSettings(options.userSettings)
    started = await start(wanted)
  } catch (thrown) {
    const lastGood = await readLastGoodSettings(options.dataDir).catch(() => undefined)
    if (lastGood === undefined || (wanted && formatSettings(wanted) === formatSettings(lastGood))) throw thrown
    started = await start(lastGood)
    options.onSettingsRejected?.(AllwriteError.from(thrown))
    return started
  }
  saveLastGoodSettings(options.dataDir, wanted)
  return started
}

/** Returns SQL that creates the application's role if it does not exist. */
export const appRoleSql = (name: string, verifier: string): string =>
  `DO $$ BEGIN IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = '${name}') THEN
     CREATE ROLE "${name}" SUPERUSER CREATEDB CREATEROLE REPLICATION BYPASSRLS LOGIN PASSWORD '${verifier}'; END IF; END $$`

/** Returns all values as text, because callers compare and print them instead of computing with them. */
const asText: pg.CustomTypesConfig = { getTypeParser: () => (value: string) => value }

/** Returns a query function for a connection. Concurrent calls run one after another. */
export const queryOf = (client: pg.Client): Query => {
  let last: Promise<unknown> = Promise.resolve()
  return (sql, values = [], name) => {
    const rows = last.then(async () => {
      const result = await client.query<Record<string, string | null>>({
        ...(name === undefined ? {} : { name }),
        text: sql,
        values: [...values],
        types: asText,
      })
      return result.rows
    })
    last = rows.catch(() => undefined)
    return rows
  }
}

export interface SubscriptionOptions {
  readonly publisherDir: string
  readonly publisherPort: number
  readonly publisherUser: string
}

/**
 * Creates the database's subscription or updates its connection string. It stays disabled until the publisher is
 * listening.
 */
export const prepareSubscription = async (client: pg.Client, options: SubscriptionOptions): Promise<void> => {
  const { rows } = await client.query<{ database: string }>('SELECT current_database() AS database')
  const database = rows[0]?.database
  if (database === undefined) throw new AllwriteError('postgres', 'could not determine the current database')
  const connection = `host=${options.publisherDir} port=${options.publisherPort} user=${options.publisherUser} dbname=allwrite`
  const existing = await client.query(
    `SELECT FROM pg_subscription s JOIN pg_database d ON d.oid = s.subdbid WHERE s.subname = 'allwrite' AND d.datname = $1`,
    [database],
  )
  if (existing.rowCount === 0) {
    // Remove stale rows that were copied from the template database.
    await client.query(
      'DELETE FROM pg_subscription_rel r WHERE NOT EXISTS (SELECT FROM pg_subscription s WHERE s.oid = r.srsubid AND s.subdbid = (SELECT oid FROM pg_database WHERE datname = current_database()))',
    )
    await client.query(
      `CREATE SUBSCRIPTION allwrite CONNECTION ${pg.escapeLiteral(connection)} PUBLICATION allwrite WITH (
         connect = false, enabled = false, create_slot = false, slot_name = 'allwrite', origin = 'none',
         streaming = off, synchronous_commit = off, run_as_owner = false)`,
    )
  } else {
    await client.query(`ALTER SUBSCRIPTION allwrite DISABLE`)
    await client.query(`ALTER SUBSCRIPTION allwrite SET (run_as_owner = false)`)
    await client.query(`ALTER SUBSCRIPTION allwrite CONNECTION ${pg.escapeLiteral(connection)}`)
  }
  await preparePublication(client)
}

/**
 * Creates the publication, including stored generated columns. PostgreSQL rejects UPDATE and DELETE unless the whole
 * replica identity is published (CheckCmdReplicaIdentity), and REPLICA IDENTITY FULL includes all columns.
 */
const preparePublication = async (client: pg.Client): Promise<void> => {
  const { rows } = await client.query<{ generated: string }>(
    `SELECT pubgencols AS generated FROM pg_publication WHERE pubname = 'allwrite'`,
  )
  const options = 'publish_generated_columns = stored'
  if (rows[0] === undefined) await client.query(`CREATE PUBLICATION allwrite FOR ALL TABLES WITH (${options})`)
  else if (rows[0].generated !== 's') await client.query(`ALTER PUBLICATION allwrite SET (${options})`)
}
