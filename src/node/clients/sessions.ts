/**
 * The node's clients, as the main thread manages them. It opens the port, starts the session threads (thread/), and serves
 * them the node (protocol.ts).
 *
 * @module
 */
import type { Socket } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import type { AwsConfig } from '../../aws/config.ts'
import { assert } from '../../core/errors.ts'
import { entryPointPath } from '../../installation/paths.ts'
import type { EventQueueCounts } from '../../core/event-queue.ts'
import { xid as toXid, type NodeId } from '../../core/ids.ts'
import type { ClusterSecrets } from '../../core/secrets.ts'
import { createThrottle } from '../../login/throttle.ts'
import type { TlsFiles } from '../../login/tls.ts'
import { startThreads, usableThreads } from '../../threads/group.ts'
import type { Remote } from '../../threads/link.ts'
import { createWriteNodeRegistry, type WriteNodeRegistry } from '../api/write-nodes.ts'
import { createInternalTransactions } from '../coordination/internal-transaction.ts'
import type { RunningNode } from '../node.ts'
import type { Counts } from '../order/outcome-counters.ts'
import { queryOf } from '../server/server.ts'
import type { NodeLog } from '../status.ts'
import { soleHook } from '../util/hooks.ts'
import type { Query } from '../util/query.ts'
import { Connections } from './connections.ts'
import { WriteNodeHandover } from './handover.ts'
import { threadOfPid } from './login/cancel.ts'
import { openPort } from './login/listener.ts'
import { names, type NodeService, type ThreadControl, type ThreadOptions } from './protocol.ts'
import { startSessionThread } from './thread/thread.ts'
import { SaturationWatch } from '../saturation/watch.ts'
import { CrashFinder, isServerReady } from '../server/crash.ts'

export interface SessionsOptions {
  readonly node: NodeId
  readonly running: RunningNode
  readonly host: string
  readonly secondHost: string | undefined
  readonly port: number
  readonly directSocket: string
  readonly database: string
  readonly sessionsMax: number
  /** The number of session threads. If it is 1, the main thread also runs the sessions. */
  readonly threads: number
  /** The secret with which the node was started. */
  readonly agentSecret: string
  readonly secrets: () => ClusterSecrets
  readonly tls: TlsFiles | undefined
  /** The path of the cluster's pg_hba.conf, which may not exist. */
  readonly hbaFile: string
  readonly serverLogFile: string
  readonly dataDir: string
  /** Returns the current contents of aws.json, or undefined if the cluster has none. */
  readonly awsConfig: () => AwsConfig | undefined
  readonly log: NodeLog
  /** Handles a cancel request for a session on another node. */
  readonly cancelElsewhere: (pid: number, secret: Buffer) => Promise<void>
  /** Handles a connection that uses HTTP. */
  readonly onHttp: (socket: Socket) => void
  /** Called when one of the node's own connections is lost. */
  readonly onFatal: (error: Error) => void
  /** Called when the last session of the single-writer endpoint has ended, or the node has handed over a database. */
  readonly onReleased: () => void
}

export interface Sessions {
  readonly count: number
  /** The number of sessions that are pool connections. */
  readonly pooled: number
  readonly writeNodes: WriteNodeRegistry
  readonly handover: Pick<WriteNodeHandover, 'claims' | 'locks' | 'fenced' | 'blockers'>
  /** Statistics for each database that has had a client. */
  readonly counts: readonly ({
    readonly database: string
    readonly events?: EventQueueCounts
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
  readonly saturation: SaturationWatch['saturation']
  /** Call it after the server has exited. If a client's backend has crashed it, waits briefly until that client has been told. */
  crashReported(): Promise<void>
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
/** How long sessions may take to end at shutdown, in ms. After that, the server's fast shutdown ends them. */
const closeMsMax = 2_000
const crashReportMsMax = 500

const openRouting = async (options: SessionsOptions, roles: Query) => {
  const { running } = options
  // Open the first database now, so that sequence ranges voided by a crash are replaced before the first client
  // arrives.
  const first = await running.databases.enter(options.database)
  assert(first !== undefined, 'the first database is never dropped')
  const pinClient = await running.server.connect('pinned')
  await pinClient.query('SET default_transaction_read_only = off')
  await pinClient.query(`SET lock_timeout = '2s'`)
  const pinPid = Number((await queryOf(pinClient)('SELECT pg_backend_pid()::text AS pid'))[0]?.['pid'])
  const writeNodes = await createWriteNodeRegistry({
    node: options.node,
    query: roles,
    internal: createInternalTransactions(pinClient, pinPid, first.sessions.nodeApi),
    nodeApi: running.nodeApi,
    onFatal: options.onFatal,
    pinChanges: running.pinChanges,
    changes: running.writeNodeChanges,
  })
  return { writeNodes, handover: new WriteNodeHandover({ ...options, writeNodes, query: roles }) }
}

/** Returns the calls of the NodeService that only pass on to another part of the node. */
const delegationsOf = (options: SessionsOptions, connections: Connections) => {
  const { running, dataDir, secrets, awsConfig } = options
  const { nodeApi, databases, inspector, slots } = running
  return {
    whenApplied: nodeApi.whenApplied,
    waitBrieflyFor: nodeApi.waitBrieflyFor,
    catchUp: nodeApi.catchUp,
    readLatest: nodeApi.readLatest,
    health: () => ({
      paused: nodeApi.paused,
      isSecondary: nodeApi.isSecondary,
      isCutOff: nodeApi.isCutOff,
      keepsHistory: running.keepsHistory(),
    }),
    isServing: () => nodeApi.serving,
    secrets,
    awsConfig,
    delegateLogin: running.server.delegateLogin,
    enterDatabase: async (name) => (await databases.enter(name)) !== undefined,
    isReadOnly: (user, database) => databases.defaults.isReadOnly(user, database),
    databaseResult: databases.result,
    clearPools: (database, until) => connections.clearPools(database, until),
    reportShortage: () => connections.reportShortage(),
    cancelBackend: (pid) => inspector.cancel(pid),
    terminateBackend: (pid) => inspector.terminate(pid),
    isServerReady: () => isServerReady(dataDir),
    committed: (xid) => inspector.committed(toXid(BigInt(xid))),
    pluginOf: (slot) => slots.pluginOf(slot),
    admitSlot: () => slots.admit(),
  } satisfies Partial<NodeService>
}

const program = { start: startSessionThread, module: entryPointPath('session-thread') }

const threadOptionsOf = (options: SessionsOptions): ThreadOptions => {
  const { node, host, port, database, sessionsMax, agentSecret, tls, hbaFile, serverLogFile } = options
  const { server, pids, numbers } = options.running
  const pidOffset = pids.offset
  const [socketPath, memory] = [server.socketPath, numbers.memory]
  return {
    node,
    host,
    port,
    database,
    sessionsMax,
    agentSecret,
    tls,
    hbaFile,
    serverLogFile,
    pidOffset,
    socketPath,
    memory,
  }
}

const countsOf = ({ databases }: RunningNode): Sessions['counts'] =>
  databases.all.flatMap(({ name, openSessions: opened }) => {
    if (opened === undefined) return []
    const hooks = opened.services?.hooks ?? []
    const events = soleHook(hooks, 'eventQueue')?.()
    return [{ database: name, ...(events && { events }), ...opened.submissions.counts }]
  })

export const openSessions = async (options: SessionsOptions): Promise<Sessions> => {
  const { running } = options
  const queryRoles = queryOf(await running.server.connect('login'))
  const queryTickets = queryOf(await running.server.connect('tickets'))
  const { writeNodes, handover } = await openRouting(options, queryRoles)
  const connections = new Connections(running, handover, writeNodes)
  running.databases.defaults.onChange(() => connections.command('reportOldDefaults'))
  // Submitted transactions complete through the journal. All others are rolled back when the server resumes.
  running.nodeApi.onDropSessions((which) => connections.drop(which))
  const load = new SaturationWatch(() => connections.sessions.map(({ backendPid }) => backendPid), options.log)
  const crashes = new CrashFinder(running.server.postgres, options.serverLogFile)
  /** True once the endpoints have had time to learn of the drain. */
  let refusing = false
  let refuseLater: NodeJS.Timeout | undefined

  const throttle = createThrottle()
  const count = usableThreads(options.threads, (message) => options.log.warn({}, message))
  const threads = await startThreads(program, count, threadOptionsOf(options), ({ link, sockets }) => {
    link.serve(names.log, options.log)
    link.serve(names.throttle, throttle)
    link.serve<NodeService>(names.node, {
      ...delegationsOf(options, connections),
      queryRoles,
      queryTickets,
      findCrash: () => crashes.find(),
      isDrained: () => refusing,
      requirePinned: (epoch) => writeNodes.requirePinned(epoch),
      openSession: (request) => connections.open(link, request),
      cancel(pid, secret) {
        const owner = controls[threadOfPid(pid, options.node, controls.length) ?? -1]
        return owner?.call('cancel', pid, secret) ?? options.cancelElsewhere(pid, secret)
      },
    })
    sockets.receive(names.http, (socket) => options.onHttp(socket))
  })
  const controls: readonly Remote<ThreadControl>[] = threads.map(({ link }) => link.remote(names.node))
  const port = await openPort(options, threads)

  return {
    get count() {
      return connections.sessions.length
    },
    get pooled() {
      return connections.sessions.filter(({ pooled }) => pooled !== undefined).length
    },
    writeNodes,
    handover,
    get counts() {
      return countsOf(running)
    },
    get draining() {
      return connections.isDraining
    },
    get saturation() {
      return load.saturation
    },
    async crashReported() {
      const crash = await crashes.find()
      if (crash?.statement || connections.sessions.some(({ backendPid }) => backendPid === crash?.pid))
        await connections.whenEmpty(crashReportMsMax)
    },
    setDraining(wanted) {
      clearTimeout(refuseLater)
      connections.isDraining = wanted
      refusing = false
      if (!wanted) return
      connections.command('leave')
      refuseLater = setTimeout(() => (refusing = true), drainMsMin)
    },
    abandonWaiting() {
      running.numbers.add('healthVersion', 1)
      connections.command('abandon')
    },
    reload: async () => void (await Promise.all(controls.map((control) => control.call('reload')))),
    async drain(withinMs) {
      connections.isDraining = true
      connections.command('leave')
      await delay(Math.min(drainMsMin, withinMs))
      await connections.whenEmpty(withinMs - drainMsMin)
    },
    async close() {
      clearTimeout(refuseLater)
      load.close()
      port.close()
      await Promise.all(controls.map((control) => control.call('stopLogins')))
      connections.command('end')
      await connections.whenEmpty(closeMsMax)
    },
  }
}
