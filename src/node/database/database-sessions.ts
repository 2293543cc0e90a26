/**
 * The services that one database's clients need on a node: the capture stream, submission to the journal and the
 * session services of the features. They cost a WAL sender and three connections, so they are created when the
 * first client connects.
 *
 * @module
 */
import type { Relation } from '../../wire/pgoutput/messages.ts'
import type { NarrowedRelation } from '../capture/old-values.ts'
import { setMaxListeners } from 'node:events'
import { setTimeout as delay } from 'node:timers/promises'
import type pg from 'pg'
import { AllwriteError, assert } from '../../core/errors.ts'
import { firstDatabase, type DatabaseId, type Position } from '../../core/ids.ts'
import { packedHash } from '../apply/table-set.ts'
import { firstCaptureSlot, startCapture, type Capture, type CaptureOptions } from '../capture/capture.ts'
import { buildLockOnlyWriteset, buildWriteset } from '../capture/writeset.ts'
import { FootprintBuilder } from '../capture/footprint.ts'
import { nameHash } from '../capture/key-plan.ts'
import { statementsOf } from '../capture/statement-row.ts'
import type { SharedNodeApi } from '../api/node-api.ts'
import { createConnectionRows, type ConnectionRows } from './connection-rows.ts'
import { createInternalTransactions, type InternalTransactions } from '../coordination/internal-transaction.ts'
import { createKeyChanges, type KeyChanges } from '../order/key-changes.ts'
import type { Submissions } from '../order/submissions.ts'
import type { SerializableServer } from '../order/serializable-mutex.ts'
import { finishPrepared } from '../server/prepared-transactions.ts'
import type { SchemaCache } from '../schema/schema-cache.ts'
import { agentRole, captureSettings, queryOf } from '../server/server.ts'
import { connectBackend } from '../session/backend/connect.ts'
import { unreadableRowError } from '../session/protocol/errors.ts'
import type { NodeApi } from '../contract.ts'
import { loadFunctionOids, type FunctionOids } from '../session/backend/functions.ts'
import { createProcedureServices, type ProcedureServices } from '../session/procedures/services.ts'
import type { Session, SessionUpcalls } from '../session/core/session-options.ts'
import { soleHook } from '../util/hooks.ts'
import type { Query } from '../util/query.ts'
import type { DatabaseNumbers } from '../util/shared-state.ts'
import { callLater } from '../util/timers.ts'
import { createCommitUpcalls } from '../coordination/commit-upcalls.ts'
import { combineUpcallHandlers } from '../coordination/upcall.ts'
import type { CaptureWatch, DatabaseHooks, NodeServices, ServingHooks, ServingHost, UpcallSource } from '../feature.ts'
import type { Reservations } from '../reservations/reservations.ts'
import type { LeaseServices } from '../coordination/lease.ts'

/**
 * The time limit, in ms, for finding the session whose transaction is about to stop the node, and for that session to
 * notify its client.
 */
const blameMsMax = 10_000
/** The time allowed for the error to reach the client, in ms. */
const answerMs = 100

export interface SessionsContext extends NodeServices {
  readonly spoolDir: string
  /** Returns the node API. Available once the node has caught up. */
  readonly nodeApi: () => SharedNodeApi
  /**
   * Set if a backtrack window is configured. The node keeps all certification results from at least this position on.
   */
  readonly pastSince: Position | undefined
  readonly keepsHistory: () => boolean
  readonly inconsistent: (what: string, fields: object) => void
  readonly onFatal: (error: Error) => void
}

export interface DatabaseSessions {
  readonly capture: Capture
  /** The process that streams to `capture`. */
  readonly capturePid: number
  readonly submissions: Submissions
  /** Starts the remaining services, once the node has caught up. Later calls return the same result. */
  serve(): Promise<SessionServices>
  /** The result of `serve`, if it has completed. */
  readonly services: SessionServices | undefined
  /** Closes the connections without waiting for their running queries. */
  end(): void
}

export interface SessionServices {
  readonly nodeApi: NodeApi
  readonly functions: FunctionOids
  readonly hooks: readonly ServingHooks[]
  /** Returns the handler for one backend's upcalls. */
  readonly upcalls: (backend: UpcallSource & Pick<Session, 'handleCommitStep'>) => SessionUpcalls
  readonly procedures: ProcedureServices
  readonly submissions: Submissions
  /** Runs on a shared connection with a lock timeout. */
  readonly query: Query
  /** Aborts when the database closes. */
  readonly closed: AbortSignal
  readonly connectionRows: ConnectionRows
  readonly internal: InternalTransactions
}

interface Owner {
  readonly id: DatabaseId
  readonly oid: number
  readonly name: string
  readonly schema: SchemaCache
  readonly query: Query
  readonly hooks: readonly DatabaseHooks[]
  readonly reservations: Reservations
  readonly numbers: DatabaseNumbers
  /** Called when a connection to the database is lost. */
  readonly onLost: (error: Error) => void
}

/**
 * Returns the certification key for a resource that a node's sessions lose when other nodes declare it dead. No row has
 * this key.
 */
const fenceKey = (database: DatabaseId, what: string, node: number): Uint8Array =>
  packedHash(nameHash(database, 'index', { schema: 'allwrite', name: `${what} of n${node}` }))

const nodeApiOf = (
  { nodeApi }: SessionsContext,
  { schema, reservations }: Owner,
  capture: Capture,
  submissions: Pick<Submissions, 'submit' | 'register' | 'countRetry' | 'countAbort' | 'commitWaitOf'>,
): NodeApi => {
  return {
    applied: () => nodeApi().applied(),
    committing: () => nodeApi().committing(),
    visible: () => nodeApi().visible(),
    schemaEpoch: () => schema.epoch,
    whenApplied: (position, signal) => nodeApi().whenApplied(position, signal),
    waitBrieflyFor: (position, signal) => nodeApi().waitBrieflyFor(position, signal),
    catchUp: (signal) => nodeApi().catchUp(signal),
    get paused() {
      return nodeApi().paused
    },
    get serving() {
      return nodeApi().serving
    },
    get isSecondary() {
      return nodeApi().isSecondary
    },
    get isCutOff() {
      return nodeApi().isCutOff
    },
    walPassed: () => capture.passed,
    captureNonce: (given) => capture.nonce(given),
    discardNonce: (nonce) => capture.discard(nonce),
    submit: (submission) => submissions.submit(submission),
    countRetry: () => submissions.countRetry(),
    countAbort: (conflict) => submissions.countAbort(conflict),
    commitWaitOf: (participant) => submissions.commitWaitOf(participant),
    register: (participant) => submissions.register(participant),
    createReservation: reservations.create,
  }
}

const serializableServerOf = (connect: () => Promise<Query>): SerializableServer => {
  let connection: Promise<Query> | undefined
  return {
    async whileReading(probe) {
      const query = await (connection ??= connect())
      try {
        await query('BEGIN ISOLATION LEVEL SERIALIZABLE READ WRITE')
        await query('SELECT FROM allwrite.read_probe')
        return await probe()
      } finally {
        await query('ROLLBACK')
      }
    },
    finishPrepared: async (pid, xid, commits) => finishPrepared(await (connection ??= connect()), pid, xid, commits),
  }
}

const openSubmissions = (
  context: SessionsContext,
  { id, name, schema, hooks, reservations, query: controlQuery }: Owner,
  capture: Capture,
  connect: (purpose: string) => Promise<Query>,
): Submissions => {
  const { order, inspector, wallClock, topology } = context
  const requestSpeculativeApply = soleHook(hooks, 'requestSpeculativeApply')
  const narrowed = (relation: Relation): NarrowedRelation | undefined => schema.narrowed(relation)
  const isPartitioned = (table: string): boolean => schema.tablesNamed(table).some(({ partitioned }) => partitioned)
  const createFootprint = (): FootprintBuilder =>
    new FootprintBuilder({ database: id, name, isPartitioned, query: controlQuery })
  return order.openSubmissions({
    ...(id === firstDatabase ? {} : { database: id }),
    capture,
    build: (transaction, dependencies, kind, { user = '', batch }, openChunks) =>
      buildWriteset(transaction, {
        dependencies,
        keys: schema.keys.begin({ schemaChange: transaction.statements, ...kind }),
        statementsOf,
        createFootprint,
        openChunks,
        isAnyOrder: schema.isAnyOrder,
        pause: () => new Promise((resolve) => setImmediate(resolve)),
        // On the commit path, a spread comes last: V8 takes microseconds to add a property after a leading one.
        ...(context.keepsHistory() && {
          past: { author: { ms: wallClock(), user }, boundaries: batch?.boundaries, narrowed },
        }),
      }),
    buildUnwritten: (dependencies, kind) =>
      buildLockOnlyWriteset(schema.keys.begin({ schemaChange: false, ...kind }), dependencies),
    describeKey: (record, dependencies, keyIndex) => schema.describe(record, dependencies, keyIndex),
    ...(requestSpeculativeApply && { requestSpeculativeApply }),
    delayAppend: reservations.delayAppend,
    serializable: serializableServerOf(() => connect('serializable commits')),
    stillOpen: (pid, xid) => inspector.stillOpen(pid, xid),
    isAcrossRegions: (winner) => !topology().isPrimary && (winner === undefined || !topology().isNear(winner)),
  })
}

const slotOf = async ({ id, oid, query }: Owner): Promise<Pick<CaptureOptions, 'slot' | 'from'>> => {
  if (id === firstDatabase) return { slot: firstCaptureSlot }
  const lsn = (await query('SELECT pg_current_wal_insert_lsn()::text AS lsn'))[0]?.['lsn']
  assert(lsn != null, 'a primary server has an insert position')
  return { slot: `${firstCaptureSlot}_${oid}`, from: { slot: firstCaptureSlot, lsn } }
}

export const openDatabaseSessions = async (context: SessionsContext, owner: Owner): Promise<DatabaseSessions> => {
  const { server, log, inconsistent } = context
  const { id, name } = owner
  const slot = await slotOf(owner)
  const backend = await connectBackend({
    socketPath: server.socketPath,
    user: agentRole,
    database: name,
    credentials: { kind: 'password', password: context.agentSecret },
    settings: captureSettings,
  })
  const capture = await startCapture({
    socket: backend.socket,
    ...slot,
    publication: 'allwrite',
    spoolDir: context.spoolDir,
    wallClock: context.wallClock,
    onLost: owner.onLost,
    async onUnreadable(transaction, error) {
      log.error(
        { err: error, database: name },
        'a row cannot be decoded from the WAL; terminating its session and restarting the node',
      )
      const blame = async (): Promise<void> => {
        const pid = await context.inspector.backendOf(transaction)
        if (pid !== undefined) await submissions.endFor(pid, unreadableRowError(error))
      }
      // Send the error before the agent exits. A client that gets no response from a failed node retries its statement
      // on another.
      await Promise.race([blame(), delay(blameMsMax)])
      await delay(answerMs)
    },
    onTripwire: (what, xid) => inconsistent(what, { xid }),
    onPassed: (lsn) => owner.numbers.set('walPassed', Number(lsn)),
    onGrown(transaction) {
      for (const watch of watches) watch.grown(transaction)
    },
    onCommit: (transaction) => {
      if (!transaction.sealed && transaction.rows > 0) {
        inconsistent('a transaction with row changes committed uncaptured', { xid: transaction.xid })
      }
    },
  })
  const connectQuery = async (purpose: string): Promise<Query> =>
    queryOf(await connect(purpose, 'SET lock_timeout = 0'))
  const watches: readonly CaptureWatch[] = owner.hooks.flatMap(
    ({ watchCapture }) => watchCapture?.(capture, connectQuery) ?? [],
  )
  const submissions = openSubmissions(context, owner, capture, connectQuery)
  /** The pending outcomes of transactions that have conditions besides their rows. */
  const conditional = new Set<Promise<unknown>>()
  const nodeApi = nodeApiOf(context, owner, capture, {
    register: (participant) => submissions.register(participant),
    countRetry: () => submissions.countRetry(),
    countAbort: (conflict) => submissions.countAbort(conflict),
    commitWaitOf: (participant) => submissions.commitWaitOf(participant),
    submit(submission) {
      const outcome = submissions.submit(submission)
      if ((submission.conditions ?? []).length > 0) {
        conditional.add(outcome)
        const over = (): void => void conditional.delete(outcome)
        outcome.then(over, over)
      }
      return outcome
    },
  })
  const clients: pg.Client[] = []
  let ended = false
  let serving: Promise<SessionServices> | undefined
  let services: SessionServices | undefined
  const ending = new AbortController()
  // Every feature and every waiting operation may listen.
  setMaxListeners(0, ending.signal)
  const watched: KeyChanges[] = []
  const watchKey = (hash: Uint8Array): KeyChanges => {
    const changes = context.order.keys.of(hash)
    watched.push(changes)
    return changes
  }

  const connect = async (purpose: string, setup: string): Promise<pg.Client> => {
    const client = await server.connect(purpose, name, owner.onLost)
    clients.push(client)
    if (ended) await client.end()
    await client.query(setup)
    return client
  }

  const watchTable = (name: string): KeyChanges => {
    const tableHash = owner.schema.tableHash(name)
    assert(tableHash !== undefined, 'the newly created table is in the schema cache')
    return watchKey(tableHash)
  }

  /** Opens a dedicated connection for internal transactions, which may wait for locks. */
  const connectInternal = async (purpose: string) => {
    const client = await connect(purpose, 'SET lock_timeout = 0')
    const pid = Number((await queryOf(client)('SELECT pg_backend_pid()::text AS pid'))[0]?.['pid'])
    return createInternalTransactions(client, pid, nodeApi, () => context.inspector.cancel(pid))
  }

  let answers: Promise<Query> | undefined
  const openAnswers = (): Promise<Query> => (answers ??= connectQuery('answers'))
  const catchUp = (): Promise<void> => nodeApi.catchUp(ending.signal)
  const onLost = (error: unknown): void => {
    if (!ended) owner.onLost(AllwriteError.from(error, 'postgres'))
  }

  const leasesOf = (query: Query, kind: string, table: string): LeaseServices => {
    // Only this node's fence key is watched for changes.
    const own = watchKey(fenceKey(id, kind, context.node))
    const open = async () => ({ internal: await connectInternal(kind), answers: await openAnswers() })
    let opening: ReturnType<typeof open> | undefined
    return {
      node: context.node,
      open: () => (opening ??= open()),
      query,
      changes: watchTable(table),
      fenceOf: (node) => (node === context.node ? own : createKeyChanges(fenceKey(id, kind, node))),
      catchUp,
      whenApplied: (position) => nodeApi.whenApplied(position),
      after: callLater,
      onLost,
    }
  }

  const startServing = async (): Promise<SessionServices> => {
    // A client's uncommitted DDL can lock its sequence's row. The timeout limits how long that delays other sequences'
    // leases.
    const leaseClient = await connect('leases', `SET default_transaction_read_only = off; SET lock_timeout = '2s'`)
    const leasePid = Number((await queryOf(leaseClient)('SELECT pg_backend_pid()::text AS pid'))[0]?.['pid'])
    const internal = createInternalTransactions(leaseClient, leasePid, nodeApi)
    const grantClient = await connect('ranges', `SET lock_timeout = '1s'`)
    const query = queryOf(grantClient)
    const host: ServingHost = {
      ...context,
      database: id,
      oid: owner.oid,
      name,
      schema: owner.schema,
      nodeApi,
      submissions,
      query,
      controlQuery: owner.query,
      internal,
      connect,
      connectInternal,
      openAnswers,
      watchTable,
      leases: (kind, table) => leasesOf(query, kind, table),
      catchUp,
      conditionsSettled: () => Promise.allSettled(conditional),
      signal: ending.signal,
      onLost,
      onClose: (close) => (ended ? close() : ending.signal.addEventListener('abort', close)),
    }
    const hooks: ServingHooks[] = []
    for (const { serve } of owner.hooks) if (serve) hooks.push(await serve(host))
    services = {
      nodeApi,
      internal,
      procedures: createProcedureServices(() =>
        connect('procedures', 'SET default_transaction_read_only = off').then(queryOf),
      ),
      functions: await loadFunctionOids(async (text) => (await grantClient.query({ text, rowMode: 'array' })).rows),
      hooks,
      upcalls: (source) =>
        combineUpcallHandlers([
          createCommitUpcalls((words) => source.handleCommitStep(words), openAnswers, onLost),
          ...hooks.flatMap(({ upcalls }) => upcalls?.(source) ?? []),
        ]),
      submissions,
      query,
      closed: ending.signal,
      connectionRows: createConnectionRows({
        node: context.node,
        query,
        internal,
        after: callLater,
        onError: (error) => log.warn({ err: error, database: name }, 'could not remove abandoned connection rows'),
      }),
    }
    return services
  }

  return {
    capture,
    capturePid: backend.pid,
    submissions,
    get services() {
      return services
    },
    serve() {
      serving ??= startServing()
      return serving
    },
    end() {
      ended = true
      ending.abort()
      services?.connectionRows.close()
      for (const watch of watches) watch.close()
      for (const changes of watched) context.order.keys.forget(changes)
      capture.close()
      // Do not wait for running queries: a result may depend on the very operation that is closing this database.
      for (const client of clients) void client.end()
    },
  }
}
