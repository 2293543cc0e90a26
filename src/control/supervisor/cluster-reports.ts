/**
 * Describes the running cluster: its status for operators, its view for proxies, its metrics, and the report for other machines.
 *
 * @module
 */
import { clusterVersions } from '../../core/cluster-version.ts'
import { createCpuMeter } from '../routes/cpu-meter.ts'
import { newerWriteNodes, noWriteNodes, type Assignment, type WriteNodes } from '../../core/write-nodes.ts'
import { newerPin, type ClusterView, type NodeView, type Pin } from '../../proxy/index.ts'
import { generationStart } from '../../backup/history/history.ts'
import type { createClusterBackups } from '../backups/index.ts'
import { urlsOf } from '../data-dir/cluster-dir.ts'
import { clusterView } from '../routes/cluster-view.ts'
import type { ControlTarget } from '../control-socket/server.ts'
import { isReady } from '../model/health.ts'
import { readMachineFiles, sampleMachine } from '../routes/machine-sample.ts'
import {
  backupMetrics,
  clusterMetrics,
  machineMetrics,
  nodeMetrics,
  proxyMetrics,
  quorumMetrics,
  regionMetrics,
  slotMetrics,
  verificationMetrics,
  versionMetrics,
} from '../routes/metrics.ts'
import { machineName } from '../members/credentials.ts'
import {
  backtrackOf,
  lastPosition,
  slotsOf,
  verificationOf,
  type MachineDetails,
  type NodeReport,
} from '../model/node-report.ts'
import { instanceOfNode, runtimeConfigOf } from '../model/rds-state.ts'
import type { RemoteProxies } from '../remote-proxy/machine/service.ts'
import type { createClusterSettings } from '../settings/index.ts'
import { lineageStatus, type ClusterStatus, type NodeStatus } from '../model/status.ts'
import { ownDataState } from '../data-dir/data-state.ts'
import { completeCopies } from '../model/copies.ts'
import { Staleness } from './staleness.ts'
import { allNodes, ownNodes, type LiveClusterParts } from '../cluster-parts.ts'
import { FailureDetector } from '../../liveness/failure-detector.ts'

/** How long the state of this machine's files is reused, in ms. */
const filesReuseMs = 2_000
const noPin: Pin = { epoch: 0, node: 0 }

interface Sources {
  readonly state: () => ClusterStatus['state']
  readonly isPaused: () => boolean
  readonly proxies: RemoteProxies
  readonly backups: ReturnType<typeof createClusterBackups>
  readonly settings: () => ReturnType<typeof createClusterSettings>
}

export class ClusterReports {
  readonly urls: ReturnType<typeof urlsOf>
  readonly #parts: LiveClusterParts
  readonly #sources: Sources
  readonly #staleness = new Staleness()
  readonly #detector = new FailureDetector()
  readonly #readCpu = createCpuMeter()
  #files: { readonly state: MachineDetails['files']; readonly readMs: number } | undefined

  constructor(parts: LiveClusterParts, sources: Sources) {
    this.#parts = parts
    this.#sources = sources
    this.urls = urlsOf(parts.cluster, parts.options.listen)
  }

  /** Samples the journal's last position, from which the nodes' staleness is derived. */
  observeJournalEnd(): void {
    const { regions } = this.#parts.machines
    const primary = regions.status().find(({ role }) => role === 'primary')
    // A primary region without quorum cannot know whether other machines are committing.
    if (primary?.contactAgeMs == null || (regions.own === primary.name && this.#parts.journalWatch.isAway)) return
    this.#staleness.observe(
      Math.max(primary.position, lastPosition(allNodes(this.#parts))),
      performance.now() - primary.contactAgeMs,
    )
  }

  #staleMsOf(position: number): number | undefined {
    return this.#staleness.of(position, performance.now())
  }

  #pin(): Pin {
    return allNodes(this.#parts).reduce(
      (newest, { agentStatus }) => newerPin(newest, agentStatus?.pinned ?? newest),
      noPin,
    )
  }

  #writeNodes(): WriteNodes {
    return allNodes(this.#parts).reduce(
      (newest, { agentStatus }) => newerWriteNodes(newest, agentStatus?.writeNodes ?? newest),
      noWriteNodes,
    )
  }

  /** The stored assignments keep a removed node and a dropped database until the next move. */
  #writeNodesInUse(): WriteNodes {
    const [stored, nodes] = [this.#writeNodes(), allNodes(this.#parts)]
    const dropped = nodes.flatMap(
      ({ state, agentStatus }) => (state === 'serving' && agentStatus?.droppedDatabases) || [],
    )
    const isInUse = ({ node, database }: Assignment) =>
      nodes.some(({ id }) => id === node) && !dropped.includes(database)
    return { ...stored, assignments: stored.assignments.filter(isInUse) }
  }

  status(): ClusterStatus {
    const { urls } = this
    const { cluster, options, machines } = this.#parts
    const { state, isPaused, backups, settings } = this.#sources
    const { regions } = machines
    const nodes = allNodes(this.#parts)
    const journalPosition = lastPosition(nodes)
    const { epoch, node } = this.#pin()
    const created = runtimeConfigOf(machines.rds.stored, cluster.file.basePort)?.endpoints ?? []
    const regionStatus = regions.status()
    const hasRegions = regionStatus.length > 1
    const statusOf = (one: NodeReport): NodeStatus => {
      const reported = one.status(journalPosition)
      const staleMs = one.agentStatus && this.#staleMsOf(one.agentStatus.position)
      const instance = instanceOfNode(machines.rds.stored, one.id)?.id
      return {
        ...reported,
        ...machines.locationOf(one.id),
        ...(instance !== undefined && { instance }),
        ...(staleMs !== undefined && reported.lag > 0 && { lagMs: staleMs }),
        ...(hasRegions && { region: regions.regionOfNode(one.id), ...(staleMs !== undefined && { staleMs }) }),
      }
    }
    const assignments = this.#writeNodesInUse().assignments
    const all = machines.status
    const { lease, stop } = this.#parts.disruptions
    const disruptions = [...lease.announced, ...machines.others.flatMap((other) => other.disruptions)]
    const trouble = regions.trouble ?? this.#parts.journalWatch.trouble
    return {
      state: state(),
      ...(disruptions.length > 0 && { disruptions }),
      ...(stop.isAnnounced && { isAboutToStop: true }),
      ...(stop.isRequested && { isWaitingToStop: true }),
      dir: cluster.dir,
      pid: process.pid,
      release: this.#parts.programs.release,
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
      ...backtrackOf(ownNodes(this.#parts)),
      ...verificationOf(nodes),
      ...slotsOf(nodes),
      configuration: settings().status,
      ...backups.status(),
      ...this.#sources.proxies.status,
      nodes: nodes.map(statusOf),
      ...(trouble !== undefined && { trouble }),
      ...(this.#parts.rotation.status && { rotation: this.#parts.rotation.status }),
      ...lineageStatus(machines.lineage),
      ...(all && {
        machine: machineName(cluster.file.machine ?? 1),
        completeCopies: completeCopies(all).length,
        machines: all,
      }),
      ...(hasRegions && { region: regions.own, regions: regionStatus }),
      ...(regions.rpoMs !== undefined && { rpoMs: regions.rpoMs }),
      ...(regions.rpoMs !== undefined && regions.isRpoSuspended && { rpoSuspended: true }),
    }
  }

  view(): ClusterView {
    const { cluster, options, machines } = this.#parts
    return clusterView(allNodes(this.#parts), {
      basePort: cluster.file.basePort,
      regions: machines.regions,
      acceptsDirect: machines.version.current >= clusterVersions['0.6.0'],
      linkOf: (node) => this.#linkOf(node),
      staleMsOf: (position) => this.#staleMsOf(position),
      judge: (nodes) => this.#detector.judge(nodes, performance.now()),
      // A remote proxy can commit while it has no channel to this supervisor, so a token is enough to count.
      hasOneProxy: machines.others.length === 0 && this.#sources.proxies.tokens.verifiers.length === 0,
      machine: { number: cluster.file.machine ?? 0, isPartitioned: machines.reachability.isPartitioned },
      branches: this.#branches(),
      pin: this.#pin(),
      writeNodes: this.#writeNodes(),
      paused: this.#sources.isPaused(),
      tls: options.tlsCert !== null,
    })
  }

  #linkOf(node: number): NodeView['link'] {
    const { machines, members } = this.#parts.machines.registry.now()
    const owner = members.find((member) => member.node === node)?.machine
    const entry = machines.find(({ machine }) => machine === owner && machine !== this.#parts.cluster.file.machine)
    return entry && { host: entry.host, port: entry.port }
  }

  #branches(): ClusterView['branches'] {
    const { lineage, regions } = this.#parts.machines
    if (lineage === undefined) return undefined
    const branches = [generationStart(lineage), ...regions.controller.failovers]
    return branches.map(({ identity, after }) => ({ name: identity.slice(-16), after }))
  }

  metrics(): string {
    const { cluster, options, machines } = this.#parts
    const { isPaused, backups } = this.#sources
    const { journalPosition, nodes, regions: regionStatus = [], verification, slots = [] } = this.status()
    const samples = allNodes(this.#parts).map((slot, index) => ({
      name: slot.name,
      state: slot.state,
      draining: slot.draining,
      position: nodes[index]?.position ?? 0,
      lag: nodes[index]?.lag ?? 0,
      sessions: nodes[index]?.sessions ?? 0,
      isSaturated: slot.agentStatus?.saturation !== undefined,
      rebuildAt: nodes[index]?.rebuildAt,
      counts: slot.agentStatus?.counts ?? [],
    }))
    const proxyStatus = this.#parts.proxyStatus()
    return [
      clusterMetrics({ journalPosition, paused: isPaused(), pinned: this.#pin(), writeNodes: this.#writeNodesInUse() }),
      machineMetrics(sampleMachine(cluster, options, Date.now())),
      backupMetrics(backups.report()),
      quorumMetrics(machines.status ?? []),
      versionMetrics(
        machines.version.status,
        machines.status ?? [{ id: machineName(cluster.file.machine ?? 1), release: this.#parts.programs.release }],
      ),
      regionMetrics(regionStatus),
      verificationMetrics(verification),
      slotMetrics(slots),
      nodeMetrics(samples),
      proxyStatus === undefined ? '' : proxyMetrics(proxyStatus),
    ].join('')
  }

  whyNotReady(): string | undefined {
    const { slots, machines } = this.#parts
    const state = this.#sources.state()
    if (state !== 'up') return `the machine is ${state}`
    // A witness only routes sessions.
    if (!(slots.size > 0 ? ownNodes(this.#parts) : allNodes(this.#parts)).some(isReady))
      return 'no node of this machine is serving'
    return machines.whyNotReady
  }

  details(): MachineDetails {
    const { cluster, options } = this.#parts
    if (this.#files === undefined || performance.now() - this.#files.readMs > filesReuseMs)
      this.#files = { state: readMachineFiles(cluster, options), readMs: performance.now() }
    return {
      files: this.#files.state,
      cpu: this.#readCpu(),
      proxy: this.#parts.proxyStatus(),
      backups: this.#sources.backups.report(),
    }
  }

  /** Returns the IDs of the proxies that this machine knows to be running. */
  ownProxies(): readonly string[] {
    return this.#sources.proxies.ids.concat(this.#parts.proxyId() ?? [])
  }

  machineReport(): ReturnType<ControlTarget['report']> {
    const { machines, disruptions } = this.#parts
    return {
      disruptions: disruptions.lease.announced,
      region: machines.regions.controller.report(),
      data: ownDataState(this.#parts.cluster),
      isStopping: this.#sources.state() === 'stopping',
      details: this.details(),
      // The peer list of a terminating pod is no longer updated, and would prevent the removals that the pod waits for.
      peers: disruptions.stop.isRequested ? undefined : machines.peers,
      unanswered: machines.reachability.unanswered,
      proxies: this.ownProxies(),
      software: machines.version.software,
      settings: this.#sources.settings().report,
      nodes: ownNodes(this.#parts).map((slot) => {
        const { id, state, silentMs, draining, agentStatus = null } = slot
        return {
          id,
          state,
          silentMs,
          draining,
          word: agentStatus,
          status: slot.status(lastPosition(allNodes(this.#parts))),
        }
      }),
    }
  }
}
