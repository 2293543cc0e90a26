import assert from 'node:assert/strict'
import { test } from 'node:test'
import { fc } from '../core/property-testing.ts'
import type { EtcdMember } from './messages.ts'
import { nextChange, votersOf } from './next-change.ts'
import type { Machine } from './next-change.ts'

/** Machines and members as they would follow what `nextChange` says. Machine 3 is "3:1". */
class Cluster {
  machines: readonly Machine[] = []
  members: readonly EtcdMember[] = []
  #nextId = 1n

  /** Voters, then the learner in brackets: "1 2 (3)". */
  toString(): string {
    const named = this.members.map(({ peer, isLearner }) => (isLearner ? `(${parseInt(peer)})` : `${parseInt(peer)}`))
    return named
      .toSorted()
      .toReversed()
      .toSorted((a, b) => a.length - b.length || a.localeCompare(b))
      .join(' ')
  }

  /** Adds a machine, or changes it. */
  set(machine: number, { isLive = true, isLeaving = false }: Partial<Machine> = {}): void {
    const peer = `${machine}:1`
    const changed = { peer, isLive, isLeaving }
    const isNew = !this.machines.some((other) => other.peer === peer)
    this.machines = isNew
      ? [...this.machines, changed]
      : this.machines.map((other) => (other.peer === peer ? changed : other))
    if (this.members.length === 0) this.#add(peer, false)
  }

  /** Does one change; false if there is none to do. */
  step(): boolean {
    const isUsed = ({ peer, isLeaving }: Machine) => !isLeaving || this.members.some((member) => member.peer === peer)
    this.machines = this.machines.filter(isUsed)
    const change = nextChange(this.members, this.machines)
    if (change === undefined) return false
    this.assertMajority()
    if (change.kind === 'join') {
      assert(!this.members.some(({ isLearner }) => isLearner), 'etcd takes one learner')
      this.#add(change.peer, true)
    } else {
      const others = this.members.filter((member) => member !== change.member)
      assert.equal(others.length, this.members.length - 1)
      this.members = change.kind === 'remove' ? others : [...others, { ...change.member, isLearner: false }]
    }
    this.assertMajority()
    return true
  }

  settle(): string {
    for (let steps = 0; this.step(); steps++) assert(steps < 50, 'it comes to an end')
    return String(this)
  }

  assertMajority(): void {
    const voters = this.members.filter(({ isLearner }) => !isLearner)
    const live = voters.filter(({ peer }) => this.machines.some((machine) => machine.peer === peer && machine.isLive))
    assert(live.length > voters.length / 2, `${String(this)}: the live ones have the majority`)
  }

  #add(peer: string, isLearner: boolean): void {
    this.members = [...this.members, { id: this.#nextId++, name: peer, peer, client: peer, isLearner }]
  }
}

const clusterOf = (machines: number): Cluster => {
  const cluster = new Cluster()
  for (let machine = 1; machine <= machines; machine++) {
    cluster.set(machine)
    cluster.settle()
  }
  return cluster
}

test('voters are 1, 3 or 5, and one more machine has a learner', () => {
  const sizes = [1, 2, 3, 4, 5, 6, 7].map((machines) => String(clusterOf(machines)))
  assert.deepEqual(sizes, ['1', '1 (2)', '1 2 3', '1 2 3 (4)', '1 2 3 4 5', '1 2 3 4 5 (6)', '1 2 3 4 5 (6)'])
})

test('a removed machine gives its vote to the learner before it goes', () => {
  const cluster = clusterOf(4)
  cluster.set(2, { isLeaving: true })
  cluster.step()
  assert.equal(String(cluster), '1 2 3 4')
  assert.equal(cluster.settle(), '1 3 4')
  const two = clusterOf(2)
  two.set(1, { isLeaving: true })
  assert.equal(two.settle(), '2')
})

test('a machine that is down keeps its vote, and one that is removed then loses it', () => {
  const cluster = clusterOf(3)
  cluster.set(3, { isLive: false })
  cluster.set(4)
  assert.equal(cluster.settle(), '1 2 3', 'etcd takes nobody in meanwhile')
  cluster.set(3, { isLive: false, isLeaving: true })
  assert.equal(cluster.settle(), '1 2 4')
})

test('of three machines that become two, one is a learner again', () => {
  const cluster = clusterOf(3)
  cluster.set(1, { isLeaving: true })
  assert.equal(cluster.settle(), '2 (3)')
})

test('without a majority nothing is changed', () => {
  const cluster = clusterOf(3)
  cluster.set(1, { isLive: false })
  cluster.set(2, { isLive: false, isLeaving: true })
  assert.equal(cluster.step(), false)
})

test('whatever comes, dies, returns and goes: the live voters keep their majority, and when all live there are 1, 3 or 5', () => {
  const event = fc.record({
    machine: fc.integer({ min: 1, max: 8 }),
    isLive: fc.boolean(),
    isLeaving: fc.oneof({ weight: 4, arbitrary: fc.constant(false) }, fc.constant(true)),
    steps: fc.nat(4),
  })
  fc.assert(
    fc.property(fc.array(event, { maxLength: 40 }), (events) => {
      const cluster = clusterOf(1)
      for (const { machine, steps, ...state } of events) {
        const known = cluster.machines.find(({ peer }) => peer === `${machine}:1`)
        // Whoever leaves does not come back before it has gone, and somebody stays.
        if (known?.isLeaving === true || (known === undefined && state.isLeaving)) continue
        const others = cluster.machines.filter((other) => other !== known && !other.isLeaving)
        if (state.isLeaving && others.length === 0) continue
        cluster.set(machine, state)
        for (let step = 0; step < steps; step++) cluster.step()
      }
      for (const { peer, isLeaving } of cluster.machines) cluster.set(parseInt(peer), { isLeaving })
      cluster.settle()
      const count = cluster.machines.length
      const voters = cluster.members.filter(({ isLearner }) => !isLearner).length
      assert.equal(voters, votersOf(count))
      assert.equal(cluster.members.length, Math.min(count, voters + 1))
    }),
    { numRuns: 1000 },
  )
})
