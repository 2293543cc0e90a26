/** Several machines, each a folder with ports of its own on this one. With real networks between them: machines.test.ts. */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import type { Cluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { needsEtcd } from '#testing/etcd.ts'
import { assertNothingLost } from '#testing/healed.ts'
import { describeErrors, loadTable, startLoad } from '#testing/load.ts'
import { runFor, until } from '#testing/wait.ts'

const skip = needsCluster || needsEtcd
const machines: Cluster[] = []

/** Every node as machine `at` reaches it. */
const whole = async (at: number): Promise<Cluster> => {
  const machine = machines[at]
  assert(machine)
  await until('all nodes serve', async () => (await machine.status()).every(({ state }) => state === 'serving'))
  await machine.reload()
  return machine
}

before(async () => {
  if (skip !== false) return
  const room = 2
  const first = await startCluster({ nodes: 1, fsync: true, room })
  machines.push(first)
  const client = await first.connect(1)
  await client.query(loadTable)
  await client.end()
})
after(async () => {
  for (const machine of machines.toReversed()) await machine[Symbol.asyncDispose]()
})

test('machines join a cluster under load, by one command each, and all nodes write', { skip }, async (context) => {
  const [first] = machines
  assert(first)
  const load = startLoad([first.url])
  const journal = first.journalPid()
  machines.push(await startCluster({ nodes: 1, room: 2, joins: first }))
  // A start of another one would hold up the writers for longer.
  assert.equal(first.journalPid(), journal, 'the journal has moved in its process')
  machines.push(await startCluster({ nodes: 1, room: 2, joins: first }))
  await load.stop()
  assert.deepEqual([load.acknowledged.length > 0, describeErrors(load)], [true, 'none'])
  const everywhere = startLoad(machines.map(({ url }) => url))
  await runFor(1_000)
  await everywhere.stop()
  context.diagnostic(`${load.acknowledged.length} rows meanwhile, then ${everywhere.acknowledged.length} in a second`)
  for (const at of machines.keys()) assert.equal((await whole(at)).nodes.length, 3)
  await assertNothingLost(first, load)
  await assertNothingLost(first, everywhere)
})

test('a machine dies, the others go on writing, and it comes back with all that it missed', { skip }, async () => {
  const [first, ...others] = machines
  assert(first)
  // Three votes: the first machine's etcd may go with it.
  const votes = async () => (await first.command(['status'])).match(/ yes /g)?.length
  await until('all machines have a vote', async () => (await votes()) === 3)
  const load = startLoad(others.map(({ url }) => url))
  await runFor(500)
  await first.killEverything()
  const before = load.acknowledged.length
  await until('the others write', () => load.acknowledged.length > before + 100)
  await first.restart()
  await load.stop()
  assert.equal(describeErrors(load), 'none')
  await assertNothingLost(await whole(0), load)
  await assertAllEqual(await whole(1))
})
