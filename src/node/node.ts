/**
 * A node: one PostgreSQL server and everything that makes it part of the cluster. This file only connects the parts.
 * Each part documents its own contract.
 *
 * Start-up: start the server, read its position from the replication origins, and append a fence to the journal. Then
 * read the journal from one certification window before that position, first to restore the certifier and then to
 * certify and execute. The node serves once it has caught up with its own fence.
 *
 * The node is crash-only. Any failure that makes its state uncertain (server exit, lost capture stream, rejected
 * append, broken invariant) ends the process through `onFatal`, and start-up is the only recovery path. A tripwire that
 * shows the *data* to be wrong makes the node `inconsistent`: it stops serving immediately, and its next start replaces
 * the data (join/provision.ts).
 *
 * @module
 */
import { setMaxListeners } from 'node:events'
import { mkdirSync, readdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import type { AwsConfig } from '../aws/config.ts'
import { windowDefault } from '../core/certifier.ts'
import { clusterVersions } from '../core/cluster-version.ts'
import { AllwriteError, assert } from '../core/errors.ts'
import {
  incarnation as toIncarnation,
  nodeName,
  position as toPosition,
  type NodeId,
  type Position,
} from '../core/ids.ts'
import { createProgressReporter } from '../core/progress.ts'
import { topologyOf, type Placement, type Topology } from '../core/topology.ts'
import type { ClusterSecrets } from '../core/secrets.ts'
import type { Journal } from '../journal/contract.ts'
import type { NodeAddress } from '../login/node-login.ts'
import { createBlockerWatch } from './apply/blockers.ts'
import { ensureOwned, processActivity, processRunMarker, serverIdentity } from '../postgres/index.ts'
import { startHousekeeping } from './monitor/housekeeping.ts'
import { installSchema } from './catalog/install.ts'
import { logsClientAddresses } from './server/client-log.ts'
import { testServerBuild } from './server/self-test.ts'
import { writeExtensionFiles } from './server/extension-files.ts'
import { createInspector, type Inspector } from './server/inspector.ts'
import { adoptCopy } from './join/adopt.ts'
import { createDonorLock, certificationLogFile, type Peer } from './join/donor.ts'
import { markForRebuild } from './join/provision.ts'
import { createQuarantine } from './join/quarantine.ts'
import { recordDivergence } from './join/rebuild-limiter.ts'
import { openDatabases, type Databases } from './database/databases.ts'
import { createSharedNodeApi, type SharedNodeApi } from './api/node-api.ts'
import { RequiredPosition } from './api/required-position.ts'
import type { Inconsistency, NodeLog, NodeStatus } from './status.ts'
import type { DiagnosticApply } from './order/executor.ts'
import type { KeyChanges } from './order/key-changes.ts'
import { createReaderPacing } from './coordination/reader-pacing.ts'
import type { JournalSpace } from './order/uploads.ts'
import { processRunnableMs } from '../postgres/proc.ts'
import { GroupPacer } from './order/group-pacer.ts'
import { createOrder } from './order/order.ts'
import { findDiscontinuity } from './recovery/continuation.ts'
import { continueXidLineage } from './recovery/lineage.ts'
import { pinnedTable, writeNodesTable } from './api/write-nodes.ts'
import { createServerProbes } from './monitor/probes.ts'
import { createSlotWatch, type SlotWatch } from './replication/slots.ts'
import {
  appRoleSql,
  helperConnectionsMax,
  publisherPortMin,
  queryOf,
  startServer,
  type LocalServer,
  type ServerOptions,
} from './server/server.ts'
import { loadParser } from './statement/index.ts'
import { originPosition } from './recovery/progress.ts'
import { createNumberAllocator } from './coordination/helper-connections.ts'
import { installTemplateLoginTriggers } from './database/templates.ts'
import { callLater } from './util/timers.ts'
import { features } from './features.ts'
import { openNodeNumbers, type NodeNumbers } from './util/shared-state.ts'
import type { Feature, NodeMonitor, NodeServices, SessionClient } from './feature.ts'
import { createPeerRequests, type PeerRequests } from './coordination/peer-requests.ts'
import { watchRemoteWrites } from './coordination/remote-writes.ts'
import { pidOffsetOf, ProcessIds } from './util/process-ids.ts'

/** How long an inconsistent node reports that state before it exits to be rebuilt, in ms. */
const inconsistentMs = 2_000
/**
 * A node with more than this many entries to apply at start-up counts as joining, and the supervisor does not wait for
 * it. That is some tens of seconds of work.
 */
const farBehind = windowDefault
/** The interval at which the progress of catching up is checked, in ms. */
const catchUpPollMs = 2_000
/** How long a value from the agent's configuration file is cached if every journal entry needs it, in ms. */
const configCacheMs = 250

const cachedConfig = <Value>(now: () => number, read: () => Value): (() => Value) => {
  let cached: { readonly value: Value; readonly ms: number } | undefined
  return () => {
    if (cached === undefined || now() - cached.ms > configCacheMs) cached = { value: read(), ms: now() }
    return cached.value
  }
}

export interface NodeOptions {
  readonly node: NodeId
  /** The highest node number. A new sequence reserves a range for each node up to it. */
  readonly nodes: number
  /** The number of the node's machine. It is 1 in a single-machine cluster. */
  readonly machine: number
  readonly nodeDir: string
  /**
   * The directory of the server's socket, private and with a short path. The publishers use the same path with `p`
   * appended.
   */
  readonly runtimeDir: string
  readonly server: Omit<ServerOptions, 'socketDir' | 'logFile' | 'onExit' | 'agentPassword'>
  /** The secret at the time of the start. The node's server accepts only this one. */
  readonly agentSecret: string
  /** Returns the cluster's current secrets, which a rotation changes while the node runs. */
  readonly secrets: () => ClusterSecrets
  /** The application role and its SCRAM verifier, the same on all nodes. The role is created if it does not exist. */
  readonly appRole: { readonly name: string; readonly verifier: string }
  readonly journal: Journal
  /** Returns the current other nodes, which can act as donors. */
  readonly peers: () => readonly Peer[]
  /** Returns the current regions of this node and the others. */
  readonly placement: () => Placement<NodeId>
  /** Returns true if this machine has been unable to reach the journal for several seconds. */
  readonly isCutOff: () => boolean
  readonly hasFailed: NodeServices['hasFailed']
  readonly hasProxyExited: NodeServices['hasProxyExited']
  readonly goneMachineListeners: NodeServices['goneMachineListeners']
  readonly clusterVersion: NodeServices['clusterVersion']
  readonly history: NodeServices['history']
  readonly readGlobalDatabase: NodeServices['readGlobalDatabase']
  /** Returns the client-facing addresses of the other nodes. */
  readonly addresses: () => readonly NodeAddress[]
  /** Absent if the node never accepts clients. */
  readonly ownAddress?: NodeAddress
  /** Returns the current contents of aws.json, or undefined if the cluster has none. */
  readonly awsConfig: () => AwsConfig | undefined
  /** The maximum rate for copying from a donor, in bytes per second. */
  readonly copyRate: number
  /** True if old row versions are kept for backtrack, for as long as the journal retains them. */
  readonly keepsPast?: boolean
  /** The maximum WAL that a user's replication slot may retain, in bytes. */
  readonly slotWalBytesMax: number
  /** Limits the size of this node's transactions. Absent if it never accepts clients. */
  readonly journalSpace?: JournalSpace
  readonly diagnosticApply?: DiagnosticApply | undefined
  readonly verifyEveryMs?: NodeServices['verifyEveryMs']
  readonly log: NodeLog
  readonly onFatal: (error: Error) => void
  /** Called when the node finds that its data has diverged, and when its rebuild is delayed. A pending start may then never finish. */
  readonly onInconsistent: (inconsistency: Inconsistency) => void
  /**
   * Reports start-up progress. @param joining true if the start-up time is proportional to the size of the data or the
   * journal
   */
  readonly onProgress: (text: string, joining?: boolean) => void
  /** Called when the server has stopped responding, so that the status can be sent at once. */
  readonly onSilent?: () => void
  /** Monotonic, ms. */
  readonly now: () => number
  /** Unix time in ms. No decision about data depends on it. */
  readonly wallClock: () => number
}

export interface RunningNode {
  readonly nodeApi: SharedNodeApi
  readonly required: RequiredPosition
  readonly server: LocalServer
  readonly databases: Databases
  readonly inspector: Inspector
  readonly pinChanges: KeyChanges
  readonly writeNodeChanges: KeyChanges
  readonly numbers: NodeNumbers
  /** Returns true if records must include their authors and old values, for an undo or for a report of lost transactions. */
  readonly keepsHistory: () => boolean
  readonly slots: SlotWatch
  readonly peers: PeerRequests
  readonly pids: ProcessIds
  readonly vacaters: NodeServices['vacaters']
  /** See {@link NodeServices.clients}. The code that accepts clients maintains it. */
  readonly clients: Map<number, SessionClient>
  readonly status: () => NodeStatus
  /** Starts serving. Call it once everything that sessions need is in place. */
  open(): void
  stop(): Promise<void>
}

/**
 * Starts a node that has data, or that belongs to a new cluster, and catches up to its own fence. Resolves when the
 * node is ready to serve.
 * @param begun receives the server, so that the caller can stop it if this fails
 * @throws AllwriteError position_trimmed if the node's data must be replaced
 */
export const startAndCatchUp = async (options: NodeOptions, begun: { server?: LocalServer }): Promise<RunningNode> => {
  const later: LaterParts = { order: () => services.order, databases: () => databases, nodeApi: () => nodeApi }
  const core = createCore(options, later)
  const local = await startLocalServer(core, begun)
  const recovery = await readRecoveryPoint(core, local)
  await loadParser()
  const inspector = createInspector(queryOf(await local.server.connect('inspector')))
  const blockers = watchBlockers(core, local, inspector)
  const quarantine = openQuarantine(core, local)
  const base: BaseParts = { ...core, ...local, ...recovery, inspector, blockers, quarantine }

  const clients = new Map<number, SessionClient>()
  const services = createServices(base, clients)
  const { node, incarnation, order, peers } = services
  const started = features.map((feature) => ({ ...feature, ...feature.start?.(services) }))
  const databases = await openNodeDatabases(base, services, started)
  const lineage = await continueXidLineage(local.adminQuery, { node, incarnation }, order.fences, recovery.start)
  await databases.first.sessions()
  const watchTable = (name: string): KeyChanges => {
    const hash = databases.first.schema.tableHash(name)
    assert(hash !== undefined, "the agents' tables exist after installation")
    return order.keys.of(hash)
  }
  const pinChanges = watchTable(pinnedTable)
  const writeNodeChanges = watchTable(writeNodesTable)

  const slots = createSlotWatch({ query: local.adminQuery, walBytesMax: options.slotWalBytesMax, log: options.log })
  const monitors = started.flatMap(({ monitor }) => monitor?.(services) ?? [])
  const housekeeping = await startNodeHousekeeping(base, slots, monitors)
  const required = openRequiredPosition(base, services)
  await catchUp(base, lineage)
  const nodeApi = createNodeApi(base, services, required, await openProbes(base))

  return {
    nodeApi,
    required,
    server: local.server,
    databases,
    inspector,
    pinChanges,
    writeNodeChanges,
    numbers: local.numbers,
    keepsHistory: core.keepsHistory,
    slots,
    peers,
    pids: local.pids,
    vacaters: services.vacaters,
    clients,
    status: () => statusOf(base, monitors),
    open() {
      if (core.health.state === 'catching_up') core.health.state = 'serving'
    },
    stop: () => stopNode(base, housekeeping),
  }
}

/** The parts that the callbacks of earlier parts use. Each function throws until its part exists. */
interface LaterParts {
  readonly order: () => NodeServices['order']
  readonly databases: () => Databases
  readonly nodeApi: () => SharedNodeApi
}

type Core = ReturnType<typeof createCore>
type StartedServer = Awaited<ReturnType<typeof startLocalServer>>
type RecoveryPoint = Awaited<ReturnType<typeof readRecoveryPoint>>
type Housekeeping = Awaited<ReturnType<typeof startHousekeeping>>
type Probes = Awaited<ReturnType<typeof createServerProbes>>

/** The parts that exist before the commit order does. */
interface BaseParts extends Core, StartedServer, RecoveryPoint {
  readonly inspector: Inspector
  readonly blockers: ReturnType<typeof createBlockerWatch>
  readonly quarantine: ReturnType<typeof createQuarantine>
}

/** Creates the node's state and its handlers for failures. */
function createCore(options: NodeOptions, later: LaterParts) {
  const { node, log, nodeDir } = options
  const name = nodeName(node)
  const closing = new AbortController()
  // Each database and each journal call in progress listens to it.
  setMaxListeners(0, closing.signal)
  const health: { state: NodeStatus['state']; note?: string } = { state: 'starting' }
  const donorLock = createDonorLock()

  const topology = cachedConfig(options.now, () => topologyOf(options.placement()))
  const keepsHistory = (): boolean => options.keepsPast === true || topology().hasRegions

  let failed = false
  const fatal = (error: Error): void => {
    if (health.state === 'stopping') return
    if (error instanceof AllwriteError && error.code === 'position_trimmed')
      markForRebuild(nodeDir, 'too_old', error.message)
    // Report only the first failure. One causes others: when the server exits, all connections to it close.
    if (failed) return
    failed = true
    log.error({ err: error }, 'node is exiting and will recover from the journal on restart')
    options.onFatal(error)
  }
  const inconsistent = (what: string, fields: object, position?: Position): void => {
    if (health.state === 'inconsistent' || health.state === 'stopping') return
    health.state = 'inconsistent'
    health.note = what
    log.error(fields, `node ${name} is inconsistent: ${what}`)
    donorLock.end()
    options.onInconsistent({ note: what, position })
    // A single node has no donor, so it waits for an operator.
    if (options.peers().length === 0) return
    markForRebuild(nodeDir, 'diverged', what)
    const delayMs = recordDivergence(nodeDir, position ?? later.order().applied, options.wallClock())
    if (delayMs > 0) log.warn({ delayMs }, 'the rebuild is delayed, because the node was rebuilt recently')
    setTimeout(
      () => fatal(new AllwriteError('unavailable', `the node was inconsistent: ${what}`)),
      inconsistentMs,
    ).unref()
  }
  return { options, later, name, closing, health, donorLock, topology, keepsHistory, fatal, inconsistent }
}

/** Prepares the node's directories, starts PostgreSQL and opens the control connection. */
async function startLocalServer({ options, name, fatal }: Core, begun: { server?: LocalServer }) {
  const { node, runtimeDir, nodeDir } = options
  options.onProgress('starting PostgreSQL')
  const spoolDir = join(nodeDir, 'spool')
  mkdirSync(spoolDir, { recursive: true, mode: 0o700 })
  // Spool files of the previous agent belong to transactions that ended with it.
  for (const file of readdirSync(spoolDir)) rmSync(join(spoolDir, file))
  const publisherDir = `${runtimeDir}p`
  mkdirSync(publisherDir, { recursive: true, mode: 0o700 })
  // Only the server's OS user may connect.
  ensureOwned(publisherDir, serverIdentity())
  const subscription = { publisherDir, publisherPort: publisherPortMin, publisherUser: name }
  const serverOptions = {
    ...options.server,
    agentPassword: options.agentSecret,
    originalSecret: options.secrets().originalSecret,
    socketDir: runtimeDir,
    logFile: join(nodeDir, 'postgres.log'),
  }
  await adoptCopy({ node, features, server: serverOptions, subscription, onProgress: options.onProgress })
  const pidOffset = pidOffsetOf(options.machine)
  const numbers = openNodeNumbers()
  const server = await startServer({
    ...serverOptions,
    owner: node,
    onSettingsVersion: (version) => numbers.set('settingsVersion', version),
    defaults: Object.fromEntries(features.flatMap(({ settings = {} }) => Object.entries(settings))),
    onSettings: (settings) => numbers.set('logsClients', Number(logsClientAddresses(settings))),
    settings: {
      ...options.server.settings,
      'allwrite.pid_offset': String(pidOffset),
      extension_control_path: writeExtensionFiles(features, nodeDir, runtimeDir),
    },
    onExit: () => fatal(new AllwriteError('unavailable', 'PostgreSQL exited')),
  })
  begun.server = server

  const admin = await server.connect('control')
  const adminQuery = queryOf(admin)
  await admin.query('SET default_transaction_read_only = off; SET session_replication_role = replica')
  await admin.query(appRoleSql(options.appRole.name, options.appRole.verifier))
  await installTemplateLoginTriggers(server, adminQuery)
  await testServerBuild(admin, options.server.dataDir, () =>
    installSchema(admin, features, { agentSecret: options.agentSecret, originalSecret: serverOptions.originalSecret }),
  )
  return { server, adminQuery, numbers, pids: new ProcessIds(pidOffset), spoolDir, publisherDir }
}

/** Finds the position from which the node continues. @throws AllwriteError if the journal does not continue from there */
async function readRecoveryPoint({ options, name, closing, health }: Core, { adminQuery }: StartedServer) {
  const { node, journal, log } = options
  // Read the server's position. No backend of a previous agent is alive, so only this agent now affects its xids and
  // origins.
  const start = await originPosition(adminQuery)
  const tail = await journal.tail(closing.signal)
  const refusal = findDiscontinuity(name, start, tail)
  if (refusal !== undefined) {
    // The server is stopped next. That must not be reported as a failure.
    health.state = 'stopping'
    throw refusal
  }
  const incarnation = toIncarnation((tail.nodes.get(node)?.incarnation ?? 0) + 1)
  log.info({ position: start, journal: tail.last, incarnation }, 'server is up')
  return { start, tail, incarnation }
}

function watchBlockers(
  { options, later }: Core,
  { server }: StartedServer,
  inspector: Inspector,
): BaseParts['blockers'] {
  return createBlockerWatch({
    applyingPids: () => later.databases().all.flatMap(({ applyingPids }) => applyingPids),
    pulse: processRunMarker,
    isRunnable: (pid) => processActivity(pid)?.runnable === true,
    blockersOf: (pids) => inspector.blockersOf(pids),
    abortSession: (pid, waited, askedMs) => later.databases().abort(pid, waited, askedMs),
    waitedFor: (pids) => inspector.waitedFor(pids),
    isEssential: (pid) => server.isEssential(pid),
    cancel: (pid) => inspector.cancel(pid),
    terminate: (pid) => inspector.terminate(pid),
    now: options.now,
    onError: (error) => options.log.warn({ err: error }, 'could not check for blocking transactions'),
  })
}

function openQuarantine(core: Core, { adminQuery }: StartedServer): BaseParts['quarantine'] {
  const { options, later, health, donorLock, inconsistent } = core
  return createQuarantine({
    nodeDir: options.nodeDir,
    isRunning: () => health.state === 'serving',
    suspendDonor: () => donorLock.suspend(),
    resumeDonor: () => donorLock.begin(adminQuery),
    dropSessions: () => later.nodeApi().dropSessions(),
    rebuild: (what) => inconsistent(what, {}),
  })
}

const isServing = ({ health, quarantine }: BaseParts): boolean =>
  health.state === 'serving' && quarantine.reason === undefined

function openOrder(
  base: BaseParts,
  onBusy: NodeServices['onBusy'],
  peers: NodeServices['peers'],
): NodeServices['order'] {
  const { options, later, closing, keepsHistory, fatal, inconsistent } = base
  const { numbers, inspector, start, tail, incarnation } = base
  const { node, journal, nodeDir } = options
  /** The journal's first position, as of the last poll. */
  let { first } = tail
  /** Backtrack needs the results of all retained entries, and so does the report of a failover's lost transactions. */
  const keepResultsFrom = (): Position | undefined => {
    if (!keepsHistory()) return undefined
    const poll = async (): Promise<void> => void ({ first } = await journal.tail(closing.signal))
    poll().catch(() => undefined)
    return first
  }

  const recentVersion = cachedConfig(options.now, options.clusterVersion)
  return createOrder({
    keepResultsFrom,
    pacer: new GroupPacer({ now: options.now, runnableMs: () => processRunnableMs(process.pid) }),
    space: options.journalSpace,
    whenOthersRead: createReaderPacing({
      peers,
      others: () => base.topology().others.filter(base.topology().isNear),
      read: () => (isServing(base) ? later.order().read : null),
    }),
    mayKeepAlive: () => options.clusterVersion() >= clusterVersions['0.6.0'],
    commitMs: () => (recentVersion() >= clusterVersions['0.6.0'] ? options.wallClock() : undefined),
    numbers,
    node,
    incarnation,
    journal,
    start,
    first: tail.first,
    certificationLogPath: join(nodeDir, certificationLogFile),
    durable: options.server.fsync,
    diagnosticApply: options.diagnosticApply,
    targetOf(database) {
      const target = later.databases().targetOf(database)
      if (target !== undefined) return target
      // Its CREATE DATABASE failed only on this node. A rebuild from another node restores it.
      const what = `database ${database} is in the journal but does not exist on this node`
      inconsistent(what, {})
      throw new AllwriteError('internal', what)
    },
    committed: (xid) => inspector.committed(xid),
    onBusy,
    onFatal: fatal,
    signal: closing.signal,
  })
}

function createServices(base: BaseParts, clients: NodeServices['clients']): NodeServices {
  const { options, later, closing, topology, server, adminQuery, pids } = base
  const { incarnation, inspector, blockers, quarantine } = base
  const { node, nodeDir, journal, log } = options
  const onBusy = (busy: boolean): void => (busy ? blockers.begin() : blockers.end())
  const peers = createPeerRequests({ ...options, after: callLater })
  const order = openOrder(base, onBusy, peers)
  return {
    node,
    incarnation,
    nodeDir,
    server,
    agentSecret: options.agentSecret,
    secrets: options.secrets,
    query: adminQuery,
    inspector,
    order,
    journal,
    topology,
    remoteWritesSettled: watchRemoteWrites({ order, peers, topology, now: options.now, after: callLater }),
    clusterVersion: options.clusterVersion,
    hasFailed: options.hasFailed,
    hasProxyExited: options.hasProxyExited,
    goneMachineListeners: options.goneMachineListeners,
    readGlobalDatabase: options.readGlobalDatabase,
    awsConfig: options.awsConfig,
    peers,
    peerServers: options.peers,
    history: options.history,
    slotWalBytesMax: options.slotWalBytesMax,
    pids,
    clients,
    lockReporters: new Set(),
    vacaters: new Set(),
    ownAddress() {
      assert(options.ownAddress !== undefined, 'a node that serves has a port')
      return options.ownAddress
    },
    serving: () => isServing(base),
    listening: () => isServing(base) && !later.nodeApi().paused,
    quarantine,
    nodesHere: options.server.nodesHere,
    verifyEveryMs: options.verifyEveryMs,
    onBusy,
    now: options.now,
    wallClock: options.wallClock,
    closing: closing.signal,
    log,
  }
}

function openNodeDatabases(base: BaseParts, services: NodeServices, started: readonly Feature[]): Promise<Databases> {
  const { options, later, publisherDir, spoolDir, keepsHistory, inconsistent, fatal, start } = base
  return openDatabases(
    {
      ...services,
      features: started,
      nodes: options.nodes,
      publisherDir,
      spoolDir,
      keepsHistory,
      nodeApi: later.nodeApi,
      inconsistent,
      onProgress: (text) => options.onProgress(text, true),
      onFatal: fatal,
      // Earlier runs without a backtrack window discarded all older results.
      pastSince: options.keepsPast === true ? toPosition(Math.max(0, start - windowDefault)) : undefined,
      helperNumbers: createNumberAllocator(helperConnectionsMax),
    },
    { name: options.server.database, dataDir: options.server.dataDir },
  )
}

function startNodeHousekeeping(
  base: BaseParts,
  slots: SlotWatch,
  monitors: readonly NodeMonitor[],
): Promise<Housekeeping> {
  const { options, later, adminQuery, inspector, fatal, inconsistent } = base
  const { node, journal, log } = options
  const [order, databases] = [later.order(), later.databases()]
  return startHousekeeping({
    node,
    journal,
    origin: () => originPosition(adminQuery),
    order,
    inspector,
    connected: () => databases.all.every(({ connected }) => connected),
    now: options.now,
    onWorkerAway: () => fatal(new AllwriteError('postgres', 'the server did not restart its apply worker')),
    async sweep() {
      for (const database of databases.all) await database.sweep()
    },
    slots: () => slots.enforce(),
    async past() {
      for (const monitor of monitors) await monitor.poll?.()
    },
    onConflicts: (conflicts) => inconsistent('the apply worker found diverged rows', { conflicts }),
    log,
  })
}

/** Appends the node's fence, and applies the journal up to it. */
async function catchUp(base: BaseParts, lineage: Awaited<ReturnType<typeof continueXidLineage>>): Promise<void> {
  const { options, later, closing, health, donorLock, adminQuery, start, tail } = base
  const [order, databases] = [later.order(), later.databases()]
  health.state = 'catching_up'
  const behind = tail.last - start
  const read = behind > farBehind ? `reading ${behind} entries of the journal` : 'reading the journal'
  options.onProgress(read, behind > farBehind)
  const report = createProgressReporter(
    { now: options.now, onProgress: (text) => options.onProgress(text, behind > farBehind) },
    (done, total) => `reading the journal: ${done} of ${total} entries`,
  )
  const reporting = setInterval(
    () => health.state === 'catching_up' && report(order.applied - start, behind),
    catchUpPollMs,
  ).unref()
  const fenced = order.startCertifying(lineage)
  await databases.resume()
  order.execute()
  await databases.first.enable()
  const fence = await fenced
  await order.whenApplied(fence, closing.signal)
  clearInterval(reporting)
  await databases.live()
  await donorLock.begin(adminQuery)
  options.log.info({ position: fence }, 'caught up')
}

function openProbes({ options, later, server, fatal }: BaseParts): Promise<Probes> {
  return createServerProbes({
    server,
    dataDir: options.server.dataDir,
    now: options.now,
    databases: () => later.databases().all,
    onDataDirRemoved: () => fatal(new AllwriteError('unavailable', 'the data directory was removed')),
  })
}

/** Its requests delay commits, so they read no file, and no overdue request of a feature makes them fail. */
function openRequiredPosition({ options, numbers }: BaseParts, services: NodeServices): RequiredPosition {
  let cached: { readonly addresses: readonly NodeAddress[]; readonly topology: Topology<NodeId> } | undefined
  const addresses = (): readonly NodeAddress[] => {
    const topology = services.topology()
    if (cached?.topology !== topology) cached = { addresses: options.addresses(), topology }
    return cached.addresses
  }
  const sender = createPeerRequests({ secrets: options.secrets, addresses, after: callLater })
  return new RequiredPosition({ ...services, numbers, peers: { ...services.peers, send: sender.send.bind(sender) } })
}

function createNodeApi(
  { options, numbers }: BaseParts,
  services: NodeServices,
  required: RequiredPosition,
  probes: Probes,
): SharedNodeApi {
  const { order, topology, serving, closing } = services
  const { journal, isCutOff, onSilent, log } = options
  return createSharedNodeApi({
    numbers,
    order,
    journal,
    acknowledgedInRegion: () => required.acknowledgedInRegion(),
    isServing: serving,
    topology,
    isCutOff,
    hasNodesElsewhere: () => topology().others.length >= options.server.nodesHere,
    probes,
    onSilent,
    closing,
    log,
  })
}

function statusOf(base: BaseParts, monitors: readonly NodeMonitor[]): NodeStatus {
  const { later, server, quarantine } = base
  const { state, note } = base.health
  const [order, nodeApi] = [later.order(), later.nodeApi()]
  const { serverWatch } = nodeApi
  return {
    state:
      quarantine.reason === undefined ? (isServing(base) && nodeApi.paused ? 'catching_up' : state) : 'inconsistent',
    position: order.applied,
    journalPosition: order.read,
    lagBytes: order.unappliedBytes,
    postgresPid: server.postgres.pid,
    serverSilentMs: Math.round(serverWatch.silentMs),
    earliest: undefined,
    note:
      note ??
      quarantine.reason ??
      (serverWatch.silentPart && `PostgreSQL is not responding (${serverWatch.silentPart})`),
    ...monitors.reduce((fields, monitor) => ({ ...fields, ...monitor.status() }), {}),
  }
}

async function stopNode(base: BaseParts, housekeeping: Housekeeping): Promise<void> {
  const { later, health, blockers, closing, server } = base
  const wasServing = health.state === 'serving'
  health.state = 'stopping'
  housekeeping.close()
  if (wasServing) await housekeeping.flushOrigin()
  later.nodeApi().close()
  blockers.close()
  closing.abort()
  later.order().close()
  await later.databases().end()
  await server.postgres.stop('fast')
}
