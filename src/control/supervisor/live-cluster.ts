/**
 * The running cluster: its status, the commands that act on it, and its shutdown.
 *
 * @module
 */
import { setImmediate as nextTick } from 'node:timers/promises'
import { createCpuMeter } from '../http/cpu-meter.ts'
import { createConsoleServer, type ConsoleServer } from '../../console/server/index.ts'
import { deferred } from '../../core/deferred.ts'
import { AllwriteError } from '../../core/errors.ts'
import { openHbaSource, type HbaSource } from '../../login/hba-source.ts'
import { openTlsSource, type TlsSource } from '../../login/tls.ts'
import { requireClusterVersion } from '../../core/cluster-version.ts'
import { newerWriteNodes, noWriteNodes, writeNodesVersion, type WriteNodes } from '../../core/write-nodes.ts'
import { acceptedSecrets } from '../../core/secrets.ts'
import { drainWithTerms, moveWriteNode, namingEnded, type MoveHost } from './write-node-move.ts'
import { newerPin, type ClusterView, type Pin, type ProxyStatus } from '../../proxy/index.ts'
import { createClusterBackups } from '../backups/index.ts'
import type { Child } from './child.ts'
import { createConsoleCluster } from './console-cluster.ts'
import { pathsOf, urlsOf, type ClusterDir } from '../data-dir/cluster-dir.ts'
import { serveClusterApi, type ClusterApi } from '../http/cluster-api.ts'
import { clusterView } from '../http/cluster-view.ts'
import { serveControl, type ControlTarget } from '../ipc/control-server.ts'
import type { Reporter } from '../events.ts'
import { isReady } from '../http/health.ts'
import { deriveHttpToken } from '../http/http-access.ts'
import type { JournalWatch } from './journal-watch.ts'
import { readMachineFiles, sampleMachine } from '../http/machine-sample.ts'
import {
  backupMetrics,
  clusterMetrics,
  machineMetrics,
  nodeMetrics,
  proxyMetrics,
  quorumMetrics,
  regionMetrics,
  verificationMetrics,
  versionMetrics,
} from '../http/metrics.ts'
import { publishHttpToken } from '../http/token-file.ts'
import { createCommandRouter } from '../machines/command-routing.ts'
import { machineName } from '../machines/credentials.ts'
import type { Machines } from '../machines/machines.ts'
import { backtrackOf, lastPosition, verificationOf, type MachineDetails, type NodeReport } from './node-report.ts'
import type { NodeSlot } from './node-slot.ts'
import { drainMs, slotOf, type Operations } from './operations.ts'
import { database, endpointPorts, type UpOptions } from '../config/options.ts'
import { clearOperatorState, writeOperatorState, type OperatorState } from '../data-dir/operator-state.ts'
import { removeSocketDir } from '../data-dir/socket-dir.ts'
import { createRdsApi } from '../rds/index.ts'
import { instanceOfNode, runtimeConfigOf } from '../rds/state.ts'
import type { Rotation } from '../rotation/rotation.ts'
import { createClusterSettings } from '../settings/index.ts'
import { consoleUrl, type ClusterStatus, type NodeStatus } from '../status.ts'
import { requestKeptBinaries } from '../upgrade/kept-binaries.ts'
import { checkSuccessor, type Successor } from '../upgrade/successor.ts'
import { Staleness } from './staleness.ts'
import { stopTimeoutsMs } from './stop-timeouts.ts'
import type { Programs } from './programs.ts'
import type { RollingRestart } from './rolling-restart.ts'

/** The polling interval for detecting unresponsive nodes, in ms. */
const pollEveryMs = 250
/** How long the state of this machine's files is reused, in ms. */
const filesReuseMs = 2_000

export interface LiveClusterParts {
  readonly cluster: ClusterDir
  readonly options: UpOptions
  readonly slots: ReadonlyMap<number, NodeSlot>
  readonly machines: Machines
  readonly operations: Operations
  readonly journal: Child
  readonly proxy: Child
  readonly proxyStatus: () => ProxyStatus | undefined
  readonly journalWatch: JournalWatch
  readonly report: Reporter
  readonly lock: AsyncDisposable
  readonly runtime: string
  readonly programs: Programs
  readonly rollingRestart: RollingRestart
  readonly rotation: Rotation
  /** The operator state that was persisted by the previous supervisor. */
  readonly operatorState: OperatorState
}

export interface Supervisor extends ControlTarget {
  /** Sends SIGKILL to the proxy, the agents, the servers and the journal, for an immediate shutdown. */
  kill(): Promise<void>
  /**
   * Resolves when the cluster has stopped, for any reason. After `upgrade`, it resolves with the successor instead. The
   * caller must then start it, and it adopts the running processes.
   */
  readonly stopped: Promise<Successor | undefined>
}

export interface LiveCluster extends Supervisor {
  readonly state: ClusterStatus['state']
  serveControl(sockets: { readonly control: string; readonly machine: string }): Promise<void>
  serveHttp(): Promise<void>
  /** Installs the cluster-wide configuration, and follows its changes from then on. */
  startSettings(): Promise<void>
  /** Call this when a node's state or the membership has changed. */
  changed(): void
  up(): void
  /** Stops supervising, and leaves the processes running for the next supervisor. */
  release(): Promise<void>
}

export function createLiveCluster(parts: LiveClusterParts): LiveCluster {
  const { cluster, options, slots, machines, operations, journal, proxy, report, lock, runtime } = parts
  const own = (): readonly NodeSlot[] => [...slots.values()]
  const all = (): readonly NodeReport[] => [...own(), ...machines.nodes].toSorted((one, other) => one.id - other.id)
  const urls = urlsOf(cluster, options.listen)
  let state: ClusterStatus['state'] = 'starting'
  let stopping: Promise<void> | undefined
  let isHandedOver = false
  const controls: AsyncDisposable[] = []
  let api: ClusterApi | undefined
  let webConsole: ConsoleServer | undefined
  let hba: HbaSource | undefined
  let pausedHere = parts.operatorState.paused
  const isPaused = (): boolean => machines.paused ?? pausedHere
  const { regions } = machines
  const staleness = new Staleness()
  const observeJournalEnd = (): void => {
    const primary = regions.status().find(({ role }) => role === 'primary')
    // A primary region without quorum cannot know whether other machines are committing.
    if (primary?.contactAgeMs == null || (regions.own === primary.name && parts.journalWatch.isAway)) return
    staleness.observe(Math.max(primary.position, lastPosition(all())), performance.now() - primary.contactAgeMs)
  }
  const staleMsOf = (position: number): number | undefined => staleness.of(position, performance.now())
  const timer = setInterval(() => {
    regions.observe()
    observeJournalEnd()
    const isGivenUp = parts.journalWatch.isGivenUp && machines.others.length > 0
    for (const slot of own()) {
      slot.checkState()
      if (isGivenUp) slot.child.send({ type: 'cut_off' })
    }
  }, pollEveryMs)
  const backups = createClusterBackups({ ...parts, state: () => state })
  const stopped = deferred<Successor | undefined>()

  const pin = (): Pin =>
    all().reduce((newest, { agentStatus }) => newerPin(newest, agentStatus?.pinned ?? newest), noPin)

  /** Undefined while some machine may run a release without write nodes. */
  const writeNodes = (): WriteNodes | undefined =>
    machines.version.status.current < writeNodesVersion
      ? undefined
      : all().reduce(
          (newest, { agentStatus }) => newerWriteNodes(newest, agentStatus?.writeNodes ?? newest),
          noWriteNodes,
        )

  const status = (): ClusterStatus => {
    const nodes = all()
    const journalPosition = lastPosition(nodes)
    const { epoch, node } = pin()
    const created = runtimeConfigOf(machines.rds.stored, cluster.file.basePort)?.endpoints ?? []
    const regionStatus = regions.status()
    const hasRegions = regionStatus.length > 1
    const statusOf = (one: NodeReport): NodeStatus => {
      const reported = one.status(journalPosition)
      const staleMs = one.agentStatus && staleMsOf(one.agentStatus.position)
      const instance = instanceOfNode(machines.rds.stored, one.id)?.id
      return {
        ...reported,
        ...machines.locationOf(one.id),
        ...(instance !== undefined && { instance }),
        ...(staleMs !== undefined && reported.lag > 0 && { lagMs: staleMs }),
        ...(hasRegions && { region: regions.regionOfNode(one.id), ...(staleMs !== undefined && { staleMs }) }),
      }
    }
    // A removed node stays assigned until the database's next write.
    const assignments = (writeNodes()?.assignments ?? []).filter((one) => nodes.some(({ id }) => id === one.node))
    const trouble = regions.trouble ?? parts.journalWatch.trouble
    return {
      state,
      dir: cluster.dir,
      pid: process.pid,
      release: parts.programs.release,
      clusterVersion: machines.version.status,
      cluster: urls.cluster,
      reader: urls.reader,
      proxy: urls.proxy,
      http: urls.http,
      endpoints: [...options.endpoints, ...created].map(({ name, kind, port }) => ({ name, kind, url: urls.at(port) })),
      paused: isPaused(),
      pinned: epoch === 0 ? null : { epoch, node: `n${node}` },
      writeNodes: assignments.map((one) => ({
        database: one.database,
        node: `n${one.node}`,
        ...(hasRegions && { region: one.region }),
      })),
      journalPosition,
      ...backtrackOf(own()),
      ...verificationOf(nodes),
      configuration: settings.status,
      ...backups.status(),
      nodes: nodes.map(statusOf),
      ...(trouble !== undefined && { trouble }),
      ...(parts.rotation.status && { rotation: parts.rotation.status }),
      ...(machines.status && { machines: machines.status }),
      ...(hasRegions && { region: regions.own, regions: regionStatus }),
      ...(regions.rpoMs !== undefined && { rpoMs: regions.rpoMs }),
      ...(regions.rpoMs !== undefined && regions.isRpoSuspended && { rpoSuspended: true }),
    }
  }

  const view = (): ClusterView =>
    clusterView(all(), {
      basePort: cluster.file.basePort,
      regions,
      staleMsOf,
      hasOneProxy: machines.others.length === 0,
      pin: pin(),
      writeNodes: writeNodes(),
      paused: isPaused(),
      tls: options.tlsCert !== null,
    })

  const moveHost = (): MoveHost => ({
    view,
    token: deriveHttpToken(cluster.secrets.agentSecret),
    firstDatabase: database,
  })

  const metrics = (): string => {
    const { journalPosition, nodes, regions: regionStatus = [], verification } = status()
    const samples = all().map((slot, index) => ({
      name: slot.name,
      state: slot.state,
      draining: slot.draining,
      position: nodes[index]?.position ?? 0,
      lag: nodes[index]?.lag ?? 0,
      sessions: nodes[index]?.sessions ?? 0,
      rebuildAt: nodes[index]?.rebuildAt,
      counts: slot.agentStatus?.counts ?? [],
    }))
    const proxyStatus = parts.proxyStatus()
    return [
      clusterMetrics({ journalPosition, paused: isPaused(), pinned: pin(), writeNodes: writeNodes() }),
      machineMetrics(sampleMachine(cluster, options, Date.now())),
      backupMetrics(backups.report()),
      quorumMetrics(machines.status ?? []),
      versionMetrics(
        machines.version.status,
        machines.status ?? [{ id: machineName(cluster.file.machine ?? 1), release: parts.programs.release }],
      ),
      regionMetrics(regionStatus),
      verificationMetrics(verification),
      nodeMetrics(samples),
      proxyStatus === undefined ? '' : proxyMetrics(proxyStatus),
    ].join('')
  }

  const whyNotReady = (): string | undefined => {
    if (state !== 'up') return `the machine is ${state}`
    // A witness only routes sessions.
    if (!(slots.size > 0 ? own() : all()).some(isReady)) return 'no node of this machine is serving'
    return machines.whyNotReady
  }

  let files: { readonly state: MachineDetails['files']; readonly readMs: number } | undefined
  const readCpu = createCpuMeter()
  const details = (): MachineDetails => {
    if (files === undefined || performance.now() - files.readMs > filesReuseMs)
      files = { state: readMachineFiles(cluster, options), readMs: performance.now() }
    return { files: files.state, cpu: readCpu(), proxy: parts.proxyStatus(), backups: backups.report() }
  }

  const openTls = async (): Promise<TlsSource | undefined> => {
    const { tlsCert: certFile, tlsKey: keyFile } = options
    if (certFile === null || keyFile === null) return undefined
    // The nodes use the same files, and log a failed reload.
    return openTlsSource({ certFile, keyFile, caFile: pathsOf(cluster.dir).root }, () => undefined)
  }

  let written = JSON.stringify(parts.operatorState)
  const remember = () => {
    if (state === 'stopping') return
    const chosen = (isIt: (slot: NodeSlot) => boolean) => own().flatMap((slot) => (isIt(slot) ? [slot.id] : []))
    const operatorState: OperatorState = {
      paused: pausedHere,
      stopped: chosen((slot) => slot.staysDown),
      draining: chosen((slot) => slot.status(0).draining),
    }
    if (written === JSON.stringify(operatorState)) return
    written = JSON.stringify(operatorState)
    writeOperatorState(cluster.dir, operatorState)
  }

  const leave = async () => {
    clearInterval(timer)
    rds[Symbol.dispose]()
    settings[Symbol.dispose]()
    for (const control of controls) await control[Symbol.asyncDispose]()
    webConsole?.[Symbol.dispose]()
    await api?.[Symbol.asyncDispose]()
  }

  const finish = async () => {
    await leave()
    removeSocketDir(cluster.dir, runtime)
    clearOperatorState(cluster.dir)
    await lock[Symbol.asyncDispose]()
    report({ event: 'stopped' })
    stopped.resolve(undefined)
  }

  const stopInOrder = async () => {
    const canHandOver =
      state === 'up' && machines.nodes.some((node) => isReady(node) && regions.regionOfNode(node.id) === regions.own)
    state = 'stopping'
    report({ event: 'progress', text: 'stopping' })
    // The children must still exit if the supervisor is killed during shutdown, for example when its terminal closes.
    for (const child of [proxy, journal, ...own().map((slot) => slot.child)]) child.send({ type: 'leave' })
    // Run each step even if an earlier one failed, so that as many processes as possible stop.
    const failures: unknown[] = []
    const settle = async (steps: readonly Promise<void>[]) => {
      for (const result of await Promise.allSettled(steps)) {
        if (result.status === 'rejected') failures.push(result.reason)
      }
    }
    // The proxies of all machines move their sessions and the write nodes away from a draining node.
    if (canHandOver) await settle(own().map((slot) => slot.stop(stopTimeoutsMs.agent, drainMs)))
    await settle([proxy.stop(stopTimeoutsMs.proxy)])
    await settle(own().map((slot) => slot.stop(stopTimeoutsMs.agent)))
    await settle([backups.stop()])
    await settle([journal.stop(stopTimeoutsMs.journal)])
    await settle([Promise.resolve(machines[Symbol.asyncDispose]())])
    await finish()
    if (failures.length > 0) throw failures[0]
  }
  const stop = () => (stopping ??= stopInOrder())

  const kill = async () => {
    if (isHandedOver) return
    state = 'stopping'
    // If a clean shutdown is in progress, it continues and finds these processes already gone.
    await Promise.allSettled([proxy.kill(), ...own().map((slot) => slot.kill()), journal.kill()])
    await stop()
  }

  const handOver = async (successor: Successor): Promise<void> => {
    await supervisor.release()
    await lock[Symbol.asyncDispose]()
    stopped.resolve(successor)
  }

  const upgrade: Supervisor['upgrade'] = async (successor, onProgress) => {
    if (options.demo !== undefined) throw new AllwriteError('unsupported', 'cannot upgrade a demo')
    const check = successor.build === parts.programs.build ? undefined : await checkSuccessor(successor)
    if (state !== 'up') throw new AllwriteError('unavailable', 'the cluster is starting or stopping')
    if (check === undefined) {
      await parts.rollingRestart.finish(onProgress)
      return false
    }
    if (operations.isBusy)
      throw new AllwriteError('unavailable', 'the cluster is busy with another operation', { hint: 'Try again later.' })
    requestKeptBinaries(cluster.dir, check.pgBin)
    const text = `handing over to a supervisor of release ${check.release}`
    report({ event: 'progress', text })
    onProgress(text)
    state = 'stopping'
    isHandedOver = true
    // The delay lets the response be written first, because the handover closes the socket that carries it.
    stopping = nextTick().then(() => handOver(successor))
    return true
  }

  const supervisor: LiveCluster = {
    status,
    stop,
    kill,
    stopped: stopped.promise,
    upgrade,
    rotate: (onProgress) => parts.rotation.run(onProgress),
    receiveKeys: (keys) => parts.rotation.receive(keys),
    holdVersion: () => machines.version.hold(),
    raiseVersion: () => machines.version.raise(),
    get state() {
      return state
    },
    killNode: (id, onProgress) => operations.kill(id, onProgress),
    stopNode: (id, onProgress) => namingEnded(moveHost(), [id], onProgress, () => operations.stop(id, onProgress)),
    startNode: (id, onProgress) => operations.start(id, onProgress),
    addNodes: (count, onProgress) => operations.add(count, onProgress),
    removeNode: (id, onProgress) => namingEnded(moveHost(), [id], onProgress, () => operations.remove(id, onProgress)),
    removeMachine: (machine, onProgress) => machines.remove(machine, onProgress),
    restartNodes: (ids, pgBin, onProgress) =>
      namingEnded(moveHost(), ids ?? [...slots.keys()], onProgress, () => operations.restart(ids, pgBin, onProgress)),
    drainNode: (id, onProgress) => operations.drain(id, onProgress),
    undrainNode: async (id) => operations.undrain(id),
    drainWithTerms: (id, terms) =>
      drainWithTerms(moveHost(), id, terms, () => commands.drainNode(id, terms.onProgress)),
    async moveWriteNode(id, name, terms) {
      requireClusterVersion(machines.version.status.current, writeNodesVersion, 'a write node')
      await moveWriteNode(moveHost(), id, name, terms)
      supervisor.changed()
    },
    async setPaused(wanted) {
      pausedHere = wanted
      remember()
      await machines.setPaused(wanted)
      supervisor.changed()
    },
    makeToken: (requested) => machines.makeToken(requested),
    createConsoleLink() {
      if (webConsole === undefined) throw new AllwriteError('unavailable', 'the cluster is starting')
      return consoleUrl(urls.http, options.tlsCert !== null) + webConsole.createLinkFragment()
    },
    reloadRules: async () => void (await Promise.all([hba?.reload(), rds.reload()])),
    configure: (request, onProgress) => settings.handle(request, onProgress),
    startSettings: () => settings.start(),
    changeRegions: (change, onProgress) => regions.change(change, onProgress),
    swapRegistry: (base, next) => machines.swapRegistry(base, next),
    report: () => ({
      region: regions.controller.report(),
      details: details(),
      peers: machines.peers,
      software: machines.version.software,
      settings: settings.report,
      nodes: own().map((slot) => {
        const { id, state, draining, agentStatus = null } = slot
        return { id, state, draining, word: agentStatus, status: slot.status(lastPosition(all())) }
      }),
    }),
    async serveControl(sockets) {
      controls.push(await serveControl(sockets.control, commands))
      controls.push(await serveControl(sockets.machine, supervisor))
    },
    async serveHttp() {
      publishHttpToken(cluster)
      hba = await openHbaSource(pathsOf(cluster.dir).hba)
      const tls = await openTls()
      const rules = () => hba?.rules() ?? []
      webConsole = createConsoleServer({
        cluster: createConsoleCluster({ cluster, options, runtime, machines, commands, nodes: all, details, rules }),
        requiresTls: tls !== undefined,
      })
      api = await serveClusterApi({
        tokens: () => acceptedSecrets(cluster.secrets).map(deriveHttpToken),
        tls,
        console: webConsole,
        serveRds: (request, response) => rds.serve(request, response),
        host: options.listen,
        port: endpointPorts(cluster.file.basePort).http,
        status,
        view,
        metrics,
        whyNotReady,
        // An HTTP client does not wait for the drain to finish. The status shows how many sessions remain.
        setDraining: async (id, wanted) => {
          if (!wanted) return commands.undrainNode(id)
          if (machines.ownerOf(id) === undefined) slotOf(slots, id)
          const drained = commands.drainNode(id, () => undefined)
          await Promise.race([drained, nextTick()])
        },
        setPaused: (wanted) => supervisor.setPaused(wanted),
      })
    },
    changed() {
      remember()
      api?.changed()
      rds.changed()
      webConsole?.changed()
    },
    up() {
      state = 'up'
      rds.changed()
      webConsole?.changed()
      report({ event: 'ready', ...status() })
    },
    async release() {
      state = 'stopping'
      for (const child of [proxy, journal, ...own().map((slot) => slot.child)]) child.release()
      await backups.stop()
      await machines.release()
      await leave()
    },
  }
  const commands = createCommandRouter(supervisor, machines)
  const rds = createRdsApi({ ...parts, commands, view, log: (text) => report({ event: 'progress', text }) })
  const settings = createClusterSettings({
    ...parts,
    isUp: () => state === 'up',
    reloadRules: async () => hba?.reload(),
    log: (text) => report({ event: 'progress', text }),
  })
  return supervisor
}

const noPin: Pin = { epoch: 0, node: 0 }
