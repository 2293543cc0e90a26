/**
 * The node's client sessions. Connects the listener, login and session code to the node's services.
 *
 * @module
 */
import { clusterVersions } from '../../core/cluster-version.ts'
import type { Socket } from 'node:net'
import type { AwsConfig } from '../../aws/config.ts'
import type { EventQueueCounts } from '../../core/event-queue.ts'
import type { NodeId } from '../../core/ids.ts'
import { xid as toXid } from '../../core/ids.ts'
import { assert } from '../../core/errors.ts'
import { acceptedSecrets, type ClusterSecrets } from '../../core/secrets.ts'
import { clientAddressOf } from '../../wire/pgwire/client-address.ts'
import { soleHook } from '../util/hooks.ts'
import type { SessionClient } from '../contract.ts'
import { createSingleWriter, type SingleWriter } from '../api/single-writer.ts'
import { createWriteNodeRegistry, type WriteNodeRegistry } from '../api/write-nodes.ts'
import { createInternalTransactions } from '../coordination/internal-transaction.ts'
import type { RunningNode } from '../node.ts'
import type { NodeLog } from '../status.ts'
import { agentRole, queryOf } from '../server/server.ts'
import { roleOf, roleRecordSql, type RoleRecord } from '../../login/authenticate.ts'
import { createCancelRegistry, passCancel } from './login/cancel.ts'
import { openHbaSource } from '../../login/hba-source.ts'
import { TokenLogin } from '../../login/iam/token-login.ts'
import { listen, type Listener } from './login/listener.ts'
import type { SessionStart } from './login/login.ts'
import { restrictForReader, readerRestriction } from '../session/transaction/reader-restriction.ts'
import { runSession, type Session } from '../session/session.ts'
import { createTickets } from './login/tickets.ts'
import { createThrottle } from '../../login/throttle.ts'
import { openTlsSource, type TlsFiles } from '../../login/tls.ts'
import { deriveVouchKey, proxyKeys } from '../../login/proxy-token.ts'
import { runReplication, type Replication, type ReplicationOptions } from '../replication/relay.ts'
import { userSlotsMax } from '../util/limits.ts'
import type { Counts } from '../order/outcome-counters.ts'
import type { SessionHost } from '../feature.ts'

export interface SessionsOptions {
  readonly node: NodeId
  readonly running: RunningNode
  readonly host: string
  readonly secondHost: string | undefined
  readonly port: number
  readonly database: string
  readonly sessionsMax: number
  /** The secret with which the node was started. */
  readonly agentSecret: string
  readonly secrets: () => ClusterSecrets
  readonly tls: TlsFiles | undefined
  /** The path of the cluster's pg_hba.conf, which may not exist. */
  readonly hbaFile: string
  /** Returns the current contents of aws.json, or undefined if the cluster has none. */
  readonly awsConfig: () => AwsConfig | undefined
  readonly log: NodeLog
  readonly now: () => number
  /** Handles a cancel request for a session on another node. */
  readonly cancelElsewhere: (pid: number, secret: Buffer) => Promise<void>
  /** Handles a connection that uses HTTP. */
  readonly onHttp: (socket: Socket) => void
  /** Called when one of the node's own connections is lost. */
  readonly onFatal: (error: Error) => void
  /** Called when the last session of the single-writer endpoint has ended. */
  readonly onPinnedEmpty: () => void
}

export interface Sessions {
  readonly count: number
  /** The number of sessions that are pool connections. */
  readonly pooled: number
  readonly pinned: Pick<SingleWriter, 'current' | 'sessions' | 'take'>
  readonly writeNodes: WriteNodeRegistry
  /** Statistics for each database that has had a client. */
  readonly counts: readonly ({
    readonly database: string
    readonly visits: number
    readonly events?: EventQueueCounts
    readonly affinities: readonly { readonly table: string; readonly node: number }[]
  } & Counts)[]
  /**
   * Ends each session with 57P01 as soon as it is outside a transaction, and ends new sessions immediately. The
   * endpoints no longer choose this node, so new sessions come only from those that have not learned of the drain yet.
   * Resolves when no session is left, or after `withinMs`.
   */
  drain(withinMs: number): Promise<void>
  /** Starts or stops an open-ended {@link drain}. After a grace period, new clients are rejected (57P03). */
  setDraining(wanted: boolean): void
  readonly draining: boolean
  /** Tells clients that are waiting for a commit outcome to resolve it on another node. */
  abandonWaiting(): void
  /**
   * Reloads pg_hba.conf for future logins.
   * @throws AllwriteError configuration if the file is unusable; the previous rules stay in effect
   */
  reload(): Promise<void>
  /** Stops accepting connections, ends each session after its current transaction, and waits for a bounded time. */
  close(): Promise<void>
}

/**
 * How long the endpoints may take to learn that this node is draining, in ms. Clients routed here in that time are
 * still admitted.
 */
const drainMsMin = 250
/** The interval between requests to pools to disconnect from a database, in ms. */
const clearEveryMs = 50
/** How long sessions may take to end at shutdown, in ms. After that, the server's fast shutdown ends them. */
const closeMsMax = 2_000

export const openSessions = async (options: SessionsOptions): Promise<Sessions> => {
  const { running, log } = options
  const roles = queryOf(await running.server.connect('login'))
  const lookupRole = async (name: string): Promise<RoleRecord | undefined> => {
    const [row] = await roles(roleRecordSql('$1'), [name])
    return roleOf(row?.['record'])
  }

  // Open the first database now, so that sequence ranges voided by a crash are replaced before the first client
  // arrives.
  const first = await running.databases.enter(options.database)
  assert(first !== undefined, 'the first database is never dropped')
  const pinClient = await running.server.connect('pinned')
  await pinClient.query('SET default_transaction_read_only = off')
  await pinClient.query(`SET lock_timeout = '2s'`)
  const pinPid = Number((await queryOf(pinClient)('SELECT pg_backend_pid()::text AS pid'))[0]?.['pid'])
  const routing = {
    node: options.node,
    query: roles,
    internal: createInternalTransactions(pinClient, pinPid, first.sessions.nodeApi),
    nodeApi: running.nodeApi,
    onFatal: options.onFatal,
  }
  const pinned = await createSingleWriter({ ...routing, changes: running.pinChanges, onEmpty: options.onPinnedEmpty })
  const writeNodes = await createWriteNodeRegistry({
    ...routing,
    changes: running.writeNodeChanges,
    clusterVersion: running.clusterVersion,
  })

  const sessions = new Map<Session, { readonly client: Socket; readonly database: string }>()
  const replications = new Set<Replication>()
  /** Lists a session's client until it disconnects. */
  const list = ({ client, backendPid: pid }: SessionStart): SessionClient => {
    const listed = { address: clientAddressOf(client), terminated: false }
    if (client.destroyed) return listed
    running.clients.set(pid, listed)
    client.once('close', () => running.clients.get(pid) === listed && running.clients.delete(pid))
    return listed
  }
  const replicate = (start: SessionStart, classify: ReplicationOptions['classify']): void => {
    const { slots } = running
    const replication = runReplication(start, {
      classify,
      pluginOf: (slot) => slots.pluginOf(slot),
      admitSlot: () => slots.admit(),
    })
    replications.add(replication)
    void replication.closed.then(() => replications.delete(replication))
    start.stay?.onOver(() => replication.end())
    if (draining) replication.end()
  }
  const endReplications = (): void => {
    for (const replication of replications) replication.end()
  }
  /**
   * Asks pools repeatedly to disconnect from a database, because connections that return to a pool in the meantime also
   * block the command.
   */
  const clearPools = (wanted: string): (() => void) => {
    const ask = (): void => {
      for (const [session, { database }] of sessions) if (database === wanted) session.blocksDatabaseCommand()
    }
    ask()
    const timer = setInterval(ask, clearEveryMs)
    return () => clearInterval(timer)
  }
  running.databases.defaults.onChange(() => {
    for (const session of sessions.keys()) session.reportOldDefaults()
  })
  const host: SessionHost = { clearPools, databaseResult: (id) => running.databases.result(id) }
  let draining = false
  /** True once the endpoints have had time to learn of the drain. */
  let refusing = false
  let refuseLater: NodeJS.Timeout | undefined
  let pooled = 0
  /** Called when the last session ends. */
  let onEmpty: () => void = () => undefined
  const onSession = (start: SessionStart): void => {
    const entered = running.databases.entered(start.database)
    if (entered === undefined) {
      // The database was closed after the login. This backend is terminated along with the others.
      for (const socket of [start.client, start.backend]) socket.on('error', () => undefined).destroy()
      return
    }
    const { database, sessions: services } = entered
    const restriction = start.reader ? readerRestriction : start.stay?.restriction
    const classify = database.classifier.classify.bind(database.classifier)
    const client = list(start)
    if (start.replication) return replicate(start, classify)
    const session: Session = runSession(
      { ...start, consistencyUnknown: true },
      {
        nodeApi: services.nodeApi,
        user: start.user,
        client,
        pidOffset: running.pidOffset,
        keys: start.keys,
        ...(restriction === undefined ? {} : { restriction }),
        classify: start.reader ? (text, facts) => restrictForReader(classify(text, facts), text) : classify,
        catalogState: () => database.classifier.state,
        hasCodedTypes: () => database.classifier.hasCodedTypes,
        settingsVersion: running.server.settingsVersion,
        mayRenameRow: () => running.clusterVersion() >= clusterVersions['0.4.0'],
        functions: services.functions,
        journalSecret: options.agentSecret,
        hasDeferrable: () => database.schema.hasDeferrable,
        // Avoid the cancel protocol here. A request that waits for a busy postmaster cannot be withdrawn, and nothing
        // reports when it has completed.
        cancelBackend: () => running.inspector.cancel(start.backendPid),
        passCancel: () => passCancel({ path: running.server.socketPath }, start.backendPid, start.backendSecret),
        terminateBackend: () => running.inspector.terminate(start.backendPid),
        committed: (xid) => running.inspector.committed(toXid(BigInt(xid))),
        upcalls: services.upcalls({
          pid: start.backendPid,
          end: () => session.end(),
          touched: () => session.touched(),
          handleCommitStep: (words) => session.handleCommitStep(words),
          admitExternalCall: (call, repeatable) => session.admitExternalCall(call, repeatable),
        }),
        log,
      },
      {
        hooks: (handle) => services.hooks.flatMap((hooks) => hooks.session?.(handle, host) ?? []),
        procedures: services.procedures,
      },
      { batchQueues: database.batchQueues, visits: services.forwarding },
    )
    start.setCancel(() => session.cancel())
    sessions.set(session, start)
    if (start.pooled !== undefined) pooled++
    const releaseRow = start.pooled ? services.connectionRows.keep(start.pooled) : undefined
    void session.closed.then(() => {
      sessions.delete(session)
      if (start.pooled !== undefined) pooled--
      releaseRow?.()
      if (sessions.size === 0) onEmpty()
    })
    start.stay?.onOver(() => session.end())
    if (draining) session.leave()
  }
  // Submitted transactions complete through the journal. All others are rolled back when the server resumes.
  running.nodeApi.onDropSessions(() => {
    for (const session of sessions.keys()) session.drop()
    endReplications()
  })

  const keys = proxyKeys(options.secrets)
  const { mockSecret, sealKey } = keys
  const tokens = new TokenLogin({
    keys,
    database: options.database,
    config: options.awsConfig,
    read: async (sql) => (await roles(sql))[0]?.['value'],
    node: () => ({ node: options.node, host: options.host, port: options.port, preamble: new Uint8Array() }),
    log: (fields, message) => log.info(fields, message),
  })
  const hba = await openHbaSource(options.hbaFile)
  const listener: Listener = await listen({
    host: options.host,
    secondHost: options.secondHost,
    port: options.port,
    sessionsMax: options.sessionsMax,
    replicationsMax: userSlotsMax,
    nodeApi: running.nodeApi,
    drained: () => refusing,
    lookupRole,
    socketPath: running.server.socketPath,
    enterDatabase: async (name) => (await running.databases.enter(name)) !== undefined,
    isReadOnly: (user, database) => running.databases.defaults.isReadOnly(user, database),
    reservedRoles: new Set([agentRole]),
    mockSecret,
    sealKey,
    vouchKeys: () => acceptedSecrets(options.secrets()).map(deriveVouchKey),
    tokens,
    rules: () => hba.rules(),
    throttle: createThrottle(),
    now: options.now,
    cancels: createCancelRegistry(options.node, options.cancelElsewhere),
    enterPinned: (binding) => pinned.enter(binding),
    onHttp: options.onHttp,
    issueTicket: createTickets(queryOf(await running.server.connect('tickets'))),
    ...(options.tls === undefined
      ? {}
      : {
          tls: await openTlsSource(options.tls, (error) => log.warn({ err: error }, 'could not reload TLS files')),
        }),
    onRefused: ({ error, user, clientAddress }) =>
      log.info({ user, clientAddress, sqlState: error.sqlState }, `client refused: ${error.message}`),
    onSession,
  })

  return {
    get count() {
      return sessions.size
    },
    get pooled() {
      return pooled
    },
    pinned,
    writeNodes,
    get counts() {
      return running.databases.all.flatMap(({ name, openSessions: opened }) => {
        if (opened === undefined) return []
        const { count = 0, affinities = [] } = opened.services?.forwarding ?? {}
        const events = soleHook(opened.services?.hooks ?? [], 'eventQueue')?.()
        return [{ database: name, visits: count, affinities, ...(events && { events }), ...opened.submissions.counts }]
      })
    },
    get draining() {
      return draining
    },
    setDraining(wanted) {
      clearTimeout(refuseLater)
      draining = wanted
      refusing = false
      if (!wanted) return
      for (const session of sessions.keys()) session.leave()
      endReplications()
      refuseLater = setTimeout(() => (refusing = true), drainMsMin)
    },
    abandonWaiting() {
      for (const session of sessions.keys()) session.abandon()
    },
    reload: () => hba.reload(),
    async drain(withinMs) {
      draining = true
      for (const session of sessions.keys()) session.leave()
      endReplications()
      await new Promise((resolve) => setTimeout(resolve, Math.min(drainMsMin, withinMs)))
      if (sessions.size === 0) return
      await new Promise<void>((resolve) => {
        onEmpty = resolve
        setTimeout(resolve, withinMs - drainMsMin).unref()
      })
    },
    async close() {
      clearTimeout(refuseLater)
      await listener.close()
      for (const session of sessions.keys()) session.end()
      endReplications()
      const all = Promise.all([...sessions.keys(), ...replications].map(({ closed }) => closed))
      await Promise.race([all, new Promise((resolve) => setTimeout(resolve, closeMsMax).unref())])
    },
  }
}
