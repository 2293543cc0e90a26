import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setImmediate as nextTick } from 'node:timers/promises'
import type { NodeStatus } from '../model/status.ts'
import { DisruptionLease } from './lease.ts'
import { attemptsWithoutQuorumMax, StopCoordinator } from './stop.ts'
import type { MachineView } from './view.ts'

const ticks = async (count: number): Promise<void> => {
  for (let tick = 0; tick < count; tick++) await nextTick()
}

/** The machines' views of each other never show a stop, as in the moment after it. */
const createCluster = (count: number, voters = count) => {
  const ids = Array.from({ length: count }, (_, index) => `m${index + 1}`)
  const [down, joining, reasons] = [new Set<string>(), new Set<string>(), new Set<string>()]
  const [quorum, gone] = [{ exists: true }, Promise.withResolvers<void>()]
  const statusOf = (machine: string): MachineView => ({
    machine,
    state: 'up',
    disruptions: leases.get(machine)!.announced,
    ...(coordinators.get(machine)!.isRequested && { isWaitingToStop: true }),
    machines: ids.map((id, index) => ({
      id,
      address: id,
      state: 'up',
      etcd: 'up',
      ...(quorum.exists && { vote: index < voters }),
    })),
    nodes: ids.map((id) => ({ machine: id, state: joining.has(id) ? 'joining' : 'serving' }) as NodeStatus),
  })
  const leases = new Map<string, DisruptionLease>()
  const createCoordinator = (id: string, index: number): StopCoordinator => {
    const options = { status: () => statusOf(id), pause: () => ticks(index + 1) }
    const askOthers = async (): Promise<MachineView[]> => {
      await Promise.resolve()
      return ids.filter((other) => other !== id && !down.has(other)).map(statusOf)
    }
    const lease = new DisruptionLease({ ...options, askOthers, newId: () => id })
    leases.set(id, lease)
    return new StopCoordinator({ ...options, lease, pollVotes: async () => undefined })
  }
  const coordinators: ReadonlyMap<string, StopCoordinator> = new Map(
    ids.map((id, index) => [id, createCoordinator(id, index)]),
  )
  const stop = (...stopping: readonly string[]): Promise<void> => {
    for (const id of stopping) {
      const waiting = coordinators.get(id)!.wait((text) => reasons.add(text), gone.promise)
      waiting.then(() => down.add(id)).catch(() => undefined)
    }
    return ticks(20)
  }
  return { ids, down, joining, reasons, quorum, coordinators, stop, [Symbol.dispose]: () => gone.resolve() }
}

test('if all machines run a plain stop at once, only one stops', async () => {
  using cluster = createCluster(3)
  const stops = cluster.ids.map(async (id) => {
    await cluster.coordinators.get(id)!.begin()
    cluster.down.add(id)
  })
  const refusals = (await Promise.allSettled(stops)).flatMap((one) => ('reason' in one ? String(one.reason) : []))
  assert.equal(cluster.down.size, 1)
  for (const refusal of refusals) assert.match(refusal, /lose the quorum|the cluster is busy: a stop/)
})

test('a plain stop does not take the last serving node from the other machines', async () => {
  using cluster = createCluster(3)
  for (const id of ['m2', 'm3']) cluster.joining.add(id)
  await assert.rejects(cluster.coordinators.get('m1')!.begin(), /no serving node would remain/)
  await cluster.coordinators.get('m2')!.begin()
})

test('a plain stop leaves the quorum to machines whose etcd members run without a supervisor', async () => {
  using cluster = createCluster(3)
  for (const id of ['m2', 'm3']) cluster.down.add(id)
  await assert.rejects(cluster.coordinators.get('m1')!.begin(), /m2 is running but does not respond/)
})

test('if all machines wait to stop at once, only a minority stops', async () => {
  for (const count of [3, 5]) {
    using cluster = createCluster(count)
    await cluster.stop(...cluster.ids)
    assert.equal(cluster.down.size, (count - 1) / 2)
    assert(cluster.reasons.has(`machines that wait to stop: ${(count + 1) / 2}`))
  }
})

test('a voting member waits until a missing one has returned, and a machine without a vote does not', async () => {
  using cluster = createCluster(4, 3)
  cluster.down.add('m1')
  await cluster.stop('m3', 'm4')
  assert.deepEqual([...cluster.down], ['m1', 'm4'])
  assert.equal([...cluster.reasons][0], 'waiting to stop: only 1 of 3 voting members would remain')
  cluster.down.delete('m1')
  await ticks(20)
  assert(cluster.down.has('m3'))
})

test('the last serving node waits for another one', async () => {
  using cluster = createCluster(3)
  cluster.joining.add('m2').add('m3')
  await cluster.stop('m1')
  assert.equal(cluster.down.size, 0)
  cluster.joining.delete('m2')
  await ticks(20)
  assert(cluster.down.has('m1'))
})

test('in a cluster of one or two machines, the voting member does not wait', async () => {
  for (const count of [1, 2]) {
    using cluster = createCluster(count, 1)
    await cluster.stop('m1')
    assert(cluster.down.has('m1'))
  }
})

test('only a lasting loss of the quorum ends the wait', async () => {
  using cluster = createCluster(3)
  cluster.quorum.exists = false
  await cluster.stop('m1')
  assert.equal(cluster.down.size, 0)
  await ticks(attemptsWithoutQuorumMax)
  assert(cluster.down.has('m1'))
})

test('after a cancelled wait, the machine keeps running and the others can rely on it', async () => {
  const cluster = createCluster(3)
  cluster.down.add('m2')
  await cluster.stop('m1')
  cluster[Symbol.dispose]()
  cluster.down.clear()
  await ticks(20)
  const { isRequested, isAnnounced } = cluster.coordinators.get('m1')!
  assert.deepEqual([cluster.down.size, isRequested, isAnnounced], [0, false, false])
})
