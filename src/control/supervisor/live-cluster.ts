/**
 * The running cluster: its status, the commands that act on it, and its shutdown.
 *
 * @module
 */
import { createConsoleServer, type ConsoleServer } from '../../console/server/index.ts'
import { AllwriteError } from '../../core/errors.ts'
import { openHbaSource, type HbaSource } from '../../login/hba-source.ts'
import { openTlsSource, type TlsSource } from '../../login/tls.ts'
import { acceptedSecrets } from '../../core/secrets.ts'
import { drainWithTerms, moveWriteNode, namingEnded, type MoveHost } from '../operations/write-node-move.ts'
import { createClusterBackups } from '../backups/index.ts'
import { createConsoleCluster } from './console-cluster.ts'
import { pathsOf } from '../data-dir/cluster-dir.ts'
import { serveClusterApi, type ClusterApi } from '../routes/cluster-api.ts'
import { deliverCancel } from '../control-socket/cancels.ts'
import { serveControl, type ControlTarget } from '../control-socket/server.ts'
import { deriveHttpToken } from '../http/http-access.ts'
import { publishHttpToken } from '../http/token-file.ts'
import { readLogPages } from '../logs/files.ts'
import { LogForwarder } from '../logs/forward.ts'
import { createCommandRouter } from '../machines/command-routing.ts'
import { machineName } from '../members/credentials.ts'
import type { NodeSlot } from '../processes/node-slot.ts'
import { database, endpointPorts } from '../config/options.ts'
import { writeOperatorState, type OperatorState } from '../data-dir/operator-state.ts'
import { createRdsApi } from '../rds/index.ts'
import { RemoteProxies } from '../remote-proxy/machine/service.ts'
import { createClusterSettings } from '../settings/index.ts'
import { consoleUrl, type ClusterStatus, type NodeState } from '../model/status.ts'
import type { Successor } from '../control-socket/successor.ts'
import { allNodes, ownNodes, type LiveClusterParts } from '../cluster-parts.ts'
import { ClusterReports } from './cluster-reports.ts'
import { Lifecycle } from './lifecycle.ts'

/** The polling interval for detecting unresponsive nodes, in ms. */
const pollEveryMs = 250
/** An agent that has just started learns of the running proxies within this time, in ms. */
const repeatProxiesMs = 2_000

/** The states in which a node answers no request of another node. */
const failedStates: ReadonlySet<NodeState> = new Set(['silent', 'hung', 'down', 'starting'])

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

export const createLiveCluster = (parts: LiveClusterParts): LiveCluster => new ClusterServices(parts).supervisor

/** Connects the services of a supervisor. */
class ClusterServices {
  /** Runs commands on this machine. */
  readonly supervisor: LiveCluster
  /** Runs each command on the machine that it concerns. */
  readonly #commands: ReturnType<typeof createCommandRouter>
  readonly #parts: LiveClusterParts
  readonly #lifecycle: Lifecycle
  readonly #reports: ClusterReports
  readonly #rds: ReturnType<typeof createRdsApi>
  readonly #settings: ReturnType<typeof createClusterSettings>
  readonly #proxies: RemoteProxies
  readonly #timer: NodeJS.Timeout
  readonly #controls: AsyncDisposable[] = []
  readonly #forwarder: LogForwarder | undefined
  #api: ClusterApi | undefined
  #webConsole: ConsoleServer | undefined
  #hba: HbaSource | undefined
  #hasFailedNodes = false
  #sentProxies = { ids: '', atMs: -Infinity }
  /** The operator state as it was last written. */
  #written: string

  constructor(parts: LiveClusterParts) {
    const state = (): ClusterStatus['state'] => this.#lifecycle.state
    const log = (text: string): void => parts.report({ event: 'progress', text })
    this.#parts = parts
    this.#written = JSON.stringify(parts.operatorState)
    this.#lifecycle = new Lifecycle(parts, { stopBackups: () => backups.stop(), close: () => this.#close() })
    this.#proxies = new RemoteProxies(parts, {
      view: () => this.#reports.view(),
      isUp: () => state() === 'up',
      log,
      cancelOnMachines: (key) =>
        Promise.any([this.supervisor.cancelStatement(key), this.#commands.cancelStatement(key)]),
    })
    this.#timer = setInterval(() => this.#poll(), pollEveryMs)
    const backups = createClusterBackups({ ...parts, state })
    this.#reports = new ClusterReports(parts, {
      state,
      isPaused: () => this.#isPaused,
      backups,
      proxies: this.#proxies,
      settings: () => this.#settings,
    })
    this.supervisor = this.#createSupervisor()
    this.#commands = createCommandRouter(this.supervisor, parts.machines, parts.disruptions.lease)
    this.#rds = createRdsApi({ ...parts, commands: this.#commands, view: () => this.#reports.view(), log })
    this.#settings = createClusterSettings({
      ...parts,
      isUp: () => state() === 'up',
      reloadRules: async () => this.#hba?.reload(),
      log,
    })
    const { logTo: destination, logFormat: format } = parts.options
    const machine = (): string => this.#machineName
    this.#forwarder =
      destination === undefined
        ? undefined
        : new LogForwarder({ dir: parts.cluster.dir, machine, destination, format, log })
  }

  get #machineName(): string {
    return machineName(this.#parts.cluster.file.machine ?? 1)
  }

  #createSupervisor(): LiveCluster {
    const { machines, rotation, disruptions, report } = this.#parts
    const lifecycle = this.#lifecycle
    return {
      ...this.#nodeCommands(),
      status: () => this.#reports.status(),
      report: () => this.#reports.machineReport(),
      beginStop: () => disruptions.stop.begin(),
      waitToStop: (onProgress, gone) =>
        disruptions.stop.wait((text) => {
          report({ event: 'progress', text })
          onProgress(text)
        }, gone),
      get state() {
        return lifecycle.state
      },
      stopped: lifecycle.stopped,
      stop: () => lifecycle.stop(),
      kill: () => lifecycle.kill(),
      upgrade: (successor, onProgress) => lifecycle.upgrade(successor, onProgress),
      release: () => lifecycle.release(),
      rotate: (onProgress) => rotation.run(onProgress),
      receiveKeys: (keys) => rotation.receive(keys),
      holdVersion: () => machines.version.hold(),
      raiseVersion: () => machines.version.raise(),
      removeMachine: (machine, onProgress) => machines.remove(machine, onProgress),
      makeToken: (requested) => machines.makeToken(requested),
      createProxyToken: (name, address) => this.#proxies.tokens.create(name, address),
      revokeProxyToken: (name) => this.#proxies.tokens.revoke(name),
      cancelStatement: (key) => deliverCancel(this.#parts.runtime, key),
      reloadRules: async () => void (await Promise.all([this.#hba?.reload(), this.#rds.reload()])),
      configure: (request, onProgress) => this.#settings.handle(request, onProgress),
      startSettings: () => this.#settings.start(),
      changeRegions: (change, onProgress) => machines.regions.change(change, onProgress),
      swapRegistry: (base, next) => machines.swapRegistry(base, next),
      setPaused: (wanted) => this.#setPaused(wanted),
      createConsoleLink: () => this.#createConsoleLink(),
      readLogs: async (machine, request) => {
        if (machine !== this.#machineName) throw new AllwriteError('configuration', `there is no machine ${machine}`)
        return readLogPages(this.#parts.cluster.dir, request)
      },
      serveControl: async (sockets) => {
        const cancelStatement = (key: unknown) =>
          Promise.any([this.#commands.cancelStatement(key), this.#proxies.cancel(key)])
        this.#controls.push(await serveControl(sockets.control, { ...this.#commands, cancelStatement }))
        this.#controls.push(await serveControl(sockets.machine, this.supervisor))
        await this.#proxies.start()
      },
      serveHttp: () => this.#serveHttp(),
      changed: () => this.#changed(),
      up: () => this.#up(),
    }
  }

  #nodeCommands() {
    const { cluster, slots, operations } = this.#parts
    const moveHost = (): MoveHost => ({
      view: () => this.#reports.view(),
      token: deriveHttpToken(cluster.secrets.agentSecret),
      firstDatabase: database,
    })
    return {
      killNode: (id, onProgress) => operations.kill(id, onProgress),
      stopNode: (id, onProgress, isChecked) =>
        namingEnded(moveHost(), [id], onProgress, () => operations.stop(id, onProgress, isChecked)),
      startNode: (id, onProgress) => operations.start(id, onProgress),
      addNodes: (count, onProgress) => operations.add(count, onProgress),
      removeNode: (id, onProgress) =>
        namingEnded(moveHost(), [id], onProgress, () => operations.remove(id, onProgress)),
      restartNodes: (ids, pgBin, onProgress, lease) =>
        namingEnded(moveHost(), ids ?? [...slots.keys()], onProgress, () =>
          operations.restart(ids, pgBin, onProgress, lease),
        ),
      drainNode: (id, onProgress) => operations.drain(id, onProgress),
      undrainNode: async (id) => operations.undrain(id),
      drainWithTerms: (id, terms) =>
        drainWithTerms(moveHost(), id, terms, () => this.#commands.drainNode(id, terms.onProgress)),
      moveWriteNode: async (id, name, terms) => {
        await moveWriteNode(moveHost(), id, name, terms)
        this.#changed()
      },
    } satisfies Partial<ControlTarget>
  }

  #poll(): void {
    const { machines, journalWatch } = this.#parts
    this.#lifecycle.checkSockets()
    machines.regions.observe()
    this.#reports.observeJournalEnd()
    const isGivenUp = journalWatch.isGivenUp && machines.others.length > 0
    for (const slot of ownNodes(this.#parts)) {
      slot.checkState()
      if (isGivenUp) slot.child.send({ type: 'cut_off' })
    }
    this.#reportFailedNodes()
    this.#reportProxies()
  }

  #reportProxies(): void {
    const { others, reachability } = this.#parts.machines
    const { gone } = reachability
    const ofOthers = others.flatMap(({ entry, proxies = [] }) => (gone.includes(entry.machine) ? [] : proxies))
    const ids = [...new Set([...this.#reports.ownProxies(), ...ofOthers])]
    const sent = this.#sentProxies
    if (sent.ids === ids.join() && performance.now() - sent.atMs < repeatProxiesMs) return
    this.#sentProxies = { ids: ids.join(), atMs: performance.now() }
    for (const { child } of ownNodes(this.#parts)) child.send({ type: 'proxies', ids })
  }

  #reportFailedNodes(): void {
    const nodes = allNodes(this.#parts).flatMap(({ id, state }) => (failedStates.has(state) ? id : []))
    const goneMachines = this.#parts.machines.reachability.gone
    if (nodes.length === 0 && goneMachines.length === 0 && !this.#hasFailedNodes) return
    this.#hasFailedNodes = nodes.length > 0
    for (const { child } of ownNodes(this.#parts)) child.send({ type: 'failed_nodes', nodes, goneMachines })
  }

  get #isPaused(): boolean {
    return this.#parts.machines.registry.now().paused === true
  }

  async #setPaused(paused: boolean): Promise<void> {
    await this.#parts.machines.registry.change((before) => ({ ...before, paused }))
    this.#saveOperatorState()
    this.#changed()
  }

  #saveOperatorState(): void {
    if (this.#lifecycle.state === 'stopping') return
    const chosen = (isIt: (slot: NodeSlot) => boolean) =>
      ownNodes(this.#parts).flatMap((slot) => (isIt(slot) ? [slot.id] : []))
    const operatorState: OperatorState = {
      paused: this.#isPaused,
      stopped: chosen((slot) => slot.staysDown),
      draining: chosen((slot) => slot.status(0).draining),
    }
    if (this.#written === JSON.stringify(operatorState)) return
    this.#written = JSON.stringify(operatorState)
    writeOperatorState(this.#parts.cluster.dir, operatorState)
  }

  #createConsoleLink(): string {
    if (this.#webConsole === undefined) throw new AllwriteError('unavailable', 'the cluster is starting')
    return (
      consoleUrl(this.#reports.urls.http, this.#parts.options.tlsCert !== null) + this.#webConsole.createLinkFragment()
    )
  }

  async #serveHttp(): Promise<void> {
    const { cluster, options, runtime, machines } = this.#parts
    const commands = this.#commands
    const nodes = () => allNodes(this.#parts)
    const details = () => this.#reports.details()
    publishHttpToken(cluster)
    this.#hba = await openHbaSource(pathsOf(cluster.dir).hba)
    const tls = await openTls(this.#parts)
    const rules = () => this.#hba?.rules() ?? []
    this.#webConsole = createConsoleServer({
      cluster: createConsoleCluster({
        cluster,
        options,
        runtime,
        machines,
        commands,
        nodes,
        details,
        rules,
        auditLog: this.#parts.logFile.write,
      }),
      requiresTls: tls !== undefined,
    })
    this.#api = await serveClusterApi({
      tokens: () => acceptedSecrets(cluster.secrets).map(deriveHttpToken),
      tls,
      console: this.#webConsole,
      serveRds: (request, response) => this.#rds.serve(request, response),
      host: options.listen,
      port: endpointPorts(cluster.file.basePort).http,
      status: () => this.#reports.status(),
      view: () => this.#reports.view(),
      metrics: () => this.#reports.metrics(),
      whyNotReady: () => this.#reports.whyNotReady(),
      // An HTTP client does not wait for the drain to finish. The status shows how many sessions remain.
      setDraining: (id, wanted) =>
        wanted
          ? new Promise((onBegun, reject) => void commands.drainNode(id, () => onBegun()).catch(reject))
          : commands.undrainNode(id),
      setPaused: (wanted) => this.#setPaused(wanted),
    })
  }

  #changed(): void {
    this.#saveOperatorState()
    this.#reportFailedNodes()
    this.#api?.changed()
    this.#proxies.changed()
    this.#rds.changed()
    this.#webConsole?.changed()
  }

  #up(): void {
    this.#lifecycle.markUp()
    this.#rds.changed()
    this.#webConsole?.changed()
    this.#parts.report({ event: 'ready', ...this.#reports.status() })
  }

  async #close(): Promise<void> {
    clearInterval(this.#timer)
    this.#rds[Symbol.dispose]()
    this.#proxies[Symbol.dispose]()
    this.#settings[Symbol.dispose]()
    for (const control of this.#controls) await control[Symbol.asyncDispose]()
    this.#webConsole?.[Symbol.dispose]()
    await this.#api?.[Symbol.asyncDispose]()
    await this.#parts.logFile.flush()
    await this.#forwarder?.[Symbol.asyncDispose]()
  }
}

async function openTls({ cluster, options }: LiveClusterParts): Promise<TlsSource | undefined> {
  const { tlsCert: certFile, tlsKey: keyFile } = options
  if (certFile === null || keyFile === null) return undefined
  // The nodes use the same files, and log a failed reload.
  return openTlsSource({ certFile, keyFile, caFile: pathsOf(cluster.dir).root }, () => undefined)
}
