/** Runs concurrent operators against the real lease and checks, with late and lost answers, partitions and crashing supervisors. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setImmediate as nextTick } from 'node:timers/promises'
import { createRandom, testSeeds, type Random } from '../../core/testing/random.ts'
import type { NodeStatus } from '../model/status.ts'
import { BusyError, DisruptionLease } from './lease.ts'
import { StopCoordinator } from './stop.ts'
import { canSpareNode, type MachineView } from './view.ts'

interface Machine {
  readonly name: string
  node: 'serving' | 'restarting' | 'removed'
  isStopped: boolean
  supervisor: ReturnType<Simulation['startSupervisor']>
}

/** Each machine has one node of the same name, and a vote. */
class Simulation {
  readonly machines: Machine[]
  readonly refusals: string[] = []
  readonly done: string[] = []
  /** The directed links that lose all messages. */
  readonly cuts = new Set<string>()
  readonly #random: Random
  #events: { readonly atMs: number; readonly run: () => void }[] = []
  #nowMs = 0

  constructor(random: Random, count: number) {
    this.#random = random
    this.machines = Array.from({ length: count }, (_, index) => {
      const name = `m${index + 1}`
      return { name, node: 'serving', isStopped: false, supervisor: this.startSupervisor(name) }
    })
  }

  after(msMax: number): Promise<void> {
    return new Promise((run) => this.#events.push({ atMs: this.#nowMs + this.#random.next() * msMax, run }))
  }

  startSupervisor(name: string) {
    // The code of a supervisor that has crashed never continues.
    const wait = async (msMax: number): Promise<void> => {
      await this.after(msMax)
      if (this.#machine(name).supervisor.lease !== lease) await new Promise(() => undefined)
    }
    const ask = async (other: Machine): Promise<MachineView[]> => {
      await wait(this.#random.chance(0.1) ? 2_000 : 20)
      const answer = other.isStopped || this.cuts.has(`${name} ${other.name}`) ? [] : [this.#statusOf(other)]
      await wait(this.#random.chance(0.1) ? 2_000 : 20)
      return answer
    }
    const options = {
      status: () => this.#statusOf(this.#machine(name)),
      askOthers: async () => (await Promise.all(this.machines.filter((one) => one.name !== name).map(ask))).flat(),
      newId: () => String(this.#random.next()),
      pause: (meanMs: number) => wait(2 * meanMs),
    }
    const lease = new DisruptionLease(options)
    return { lease, stop: new StopCoordinator({ ...options, lease, pollVotes: async () => undefined }), wait }
  }

  async operate(machine: Machine, action: 'remove' | 'restart' | 'stop'): Promise<void> {
    const { lease, stop, wait } = machine.supervisor
    const names = this.machines.map(({ name }) => name)
    try {
      if (action === 'stop') {
        await stop.wait(() => undefined, this.after(20_000))
        await wait(500)
        machine.isStopped = true
      } else {
        using held = await lease.hold(action)
        if (!canSpareNode(await held.observe(), machine.name, names)) throw new Error('no other node is serving')
        await wait(500)
        if (machine.node !== 'serving') return
        machine.node = action === 'remove' ? 'removed' : 'restarting'
        if (action === 'restart') await this.after(5_000).then(() => (machine.node = 'serving'))
      }
      this.done.push(action)
    } catch (thrown) {
      this.refusals.push(thrown instanceof BusyError ? 'busy' : (thrown as Error).message)
    }
  }

  async run(): Promise<void> {
    for (await nextTick(); this.#events.length > 0; await nextTick()) {
      const running = this.machines.filter(({ isStopped }) => !isStopped)
      const context = `seed ${this.#random.seed}, after ${this.done.join()}`
      assert(running.length > this.machines.length / 2, `the quorum is lost: ${context}`)
      assert(
        running.some(({ node }) => node === 'serving'),
        `no node is serving: ${context}`,
      )
      const [next, ...rest] = this.#events.toSorted((one, other) => one.atMs - other.atMs)
      this.#events = rest
      this.#nowMs = next!.atMs
      next!.run()
    }
  }

  #machine(name: string): Machine {
    return this.machines.find((one) => one.name === name)!
  }

  /** What it knows of other machines is as outdated as possible. */
  #statusOf({ name, node, supervisor }: Machine): MachineView {
    const nodeOf = (id: string) =>
      ({ id, machine: id, state: id !== name || node === 'serving' ? 'serving' : 'down' }) as NodeStatus
    return {
      machine: name,
      state: 'up',
      disruptions: supervisor.lease.announced,
      machines: this.machines.map(({ name: id }) => ({ id, address: id, state: 'up', etcd: 'up', vote: true })),
      nodes: this.machines.map((one) => nodeOf(one.name)),
    }
  }
}

test('no planned action takes the last serving node or the quorum', async () => {
  const done = new Set<string>()
  for (const seed of testSeeds(200)) {
    const random = createRandom(seed)
    const simulation = new Simulation(random, random.pick([3, 3, 5]))
    const { machines, cuts } = simulation
    const spanMs = random.pick([50, 2_000, 20_000])
    const later = (count: number, act: (machine: Machine) => unknown): void => {
      for (let left = count; left > 0; left--) void simulation.after(spanMs).then(() => act(random.pick(machines)))
    }
    later(8, (one) => one.isStopped || simulation.operate(one, random.pick(['remove', 'remove', 'restart', 'stop'])))
    later(random.int(6), ({ name }) => {
      const link = `${name} ${random.pick(machines).name}`
      if (!cuts.delete(link)) cuts.add(link)
    })
    // A node that is restarting does not depend on its supervisor.
    later(random.int(2), (one) => (one.supervisor = simulation.startSupervisor(one.name)))
    await simulation.run()
    for (const action of simulation.done) done.add(action)
  }
  assert.deepEqual([...done].toSorted(), ['remove', 'restart', 'stop'])
})

test('if all machines remove their node at once, one of them succeeds, and the lease is free afterwards', async () => {
  for (const seed of testSeeds(50)) {
    const simulation = new Simulation(createRandom(seed), 3)
    for (const machine of simulation.machines) void simulation.operate(machine, 'remove')
    await simulation.run()
    assert.equal(simulation.done.length + simulation.refusals.length, 3)
    assert(simulation.done.length > 0, `seed ${seed}`)
    assert(simulation.machines.every(({ supervisor }) => supervisor.lease.announced.length === 0))
  }
})

test('a second action is refused with the name of the first, but a step of the first is not', async () => {
  const simulation = new Simulation(createRandom(1), 3)
  const [first, second] = simulation.machines.map(({ supervisor }) => supervisor.lease)
  const running = (async () => {
    using all = await first!.hold('the restart of all nodes')
    await assert.rejects(second!.hold('a drain'), /busy: the restart of all nodes on m1 is in progress/)
    using step = await second!.hold('the restart of n2', all.id)
    assert.equal((await step.observe()).others.length, 2)
  })()
  await Promise.all([simulation.run(), running])
})
