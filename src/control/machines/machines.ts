/**
 * This supervisor's view of the cluster's other machines. In a single-machine cluster it is empty and has no cost.
 *
 * Contract
 * 1. Each supervisor runs its own machine's nodes. It receives the state of the other machines' nodes
 *    (remote-machine.ts) and forwards commands to them (command-routing.ts).
 * 2. The registry lists the cluster's members. A change reaches all machines within a second or two.
 * 3. The link starts when the first join token is issued or a peer list is given, and etcd starts when a second machine joins the same region. Until then the
 *    cluster behaves as a single-machine cluster.
 * 4. A machine that was removed, or superseded by a recovery, does not start, and stops if it is running (peer-watch.ts).
 *
 * @module
 */
import { randomUUID } from 'node:crypto'
import { rmSync } from 'node:fs'
import { AllwriteError } from '../../core/errors.ts'
import { fingerprintOf, makeAuthority } from '../../trust/certificates.ts'
import type { Child } from '../processes/child.ts'
import { ownEtcd, type OpenClusterDir } from '../data-dir/cluster-dir.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import { serveLines } from '../ipc/line-server.ts'
import type { NodeReport } from '../model/node-report.ts'
import { machinePorts } from '../config/options.ts'
import { requireFreePorts } from '../config/ports.ts'
import { socketsIn } from '../data-dir/socket-dir.ts'
import { openPeerList } from '../peers/declaration.ts'
import { pauseUntil, runController } from '../controller.ts'
import { departureController } from '../peers/departures.ts'
import { createRdsStore, type RdsStore } from '../registry/rds-store.ts'
import { regionNames, regionOf } from '../model/regions.ts'
import { openRegions, type OpenRegions } from '../regions/open.ts'
import type { MachineStatus } from '../model/status.ts'
import { stopTimeoutsMs } from '../processes/stop-timeouts.ts'
import { createClusterVersion, type ClusterVersion } from '../upgrade/cluster-version.ts'
import { currentAddress, firstAddress, listenAddressFor } from '../members/address.ts'
import { joinObstacle, requireNoRotation } from '../members/admit.ts'
import { issueMachineCertificate, machineName, readAuthority } from '../members/credentials.ts'
import { createJoinHandler } from './join-handler.ts'
import { createRegistryCache, type RegistryCache } from '../registry/registry-cache.ts'
import { linkConfig } from '../members/link-config.ts'
import type { RemoteMachine } from '../members/remote-machine.ts'
import type { ManagedEtcd } from './managed-etcd.ts'
import { removedMachines } from '../model/registry.ts'
import { removeMachine } from './removal.ts'
import { removedError } from '../members/revocation.ts'
import { makeToken } from '../members/token.ts'
import type { MachinesOptions } from './options.ts'
import { OtherMachines } from './other-machines.ts'
import type { Reachability } from './reachability.ts'
import { JournalEtcd } from './journal-etcd.ts'
import { PeerWatch } from './peer-watch.ts'
import { requireOtherCopy } from '../model/copies.ts'
import { ownDataState } from '../data-dir/data-state.ts'

export interface Machines extends AsyncDisposable {
  /** The process that connects to the other machines. It runs once other machines can join. */
  readonly link: Child
  readonly others: readonly RemoteMachine[]
  readonly reachability: Reachability
  /** The status of all machines, or undefined if this is the only one. */
  readonly status: readonly MachineStatus[] | undefined
  /** The machine that hosts the leader of the cluster's own etcd, if there is one. */
  readonly etcdLeader: number | undefined
  /** The reason why this machine must fail its readiness check, whatever the state of its nodes. */
  readonly whyNotReady: string | undefined
  /** This machine's peer list, if it has one. */
  readonly peers: readonly string[] | undefined
  /** The state of the RDS API, which all machines share. */
  readonly rds: RdsStore
  readonly regions: OpenRegions
  readonly version: ClusterVersion
  readonly swapRegistry: RegistryCache['swap']
  readonly registry: Pick<RegistryCache, 'now' | 'self' | 'change' | 'refresh'>
  readonly restartEtcd: ManagedEtcd['restart']
  readonly pollEtcd: ManagedEtcd['poll']
  /** The nodes on other machines, in ascending order. */
  readonly nodes: readonly NodeReport[]
  /** Returns the name of the node's machine, if the cluster has several machines. */
  locationOf(node: number): { readonly machine?: string }
  /** Returns the machine that hosts the node, or undefined if the node is not on another machine. */
  ownerOf(node: number): RemoteMachine | undefined
  /** The error that prevents this machine from running. Undefined unless it was removed or superseded. */
  readonly removal: AllwriteError | undefined
  /**
   * Starts the link if other machines can join.
   * @throws AllwriteError configuration if this machine was removed, or another runs an incompatible release
   */
  start(): Promise<void>
  readonly confirmGeneration: PeerWatch['confirmGeneration']
  readonly lineage: PeerWatch['lineage']
  /** Lets the machines of the peer list join a cluster that this machine has founded. Call it once the nodes serve. */
  openToPeers(): Promise<void>
  /** Returns the etcd- and region-related part of the journal process's configuration. */
  journal(): object
  /** Returns the command line with which another machine joins. */
  makeToken(address: string | undefined): Promise<string>
  /** Permanently removes a lost machine from the cluster. */
  remove(machine: number, onProgress: ProgressCallback): Promise<void>
  /** Leaves the processes running for the next supervisor. */
  release(): Promise<void>
}

/** How long `allwrite token` waits for the current registry, ms. */
const refreshMsMax = 5_000

export const openMachines = (options: MachinesOptions): Machines => new ClusterMachines(options)

class ClusterMachines implements Machines {
  readonly registry: RegistryCache
  readonly rds: RdsStore
  readonly version: ClusterVersion
  readonly regions: OpenRegions
  readonly link: Child
  readonly #options: MachinesOptions
  readonly #cluster: OpenClusterDir
  readonly #sockets: ReturnType<typeof socketsIn>
  readonly #closing = new AbortController()
  readonly #others: OtherMachines
  readonly #etcd: JournalEtcd
  readonly #peerList: ReturnType<typeof openPeerList>
  readonly #peerWatch: PeerWatch
  readonly #admit: ReturnType<typeof createJoinHandler>
  #joinServer: AsyncDisposable | undefined
  #isStarted = false

  constructor(options: MachinesOptions) {
    const { cluster } = options
    const { signal } = this.#closing
    this.#options = options
    this.#cluster = cluster
    this.#sockets = socketsIn(options.runtimeDir)
    const registry: RegistryCache = createRegistryCache({
      ...options,
      etcdAddress: () => this.#etcd.address(),
      hasEntered: () => this.regions.controller.hasEntered,
      sendSwap: async (base, next) =>
        (await this.#others.liveHolder()?.request({ command: 'registry', swap: { base, next } }))?.swapped,
      onChange: () => (registry.isRemoved ? options.onRemoved() : this.#applyRegistry()),
    })
    this.registry = registry
    const others = (this.#others = new OtherMachines(options, registry))
    this.rds = createRdsStore(registry)
    this.version = createClusterVersion({ ...options, registry, others: () => others.all, signal })
    this.regions = openRegions({
      ...options,
      registry,
      remoteNodes: () => others.nodes(),
      others: () => others.all,
      journalSocketOf: this.#sockets.journalOf,
      moveJournalToEtcd: () => this.#etcd.moveJournal(options.onProgress),
      discardEtcd: (keep) => this.#etcd.discard(keep),
      onEntered: () => this.#applyRegistry(),
    })
    const { controller } = this.regions
    this.link = options.makeLink(() => this.#linkConfig())
    this.#etcd = new JournalEtcd({ options, registry, others, controller, status: () => this.status })
    const peerList = (this.#peerList = openPeerList(options.peers, machinePorts(cluster.file.basePort).port))
    this.#admit = createJoinHandler({
      cluster,
      registry,
      moveJournalToEtcd: (onProgress) => this.#etcd.moveJournal(onProgress),
      isLive: (machine) => others.isLive(machine),
      obstacle: (isDeclared) => this.#joinObstacle(isDeclared),
      declaration: peerList.read,
      probeSecrets: () => this.#peerWatch.secrets(),
      isServing: () => options.isUp() && options.isJournalConnected() && controller.role === 'holder',
    })
    this.#peerWatch = new PeerWatch({ options, registry, others, peerList, signal })
  }

  get reachability(): Reachability {
    return this.#others.reachability
  }

  get others(): readonly RemoteMachine[] {
    return this.#others.all
  }

  get nodes(): readonly NodeReport[] {
    return this.#others.nodes()
  }

  get peers(): readonly string[] | undefined {
    return this.#peerList.keys
  }

  get etcdLeader(): number | undefined {
    return this.#etcd.member.leader()
  }

  get removal(): AllwriteError | undefined {
    return this.#peerWatch.exclusion
  }

  get lineage(): Machines['lineage'] {
    return this.#peerWatch.lineage
  }

  readonly confirmGeneration: Machines['confirmGeneration'] = (isServing) =>
    this.#peerWatch.confirmGeneration(isServing)

  get whyNotReady(): string | undefined {
    return this.#etcd.isReady
      ? this.#peerWatch.otherCluster?.message
      : 'this machine has no running voting member in etcd'
  }

  get status(): readonly MachineStatus[] | undefined {
    if (this.#others.size === 0) return undefined
    const hasRegions = regionNames(this.registry.now()).length > 1
    return this.registry.now().machines.map((entry): MachineStatus => {
      const { machine, host, port, zone, leaving } = entry
      const release =
        machine === this.#cluster.file.machine ? this.#options.release : this.#others.get(machine)?.software?.release
      const other = this.#others.get(machine)
      const data = machine === this.#cluster.file.machine ? ownDataState(this.#cluster) : other?.data
      const isWitness = !this.registry.now().members.some((member) => member.machine === machine)
      return {
        id: machineName(machine),
        address: `${host}:${port}`,
        ...(zone !== undefined && { zone }),
        ...(hasRegions && { region: regionOf(entry) }),
        state: leaving === true ? 'leaving' : this.#others.isLive(machine) ? 'up' : 'away',
        ...(release !== undefined && { release }),
        ...(isWitness ? { data: 'none' } : data && { data }),
        ...(other?.isStopping && { stopping: true }),
        ...this.#etcd.member.stateOf(machine),
      }
    })
  }

  locationOf(node: number): { readonly machine?: string } {
    const machine = this.#others.machineOf(node)
    return machine === undefined ? {} : { machine: machineName(machine) }
  }

  ownerOf(node: number): RemoteMachine | undefined {
    return this.#others.get(this.#others.machineOf(node) ?? 0)
  }

  journal(): object {
    return this.#etcd.journalConfig()
  }

  readonly restartEtcd: Machines['restartEtcd'] = () => this.#etcd.member.restart()

  readonly pollEtcd: Machines['pollEtcd'] = () => this.#etcd.member.poll()

  readonly swapRegistry: Machines['swapRegistry'] = async (base, next) => {
    const mustWait = next.handover !== undefined && this.regions.controller.isMovingJournal
    return mustWait ? { isSwapped: false, registry: this.registry.now() } : this.registry.swap(base, next)
  }

  #linkConfig(): object {
    const { registry } = this
    const { cluster, runtimeDir, listen } = this.#options
    // A link that an earlier supervisor left running must still be adopted, so that it can be stopped.
    if (registry.isRemoved) return {}
    const { machine, host, port } = registry.self()
    const { basePort } = cluster.file
    const { history } = this.regions.controller
    return linkConfig({
      dir: cluster.dir,
      runtimeDir,
      basePort,
      host: listenAddressFor(listen, host),
      port,
      machine,
      registry: registry.now(),
      history,
    })
  }

  /** Returns the reason why no machine can join now. */
  #joinObstacle(isDeclared: boolean): string | undefined {
    // A join may move the journal to etcd, which would interrupt its start.
    if (this.#cluster.file.journal === undefined && !this.#options.isUp()) return 'the cluster is starting or stopping'
    return joinObstacle(isDeclared, this.status ?? [], this.#etcd.reportedQuorum)
  }

  /** Applies the current registry to the journal, the link, etcd and the list of followed machines. */
  #applyRegistry(): void {
    if (this.#cluster.file.machine === undefined) return this.#options.onChange()
    this.#etcd.announceAddress()
    if (this.#isStarted) this.#etcd.runIfUsed()
    this.link.reload()
    this.#etcd.member.revokeRemoved().catch((thrown: unknown) => {
      this.#options.onProgress(`could not write the certificate revocation list: ${AllwriteError.from(thrown).message}`)
    })
    this.#others.update(this.regions, this.version)
    this.#options.onMembers()
  }

  async start(): Promise<void> {
    await this.#startAt(this.#options.address)
    void this.#peerWatch.watch().catch(() => undefined)
  }

  async #startAt(requested: string | undefined): Promise<void> {
    const { registry, link, version, regions } = this
    const { cluster, peers } = this.#options
    const { signal } = this.#closing
    await this.#peerWatch.requireMembership()
    if (cluster.file.machine === undefined) return
    await this.#useAddress(cluster.file.machine, requested)
    this.#joinServer ??= await serveLines(this.#sockets.join, (request, { send }) =>
      this.#admit(request, (progress) => send({ progress })),
    )
    this.#applyRegistry()
    await link.start()
    await version.requireCompatible()
    await regions.controller.start()
    if (registry.isRemoved) throw removedError(cluster)
    this.#isStarted = true
    this.#etcd.runIfUsed()
    void registry.watch(signal).catch(() => undefined)
    if (peers !== undefined) void this.#removeDeparted(cluster.file.machine)
  }

  /** Stores this machine's address, and reissues its certificate, which lists that address and those of all interfaces. */
  async #useAddress(machine: number, requested: string | undefined): Promise<void> {
    const { registry } = this
    const { dir } = this.#cluster
    const before = registry.self()
    const elsewhere = registry.now().machines.filter((entry) => entry.machine !== machine)
    const address = await currentAddress(before, requested, elsewhere)
    if (address.host !== before.host)
      this.#options.onProgress(`the address of this machine has changed from ${before.host} to ${address.host}`)
    registry.setAddress(address)
    registry.write()
    await issueMachineCertificate(dir, machine, address.host, readAuthority(dir))
  }

  async openToPeers(): Promise<void> {
    if (this.#options.peers !== undefined && this.#cluster.file.machine === undefined)
      await this.#open(this.#options.address)
  }

  /** Opens the cluster to other machines: creates the CA, and starts the link. */
  async #open(requested: string | undefined): Promise<void> {
    const { cluster, listen } = this.#options
    const { dir } = cluster
    const address = firstAddress(requested)
    const { host } = address
    const ports = machinePorts(cluster.file.basePort)
    await requireFreePorts(listenAddressFor(listen, host), [ports.port, ports.etcd.clients, ports.etcd.peers])
    await issueMachineCertificate(dir, 1, host, await makeAuthority('allwrite'))
    this.registry.open({ id: randomUUID(), ...address })
    await this.#startAt(requested)
  }

  async makeToken(address: string | undefined): Promise<string> {
    const { registry, link } = this
    const { self } = registry
    const { dir, secrets } = this.#cluster
    const { machine, journal } = this.#cluster.file
    requireNoRotation(registry.now())
    const isAlone = this.#others.size === 0 && journal !== ownEtcd && this.#options.peers === undefined
    if (machine === undefined) await this.#open(address ?? this.#options.address)
    // Until another machine has joined, nothing depends on the address, so a mistake can be corrected.
    else if (address !== undefined && address !== self().host && isAlone) {
      await this.#useAddress(machine, address)
      await link.stop(stopTimeoutsMs.link)
      await link.start()
    }
    // A token that misses a recent removal would be revoked already. Without a quorum, the local copy is the best available.
    const current = await registry.refresh(AbortSignal.timeout(refreshMsMax)).catch(registry.now)
    const authority = fingerprintOf(readAuthority(dir).cert)
    const token = makeToken(secrets.agentSecret, authority, Date.now(), removedMachines(current).length)
    return `allwrite join ${address ?? self().host}:${self().port} --token ${token}`
  }

  async remove(machine: number, onProgress: ProgressCallback): Promise<void> {
    const { registry, regions } = this
    // Only a holder can reach etcd.
    const holder = regions.controller.role === 'holder' ? undefined : this.#others.liveHolder()
    if (holder !== undefined && holder.entry.machine !== machine)
      return holder.sendRequest({ command: 'remove', node: machineName(machine) }, onProgress)
    await removeMachine({
      machine,
      others: this.#others.all,
      change: registry.change,
      etcdAddress: () => this.#etcd.address(),
      isOwnEtcd: this.#cluster.file.journal === ownEtcd,
      journalSocket: this.#sockets.journal,
      onProgress,
    })
  }

  #removeDeparted(own: number): Promise<void> {
    const { onProgress } = this.#options
    const machines = () =>
      this.registry.now().machines.map((entry) => ({
        entry,
        isLive: this.#others.isLive(entry.machine),
        peers: entry.machine === own ? this.#peerList.keys : this.#others.get(entry.machine)?.peers,
      }))
    const remove = async (machine: number): Promise<void> => {
      requireOtherCopy(this.status ?? [], machineName(machine))
      await this.remove(machine, onProgress)
    }
    const departures = departureController({ self: own, machines, onProgress, remove, now: () => performance.now() })
    return runController(departures, pauseUntil(this.#closing.signal))
  }

  #stopFollowing(): void {
    this.registry[Symbol.dispose]()
    this.#others[Symbol.dispose]()
  }

  async release(): Promise<void> {
    void this.regions.controller.stop()
    this.#closing.abort()
    this.link.release()
    this.#etcd.member.release()
    this.#stopFollowing()
    await this.#joinServer?.[Symbol.asyncDispose]()
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort()
    const stopping = this.regions.controller.stop()
    await this.link.stop(stopTimeoutsMs.link)
    await this.#etcd.member.stop()
    this.#stopFollowing()
    await stopping
    await this.#joinServer?.[Symbol.asyncDispose]()
    rmSync(this.#sockets.join, { force: true })
  }
}
