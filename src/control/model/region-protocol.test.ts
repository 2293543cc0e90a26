/**
 * Runs the region protocol on a model of four machines in three regions, under seeded schedules. Supervisors and machines
 * crash between any two steps, reports arrive late, and the network is partitioned. A journal process lags behind its
 * supervisor, and keeps running if the supervisor is killed.
 */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { createRandom, testSeed, type Random } from '../../core/testing/random.ts'
import type { RegionJournalStatus } from '../../journal/regions/service.ts'
import type { Registry } from './registry.ts'
import { currentEpoch, epochsOf, isNewer } from './epochs.ts'
import { findFork, hasEntered, nextStep, roleOf, withNextEpoch } from './region-protocol.ts'
import type { JournalRole, LocalState, RegionReport, Step } from './region-protocol.ts'

interface Machine {
  readonly machine: number
  registry: Registry
  local: LocalState
  identity: string
  entries: number[]
  readonly lost: number[]
  /** The journal process, with the settings that it last received. */
  process?: { readonly stamp: string; readonly role: JournalRole; readonly source: number | undefined } | undefined
  supervisor: {
    attempt?: string | undefined
    source?: number | undefined
    status?: RegionJournalStatus
    readonly heard: Map<number, RegionReport>
  }
}

const regions = ['us', 'eu', 'eu', 'ap']
const first: Registry = {
  version: 2,
  machines: regions.map((region, at) => ({
    machine: at + 1,
    id: `${at}`,
    host: '',
    port: 0,
    etcd: { clients: 0, peers: 0 },
    region,
  })),
  members: regions.map((_, at) => ({ node: at + 1, machine: at + 1 })),
  nextMachine: 5,
  nextNode: 5,
  epochs: [{ number: 1, region: 'us', machine: 1, after: 0, identity: 'first' }],
  holders: [1],
}

const idle = {
  contactAgeMs: 0,
  confirmedAgeMs: 0,
  isSealed: false,
  isReplicated: true,
  isRpoBlocked: false,
  receivedBytes: 0,
}

const simulate = (random: Random, hasFailovers: boolean, seen: Set<string>): void => {
  const machines = regions.map((_, at): Machine => {
    const local = { epochs: epochsOf(first) }
    return {
      machine: at + 1,
      registry: first,
      local,
      identity: 'first',
      entries: [],
      lost: [],
      supervisor: { heard: new Map() },
    }
  })
  let isolated = new Set<number>()
  let written = 0
  let names = 0
  const connected = (one: number, other: number): boolean => isolated.has(one) === isolated.has(other)

  const settingsOf = (one: Machine): NonNullable<Machine['process']> => {
    const { source } = one.supervisor
    const role = source === undefined ? roleOf(one.machine, one) : 'stopped'
    return { role, source, stamp: JSON.stringify([role, source, currentEpoch(one.registry), one.local.promise]) }
  }
  const reportOf = (one: Machine): RegionReport => {
    const { attempt, status } = one.supervisor
    const journal = status?.stamp === settingsOf(one).stamp ? { journal: status } : {}
    return { registry: one.registry, local: one.local, ...(attempt !== undefined && { attempt }), ...journal }
  }

  /** Performs one durable change of `convertHistory`, so that a crash can separate it from the next. */
  const enter = (one: Machine): void => {
    one.supervisor.attempt = one.supervisor.source = undefined
    const fork = findFork(one.identity, one.local, one.registry)
    if (fork === undefined) return void (one.local = { ...one.local, epochs: epochsOf(one.registry) })
    one.process = undefined
    if (one.entries.length > fork.after) one.lost.push(...one.entries.splice(0).slice(fork.after))
    one.identity = currentEpoch(one.registry).identity
  }
  const perform = (one: Machine, step: Step): void => {
    if (step.kind === 'adopt') one.registry = step.registry
    if (step.kind === 'enter') enter(one)
    if (step.kind === 'copy') one.supervisor.source = step.source
    if (step.kind === 'promise') {
      one.supervisor.source = undefined
      one.local = { epochs: one.local.epochs, ...(step.attempt && { promise: step.attempt }) }
    }
    if (step.kind !== 'switchover' && step.kind !== 'failover') return
    assert.equal(one.entries.length, step.after, 'the new holder has exactly the entries of the earlier epochs')
    const sameHistory = machines.filter(({ identity }) => identity === one.identity)
    if (step.kind === 'switchover')
      for (const other of sameHistory) assert(other.entries.length <= step.after, 'a switchover loses nothing')
    const failover = step.kind === 'failover' ? { ...step, identity: `identity ${++names}`.padEnd(16) } : undefined
    one.registry = withNextEpoch(one.registry, one.machine, step.after, failover)
  }

  const supervise = (one: Machine, mayCrash: boolean): void => {
    const { heard, source } = one.supervisor
    const peers = [...heard].map(([machine, report]) => ({
      machine,
      report,
      isReachable: connected(machine, one.machine),
    }))
    const step = nextStep({ machine: one.machine, own: reportOf(one), peers, source, awaitsLease: true })
    if (step === undefined) return
    perform(one, step)
    if (!mayCrash || !random.chance('after' in step ? 0.5 : 0.1)) return
    seen.add(step.kind)
    one.supervisor = { heard: new Map() }
    if (random.chance(0.5)) one.process = undefined
  }
  const configure = (one: Machine): void => {
    if (hasEntered(one)) one.process = settingsOf(one)
  }
  const sendStatus = (one: Machine): void => {
    if (one.process) one.supervisor.status = { ...idle, stamp: one.process.stamp, position: one.entries.length }
  }
  const copy = (one: Machine, from: Machine): void => {
    const mayCopy = one.process?.role === 'follower' || one.process?.source === from.machine
    if (mayCopy && from.process && from.identity === one.identity && connected(one.machine, from.machine))
      one.entries.push(...from.entries.slice(one.entries.length, one.entries.length + 3))
  }
  const append = (one: Machine): void => {
    if (one.process?.role === 'holder') one.entries.push(++written)
  }
  const hear = (one: Machine, from: Machine): void => {
    if (one !== from && connected(one.machine, from.machine)) one.supervisor.heard.set(from.machine, reportOf(from))
  }
  const command = (one: Machine, other: Machine): void => {
    if (hasFailovers && (one.supervisor.attempt !== undefined || random.chance(0.2))) {
      one.supervisor.attempt =
        one.supervisor.attempt === undefined && hasEntered(one) ? `attempt ${++names}` : undefined
    } else if (one !== other && roleOf(one.machine, one) === 'holder') {
      const handover = { machine: other.machine, region: regions[other.machine - 1]! }
      one.registry = { ...one.registry, revision: (one.registry.revision ?? 0) + 1, handover }
    }
  }
  const assertOneHistoryPerIdentity = (): void => {
    for (const one of machines)
      for (const other of machines.filter(
        ({ identity, entries }) => identity === one.identity && entries.length >= one.entries.length,
      ))
        assert(
          one.entries.every((entry, at) => entry === other.entries[at]),
          'journals with one identity have one history',
        )
  }

  for (let tick = 1; tick <= 2_000; tick++) {
    const [one, other] = [random.pick(machines), random.pick(machines)]
    const action = random.int(200)
    if (action < 50) supervise(one, true)
    else if (action < 105) hear(one, other)
    else if (action < 125) configure(one)
    else if (action < 145) sendStatus(one)
    else if (action < 180) copy(one, other)
    else if (action < 196) append(one)
    else if (action < 199) command(one, other)
    else isolated = new Set(machines.flatMap(({ machine }) => (random.chance(0.25) ? machine : [])))
    if (tick % 50 === 0) assertOneHistoryPerIdentity()
  }

  isolated = new Set()
  for (const one of machines) one.supervisor.attempt = undefined
  for (let round = 0; round < 40; round++) {
    for (const one of machines) {
      for (const other of machines) for (const exchange of [hear, copy]) exchange(one, other)
      supervise(one, false)
      configure(one)
      sendStatus(one)
    }
  }
  const holders = machines.filter(({ process }) => process?.role === 'holder')
  assert.equal(holders.length, 1, 'the machines end with one holder')
  const { entries, registry } = holders[0]!
  for (const one of machines) {
    assert.deepEqual(one.entries, entries)
    assert(!isNewer(one.registry, registry) && !isNewer(registry, one.registry) && one.local.promise === undefined)
  }
  const lost = machines.flatMap((one) => one.lost)
  assert.equal(new Set([...entries, ...lost]).size, written, 'each entry is in the journal or in a lost directory')
  if (!hasFailovers) assert.deepEqual(lost, [])
}

const run = (hasFailovers: boolean): readonly string[] => {
  const seen = new Set<string>()
  for (let schedule = 0; schedule < Number(process.env['ALLWRITE_TEST_SEEDS'] ?? 30); schedule++) {
    const seed = testSeed() + schedule
    try {
      simulate(createRandom(seed), hasFailovers, seen)
    } catch (cause) {
      throw new Error(`ALLWRITE_TEST_SEED=${seed}`, { cause })
    }
  }
  return [...seen].toSorted()
}

test('switchovers lose no entry and end with one primary, whichever step a crash follows', () => {
  assert.deepEqual(run(false), ['adopt', 'copy', 'enter', 'switchover'])
})

test('with the RPO bound, a failover needs every secondary machine, and waits until the lease has expired', () => {
  const stepOf = (registry: Registry, reachable: readonly number[], confirmedAgeMs: number, awaitsLease = true) => {
    const local = { epochs: epochsOf(first), promise: { machine: 2, id: 'attempt' } }
    const report = { registry, local, journal: { ...idle, stamp: '', position: 1, confirmedAgeMs } }
    const peers = [1, 3, 4].map((machine) => ({ machine, report, isReachable: reachable.includes(machine) }))
    return nextStep({ machine: 2, own: { ...report, attempt: 'attempt' }, peers, source: undefined, awaitsLease })?.kind
  }
  const bound = { ...first, rpoMs: 5_000 }
  assert.equal(stepOf(bound, [3, 4], 5_500), 'await lease')
  assert.equal(stepOf(bound, [3, 4], 6_000), 'failover')
  for (const reachable of [[3], [4], [1, 3]]) assert.equal(stepOf(bound, reachable, 60_000), undefined)
  assert.equal(stepOf({ ...bound, isRpoSuspended: true }, [3, 4], 60_000), undefined)
  assert.equal(stepOf(bound, [], 0, false), 'failover')
  assert.equal(stepOf(first, [], 0), 'failover')
})

test('rival failovers end with one history, and each entry is in it or set aside, whichever step a crash follows', () => {
  assert.deepEqual(run(true), ['adopt', 'copy', 'enter', 'failover', 'promise', 'switchover'])
})
