/**
 * This supervisor's view of the cluster's other machines. In a single-machine cluster it is empty and has no cost.
 *
 * Contract
 * 1. Each supervisor runs its own machine's nodes. It receives the state of the other machines' nodes
 *    (remote-machine.ts) and forwards commands to them (command-routing.ts).
 * 2. The registry lists the cluster's members. A change reaches all machines within a second or two.
 * 3. The link starts when the first join token is issued or a peer list is given, and etcd starts when a second machine joins the same region. Until then the
 *    cluster behaves as a single-machine cluster.
 * 4. A removed machine does not start, and stops if it is running (revocation.ts).
 *
 * @module
 */
import { randomUUID } from 'node:crypto'
import { existsSync, mkdirSync, renameSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import { fingerprintOf, makeAuthority } from '../../trust/certificates.ts'
import type { Child } from '../supervisor/child.ts'
import { ownEtcd, pathsOf, urlsOf, type OpenClusterDir } from '../data-dir/cluster-dir.ts'
import type { ProgressCallback } from '../ipc/control-server.ts'
import { serveLines } from '../ipc/line-server.ts'
import type { NodeReport } from '../supervisor/node-report.ts'
import { machinePorts, type PeerOptions } from '../config/options.ts'
import { requireFreePorts } from '../config/ports.ts'
import { socketsIn } from '../data-dir/socket-dir.ts'
import { openPeerList } from '../peers/declaration.ts'
import { findOtherCluster } from '../peers/other-cluster.ts'
import { watchDepartures } from '../peers/departures.ts'
import { createRdsStore, type RdsStore } from '../rds/store.ts'
import type { LocalProcesses } from '../regions/controller.ts'
import { regionNames, regionOf } from '../regions/index.ts'
import { openRegions, type OpenRegions } from '../regions/open.ts'
import { requireNoRotation } from '../rotation/record.ts'
import type { MachineStatus } from '../status.ts'
import { stopTimeoutsMs } from '../supervisor/stop-timeouts.ts'
import { createClusterVersion, type ClusterVersion, type ClusterVersionOptions } from '../upgrade/cluster-version.ts'
import { currentAddress, firstAddress, listenAddressFor } from './address.ts'
import { issueMachineCertificate, machineName, readAuthority } from './credentials.ts'
import { createJoinHandler } from './join-handler.ts'
import { createRegistryCache, type RegistryCache } from './registry-cache.ts'
import { linkConfig } from './link-config.ts'
import { followMachine, type RemoteMachine } from './remote-machine.ts'
import { createManagedEtcd, type ManagedEtcd } from './managed-etcd.ts'
import { isEtcdReady, missingQuorum } from './quorum.ts'
import { holdersOf, removedMachines, withoutMachine } from './registry.ts'
import { removeMachine } from './removal.ts'
import { askForRevocation, removedError } from './revocation.ts'
import { createSharedState, readUnsharedDocuments, type SharedState } from './shared-state.ts'
import { makeToken } from './token.ts'

export interface Machines extends AsyncDisposable {
  /** The process that connects to the other machines. It runs once other machines can join. */
  readonly link: Child
  readonly others: readonly RemoteMachine[]
  /** The status of all machines, or undefined if this is the only one. */
  readonly status: readonly MachineStatus[] | undefined
  /** The machine that hosts the leader of the cluster's own etcd, if there is one. */
  readonly etcdLeader: number | undefined
  /** The reason why this machine must fail its readiness check, whatever the state of its nodes. */
  readonly whyNotReady: string | undefined
  /** This machine's peer list, if it has one. */
  readonly peers: readonly string[] | undefined
  readonly shared: SharedState
  /** The state of the RDS API, which all machines share. */
  readonly rds: RdsStore
  readonly regions: OpenRegions
  readonly version: ClusterVersion
  readonly swapRegistry: RegistryCache['swap']
  readonly registry: Pick<RegistryCache, 'now' | 'self' | 'change'>
  readonly restartEtcd: ManagedEtcd['restart']
  /** The nodes on other machines, in ascending order. */
  readonly nodes: readonly NodeReport[]
  /** Returns the name of the node's machine, if the cluster has several machines. */
  locationOf(node: number): { readonly machine?: string }
  /** Returns the machine that hosts the node, or undefined if the node is not on another machine. */
  ownerOf(node: number): RemoteMachine | undefined
  /** Whether the whole cluster is paused. Undefined if this machine is the whole cluster. */
  readonly paused: boolean | undefined
  setPaused(wanted: boolean): Promise<void>
  /** The error that prevents this machine from running. Undefined unless it was removed from the cluster. */
  readonly removal: AllwriteError | undefined
  /**
   * Starts the link if other machines can join.
   * @throws AllwriteError configuration if this machine was removed, or another runs an incompatible release
   */
  start(): Promise<void>
  /** Lets the machines of the peer list join a cluster that this machine has founded. Call it once the nodes serve. */
  openToPeers(): Promise<void>
  /** Returns the etcd- and region-related part of the journal process's configuration. */
  journal(): object
  /** Returns the command line with which another machine joins. */
  makeToken(address: string | undefined): Promise<string>
  /** Permanently removes a lost machine from the cluster. */
  remove(machine: number, onProgress: ProgressCallback): Promise<void>
  /** Registers a new node on this machine and returns its number. Returns undefined if the registry is not shared. */
  allocateNodeNumber(): Promise<number | undefined>
  /** Removes one of this machine's nodes from the registry. */
  unregisterNode(node: number): Promise<void>
  /** Leaves the processes running for the next supervisor. */
  release(): Promise<void>
}

export interface MachinesOptions extends Pick<ClusterVersionOptions, 'release' | 'isUpToDate' | 'onVersion'> {
  readonly processes: LocalProcesses
  readonly cluster: OpenClusterDir
  readonly runtimeDir: string
  /** The listen address for clients. Unless it is the default loopback address, other machines connect to it too. */
  readonly listen: string
  /** Creates the link process, which calls `config` on each start. */
  readonly makeLink: (config: () => object) => Child
  /** The path of the `etcd` binary. If null, it is searched for. */
  readonly etcdBin: string | null
  /** This machine's zone. If undefined, the stored zone is kept. */
  readonly zone: string | undefined
  readonly preferZone: string | undefined
  /** The host at which other machines reach this one. If undefined, the stored one is kept. */
  readonly address: string | undefined
  readonly peers: PeerOptions | undefined
  /** Returns true from the end of this machine's start until its stop begins. */
  readonly isUp: () => boolean
  /** Reopens the journal with the current configuration. */
  readonly renewJournal: () => Promise<void>
  /** Switches the journal process to a new etcd address. */
  readonly moveJournal: (etcd: string) => void
  readonly onProgress: ProgressCallback
  /** Called when the state of a node on another machine has changed. */
  readonly onChange: () => void
  /** Called when nodes were added or removed on other machines. */
  readonly onMembers: () => void
  /** Called when this machine learns that it was removed. It must then stop. */
  readonly onRemoved: () => void
}

/** Interval at which a machine asks unresponsive machines whether it was removed, ms. */
const revocationCheckEveryMs = 2_000
/** A missing quorum is reported after this long, ms: a start or an election takes less. */
const quorumGraceMs = 5_000
/** How long `allwrite token` waits for the current registry, ms. */
const refreshMsMax = 5_000

export const openMachines = (options: MachinesOptions): Machines => {
  const { cluster, runtimeDir } = options
  const { dir, secrets } = cluster
  const sockets = socketsIn(runtimeDir)
  const closing = new AbortController()
  const others = new Map<number, RemoteMachine>()
  let guests: AsyncDisposable | undefined

  const registry: RegistryCache = createRegistryCache({
    ...options,
    etcdAddress: () => etcdAddress(),
    hasEntered: () => controller.hasEntered,
    sendSwap: async (base, next) =>
      (await liveHolder()?.request({ command: 'registry', swap: { base, next } }))?.swapped,
    onChange: () => (registry.isRemoved ? options.onRemoved() : apply()),
  })
  const { self } = registry
  const shared = createSharedState(cluster, registry, options.onChange)
  const rds = createRdsStore(shared)
  const version = createClusterVersion({
    ...options,
    registry,
    others: () => [...others.values()],
    signal: closing.signal,
  })

  const machineOf = (node: number): number | undefined =>
    others.size === 0 ? undefined : registry.now().members.find((member) => member.node === node)?.machine

  const liveHolder = (): RemoteMachine | undefined =>
    holdersOf(registry.now())
      .flatMap(({ machine }) => others.get(machine) ?? [])
      .find(({ isLive, region }) => isLive && region?.report.journal !== undefined)

  const remoteNodes = (): readonly NodeReport[] => {
    if (others.size === 0) return []
    return registry
      .now()
      .members.flatMap(({ node, machine }) => others.get(machine)?.report(node) ?? [])
      .toSorted((one, other) => one.id - other.id)
  }

  const regions: OpenRegions = openRegions({
    ...options,
    registry,
    remoteNodes,
    others: () => [...others.values()],
    journalSocketOf: sockets.journalOf,
    moveJournalToEtcd: () => moveJournalToEtcd(options.onProgress),
    discardEtcd: (keep) => discardEtcd(keep),
    onEntered: () => apply(),
  })
  const { controller } = regions
  /** Returns true if this machine has a member or a claim in the etcd of the current epoch, or is to get one. */
  const usesEtcd = (): boolean =>
    cluster.file.journal !== undefined &&
    controller.hasEntered &&
    holdersOf(registry.now()).some(({ machine }) => machine === cluster.file.machine)

  const linkNow = (): object => {
    // A link that an earlier supervisor left running must still be adopted, so that it can be stopped.
    if (registry.isRemoved) return {}
    const { machine, host, port } = self()
    const { basePort } = cluster.file
    const { history } = controller
    return linkConfig({
      dir,
      runtimeDir,
      basePort,
      host: listenAt(host),
      port,
      machine,
      registry: registry.now(),
      history,
    })
  }
  const listenAt = (host: string): string => listenAddressFor(options.listen, host)
  const link = options.makeLink(linkNow)
  const createEtcd = (): ManagedEtcd =>
    createManagedEtcd({
      dir,
      bin: options.etcdBin,
      self,
      listenAt,
      registry: registry.now,
      refreshRegistry: registry.refresh,
      onPoll: () => onEtcdPoll(),
      isLive: (machine) => others.get(machine)?.isLive ?? false,
      onProgress: options.onProgress,
    })
  let etcd = createEtcd()
  const etcdAddress = (): string => {
    const { journal = '' } = cluster.file
    return journal === ownEtcd ? etcd.address() : journal
  }

  /** Moves the journal to a new etcd, so that other machines can use it. */
  const moveJournalToEtcd = async (onProgress: ProgressCallback): Promise<void> => {
    const { renewJournal } = options
    const moving = etcd
    onProgress('starting etcd for the journal')
    await moving.begin()
    if (moving !== etcd || controller.role !== 'holder')
      throw new AllwriteError('cancelled', 'the primary region has changed')
    // From here on the registry is authoritative, so it must have what `cluster.json` has gained since it was written.
    registry.write()
    // After a crash from this point on, the next start completes the move.
    cluster.change({ journal: ownEtcd })
    try {
      await renewJournal()
    } catch (thrown) {
      // Fall back to the file journal. If the journal did move after all, reopening it as a file journal fails, and it
      // continues in etcd.
      cluster.change({ journal: undefined })
      await renewJournal().catch(async () => {
        cluster.change({ journal: ownEtcd })
        await renewJournal()
      })
      if (cluster.file.journal === undefined) throw thrown
    }
    moving.run()
  }

  const discardEtcd = async (keep: boolean): Promise<void> => {
    await etcd.kill()
    etcd = createEtcd()
    reportedQuorum = undefined
    registry.closeEtcd()
    announcedAddress = ''
    if (cluster.file.journal !== undefined) cluster.change({ journal: undefined })
    const [path, { removed }] = [join(dir, 'etcd'), pathsOf(dir)]
    if (!keep || !existsSync(path)) return rmSync(path, { recursive: true, force: true })
    mkdirSync(removed, { recursive: true, mode: 0o700 })
    renameSync(path, join(removed, `etcd-${new Date().toISOString().replaceAll(/[-:.]/g, '')}`))
  }

  const peerList = openPeerList(options.peers, machinePorts(cluster.file.basePort).port)
  const isLive = (machine: number): boolean => machine === cluster.file.machine || others.get(machine)?.isLive === true
  const obstacle = (isDeclared: boolean): string | undefined => {
    // A join may move the journal to etcd, which would interrupt its start.
    if (cluster.file.journal === undefined && !options.isUp()) return 'the cluster is starting or stopping'
    // Slow polls also look like a missing quorum, and only a machine with a peer list tries again.
    return isDeclared ? reportedQuorum : undefined
  }
  const admit = createJoinHandler({
    cluster,
    registry,
    moveJournalToEtcd,
    isLive,
    obstacle,
    declaration: peerList.read,
  })

  let announcedAddress = ''
  let isStarted = false
  /** Applies the current registry to the journal, the link, etcd and the list of followed machines. */
  const apply = (): void => {
    const address = usesEtcd() ? etcdAddress() : ''
    if (announcedAddress !== '' && address !== '' && address !== announcedAddress) options.moveJournal(address)
    announcedAddress = address
    if (isStarted && usesEtcd() && cluster.file.journal === ownEtcd) etcd.run()

    link.reload()
    etcd.revokeRemoved().catch((thrown: unknown) => {
      options.onProgress(`could not write the certificate revocation list: ${AllwriteError.from(thrown).message}`)
    })
    const { machines } = registry.now()
    for (const [machine, other] of others) {
      if (machines.some((entry) => JSON.stringify(entry) === JSON.stringify(other.entry))) continue
      other[Symbol.dispose]()
      others.delete(machine)
    }
    for (const entry of machines) {
      if (entry.machine === cluster.file.machine || others.has(entry.machine)) continue
      const socketPath = sockets.supervisorOf(entry.machine)
      const { onChange } = options
      const isFar = entry.zone === undefined || entry.zone !== self().zone || regionOf(entry) !== regions.own
      others.set(
        entry.machine,
        followMachine({
          entry,
          socketPath,
          urlOf: urlsOf(cluster).node,
          isFar,
          onChange,
          history: () => controller.history,
        }),
      )
    }
    options.onMembers()
  }

  const status = (): readonly MachineStatus[] | undefined => {
    if (others.size === 0) return undefined
    const hasRegions = regionNames(registry.now()).length > 1
    return registry.now().machines.map((entry): MachineStatus => {
      const { machine, host, port, zone, leaving } = entry
      const release = machine === cluster.file.machine ? options.release : others.get(machine)?.software?.release
      return {
        id: machineName(machine),
        address: `${host}:${port}`,
        ...(zone !== undefined && { zone }),
        ...(hasRegions && { region: regionOf(entry) }),
        state: leaving === true ? 'leaving' : isLive(machine) ? 'up' : 'away',
        ...(release !== undefined && { release }),
        ...etcd.stateOf(machine),
      }
    })
  }

  let quorumSeenAt = performance.now()
  let reportedQuorum: string | undefined
  const reportQuorum = (): void => {
    const missing = missingQuorum(status() ?? [])
    if (missing === undefined) quorumSeenAt = performance.now()
    else if (performance.now() - quorumSeenAt < quorumGraceMs) return
    if (missing !== reportedQuorum) options.onProgress(missing ?? 'quorum reached')
    reportedQuorum = missing
  }

  let wasEtcdReady = cluster.file.journal === undefined
  const onEtcdPoll = (): void => {
    reportQuorum()
    const machines = status()
    // A poll without a quorum says nothing about the votes. One slow poll must not take all machines out of service.
    if (machines === undefined || missingQuorum(machines) === undefined)
      wasEtcdReady = machines === undefined || isEtcdReady(machines, machineName(self().machine))
  }

  /** Records the removal if another machine has revoked this one. A machine that sends its reports has not. */
  const checkRevocation = async (machine: number): Promise<void> => {
    const silent = registry
      .now()
      .machines.filter((entry) => entry.machine !== machine && !others.get(entry.machine)?.isLive)
    if (silent.length === 0) return
    const secret = options.peers && peerList.read().secret
    const epochs = await askForRevocation({ dir, machine, registry: registry.now(), secret }, silent)
    if (epochs === undefined || closing.signal.aborted) return
    registry.write(withoutMachine({ ...registry.now(), ...(epochs.length > 0 && { epochs }) }, machine))
  }

  let otherCluster: AllwriteError | undefined
  const checkPeers = async (machine: number): Promise<void> => {
    const [found] = await Promise.all([
      options.peers && findOtherCluster(peerList.read(), registry.now()),
      checkRevocation(machine),
    ])
    if (found !== undefined && otherCluster === undefined && isStarted) options.onProgress(found.message)
    otherCluster = found
  }

  const watchPeers = async (machine: number): Promise<void> => {
    while (!registry.isRemoved) {
      await delay(revocationCheckEveryMs, undefined, { signal: closing.signal })
      await checkPeers(machine).catch(() => undefined)
    }
    options.onRemoved()
  }

  const remove = async (machine: number, onProgress: ProgressCallback): Promise<void> => {
    // Only a holder can reach etcd.
    const holder = controller.role === 'holder' ? undefined : liveHolder()
    if (holder !== undefined && holder.entry.machine !== machine)
      return holder.sendRequest({ command: 'remove', node: machineName(machine) }, onProgress)
    await removeMachine({
      machine,
      others: [...others.values()],
      registry: registry.now,
      change: registry.change,
      etcdAddress,
      isOwnEtcd: cluster.file.journal === ownEtcd,
      journalSocket: sockets.journal,
      onProgress,
    })
  }

  const removeDeparted = (own: number): Promise<void> => {
    const { onProgress } = options
    const machines = () =>
      registry.now().machines.map((entry) => ({
        entry,
        isLive: isLive(entry.machine),
        peers: entry.machine === own ? peerList.keys : others.get(entry.machine)?.peers,
      }))
    const departures = { self: own, machines, onProgress, remove: (machine: number) => remove(machine, onProgress) }
    return watchDepartures(departures, closing.signal)
  }

  /** Stores this machine's address, and reissues its certificate, which lists that address and those of all interfaces. */
  const useAddress = async (machine: number, requested: string | undefined): Promise<void> => {
    const before = self()
    const elsewhere = registry.now().machines.filter((entry) => entry.machine !== machine)
    const address = await currentAddress(before, requested, elsewhere)
    if (address.host !== before.host)
      options.onProgress(`the address of this machine has changed from ${before.host} to ${address.host}`)
    registry.setAddress(address)
    registry.write()
    await issueMachineCertificate(dir, machine, address.host, readAuthority(dir))
  }

  const start = async (requested: string | undefined): Promise<void> => {
    if (cluster.file.machine === undefined) return
    await checkPeers(cluster.file.machine)
    closing.signal.throwIfAborted()
    if (registry.isRemoved) throw removedError(cluster)
    if (otherCluster !== undefined) throw otherCluster
    await useAddress(cluster.file.machine, requested)
    guests ??= await serveLines(sockets.join, (request, { send }) => admit(request, (progress) => send({ progress })))
    apply()
    await link.start()
    await version.requireCompatible()
    await controller.start()
    if (registry.isRemoved) throw removedError(cluster)
    isStarted = true
    if (usesEtcd() && cluster.file.journal === ownEtcd) etcd.run()
    void registry.watch(closing.signal).catch(() => undefined)
    void watchPeers(cluster.file.machine).catch(() => undefined)
    if (options.peers !== undefined) void removeDeparted(cluster.file.machine).catch(() => undefined)
  }

  /** Opens the cluster to other machines: creates the CA and the registry, and starts the link. */
  const open = async (requested: string | undefined): Promise<void> => {
    const address = firstAddress(requested)
    const { host } = address
    const ports = machinePorts(cluster.file.basePort)
    await requireFreePorts(listenAt(host), [ports.port, ports.etcd.clients, ports.etcd.peers])
    await issueMachineCertificate(dir, 1, host, await makeAuthority('allwrite'))
    const { members, nextNode, region } = cluster.file
    registry.write({
      version: 1,
      machines: [{ machine: 1, id: randomUUID(), ...address, ...ports, ...(region !== undefined && { region }) }],
      members: members.map((node) => ({ node, machine: 1 })),
      nextMachine: 2,
      clusterVersion: { current: version.current },
      ...readUnsharedDocuments(dir),
      nextNode,
    })
    cluster.change({ machine: 1 })
    await start(requested)
  }

  const forget = (): void => {
    registry[Symbol.dispose]()
    for (const other of others.values()) other[Symbol.dispose]()
  }

  return {
    link,
    regions,
    version,
    shared,
    rds,
    registry,
    restartEtcd: () => etcd.restart(),
    async swapRegistry(base, next) {
      const mustWait = next.handover !== undefined && controller.isMovingJournal
      return mustWait ? { isSwapped: false, registry: registry.now() } : registry.swap(base, next)
    },
    async release() {
      void controller.stop()
      closing.abort()
      link.release()
      etcd.release()
      forget()
      await guests?.[Symbol.asyncDispose]()
    },
    get others() {
      return [...others.values()]
    },
    get status() {
      return status()
    },
    get etcdLeader() {
      return etcd.leader()
    },
    get removal() {
      return registry.isRemoved ? removedError(cluster) : undefined
    },
    get nodes() {
      return remoteNodes()
    },
    locationOf(node) {
      const machine = machineOf(node)
      return machine === undefined ? {} : { machine: machineName(machine) }
    },
    ownerOf: (node) => others.get(machineOf(node) ?? 0),
    get paused() {
      return registry.isShared ? (registry.now().paused ?? false) : undefined
    },
    async setPaused(paused) {
      if (registry.isShared) await registry.change((before) => ({ ...before, paused }))
    },
    get whyNotReady() {
      const isReady = cluster.file.journal !== ownEtcd || !usesEtcd() || others.size === 0 || wasEtcdReady
      return isReady ? otherCluster?.message : 'this machine has no running voting member in etcd'
    },
    get peers() {
      return peerList.keys
    },
    start: () => start(options.address),
    async openToPeers() {
      if (options.peers !== undefined && cluster.file.machine === undefined) await open(options.address)
    },
    journal() {
      const { machine, journal } = cluster.file
      if (machine === undefined) return journal === undefined ? {} : { etcd: journal, move: true }
      const settings = controller.journalSettings()
      const isWitness = cluster.file.members.length === 0
      const common = { ...(isWitness && { isWitness }), ...(settings && { regions: settings }) }
      if (journal === undefined || controller.role !== 'holder') return common
      const donors = holdersOf(registry.now()).flatMap((entry) =>
        entry.machine === machine ? [] : [sockets.journalOf(entry.machine)],
      )
      // A machine that moves its journal to etcd keeps its existing entries. The log in etcd starts after them.
      const move = journal === ownEtcd && (settings === undefined || registry.now().etcd === undefined)
      return { etcd: etcdAddress(), machine, donors, move, ...common }
    },
    async makeToken(address) {
      const { machine, journal } = cluster.file
      requireNoRotation(dir, machine === undefined ? undefined : registry.now())
      const isAlone = others.size === 0 && journal !== ownEtcd && options.peers === undefined
      if (machine === undefined) await open(address ?? options.address)
      // Until another machine has joined, nothing depends on the address, so a mistake can be corrected.
      else if (address !== undefined && address !== self().host && isAlone) {
        await useAddress(machine, address)
        await link.stop(stopTimeoutsMs.link)
        await link.start()
      }
      // A token that misses a recent removal would be revoked already. Without a quorum, the local copy is the best available.
      const current = await registry.refresh(AbortSignal.timeout(refreshMsMax)).catch(registry.now)
      const authority = fingerprintOf(readAuthority(dir).cert)
      const token = makeToken(secrets.agentSecret, authority, Date.now(), removedMachines(current).length)
      return `allwrite join ${address ?? self().host}:${self().port} --token ${token}`
    },
    remove,
    async allocateNodeNumber() {
      const { machine } = cluster.file
      if (machine === undefined || !registry.isShared) return undefined
      let taken = 0
      await registry.change((before) => {
        taken = before.nextNode
        return { ...before, members: [...before.members, { node: taken, machine }], nextNode: taken + 1 }
      })
      return taken
    },
    async unregisterNode(node) {
      if (!registry.isShared) return
      await registry.change((before) => ({
        ...before,
        members: before.members.filter((member) => member.node !== node),
      }))
    },
    async [Symbol.asyncDispose]() {
      closing.abort()
      const stopping = controller.stop()
      await link.stop(stopTimeoutsMs.link)
      await etcd.stop()
      forget()
      await stopping
      await guests?.[Symbol.asyncDispose]()
      rmSync(sockets.join, { force: true })
    },
  }
}
