/**
 * One database on the node's server, with all of the agent's per-database state: the apply of journal entries, the
 * schema cache, the features' hooks and, once a client has connected, the session services (database-sessions.ts).
 *
 * Lifecycle: a database is opened when the agent starts, or at the position of its CREATE DATABASE. It is closed when
 * it is dropped, and while it disallows connections. It is closed and reopened for a change that allows no connections (database-commands.ts). Its apply
 * worker starts with the first record sent to it. The first database's worker runs from the start, because heartbeats
 * go through it.
 *
 * Failure: any failure here stops the node (node.ts).
 *
 * @module
 */
import { join } from 'node:path'
import type pg from 'pg'
import { AllwriteError } from '../../core/errors.ts'
import { firstDatabase, nodeName, type DatabaseId, type Position } from '../../core/ids.ts'
import type { WritesetRecord } from '../../core/writeset.ts'
import { ensureOwned, serverIdentity } from '../../postgres/index.ts'
import { describeBruteForceAbort } from '../order/brute-force-conflict.ts'
import { createPublisher, type ApplyBatch, type Publisher } from '../apply/publisher.ts'
import { createSqlApplier, type SqlApplier } from '../apply/sql-applier/sql-applier.ts'
import { isDataError } from '../apply/sql-applier/waivers.ts'
import type { LockWaitTarget } from '../apply/lock-wait.ts'
import {
  allChanged,
  readSchemaChanges,
  schemaChangesFromLocks,
  nothingChanged,
  mergeSchemaChanges,
  type SchemaChanges,
} from '../catalog/schema-changes.ts'
import { openDatabaseSessions, type DatabaseSessions, type SessionsContext } from './database-sessions.ts'
import type { ApplyTarget } from '../order/executor.ts'
import { enableFormats, prepareDatabase } from './prepare.ts'
import { sqlOriginName } from '../recovery/progress.ts'
import { createSchemaCache, type SchemaCache } from '../schema/schema-cache.ts'
import { queryOf } from '../server/server.ts'
import { openDatabaseNumbers, type DatabaseNumbers } from '../util/shared-state.ts'
import type { Query } from '../util/query.ts'
import { createHelperConnections, type NumberAllocator } from '../coordination/helper-connections.ts'
import type { DatabaseHooks, DatabaseHost, Feature, LocalSession } from '../feature.ts'
import { openReservations } from '../reservations/reservations.ts'
import { firstResult, groupHooks, type HookLists } from '../util/hooks.ts'

/** The interval between queries for the apply worker's pid, in ms. */
const findWorkerMs = 50

const advanceWalSql = `SELECT (allwrite.raw_pg_logical_emit_message(false, 'allwrite_flush', '', false) - '0/0')::text AS lsn`

/** The node services that all databases share. */
export interface DatabaseContext extends SessionsContext {
  /** The features, with the hooks that their `start` has returned. */
  readonly features: readonly Feature[]
  /** Allocates the numbers of helper connections across all databases. */
  readonly helperNumbers: NumberAllocator
  readonly nodes: number
  /** The directory of the publishers' sockets. */
  readonly publisherDir: string
  /** Called after DDL in this database has committed locally. Executes the database commands that it journaled. */
  readonly onCommands: (database: Database) => Promise<void>
  readonly inconsistent: (what: string, fields: object, position?: Position) => void
  readonly onProgress: (text: string) => void
}

export interface DatabaseIdentity {
  readonly id: DatabaseId
  /** The OID in pg_database. It equals the id, except for the first database. */
  readonly oid: number
  readonly name: string
  /** The port number in the name of the publisher's socket, following libpq's convention. */
  readonly port: number
}

export interface Database extends DatabaseIdentity {
  readonly target: ApplyTarget
  readonly schema: SchemaCache
  readonly numbers: DatabaseNumbers
  /** See {@link DatabaseHost.localSessions}. The code that accepts clients maintains it. */
  readonly localSessions: Map<number, LocalSession>
  readonly applier: SqlApplier
  /** Starts the commands that DDL has journaled. @param resumed true if they may have begun before a restart */
  startCommands(resumed: boolean): Promise<void>
  readonly query: Query
  /** The apply worker's pid, or undefined if there is no worker yet. */
  readonly workerPid: number | undefined
  /** False if the apply worker should be connected but is not. */
  readonly connected: boolean
  /**
   * The backends that are applying records and may be blocked by a lock. An idle worker is excluded, because it would
   * look like a blocked one.
   */
  readonly applyingPids: readonly number[]
  /** Removes journaled statements that will not be read again, and keeps `allwrite.reused_xid` current. */
  sweep(): Promise<void>
  ping(): Promise<void>
  /** Starts the apply worker. */
  enable(): Promise<void>
  /** Lets this node take its shares of sequences from now on (features/sequences/ranges.sql). */
  live(): Promise<void>
  /** Returns the session services. The first call creates them, which may have to wait for writing transactions. */
  sessions(): Promise<DatabaseSessions>
  /** The session services, if they have been created. */
  readonly openSessions: DatabaseSessions | undefined
  /**
   * Aborts the transaction of a session in this database if it began before `askedMs`. Returns undefined if the pid
   * does not belong to this database.
   */
  abort(pid: number, waited: LockWaitTarget | undefined, askedMs: number): Promise<void> | undefined
  /**
   * Disconnects the agent from the database. Its backends may linger, and logins in progress may add more, so the
   * caller must terminate them.
   */
  close(): Promise<void>
  /** Stops the in-process work when the agent exits. The server is about to stop. */
  end(): Promise<void>
}

export const openDatabase = async (context: DatabaseContext, identity: DatabaseIdentity): Promise<Database> => {
  const { node, features, server, inspector, order, log, onFatal } = context
  const { id, oid, name, port } = identity
  const isFirst = id === firstDatabase
  const user = isFirst ? nodeName(node) : `${nodeName(node)}_${oid}`
  let closed = false
  const onLost = (error?: Error): void => {
    if (!closed) onFatal(error ?? new AllwriteError('unavailable', `a connection to database "${name}" was lost`))
  }
  const onClientLost = (): void => onLost()
  const admin = await server.connect('control', name, onClientLost)
  const query = queryOf(admin)
  let clusterVersion = context.clusterVersion()
  await prepareDatabase(admin, {
    node,
    clusterVersion,
    features,
    database: name,
    log,
    onProgress: context.onProgress,
    agentSecret: context.agentSecret,
    originalSecret: context.secrets().originalSecret,
    pastSince: context.pastSince,
    hasRegions: context.topology().hasRegions,
    subscription: { publisherDir: context.publisherDir, publisherPort: port, publisherUser: user },
  })
  const numbers = openDatabaseNumbers()
  const localSessions = new Map<number, LocalSession>()
  const schema = await createSchemaCache(query, id, (epoch) => numbers.set('schemaEpoch', epoch))
  let workerPid: number | undefined
  /** The backend that is currently applying through SQL. */
  let applierPid: number | undefined
  let enabling: Promise<void> | undefined
  let making: Promise<DatabaseSessions> | undefined
  let sessions: DatabaseSessions | undefined

  /** The schema changes since the catalogs were last read. Undefined if none was reported. */
  let changes: SchemaChanges | undefined

  const changing = async (records: readonly WritesetRecord[], pids: readonly number[]): Promise<void> => {
    schema.changing()
    for (const pid of pids)
      changes = mergeSchemaChanges(changes ?? nothingChanged, await readSchemaChanges(records, query, pid))
  }

  const openApplier = async (client: pg.Client, origin: string): Promise<SqlApplier> => {
    const backendPid = Number((await queryOf(client)('SELECT pg_backend_pid()::text AS pid'))[0]?.['pid'])
    return createSqlApplier({
      client,
      origin,
      backendPid,
      readChunks: order.readChunks,
      onSchemaChanging: () => schema.changing(),
      onSchemaChanged(records, relations) {
        changes = mergeSchemaChanges(changes ?? nothingChanged, schemaChangesFromLocks(records, relations))
      },
      rootOf: schema.rootOf,
      writingChecks: schema.writingChecks,
      schemaVersion: () => schema.version,
      onRetry: (position, error) =>
        log.warn(
          { err: error, position },
          'could not apply a record by SQL; retrying with fewer checks or higher limits',
        ),
    })
  }
  // Set the role at connection start: changing it later makes the session discard its cached plans.
  const connectApplier = (purpose: string): Promise<pg.Client> =>
    server.connect(purpose, name, onClientLost, { session_replication_role: 'replica' })
  const applierClient = await connectApplier('applier')
  // The padding distinguishes template1, whose OID is 1, from the helper connection with that number.
  const origin = isFirst ? sqlOriginName : `${sqlOriginName}_${String(oid).padStart(10, '0')}`
  const applier = await openApplier(applierClient, origin)
  const clients = new Set<pg.Client>()
  const connect = async (purpose: string): Promise<pg.Client> => {
    const client = await connectApplier(purpose)
    clients.add(client)
    return client
  }
  const helpers = createHelperConnections({
    numbers: context.helperNumbers,
    async open(number) {
      const client = await connect('table locks')
      const close = async (): Promise<void> => {
        clients.delete(client)
        await client.end()
      }
      return { applier: await openApplier(client, `${sqlOriginName}_${number}`), close }
    },
    cancel: (pid) => inspector.cancel(pid),
  })
  const closers: (() => void)[] = []
  const host: DatabaseHost = {
    ...context,
    database: id,
    name,
    query,
    schema,
    applier,
    helpers,
    takeOverLocks: (from, xid) => helpers.of(firstResult(hookLists.yieldLocks, from, xid) ?? 0),
    localSessions,
    catalogState: () => schema.reloads,
    onCatalogChanged(table) {
      const reported: SchemaChanges =
        table === undefined ? allChanged : { relations: new Set([table]), surroundings: false, commands: true }
      changes = mergeSchemaChanges(changes ?? nothingChanged, reported)
    },
    connect,
    onLost,
    submissions: () => sessions?.submissions,
    openNodeApi: async () => (await (await getSessions()).serve()).nodeApi,
    onClose: (close) => void closers.push(close),
  }
  const reservations = openReservations(host, numbers, (pid) => firstResult(hookLists.holdsRemoteLocks, pid) === true)
  const hooks = [
    ...features.flatMap(({ open, serve }): DatabaseHooks | [] => open?.(host) ?? (serve ? { serve } : [])),
    reservations.hooks,
  ]
  const hookLists: HookLists<DatabaseHooks> = groupHooks(hooks, {
    claims: [],
    commitPrepared: [],
    beforeSqlApply: [],
    applyBySql: [],
    afterSqlApply: [],
    startCommands: [],
    applyingPid: [],
    releaseLocks: [],
    yieldLocks: [],
    requestSpeculativeApply: [],
    holdsRemoteLocks: [],
    watchCapture: [],
    poll: [],
    serve: [],
  })

  const applyBySql = async (position: Position, records: readonly WritesetRecord[]): Promise<void> => {
    try {
      applierPid = applier.backendPid
      await order.remoteCommands
        .describe(position, { database: id, name, query })
        .catch((error: unknown) => log.warn({ err: error, position }, 'could not derive the footprint of a command'))
      for (const hook of hookLists.beforeSqlApply) await hook(records)
      const claimed = firstResult(hookLists.applyBySql, position, records)
      applierPid = claimed?.pid ?? applier.backendPid
      await (claimed?.done ?? applier.apply(position, records))
      for (const hook of hookLists.afterSqlApply) hook()
    } catch (error) {
      if (!isDataError(error)) onFatal(AllwriteError.from(error, 'postgres'))
      else {
        const what = `could not apply position ${position}: ${(error as Error).message}`
        context.inconsistent(what, { err: error }, position)
      }
      // Block the commit order permanently: no later record may be applied.
      await new Promise(() => undefined)
    } finally {
      applierPid = undefined
    }
  }

  const onPoison = (batch: ApplyBatch): void => {
    log.warn({ position: batch.position }, 'the apply worker failed repeatedly: applying by SQL')
    void applyBySql(batch.position, batch.records).then(() => publisher.skip(batch.position))
  }

  const followClusterVersion = async (): Promise<void> => {
    const current = context.clusterVersion()
    if (current === clusterVersion) return
    await enableFormats(admin, current)
    clusterVersion = current
  }

  /** Polls for the worker's pid, which is needed to find the sessions that block it. */
  const findWorker = (): void => {
    inspector.workerPid(oid).then((pid) => {
      workerPid = pid
      if (pid === undefined && !closed && !context.closing.aborted) setTimeout(findWorker, findWorkerMs)
    }, onFatal)
  }

  const socketPath = join(context.publisherDir, `.s.PGSQL.${port}`)
  const publisher: Publisher = await createPublisher({
    socketPath,
    user,
    start: order.applied,
    wallClock: context.wallClock,
    generatedOf: schema.generatedOf,
    onApplied: order.workerApplied,
    onConnected: findWorker,
    onPoison,
    onError: (error) => log.warn({ err: error, database: name }, 'the apply worker disconnected'),
  })
  ensureOwned(socketPath, serverIdentity())

  const enable = (): Promise<void> => {
    enabling ??= admin.query('ALTER SUBSCRIPTION allwrite ENABLE').then(() => undefined)
    return enabling
  }

  const target: ApplyTarget = {
    publisher: {
      send(batch) {
        publisher.send(batch)
        if (enabling === undefined) enable().catch(onFatal)
      },
      get applied() {
        return publisher.applied
      },
      get outstanding() {
        return publisher.outstanding
      },
      idle: () => publisher.idle(),
      forgetRelations: () => publisher.forgetRelations(),
    },
    requiresSqlApply: schema.requiresSqlApply,
    needsOwnTransaction: (record) => firstResult(hookLists.claims, record) === true,
    async commitPrepared(position, record) {
      for (const commit of hookLists.commitPrepared) {
        if (!(await commit(position, record))) continue
        for (const hook of hookLists.afterSqlApply) hook()
        return true
      }
      return false
    },
    applyBySql,
    onSchemaChanging: changing,
    async onSchemaChange() {
      if (changes === undefined || changes.relations === 'all' || changes.commands) {
        await database.startCommands(false)
        await context.onCommands(database)
      }
      await order.ownDdl.applied(order.committing, async () => Number((await query(advanceWalSql))[0]?.['lsn']))
      const toRead = changes ?? nothingChanged
      changes = undefined
      await schema.reload(toRead)
    },
  }

  const openSessions = async (): Promise<DatabaseSessions> => {
    const opened = await openDatabaseSessions(context, {
      id,
      oid,
      name,
      schema,
      query,
      numbers,
      hooks,
      reservations,
      onLost,
    })
    if (closed) {
      opened.end()
      throw new AllwriteError('unavailable', `database "${name}" is being changed`)
    }
    sessions = opened
    return opened
  }

  const getSessions = (): Promise<DatabaseSessions> => {
    making ??= openSessions().catch((error: unknown) => {
      making = undefined
      throw error
    })
    return making
  }

  const stopWork = (): void => {
    closed = true
    for (const close of closers) close()
    sessions?.end()
  }

  const database: Database = {
    ...identity,
    target,
    schema,
    numbers,
    localSessions,
    applier,
    async startCommands(resumed) {
      for (const hook of hookLists.startCommands) await hook(resumed)
    },
    query,
    get workerPid() {
      return publisher.connected ? workerPid : undefined
    },
    get connected() {
      return enabling === undefined || publisher.connected
    },
    get applyingPids() {
      const working = publisher.outstanding > 0 ? workerPid : undefined
      return [firstResult(hookLists.applyingPid, undefined) ?? applierPid ?? working ?? []].flat()
    },
    async sweep() {
      if (context.serving()) for (const hook of hookLists.poll) hook()
      const work = [applier.sweep(), query('SELECT allwrite.scan_reused_xids()'), followClusterVersion()]
      await Promise.all(work).catch((error: unknown) => {
        if (!closed) throw error
      })
    },
    ping: () => publisher.ping(),
    enable,
    async live() {
      await query('SELECT allwrite.set_node($1, $2)', [node, context.nodes])
    },
    sessions: getSessions,
    get openSessions() {
      return sessions
    },
    abort(pid, waited, askedMs) {
      return (
        firstResult(hookLists.releaseLocks, pid) ??
        // A helper connection that has finished releases its locks itself. Treated as an unknown backend, it would be
        // terminated, which would stop the node.
        (helpers.of(pid) && Promise.resolve()) ??
        sessions?.submissions.abort(pid, describeBruteForceAbort(order.applying, waited, schema.keyNamesOf), askedMs)
      )
    },
    async end() {
      stopWork()
      await publisher[Symbol.asyncDispose]()
    },
    async close() {
      await sessions?.submissions.close()
      stopWork()
      if (enabling !== undefined) await admin.query('ALTER SUBSCRIPTION allwrite DISABLE')
      await publisher[Symbol.asyncDispose]()
      await Promise.all([admin, applierClient, ...clients].map((client) => client.end()))
    },
  }
  return database
}
