/**
 * One simulated run of `allwrite up --peers`. It makes the product's decisions in the order of peers/rendezvous.ts.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { unforkedHistory } from '../../../backup/history/history.ts'
import type { PeerState, ProbeResult } from '../../members/probe.ts'
import { isRemoved } from '../../members/revocation.ts'
import { generationOf, relationOf, withRecovery, type Lineage } from '../../model/lineage.ts'
import type { Registry } from '../../model/registry.ts'
import { decide, type OwnState } from '../../peers/decision.ts'
import { requireOwnDestination } from '../../peers/generation.ts'
import { Member } from './member.ts'
import { firstVersion } from './rollouts.ts'
import { attempt, Life } from './scheduler.ts'
import { backupPlace, ports, unavailable, type Host, type Process, type World } from './world.ts'

export const newIdentity = (world: World<Member>): string => world.newId().toString(16).padStart(4, '0').padEnd(32, '0')

/** The product waits this long for a destination to change, in ms. */
const idleMs = 10_000

export class Supervisor implements Process<Member> {
  readonly world: World<Member>
  readonly host: Host<Member>
  readonly life: Life
  readonly startedMs: number
  member: Member | undefined
  #instance: string | undefined

  constructor(world: World<Member>, host: Host<Member>) {
    this.world = world
    this.host = host
    this.life = new Life(world.scheduler)
    this.startedMs = world.scheduler.nowMs
  }

  static start(world: World<Member>, host: Host<Member>): void {
    if (host.supervisor !== undefined) return
    const started = (host.supervisor = new Supervisor(world, host))
    world.scheduler.spawn(started.#run())
  }

  stop(): void {
    this.life.isOver = true
    this.host.supervisor = undefined
  }

  async exit(reason: string): Promise<never> {
    const { world, host } = this
    world.fault(`${host.name} exits: ${reason}`)
    this.life.isOver = true
    const next = (host.supervisor = new Supervisor(world, host))
    world.scheduler.spawn(next.life.sleep(3_000).then(() => next.#run()))
    return new Promise(() => undefined)
  }

  async #run(): Promise<void> {
    const { world, host } = this
    await this.life.delay()
    if (host.data && isRemoved(host.data.registry, host.data.machine)) this.#setAside()
    if (!host.data?.isOpen || host.data.later) await this.#rendezvous()
    await new Member(world, host, this, host.data ?? assert.fail(`${host.name} has no data`)).run()
    world.note(`${host.name} is up`)
  }

  #setAside(): void {
    const { host } = this
    host.aside.push(...(host.data?.log ?? []))
    host.data = undefined
  }

  get #ownState(): OwnState {
    const { data, address } = this.host
    const kind = data === undefined ? 'empty' : data.later ? 'superseded' : 'standalone'
    const peers = this.world.hosts.map((one) => one.address)
    return { kind, lineage: data?.later ?? data?.lineage, instance: this.#instance ?? '', self: address, peers }
  }

  get peerState(): PeerState | undefined {
    return this.#instance === undefined ? this.member?.peerState : this.#ownState
  }

  async ask<Result>(
    other: Host<Member>,
    answer: (theirs: Process<Member>) => Result | Promise<Result>,
  ): Promise<Result> {
    await this.life.delay()
    const theirs = other.supervisor
    if (theirs === undefined || other.side !== this.host.side) throw unavailable(`no response from ${other.name}`)
    const result = await answer(theirs)
    await this.life.delay()
    if (other.side !== this.host.side) throw unavailable(`no response from ${other.name}`)
    return result
  }

  async probe(hosts: readonly Host<Member>[]): Promise<Map<string, ProbeResult>> {
    const stateOf = ({ peerState }: Process<Member>) => peerState
    const unknown = { kind: 'unknown', reason: 'no response' } as const
    const probes = hosts.map(
      async (one) => [one.address, (await attempt(() => this.ask(one, stateOf))) ?? unknown] as const,
    )
    return new Map<string, ProbeResult>(await Promise.all(probes))
  }

  async #rendezvous(): Promise<void> {
    const { world, host } = this
    this.#instance = String(world.newId())
    for (let round = 0; ; round++) {
      const own = this.#ownState
      const decision = decide(own, await this.probe(world.hosts))
      if (decision.kind === 'refuse') await this.exit('its peers hold a different cluster')
      if (decision.kind === 'bootstrap' && (own.kind === 'standalone' || (await attempt(() => this.#bootstrap()))))
        break
      const member = decision.kind === 'join' && decision.members[round % decision.members.length]
      const other = world.hosts.find(({ address }) => address === member)
      if (other && (await attempt(() => this.#join(other)))) break
      await this.life.sleep(1_000)
    }
    this.#instance = undefined
    world.note(`${host.name} is m${host.data?.machine} of ${host.data?.etcd.id}`)
  }

  /** @returns false after a restore, because a peer with data may have returned in the meantime */
  async #bootstrap(): Promise<boolean> {
    const { world, host } = this
    await this.life.delay()
    const { backup } = world
    requireOwnDestination(backupPlace, backup?.lineage, world.restoreFrom)
    const isRestore = backup !== undefined && world.restoreFrom !== undefined
    if (isRestore && (await this.isBackupWritten())) throw unavailable('a running cluster writes its backups')
    const identity = newIdentity(world)
    const registry: Registry = {
      version: 1,
      machines: [{ machine: 1, id: String(world.newId()), host: host.name, ...ports, isDeclared: true }],
      members: [{ node: 1, machine: 1 }],
      nextMachine: 2,
      nextNode: 2,
      clusterVersion: { current: firstVersion },
    }
    if (isRestore) {
      const recovery = { generation: generationOf(backup.lineage) + 1, ms: 0 }
      const lineage = withRecovery(backup.lineage, { identity, position: backup.log.length, isExact: true }, recovery)
      world.found(host, registry, lineage, backup.log, false)
      return false
    }
    assert(backup === undefined, `${host.name} creates a second cluster, although the first has backups`)
    const other = world.hosts.find(({ data }) => data?.isComplete)
    assert(other === undefined, `${host.name} creates a second cluster, although ${other?.name} has data`)
    world.found(host, registry, unforkedHistory(identity), [], false)
    return true
  }

  async isBackupWritten(): Promise<boolean> {
    const before = this.world.backup?.atMs
    await this.life.sleep(idleMs)
    return this.world.backup?.atMs !== before
  }

  async #join(other: Host<Member>): Promise<true> {
    const { world, host } = this
    const id = (host.joinId ??= String(world.newId()))
    const asked = { id, host: host.name, ...ports, isDeclared: true, nodes: 1 } as const
    const admitted = await this.ask(
      other,
      ({ member }) => member?.admit(asked, this.life) ?? Promise.reject(unavailable('no link')),
    )
    const later: Lineage | undefined = host.data?.later
    assert(
      later === undefined || relationOf(admitted.lineage, later) !== 'earlier',
      `${host.name} joins an earlier generation`,
    )
    this.#setAside()
    await this.life.delay()
    host.data = { ...admitted, isOpen: true, log: [], hasNode: true, isComplete: false }
    host.joinId = undefined
    return true
  }
}
