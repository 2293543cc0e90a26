/**
 * A simulated machine of a cluster. It makes the product's decisions in the order of machines/machines.ts and its parts.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { writeNodeOf, type WriteNodeMove, type WriteNodes } from '../../../core/write-nodes.ts'
import { silentMsMax } from '../../../liveness/silence.ts'
import { emptyView, type NodeView } from '../../../proxy/view.ts'
import { createWriteNodeChoice } from '../../../proxy/write-nodes.ts'
import { runController } from '../../controller.ts'
import { DisruptionLease } from '../../disruption/lease.ts'
import { StopCoordinator } from '../../disruption/stop.ts'
import type { MachineView } from '../../disruption/view.ts'
import { changeMembership, managesMembership } from '../../machines/membership.ts'
import { markLeaving, removalSteps } from '../../machines/removal-steps.ts'
import { admitMachine, joinObstacle, machinesReplacedBy, requireNoRotation } from '../../members/admit.ts'
import type { PeerState } from '../../members/probe.ts'
import { isRemoved } from '../../members/revocation.ts'
import { relationOfPeer, survey, type Survey } from '../../members/survey.ts'
import { requireOtherCopy } from '../../model/copies.ts'
import { relationOf } from '../../model/lineage.ts'
import { missingQuorum } from '../../model/quorum.ts'
import { machineNumbers, removedMachines, withoutMachine, withRotation, type Registry } from '../../model/registry.ts'
import type { MachineStatus, NodeStatus } from '../../model/status.ts'
import { begin, canBegin } from '../../model/rotation-phases.ts'
import { recordOf, requiredVersion } from '../../model/version-record.ts'
import { departureController } from '../../peers/departures.ts'
import { stepForDestination } from '../../peers/generation.ts'
import { assertCompatible, rotationController, versionController } from './rollouts.ts'
import { attempt, type Life } from './scheduler.ts'
import { unavailable, type Data, type Host, type Process, type World } from './world.ts'

interface Report {
  readonly atMs: number
  readonly isServing: boolean
  readonly isComplete: boolean
}

export const database = 'shop'
/** A report and a poll of etcd are older than this only in a fault, in ms. */
export const newsMsMax = 10_000

export class Member {
  /** `held` is a node that an operator has drained or is restarting. */
  node: 'down' | 'serving' | 'held' = 'down'
  isUp = false
  readonly data: Data
  readonly lease: DisruptionLease
  readonly stop: StopCoordinator
  /** The choice of this machine's proxy. */
  readonly writeNodes: ReturnType<typeof createWriteNodeChoice>
  readonly #supervisor: Process<Member>
  readonly #world: World<Member>
  readonly #host: Host<Member>
  readonly #life: Life
  readonly #reports = new Map<number, Report>()
  /** The result of the last poll of etcd. `voters` is absent without a quorum. */
  #polled: { readonly voters?: readonly string[]; readonly responding: readonly number[] } | undefined

  constructor(world: World<Member>, host: Host<Member>, supervisor: Process<Member>, data: Data) {
    const { life } = supervisor
    this.#world = world
    this.#host = host
    this.#supervisor = supervisor
    this.#life = life
    this.data = data
    const options = {
      status: () => this.view,
      askOthers: () => this.#askOthers(),
      newId: () => String(world.scheduler.random.next()),
      pause: async (meanMs: number) => void (await life.sleep(2 * meanMs * world.scheduler.random.next())),
    }
    this.lease = new DisruptionLease(options)
    this.stop = new StopCoordinator({ ...options, lease: this.lease, pollVotes: async () => this.#pollEtcd() })
    this.writeNodes = createWriteNodeChoice({
      take: ({ id }, move) => this.#takeWrites(id, move),
      takePinned: () => assert.fail('no client uses the pinned endpoint'),
      now: () => world.scheduler.nowMs,
      log: () => undefined,
    })
  }

  /** Resolves when the machine is up. */
  async run(): Promise<void> {
    const [world, life, { data }] = [this.#world, this.#life, this]
    if ((await this.#checkStanding(true)).serving.length === 0) await this.#compareWithDestination()
    this.#supervisor.member = this
    this.#every(500, () => this.#report())
    this.#every(2_000, () => this.#manageEtcd())
    this.#every(2_000, () => this.#checkStanding(false))
    this.#every(60_000, async () => this.isUp && this.#compareWithDestination())
    world.scheduler.spawn(runController(this.#departures(), life.sleep))
    world.scheduler.spawn(
      runController(
        versionController(this, () => world.isUpgraded),
        life.sleep,
      ),
    )
    world.scheduler.spawn(runController(rotationController(this), life.sleep))
    while (!this.#reachesEtcd) await life.sleep(500)
    for (let found; (found = await this.#checkStanding(true)).serving.length === 0; await life.sleep(2_000))
      if (found.foreign.length === 0) {
        await this.#compareWithDestination()
        break
      }
    if (data.hasNode) await this.startNode()
    this.isUp = data.isOpen = true
    this.#every(1_000, () => this.#commit())
  }

  #every(ms: number, work: () => Promise<unknown>): void {
    const repeat = async (): Promise<void> => {
      while (await this.#life.sleep(ms)) await attempt(work)
    }
    this.#world.scheduler.spawn(repeat())
  }

  get #reachesEtcd(): boolean {
    return this.#world.reachesEtcd(this.#host, this.data)
  }

  get nodeId(): number {
    return this.data.registry.members.find(({ machine }) => machine === this.data.machine)?.node ?? 0
  }

  readonly isLive = (machine: number): boolean =>
    machine === this.data.machine ||
    this.#world.scheduler.nowMs - (this.#reports.get(machine)?.atMs ?? -Infinity) < 2 * silentMsMax

  #reportOf(machine: number): Omit<Report, 'atMs'> | undefined {
    if (machine === this.data.machine) return { isServing: this.node === 'serving', isComplete: this.data.isComplete }
    return this.isLive(machine) ? this.#reports.get(machine) : undefined
  }

  get status(): MachineStatus[] {
    const { machines, members } = this.data.registry
    const polled = this.#polled
    return (machines.length > 1 ? machines : []).map(({ machine, host, leaving }) => {
      const report = this.#reportOf(machine)
      const isWitness = !members.some((member) => member.machine === machine)
      const data = isWitness ? 'none' : report && (report.isComplete ? 'complete' : 'incomplete')
      return {
        id: `m${machine}`,
        address: host,
        state: leaving ? 'leaving' : report ? 'up' : 'away',
        ...(data && { data }),
        ...(polled?.voters && { vote: polled.voters.includes(`m${machine}`) }),
        ...(polled && { etcd: polled.responding.includes(machine) ? 'up' : 'down' }),
      }
    })
  }

  get view(): MachineView {
    const nodeOf = ({ node, machine }: Registry['members'][number]) =>
      ({
        id: `n${node}`,
        machine: `m${machine}`,
        state: this.#reportOf(machine)?.isServing ? 'serving' : 'down',
      }) as NodeStatus
    return {
      machine: `m${this.data.machine}`,
      state: this.isUp ? 'up' : 'starting',
      ...(this.lease.announced.length > 0 && { disruptions: this.lease.announced }),
      ...(this.stop.isAnnounced && { isAboutToStop: true }),
      machines: this.status,
      nodes: this.data.registry.members.map(nodeOf),
    }
  }

  get peerState(): PeerState | undefined {
    const { isOpen, etcd, lineage, registry } = this.data
    if (!isOpen) return undefined
    const [machines, removed] = [registry.machines.map(({ id }) => id), removedMachines(registry)]
    return {
      kind: 'member',
      authority: etcd.id,
      lineage,
      isServing: this.isUp && this.#reachesEtcd,
      machines,
      removed,
      epochs: '[]',
    }
  }

  #hostOf(machine: number): Host<Member> | undefined {
    return this.#world.hosts.find(({ data }) => data?.etcd === this.data.etcd && data.machine === machine)
  }

  /** Asks another machine of the cluster. */
  async #ask<Result>(machine: number, answer: (theirs: Member) => Result | Promise<Result>): Promise<Result> {
    const host = this.#hostOf(machine)
    if (host === undefined) throw unavailable(`no response from m${machine}`)
    return this.#supervisor.ask(host, ({ member }) => {
      if (member?.data.etcd !== this.data.etcd || isRemoved(member.data.registry, this.data.machine))
        throw unavailable('rejected')
      return answer(member)
    })
  }

  async #askOthers(): Promise<MachineView[]> {
    const others = this.data.registry.machines.filter(
      ({ machine }) => machine !== this.data.machine && this.isLive(machine),
    )
    const views = await Promise.all(others.map(({ machine }) => attempt(() => this.#ask(machine, ({ view }) => view))))
    return views.filter((view) => view !== undefined)
  }

  /** The response can be lost after the change. @param life that of the process that waits for it */
  async change(edit: (registry: Registry) => Registry, life = this.#life): Promise<Registry> {
    const { etcd } = this.data
    await life.delay()
    if (this.#life.isOver || !this.#reachesEtcd) throw unavailable('no quorum')
    const next = (etcd.registry = edit(etcd.registry))
    await life.delay()
    if (this.#life.isOver || !this.#reachesEtcd) throw unavailable('no quorum')
    this.data.registry = etcd.registry
    return next
  }

  async #report(): Promise<void> {
    const [world, { data }] = [this.#world, this]
    const report = this.#reportOf(data.machine) ?? assert.fail()
    const receivers = world.running(data.etcd, this.#host).flatMap(({ supervisor }) => supervisor?.member ?? [])
    if (this.#reachesEtcd)
      [data.registry, data.log] = [data.etcd.registry, data.isComplete ? data.etcd.log.slice() : data.log]
    for (const member of receivers) assertCompatible(data, member.data)
    const nodes = data.registry.members.map(({ node, machine }) => {
      const serving = this.#reportOf(machine)?.isServing === true
      return { id: node, serving, alive: serving, draining: false, lag: 0 } as NodeView
    })
    this.writeNodes.update({ ...emptyView, nodes, ...(this.#reachesEtcd && { writeNodes: data.etcd.writeNodes }) })
    await this.#life.delay()
    for (const member of receivers) member.#reports.set(data.machine, { ...report, atMs: world.scheduler.nowMs })
  }

  /** See machines/peer-watch.ts. Never resolves if the machine must not run. */
  async #checkStanding(isStarting: boolean): Promise<Survey> {
    const [world, { data }] = [this.#world, this]
    const { lineage, registry, machine } = data
    const isKnown = (host: Host<Member>): boolean =>
      registry.machines.some((one) => one.host === host.name && this.isLive(one.machine))
    const asked = world.hosts.filter((host) => data.isOpen && host !== this.#host && (isStarting || !isKnown(host)))
    const results = await this.#supervisor.probe(asked)
    const own = { lineage, registry, listed: world.hosts.map(({ address }) => address) }
    const found = survey(own, results)
    if (found.later) await this.#giveWayTo(found.later)
    if (
      results
        .values()
        .some((one) => one.kind === 'member' && relationOfPeer(one, own) === 'same' && one.removed.includes(machine))
    ) {
      data.registry = withoutMachine(data.registry, machine)
      await this.#supervisor.exit('it was removed')
    }
    if (isStarting && found.foreign.length > 0 && !found.hasMajority)
      await this.#supervisor.exit('its peers hold a different cluster')
    return found
  }

  #giveWayTo(later: Data['lineage']): Promise<never> {
    this.data.later = later
    return this.#supervisor.exit('it is superseded')
  }

  async #compareWithDestination(): Promise<void> {
    const [world, { lineage, log }] = [this.#world, this.data]
    await this.#life.delay()
    const theirs = world.backup?.lineage
    const step = theirs && stepForDestination(lineage, theirs, this.isUp)
    if (!theirs || step === undefined) return
    if (step === 'giveWay' || (step === 'announceIfIdle' && (await this.#supervisor.isBackupWritten())))
      await this.#giveWayTo(theirs)
    world.backup = { lineage, log, atMs: world.scheduler.nowMs }
  }

  #pollEtcd(): void {
    const { etcd } = this.data
    const voters = etcd.members.flatMap(({ name, isLearner }) => (isLearner ? [] : name))
    const responding = this.#world
      .running(etcd, this.#host)
      .flatMap(({ data }) => (data && etcd.members.some(({ id }) => id === data.memberId) ? data.machine : []))
    this.#polled = this.#reachesEtcd ? { voters, responding } : { responding: [] }
  }

  /** See machines/managed-etcd.ts. */
  async #manageEtcd(): Promise<void> {
    const [world, { data }] = [this.#world, this]
    const { etcd, machine: self } = data
    const { members } = etcd
    this.#pollEtcd()
    if (!this.#reachesEtcd) return
    if (!members.some(({ id }) => id === data.memberId))
      this.#joinEtcd(this.#polled?.responding.length === members.length)
    const registry = await this.change((before) => before)
    const lacksData = (machine: number): boolean =>
      this.status.find(({ id }) => id === `m${machine}`)?.data === 'incomplete'
    const view = { self, registry, members, isLive: this.isLive, lacksData }
    if (!managesMembership(view)) return
    await changeMembership(view, this.lease, async ({ kind, member: { id, name } }) => {
      await this.#life.delay()
      if (!this.#reachesEtcd) return
      world.planned(`m${self} ${kind}s the member of ${name}`, etcd, world.scheduler.nowMs - newsMsMax, () => {
        etcd.members = etcd.members.flatMap((one) =>
          one.id !== id ? one : kind === 'remove' ? [] : { ...one, isLearner: false },
        )
      })
    })
  }

  /** See etcd/member.ts. etcd accepts one learner, and only while all members are running. */
  #joinEtcd(areAllRunning: boolean): void {
    const [world, { data }] = [this.#world, this]
    const { etcd, machine } = data
    const learner = world.newMember(this.#host, machine, true)
    const former = etcd.members.find(({ peer }) => peer === learner.peer)
    if (former !== undefined) {
      const remove = (): void => void (etcd.members = etcd.members.filter((one) => one !== former))
      world.planned(`m${machine} removes the member of its former self`, etcd, world.scheduler.nowMs, remove)
    } else if (areAllRunning && !etcd.members.some(({ isLearner }) => isLearner)) {
      etcd.members = [...etcd.members, learner]
      data.memberId = learner.id
    }
  }

  /** See machines/join-handler.ts. */
  async admit(
    asked: Parameters<typeof admitMachine>[1],
    joiner: Life,
  ): Promise<Pick<Data, 'etcd' | 'machine' | 'registry' | 'lineage' | 'keys' | 'storedVersion'>> {
    const { etcd, lineage, registry: known, isOpen } = this.data
    const isTaken = machinesReplacedBy(known, asked).some(({ machine }) => this.isLive(machine))
    if (!isOpen || isTaken || joinObstacle(true, this.status, missingQuorum(this.status)) !== undefined)
      throw unavailable('not now')
    const registry = await this.change((before) => (requireNoRotation(before), admitMachine(before, asked)), joiner)
    const [{ keys }, storedVersion] = [this.data, requiredVersion(recordOf(registry))]
    return {
      etcd,
      lineage,
      registry,
      keys,
      storedVersion,
      machine: registry.machines.find(({ id }) => id === asked.id)?.machine ?? assert.fail(),
    }
  }

  #departures(): ReturnType<typeof departureController> {
    const peers = this.#world.hosts.map(({ address }) => address)
    return departureController({
      self: this.data.machine,
      machines: () =>
        this.data.registry.machines.map((entry) => ({ entry, isLive: this.isLive(entry.machine), peers })),
      remove: (machine) => this.removeMachine(machine),
      onProgress: () => undefined,
      now: () => this.#world.scheduler.nowMs,
    })
  }

  /** See machines/removal.ts. */
  async removeMachine(machine: number): Promise<void> {
    requireOtherCopy(this.status, `m${machine}`)
    if (this.isLive(machine)) throw unavailable('it is running')
    const leaving = await this.change((before) => markLeaving(before, machine))
    this.#world.note(`m${this.data.machine} removes m${machine}`)
    const hasMember = (): boolean => this.data.etcd.members.some(({ name }) => name === `m${machine}`)
    for (const { kind } of removalSteps(leaving, machine, true)) {
      for (let polls = 0; kind === 'awaitMemberRemoval' && hasMember(); await this.#life.sleep(2_000))
        if (++polls > 30) throw unavailable('its member cannot be removed yet')
      await this.change((before) => (kind === 'unregister' ? withoutMachine(before, machine) : before))
    }
  }

  /** See rotation/rotation.ts. */
  async rotate(): Promise<void> {
    const id = `key${this.#world.newId()}`
    const registry = await this.change((before) => {
      const machines = machineNumbers(before)
      if (canBegin(before.rotation) && !machines.every(this.isLive)) throw unavailable('a machine is away')
      return withRotation(before, begin(before.rotation, id, machines))
    })
    if (registry.rotation?.id !== id) return
    this.#world.note(`m${this.data.machine} begins a rotation`)
    await this.#life.sleep(1_000)
    for (const machine of machineNumbers(registry))
      await this.#ask(machine, ({ data }) => data.registry.rotation?.id === id && (data.receivedKey = id))
  }

  /** A node without data first copies a donor, which takes long. */
  async startNode(): Promise<void> {
    const [world, { data }] = [this.#world, this]
    const donorOf = () =>
      world.running(data.etcd, this.#host).find(({ supervisor }) => supervisor?.member?.node === 'serving')
    while (!data.isComplete) {
      const donor = donorOf()?.supervisor
      await this.#life.sleep(donor ? world.scheduler.random.next() * 30_000 : 1_000)
      if (donor?.life.isOver === false && donor.member?.data.isComplete)
        [data.isComplete, data.log] = [true, donor.member.data.log]
    }
    do await this.#life.sleep(1_000)
    while (!this.#reachesEtcd)
    this.node = 'serving'
  }

  /** The node's side of a move of the write node. */
  #takeWrites(node: number, { from, region }: WriteNodeMove): Promise<WriteNodes> {
    const machine = this.data.registry.members.find((one) => one.node === node)?.machine ?? 0
    return this.#ask(machine, (theirs) => {
      const { etcd } = theirs.data
      if (theirs.node !== 'serving' || !theirs.#reachesEtcd) throw unavailable('the node is not serving')
      if ((writeNodeOf(etcd.writeNodes, database, region) ?? 0) === from)
        etcd.writeNodes = { epoch: etcd.writeNodes.epoch + 1, assignments: [{ database, region, node }] }
      return etcd.writeNodes
    })
  }

  /** A client of this machine's proxy commits, and the backups follow. */
  async #commit(): Promise<void> {
    const [world, { data }] = [this.#world, this]
    const isWriteNode = this.writeNodes.of(database, ({ serving }) => serving)?.id === this.nodeId
    if (!isWriteNode || this.node !== 'serving' || !this.#reachesEtcd) return

    const other = world.hosts.find(({ side, supervisor }) => {
      const theirs = supervisor?.member
      const wasUp = theirs?.isUp && supervisor!.startedMs + newsMsMax < this.#supervisor.startedMs
      return wasUp && side === this.#host.side && relationOf(theirs.data.lineage, data.lineage) === 'later'
    })
    assert(!other || world.faultMs > this.#supervisor.startedMs, `${this.#host.name} commits beside a later generation`)
    const id = world.newId()
    data.etcd.log.push(id)
    data.log = data.etcd.log.slice()
    world.acknowledged.push(id)
    const ownsBackups = world.backup === undefined || relationOf(world.backup.lineage, data.lineage) === 'same'
    if (world.hasBackups && ownsBackups)
      world.backup = { lineage: data.lineage, log: data.log, atMs: world.scheduler.nowMs }
  }
}
