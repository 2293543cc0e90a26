/**
 * Runs this machine's part of the region protocol (protocol.ts). It performs the protocol's steps, and keeps the journal
 * process in the role that the protocol gives it. In a cluster without regions it does nothing.
 *
 * @module
 */
import { createHash, randomBytes, randomUUID } from 'node:crypto'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import { identityBytes, lineageBytes } from '../../journal/file/header.ts'
import { fenceAllNodes, forgetEtcd } from '../../journal/regions/history.ts'
import type { RegionJournalStatus, RegionSettings } from '../../journal/regions/service.ts'
import { ownEtcd, pathsOf, type OpenClusterDir } from '../data-dir/cluster-dir.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import { hungMsMax } from '../../liveness/silence.ts'
import type { RegistryCache } from '../registry/registry-cache.ts'
import type { Registry } from '../model/registry.ts'
import type { RemoteMachine } from '../members/remote-machine.ts'
import type { Child } from '../processes/child.ts'
import type { NodeReport } from '../model/node-report.ts'
import { stopTimeoutsMs } from '../processes/stop-timeouts.ts'
import { convertHistory } from './enter-epoch.ts'
import { currentEpoch, epochsOf, historyOf, isFailover, regionOf, type Epoch } from '../model/epochs.ts'
import { readRegionState, writeRegionState } from '../data-dir/region-file.ts'
import { hasEntered, nextStep, roleOf, withNextEpoch } from '../model/region-protocol.ts'
import type { JournalRole, LocalState, Peer, RegionReport, Step } from '../model/region-protocol.ts'

/** The processes of this machine that a change of epoch affects. */
export interface LocalProcesses {
  readonly journal: Child
  readonly nodes: () => readonly NodeReport[]
  /** Kills all nodes, and keeps them down until `resumeNodes`. */
  readonly suspendNodes: () => Promise<void>
  readonly resumeNodes: () => void
  /** Stops a node permanently and moves its directory aside. */
  readonly dropNode: (node: number) => Promise<void>
}

export interface ControllerOptions {
  readonly cluster: OpenClusterDir
  readonly registry: RegistryCache
  readonly processes: LocalProcesses
  readonly others: () => readonly RemoteMachine[]
  readonly journalSocketOf: (machine: number) => string
  /** Moves this machine's file journal into a new etcd. */
  readonly moveJournalToEtcd: () => Promise<void>
  /** Stops this machine's etcd member and removes its data, which is kept in `DIR/removed` if `keep` is set. */
  readonly discardEtcd: (keep: boolean) => Promise<void>
  /** Called when this machine has entered an epoch. */
  readonly onEntered: () => void
  readonly onProgress: ProgressCallback
}

/** The interval at which the protocol is evaluated, in ms. */
export const stepEveryMs = 100
/** The delay before a step that failed is repeated, in ms. */
const retryMs = 2_000
/** How long a primary machine that starts waits for the other regions, which may have taken over, in ms. */
const startWaitMs = 10_000

export class RegionController {
  readonly #options: ControllerOptions
  readonly #closing = new AbortController()
  #stored: LocalState | undefined
  #status: { readonly status: RegionJournalStatus; readonly ms: number } | undefined
  #attempt: { readonly id: string; readonly awaitsLease: boolean } | undefined
  #source: number | undefined
  #leaseMs: number | undefined
  #askedMs = -Infinity
  #askedStamp = ''
  #reported = ''
  #running: Promise<unknown> | undefined
  #isMovingJournal = false
  /** The time at which this supervisor began to receive reports. */
  startedMs = Infinity

  constructor(options: ControllerOptions) {
    this.#options = options
    this.#stored = readRegionState(options.cluster.dir)
  }

  get #machine(): number {
    return this.#options.cluster.file.machine ?? 1
  }

  /** The registry and the local state, or undefined if the cluster has no regions. */
  get state(): Pick<RegionReport, 'registry' | 'local'> | undefined {
    const { cluster, registry: cache } = this.#options
    const registry = cluster.file.machine === undefined || cache.isRemoved ? undefined : cache.now()
    if (registry?.epochs === undefined) return undefined
    return { registry, local: this.#stored ?? { epochs: registry.epochs.slice(0, 1) } }
  }

  get role(): JournalRole {
    const { state } = this
    return state === undefined ? 'holder' : roleOf(this.#machine, state)
  }

  get hasEntered(): boolean {
    const { state } = this
    return state === undefined || hasEntered(state)
  }

  /** Names the history to which this machine's nodes belong. It is empty before the first failover. */
  get history(): string {
    return historyOf(this.#stored?.epochs ?? [])
  }

  /** The failovers that led to that history. */
  get failovers(): readonly Epoch[] {
    return this.#stored?.epochs.filter(isFailover) ?? []
  }

  /** True while the journal moves from this machine's files into etcd. It cannot be sealed then. */
  get isMovingJournal(): boolean {
    const isHalfMoved = this.state?.registry.etcd === undefined && this.#options.cluster.file.journal !== undefined
    return this.#isMovingJournal || isHalfMoved
  }

  /** The time for which a failover still waits for the old primary's lease, in ms. */
  get leaseMs(): number | undefined {
    return this.#leaseMs
  }

  get peers(): readonly Peer[] {
    return this.#options.others().flatMap(({ entry: { machine }, region }) => {
      if (region === undefined) return []
      return [{ machine, report: region.report, isReachable: region.ageMs < hungMsMax && region.report.isJournalUp }]
    })
  }

  /** Returns the journal process's settings, or undefined if the cluster has no regions. */
  journalSettings(): RegionSettings | undefined {
    const { state, role } = this
    if (state === undefined) return undefined
    const { machines, holders = [], rpoMs, isRpoSuspended = false } = state.registry
    const { region: primary, identity, number } = currentEpoch(state.registry)
    const own = regionOf(this.#options.cluster.file)
    const socketsOf = (numbers: readonly number[]) => numbers.map(this.#options.journalSocketOf)
    const secondaries = machines.filter((entry) => regionOf(entry) !== primary)
    const near = secondaries.flatMap((entry) =>
      regionOf(entry) === own && entry.machine < this.#machine ? entry.machine : [],
    )
    const byRole = {
      holder: {
        secondaries: socketsOf(secondaries.map(({ machine }) => machine)),
        ...(rpoMs !== undefined && !isRpoSuspended && { rpoMs }),
      },
      follower: { secondaries: [], upstreams: { near: socketsOf(near), far: socketsOf(holders) } },
      stopped: {
        secondaries: [],
        upstreams: { near: [], far: [], ...(this.#source !== undefined && { stopped: socketsOf([this.#source])[0]! }) },
      },
    }
    const settings = { identity, ...byRole[this.#source === undefined ? role : 'stopped'] }
    // Each promise and each seal needs a status that was taken after it.
    const reasons = [
      number,
      state.local.promise,
      state.registry.handover !== undefined && role === 'stopped',
      state.registry.etcd,
    ]
    return {
      stamp: createHash('sha256')
        .update(JSON.stringify([settings, reasons]))
        .digest('base64url'),
      ...settings,
    }
  }

  /** Receives the journal process's status. */
  onJournalStatus(status: RegionJournalStatus): void {
    this.#status = { status, ms: performance.now() }
  }

  /** The journal's latest status, whichever settings it had. */
  get journalStatus(): RegionJournalStatus | undefined {
    return this.#status?.status
  }

  report(): (RegionReport & { readonly isJournalUp: boolean }) | undefined {
    const { state } = this
    if (state === undefined) return undefined
    const { status, ms = -Infinity } = this.#status ?? {}
    const ageMs = Math.round(performance.now() - ms)
    const isJournalUp = ageMs < 2 * hungMsMax
    const isCurrent = isJournalUp && status !== undefined && status.stamp === this.journalSettings()?.stamp
    return {
      ...state,
      isJournalUp,
      ...(this.#attempt && { attempt: this.#attempt.id }),
      ...(isCurrent && {
        journal: { ...status, contactAgeMs: status.contactAgeMs === null ? null : status.contactAgeMs + ageMs },
      }),
    }
  }

  /** Starts to coordinate a failover. Disposing of the result abandons it, unless the epoch is already recorded. */
  beginFailover(awaitsLease: boolean): Disposable {
    const attempt = { id: randomUUID(), awaitsLease }
    this.#attempt = attempt
    return { [Symbol.dispose]: () => void (this.#attempt === attempt && (this.#attempt = undefined)) }
  }

  /** Resolves when the journal process may start. The link must be running. */
  async start(): Promise<void> {
    const { signal } = this.#closing
    if (this.#running !== undefined) return
    this.startedMs = performance.now()
    const mustAsk = (): boolean => {
      const { processes, others, cluster } = this.#options
      const remote = others().filter(({ entry }) => regionOf(entry) !== regionOf(cluster.file))
      const reportingRegions = new Set(
        remote.flatMap(({ entry, region }) => (region === undefined ? [] : regionOf(entry))),
      )
      const isAnySilent = remote.some(({ entry }) => !reportingRegions.has(regionOf(entry)))
      return isAnySilent && this.role === 'holder' && processes.journal.pid === undefined
    }
    if (mustAsk()) this.#options.onProgress('asking the other regions whether this one is still the primary')
    while (mustAsk() && performance.now() - this.startedMs < startWaitMs)
      await delay(stepEveryMs, undefined, { signal })
    const first = this.#advance()
    this.#running = first.then(
      () => Promise.all([this.#repeat(() => this.#advance()), this.#repeat(() => this.#finishEpoch())]),
      () => undefined,
    )
    await first
  }

  async stop(): Promise<void> {
    this.#closing.abort()
    await this.#running
  }

  get isStopped(): boolean {
    return this.#closing.signal.aborted
  }

  async #repeat(work: () => Promise<void>): Promise<void> {
    const { signal } = this.#closing
    while (!signal.aborted) {
      const pauseMs = await work().then(
        () => stepEveryMs,
        (thrown: unknown) => {
          const { message } = AllwriteError.from(thrown)
          if (message !== this.#reported && !signal.aborted) this.#options.onProgress(`regions: ${message}; retrying`)
          this.#reported = message
          return retryMs
        },
      )
      await delay(pauseMs, undefined, { signal }).catch(() => undefined)
    }
  }

  /** Performs steps until the protocol must wait, and then sends the journal its settings if they have changed. */
  async #advance(): Promise<void> {
    this.#leaseMs = undefined
    for (let step = this.#nextStep(); step !== undefined && !this.isStopped; step = this.#nextStep()) {
      await this.#perform(step)
      if (step.kind === 'await lease') break
    }
    const stamp = this.journalSettings()?.stamp
    const { journal } = this.#options.processes
    if (stamp === undefined || stamp === this.#status?.status.stamp || journal.pid === undefined) return
    // The message is lost if the process is still starting.
    if (stamp === this.#askedStamp && performance.now() - this.#askedMs < retryMs) return
    ;[this.#askedStamp, this.#askedMs] = [stamp, performance.now()]
    journal.writeConfig()
    journal.send({ type: 'reconfigure' })
  }

  #nextStep(): Step | undefined {
    const [own, { peers }] = [this.report(), this]
    if (this.#options.registry.isRemoved) return undefined
    // This machine has not heard yet that the cluster has regions.
    if (own === undefined) return peers[0] && { kind: 'adopt', registry: peers[0].report.registry }
    const awaitsLease = this.#attempt?.awaitsLease ?? true
    return nextStep({ machine: this.#machine, own, peers, source: this.#source, awaitsLease })
  }

  async #perform(step: Step): Promise<void> {
    const { registry, onProgress } = this.#options
    switch (step.kind) {
      case 'adopt':
        return registry.adopt(step.registry)
      case 'enter':
        return this.#enter(registry.now(), this.state!.local)
      case 'promise':
        this.#source = undefined
        this.#store({ epochs: this.state!.local.epochs, ...(step.attempt && { promise: step.attempt }) })
        return onProgress(
          step.attempt ? `m${step.attempt.machine} has started a failover` : 'the failover was abandoned',
        )
      case 'copy':
        this.#source = step.source
        return
      case 'await lease':
        this.#leaseMs = step.ms
        return
      case 'switchover':
        return registry.adopt(withNextEpoch(registry.now(), this.#machine, step.after))
      case 'failover': {
        const lineage = currentEpoch(registry.now()).identity.slice(0, 2 * lineageBytes)
        const identity = lineage + randomBytes(identityBytes - lineageBytes).toString('hex')
        return registry.adopt(withNextEpoch(registry.now(), this.#machine, step.after, { ...step, identity }))
      }
    }
  }

  #store(state: LocalState): void {
    writeRegionState(this.#options.cluster.dir, state)
    this.#stored = state
  }

  async #enter(registry: Registry, local: LocalState): Promise<void> {
    const { cluster, processes, onProgress } = this.#options
    const [epochs, epoch] = [epochsOf(registry), currentEpoch(registry)]
    const journalDir = pathsOf(cluster.dir).journal
    const isFork = local.isEntering === true || historyOf(local.epochs) !== historyOf(epochs)
    const isHolder = epoch.machine === this.#machine
    ;[this.#attempt, this.#source] = [undefined, undefined]
    if (isFork) {
      await processes.suspendNodes()
      await processes.journal.suspend(stopTimeoutsMs.journal)
    }
    await this.#options.discardEtcd(isFork)
    if (isFork) {
      await convertHistory(cluster, local, registry, onProgress)
      // The failover may have lost the registration of a node, and its number may be given out again.
      const isRegistered = (node: number) =>
        registry.members.some((one) => one.node === node && one.machine === this.#machine)
      for (const node of cluster.file.members) if (!isRegistered(node)) await processes.dropNode(node)
    }
    if (isFork || isHolder) forgetEtcd(journalDir)
    if (isFork && isHolder && isFailover(epoch)) {
      // The fences are the first entries of the new history, so the local state must name that history first.
      this.#store({ epochs, isEntering: true })
      await fenceAllNodes(journalDir)
    }
    this.#store({ epochs, ...(!isFork && local.promise && { promise: local.promise }) })
    onProgress(`region "${epoch.region}" is the primary region (epoch ${epoch.number})`)
    this.#options.onEntered()
    processes.journal.resume()
    processes.resumeNodes()
  }

  /** The work of the primary region after the start of an epoch. No commit waits for it. */
  async #finishEpoch(): Promise<void> {
    const { cluster, registry, processes, others } = this.#options
    const [own, machine] = [this.report(), this.#machine]
    if (own?.journal === undefined || own.registry.handover !== undefined || this.role === 'stopped') return
    const { region } = currentEpoch(own.registry)
    if (region !== regionOf(cluster.file)) return
    const { etcd, isRpoSuspended, mustDisableSubscriptions } = own.registry
    const change = (edit: (before: Registry) => Registry) =>
      registry.change((before) =>
        currentEpoch(before).number === currentEpoch(own.registry).number ? edit(before) : before,
      )
    if (this.role === 'follower') {
      if (etcd === undefined) return
      // This machine adds itself, so that no machine is addressed while it may still run the etcd of an earlier epoch.
      if (cluster.file.journal === undefined) cluster.change({ journal: ownEtcd })
      await change((before) => {
        const isStaying = before.machines.some((entry) => entry.machine === machine && entry.leaving !== true)
        return isStaying ? { ...before, holders: [...new Set([...(before.holders ?? []), machine])] } : before
      })
      return
    }
    if (isRpoSuspended === true && own.journal.isReplicated)
      await change(({ isRpoSuspended: _isSuspended, ...rest }) => rest)
    else if (mustDisableSubscriptions === true && processes.nodes().some(({ state }) => state === 'serving'))
      await change(({ mustDisableSubscriptions: _mustDisable, ...rest }) => rest)
    else if (etcd === undefined) {
      const hasSecondMachine = others().some(({ entry, isLive }) => isLive && regionOf(entry) === region)
      if (!hasSecondMachine && cluster.file.journal === undefined) return
      this.#isMovingJournal = true
      try {
        if (cluster.file.journal === undefined) await this.#options.moveJournalToEtcd()
        await change((before) => ({ ...before, etcd: 'own' }))
      } finally {
        this.#isMovingJournal = false
      }
    }
  }
}
