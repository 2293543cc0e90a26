/**
 * The faults of a schedule, and the commands of operators who follow the manual. Several of them act at once.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { voterCountFor } from '../../../etcd/membership-plan.ts'
import { canSpareNode } from '../../disruption/view.ts'
import { isRemoved } from '../../members/revocation.ts'
import { generationOf, withRecovery } from '../../model/lineage.ts'
import { nextGeneration, recoveredRegistry, requireLost } from '../../recovery/plan.ts'
import { newsMsMax, type Member } from './member.ts'
import { attempt } from './scheduler.ts'
import { newIdentity, Supervisor } from './supervisor.ts'
import { backupPlace, type Host, type World } from './world.ts'

export class Operator {
  /** The commits that were on a disk when it was wiped. A recovery may lose them without listing them. */
  readonly wiped = new Set<number>()
  /** True after a fault that the cluster need not repair by itself. */
  mayNeedRepair = false
  hasRecovered = false
  readonly #world: World<Member>

  constructor(world: World<Member>) {
    this.#world = world
  }

  #pause(msMax: number): Promise<void> {
    const { scheduler } = this.#world
    return scheduler.sleep(scheduler.random.next() * msMax)
  }

  async crash(host: Host<Member>): Promise<void> {
    this.#world.fault(`${host.name} crashes`)
    host.supervisor?.stop()
    await this.#pause(20_000)
    Supervisor.start(this.#world, host)
  }

  async partition(host: Host<Member>): Promise<void> {
    this.#world.fault(`${host.name} is cut off`)
    host.side = 1
    await this.#pause(30_000)
    this.#world.fault(`${host.name} is connected`)
    host.side = 0
  }

  #wipe(host: Host<Member>): void {
    host.supervisor?.stop()
    for (const id of [...(host.data?.etcd.log ?? []), ...host.aside]) this.wiped.add(id)
    host.data = host.joinId = undefined
    host.aside = []
  }

  async loseDisks(hosts: readonly Host<Member>[]): Promise<void> {
    this.#world.fault(`the disks of ${hosts.map(({ name }) => name).join()} are lost`)
    this.mayNeedRepair = true
    for (const host of hosts) this.#wipe(host)
    await this.#pause(10_000)
    for (const host of hosts) Supervisor.start(this.#world, host)
  }

  /** Replaces each disk once the status of the previous machine shows all votes. */
  async replaceDisksInTurn(isOver: () => boolean): Promise<void> {
    const world = this.#world
    const hasAllVotes = (member: Member | undefined): member is Member => {
      const voters = member?.status.filter(
        ({ vote, etcd, state, data }) => vote && etcd === 'up' && state === 'up' && data !== 'none',
      )
      return voters?.length === voterCountFor(world.hosts.length) && voters.length === member?.status.length
    }
    for (const [at, host] of world.hosts.entries()) {
      const previous = world.hosts.at(at - 1)
      let member
      while (!hasAllVotes((member = previous?.supervisor?.member))) {
        if (isOver()) return
        await this.#pause(2_000)
      }
      const isCalm = world.scheduler.nowMs - world.faultMs > newsMsMax
      this.mayNeedRepair ||= !isCalm
      world.planned(`the disk of ${host.name} is replaced`, member.data.etcd, world.scheduler.nowMs - newsMsMax, () =>
        this.#wipe(host),
      )
      Supervisor.start(world, host)
    }
  }

  /** `allwrite remove`, `drain` or `restart` for the machine's own node (operations/operations.ts). */
  async takeNode(host: Host<Member>, command: 'remove' | 'drain' | 'restart'): Promise<void> {
    const [world, { supervisor }] = [this.#world, host]
    const member = supervisor?.member
    if (!supervisor || member?.node !== 'serving') return
    const { data, nodeId: node } = member
    const sinceMs = world.scheduler.nowMs
    await attempt(async () => {
      using held = await member.lease.hold(command)
      const view = await held.observe()
      if (
        !canSpareNode(
          view,
          `n${node}`,
          view.own.nodes.map(({ id }) => id),
        )
      )
        return
      await supervisor.life.delay()
      world.planned(`${host.name} ${command}s its node`, data.etcd, sinceMs, () => {
        member.node = 'held'
        if (command === 'remove') data.hasNode = data.isComplete = false
      })
      if (command === 'restart') await member.startNode()
      if (command === 'remove')
        await member.change((before) => ({ ...before, members: before.members.filter((one) => one.node !== node) }))
    })
  }

  /** `allwrite stop`, with or without `--wait`, and a later start. */
  async stopAndStart(host: Host<Member>): Promise<void> {
    const [world, { supervisor }] = [this.#world, host]
    const member = supervisor?.member
    if (!supervisor || !member?.isUp) return
    const sinceMs = world.scheduler.nowMs - newsMsMax
    const isPlain = world.scheduler.random.chance(0.5)
    const begin = (): Promise<void> =>
      isPlain ? member.stop.begin() : member.stop.wait(() => undefined, world.scheduler.sleep(20_000))
    if (!(await attempt(() => begin().then(() => true)))) return
    const granted = { host: host.name, isPlain, machines: member.data.etcd.registry.machines.length }
    await supervisor.life.delay()
    world.planned(`${host.name} stops`, member.data.etcd, sinceMs, () => supervisor.stop(), granted)
    await this.#pause(20_000)
    Supervisor.start(world, host)
  }

  /** The other machines fail, and return after the recovery. */
  async recoverAfterOutage(host: Host<Member>): Promise<void> {
    const world = this.#world
    if (this.hasRecovered || !host.data?.isComplete || !host.data.isOpen) return
    this.mayNeedRepair = true
    await this.#recover(host)
    await this.#pause(40_000)
    for (const one of world.hosts) Supervisor.start(world, one)
  }

  /** Stops all machines, runs `allwrite recover` on one, and starts that. */
  async #recover(host: Host<Member>): Promise<void> {
    const world = this.#world
    const { data = assert.fail() } = host
    world.fault(`all machines stop, and ${host.name} is recovered`)
    this.hasRecovered = true
    for (const one of world.hosts) one.supervisor?.stop()
    const { registry, lineage, later, log } = data
    const command = (host.supervisor = new Supervisor(world, host))
    await attempt(async () => {
      const self = registry.machines.find(({ machine }) => machine === data.machine)
      requireLost(registry, lineage, await command.probe(world.hosts.filter((one) => one !== host)))
      if (self === undefined) return
      const recovery = {
        generation: nextGeneration(lineage, later),
        ms: 0,
        formerMachines: registry.machines.map(({ id }) => id),
      }
      const next = withRecovery(
        lineage,
        { identity: newIdentity(world), position: log.length, isExact: true },
        recovery,
      )
      const nodes = registry.members.flatMap(({ node, machine }) => (machine === data.machine ? node : []))
      world.found(host, recoveredRegistry(registry, self, String(world.newId()), nodes), next, log, data.isOpen)
    })
    command.stop()
    Supervisor.start(world, host)
  }

  async rotate({ supervisor }: Host<Member>): Promise<void> {
    const member = supervisor?.member
    if (member?.isUp) await attempt(() => member.rotate())
  }

  /** Follows the hints of a rotation that has stalled: removes a machine that is lost, or sends new keys. */
  finishRotation(): void {
    const { hosts, scheduler } = this.#world
    const member = scheduler.random.pick(hosts).supervisor?.member
    const { etcd, registry } = member?.data ?? {}
    if (!member?.isUp || registry?.rotation === undefined) return
    const lost = registry.machines.find(
      ({ machine }) => !hosts.some(({ data }) => data?.etcd === etcd && data?.machine === machine),
    )
    const lacksKeys = hosts.some(({ data }) => data?.etcd === etcd && data?.receivedKey !== registry.rotation?.id)
    if (lost !== undefined) scheduler.spawn(attempt(() => member.removeMachine(lost.machine)))
    else if (lacksKeys) scheduler.spawn(attempt(() => member.rotate()))
  }

  /** Ends the drains, and gives each machine a node again. */
  restoreNodes(): void {
    for (const { supervisor } of this.#world.hosts) {
      const member = supervisor?.member
      if (!member?.isUp || member.lease.announced.length > 0 || (member.node !== 'held' && member.data.hasNode))
        continue
      const { data } = member
      const add = async (): Promise<void> => {
        const { machine } = data
        if (!data.hasNode) {
          await member.change(({ members, nextNode, ...rest }) => ({
            ...rest,
            members: [...members.filter((one) => one.machine !== machine), { node: nextNode, machine }],
            nextNode: nextNode + 1,
          }))
        }
        data.hasNode = true
        member.node = 'down'
        await member.startNode()
      }
      this.#world.scheduler.spawn(attempt(add))
    }
  }

  /** Follows the manual's page on disasters. */
  async repair(): Promise<void> {
    const world = this.#world
    const [survivor] = world.hosts
      .filter(({ data }) => data?.isComplete && !isRemoved(data.registry, data.machine))
      .toSorted((one, other) => generationOf(other.data!.lineage) - generationOf(one.data!.lineage))
    if (survivor === undefined) {
      this.hasRecovered = true
      world.restoreFrom = world.backup && backupPlace
      return this.loseDisks(world.hosts)
    }
    await this.#recover(survivor)
    await world.scheduler.sleep(30_000)
    for (const host of world.hosts) Supervisor.start(world, host)
  }
}
