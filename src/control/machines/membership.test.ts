import { deepEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { DisruptionLease } from '../disruption/lease.ts'
import type { MachineView } from '../disruption/view.ts'
import type { Registry } from '../model/registry.ts'
import { changeMembership } from './membership.ts'

const numbers = [1, 2, 3]
const registry: Registry = {
  version: 1,
  machines: numbers.map((machine) => ({
    machine,
    id: `${machine}`,
    host: `db${machine}`,
    port: 9,
    etcd: { clients: 8, peers: 7 },
  })),
  members: [],
  nextMachine: 4,
  nextNode: 1,
}
const members = [1, 2].map((machine) => ({
  id: BigInt(machine),
  name: `m${machine}`,
  peer: `db${machine}:7`,
  client: undefined,
  isLearner: machine === 2,
}))

/** Returns the changes that m1 makes if all reports are recent, and the other machines answer the lease with these states. */
async function changesWith(...states: readonly MachineView['state'][]): Promise<string[]> {
  const viewOf = (state: MachineView['state'], machine: number): MachineView => ({
    machine: `m${machine}`,
    state,
    nodes: [],
  })
  const lease = new DisruptionLease({
    status: () => viewOf('up', 1),
    askOthers: async () => states.map((state, at) => viewOf(state, at + 2)),
    newId: () => 'id',
    pause: async () => undefined,
  })
  const changes: string[] = []
  const view = { self: 1, registry, members, isLive: () => true, lacksData: () => false }
  await changeMembership(view, lease, async ({ kind, member }) => {
    changes.push(`${kind} ${member.name} with ${lease.announced.length} lease`)
  })
  return changes
}

test('a learner gets its vote under the disruption lease', async () => {
  deepEqual(await changesWith('up', 'up'), ['promote m2 with 1 lease'])
})

test('a learner whose machine has begun to stop gets no vote, whatever its last report says', async () => {
  deepEqual(await changesWith('stopping', 'up'), [])
})

test('the learner of a removed machine gets no vote on behalf of its replacement at the same address', async () => {
  const machines = registry.machines.map((one) => (one.machine === 2 ? { ...one, machine: 4 } : one))
  const view = { self: 1, registry: { ...registry, machines }, members, isLive: () => true, lacksData: () => false }
  const changes: string[] = []
  const lease = { seemsHeld: true, hold: () => Promise.reject(new Error('a learner leaves without the lease')) }
  await changeMembership(view, lease, async ({ kind, member }) => void changes.push(`${kind} ${member.name}`))
  deepEqual(changes, ['remove m2'])
})
