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
import { clusterVersions } from '../../core/cluster-version.ts'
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
  /** Returns the session services. The first call creates them. */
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
  const core = await openCore(context, identity)
  const appliers = await openAppliers(core)
  const sessions: LazySessions = createLazySessions(core, () => features)
  const features = openFeatures(core, appliers, sessions)
  const sqlApply = createSqlApply(core, appliers.applier, features.hookLists)
  const worker = await openApplyWorker(core, sqlApply)
  return assembleDatabase({ core, appliers, sessions, features, sqlApply, worker })
}

/** The control connection and the state that all parts of a database share. */
interface Core extends Pick<Database, 'query' | 'schema' | 'numbers' | 'localSessions'> {
  readonly context: DatabaseContext
  readonly identity: DatabaseIdentity
  /** The user name with which the apply worker connects to the publisher. */
  readonly user: string
  readonly admin: pg.Client
  readonly onLost: (error: Error) => void
  readonly followClusterVersion: () => Promise<void>
  readonly state: {
    closed: boolean
    /** The schema changes since the catalogs were last read. Undefined if none was reported. */
    changes: SchemaChanges | undefined
  }
}

interface Parts {
  readonly core: Core
  readonly appliers: Appliers
  readonly sessions: LazySessions
  readonly features: OpenFeatures
  readonly sqlApply: SqlApply
  readonly worker: ApplyWorker
}

async function openCore(context: DatabaseContext, identity: DatabaseIdentity): Promise<Core> {
  const { node, features, server, log, onFatal } = context
  const { id, oid, name, port } = identity
  const user = id === firstDatabase ? nodeName(node) : `${nodeName(node)}_${oid}`
  const state: Core['state'] = { closed: false, changes: undefined }
  const onLost = (error: Error): void => {
    if (!state.closed) onFatal(error)
  }
  const admin = await server.connect('control', name, onLost)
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
  const schema = await createSchemaCache(query, id, (epoch) => {
    if (epoch % 2 === 1) numbers.set('schemaChangedAt', context.order.applied + 1)
    numbers.set('schemaEpoch', epoch)
  })
  const followClusterVersion = async (): Promise<void> => {
    const current = context.clusterVersion()
    if (current === clusterVersion) return
    // Below version 6, the latest objects may have different OIDs on different nodes.
    if (clusterVersion < clusterVersions['0.6.0'] && current >= clusterVersions['0.6.0'])
      await admin.query('SELECT allwrite.pass_local_oids()')
    await enableFormats(admin, current, node)
    clusterVersion = current
  }
  return { context, identity, user, admin, query, numbers, localSessions, schema, state, onLost, followClusterVersion }
}

async function openApplier({ context, schema, state }: Core, client: pg.Client, origin: string): Promise<SqlApplier> {
  const { order, log } = context
  const backendPid = Number((await queryOf(client)('SELECT pg_backend_pid()::text AS pid'))[0]?.['pid'])
  return createSqlApplier({
    client,
    origin,
    backendPid,
    readChunks: order.readChunks,
    labelOf: order.labelOf,
    onSchemaChanging: () => schema.changing(),
    onSchemaChanged(records, relations) {
      state.changes = mergeSchemaChanges(state.changes ?? nothingChanged, schemaChangesFromLocks(records, relations))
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

/** The connections that apply changes through SQL. */
interface Appliers extends Pick<DatabaseHost, 'applier' | 'helpers' | 'connect'> {
  readonly clients: () => readonly pg.Client[]
}

async function openAppliers(core: Core): Promise<Appliers> {
  const { context, onLost } = core
  const { server, inspector } = context
  const { id, oid, name } = core.identity
  // Set the role at connection start: changing it later makes the session discard its cached plans.
  const connectApplier = (purpose: string): Promise<pg.Client> =>
    server.connect(purpose, name, onLost, { session_replication_role: 'replica' })
  const applierClient = await connectApplier('applier')
  // The padding distinguishes template1, whose OID is 1, from the helper connection with that number.
  const origin = id === firstDatabase ? sqlOriginName : `${sqlOriginName}_${String(oid).padStart(10, '0')}`
  const applier = await openApplier(core, applierClient, origin)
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
      return { applier: await openApplier(core, client, `${sqlOriginName}_${number}`), close }
    },
    cancel: (pid) => inspector.cancel(pid),
  })
  return { applier, helpers, connect, clients: () => [applierClient, ...clients] }
}

interface OpenFeatures {
  readonly hooks: readonly DatabaseHooks[]
  readonly hookLists: HookLists<DatabaseHooks>
  readonly reservations: ReturnType<typeof openReservations>
  readonly closers: readonly (() => void)[]
}

function openFeatures(core: Core, { applier, helpers, connect }: Appliers, sessions: LazySessions): OpenFeatures {
  const { context, query, schema, numbers, localSessions, state, onLost } = core
  const { id, oid, name } = core.identity
  const closers: (() => void)[] = []
  const host: DatabaseHost = {
    ...context,
    database: id,
    oid,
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
      state.changes = mergeSchemaChanges(state.changes ?? nothingChanged, reported)
    },
    connect,
    onLost,
    allowBatching: (isAllowed) => numbers.set('isUnbatched', Number(!isAllowed)),
    submissions: () => sessions.current?.submissions,
    openNodeApi: async () => (await (await sessions.open()).serve()).nodeApi,
    onClose: (close) => void closers.push(close),
  }
  const reservations = openReservations(host, numbers, (pid) => firstResult(hookLists.holdsRemoteLocks, pid) === true)
  const hooks = [
    ...context.features.flatMap(({ open, serve }): DatabaseHooks | [] => open?.(host) ?? (serve ? { serve } : [])),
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
  return { hooks, hookLists, reservations, closers }
}

interface SqlApply {
  readonly applyBySql: (position: Position, records: readonly WritesetRecord[]) => Promise<void>
  /** The backend that is currently applying through SQL. */
  readonly pid: number | undefined
}

function createSqlApply(core: Core, applier: SqlApplier, hookLists: HookLists<DatabaseHooks>): SqlApply {
  const { context, query } = core
  const { order, log, onFatal } = context
  const { id, name } = core.identity
  let applierPid: number | undefined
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
  return {
    applyBySql,
    get pid() {
      return applierPid
    },
  }
}

/** PostgreSQL's apply worker, and the publisher that feeds it. */
interface ApplyWorker {
  readonly publisher: Publisher
  readonly pid: number | undefined
  /** True once `enable` has been called. */
  readonly isEnabled: boolean
  readonly enable: () => Promise<void>
}

async function openApplyWorker(core: Core, { applyBySql }: SqlApply): Promise<ApplyWorker> {
  const { context, user, admin, schema, state } = core
  const { inspector, order, log, onFatal } = context
  const { oid, name, port } = core.identity
  let workerPid: number | undefined
  let enabling: Promise<void> | undefined

  const onPoison = (batch: ApplyBatch): void => {
    log.warn({ position: batch.position }, 'the apply worker failed repeatedly: applying by SQL')
    void applyBySql(batch.position, batch.records).then(() => publisher.skip(batch.position))
  }

  /** Polls for the worker's pid, which is needed to find the sessions that block it. */
  const findWorker = (): void => {
    inspector.workerPid(oid).then((pid) => {
      workerPid = pid
      if (pid === undefined && !state.closed && !context.closing.aborted) setTimeout(findWorker, findWorkerMs)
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
  return {
    publisher,
    enable,
    get pid() {
      return workerPid
    },
    get isEnabled() {
      return enabling !== undefined
    },
  }
}

function createApplyTarget({ core, features, sqlApply, worker }: Parts, database: () => Database): ApplyTarget {
  const { context, query, schema, state } = core
  const { order, onFatal } = context
  const { hookLists } = features
  const { publisher } = worker
  return {
    publisher: {
      send(batch) {
        publisher.send(batch)
        if (!worker.isEnabled) worker.enable().catch(onFatal)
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
    applyBySql: sqlApply.applyBySql,
    async onSchemaChanging(records, pids) {
      schema.changing()
      for (const pid of pids)
        state.changes = mergeSchemaChanges(
          state.changes ?? nothingChanged,
          await readSchemaChanges(records, query, pid),
        )
    },
    async onSchemaChange() {
      if (state.changes === undefined || state.changes.relations === 'all' || state.changes.commands) {
        await database().startCommands(false)
        await context.onCommands(database())
      }
      await order.ownDdl.applied(order.committing, async () => Number((await query(advanceWalSql))[0]?.['lsn']))
      const toRead = state.changes ?? nothingChanged
      state.changes = undefined
      await schema.reload(toRead)
    },
  }
}

/** The session services, which the first call of `open` creates. */
interface LazySessions {
  readonly open: () => Promise<DatabaseSessions>
  readonly current: DatabaseSessions | undefined
}

function createLazySessions(core: Core, features: () => OpenFeatures): LazySessions {
  const { context, schema, query, numbers, state, onLost } = core
  const { id, oid, name } = core.identity
  let opening: Promise<DatabaseSessions> | undefined
  let sessions: DatabaseSessions | undefined

  const openSessions = async (): Promise<DatabaseSessions> => {
    const { hooks, reservations } = features()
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
    if (state.closed) {
      opened.end()
      throw new AllwriteError('unavailable', `database "${name}" is being changed`)
    }
    sessions = opened
    return opened
  }

  const open = (): Promise<DatabaseSessions> => {
    opening ??= openSessions().catch((error: unknown) => {
      opening = undefined
      throw error
    })
    return opening
  }
  return {
    open,
    get current() {
      return sessions
    },
  }
}

function createShutdown({ core, appliers, sessions, features, worker }: Parts): Pick<Database, 'end' | 'close'> {
  const { admin, state } = core
  const stopWork = (): void => {
    state.closed = true
    for (const close of features.closers) close()
    sessions.current?.end()
  }
  return {
    async end() {
      stopWork()
      await worker.publisher[Symbol.asyncDispose]()
    },
    async close() {
      await sessions.current?.submissions.close()
      stopWork()
      if (worker.isEnabled) await admin.query('ALTER SUBSCRIPTION allwrite DISABLE')
      await worker.publisher[Symbol.asyncDispose]()
      await Promise.all([admin, ...appliers.clients()].map((client) => client.end()))
    },
  }
}

function assembleDatabase(parts: Parts): Database {
  const { sessions, sqlApply, worker } = parts
  const { context, identity, schema, numbers, localSessions, query, state, followClusterVersion } = parts.core
  const { applier, helpers } = parts.appliers
  const { hookLists } = parts.features
  const { node, order } = context
  const { publisher, enable } = worker
  const database: Database = {
    ...identity,
    ...createShutdown(parts),
    target: createApplyTarget(parts, () => database),
    schema,
    numbers,
    localSessions,
    applier,
    async startCommands(resumed) {
      for (const hook of hookLists.startCommands) await hook(resumed)
    },
    query,
    get workerPid() {
      return publisher.connected ? worker.pid : undefined
    },
    get connected() {
      return !worker.isEnabled || publisher.connected
    },
    get applyingPids() {
      const working = publisher.outstanding > 0 ? worker.pid : undefined
      return [firstResult(hookLists.applyingPid, undefined) ?? sqlApply.pid ?? working ?? []].flat()
    },
    async sweep() {
      if (context.serving()) for (const hook of hookLists.poll) hook()
      const work = [applier.sweep(), query('SELECT allwrite.scan_reused_xids()'), followClusterVersion()]
      await Promise.all(work).catch((error: unknown) => {
        if (!state.closed) throw error
      })
    },
    ping: () => publisher.ping(),
    enable,
    async live() {
      await query('SELECT allwrite.set_node($1, $2)', [node, context.nodes])
    },
    sessions: sessions.open,
    get openSessions() {
      return sessions.current
    },
    abort(pid, waited, askedMs) {
      return (
        firstResult(hookLists.releaseLocks, pid) ??
        // A helper connection that has finished releases its locks itself. A cancel could hit its next use.
        (helpers.of(pid) && Promise.resolve()) ??
        sessions.current?.submissions.abort(
          pid,
          describeBruteForceAbort(order.applying, waited, schema.keyNamesOf),
          askedMs,
        )
      )
    },
  }
  return database
}
