/**
 * A multi-machine cluster on one host, where each machine is a directory with its own ports. machines.test.ts uses a
 * real network.
 */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import type { Cluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { needsEtcd } from '#testing/etcd.ts'
import { assertNothingLost } from '#testing/convergence.ts'
import { describeErrors, loadTable, startLoad } from '#testing/load.ts'
import { runFor, until } from '#testing/wait.ts'
import { sendCancel, withClient } from '#testing/client.ts'

const skip = needsCluster || needsEtcd
const machines: Cluster[] = []
/** At full speed, the writers would take the CPU that a starting machine needs. */
const pauseMs = 20

/** Waits until all nodes are serving, and returns the cluster as seen from machine `at`. */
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

test(
  'machines join a cluster under load with one command each, and all nodes accept writes',
  { skip },
  async (context) => {
    const [first] = machines
    assert(first)
    const load = startLoad([first.url], 2, pauseMs)
    const journal = first.journalPid()
    machines.push(await startCluster({ nodes: 1, room: 2, joins: first }))
    // Starting a new journal process would stall the writers for longer.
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
  },
)

test('a cancel request works on any machine', { skip }, async () => {
  const [first, second] = [await whole(0), await whole(1)]
  const sleeping = `select from pg_stat_activity where wait_event = 'PgSleep' and query like '%(100)'`
  await withClient(first.url, async (client) => {
    const cancelled = assert.rejects(client.query('select pg_sleep(100)'), { code: '57014' })
    await until('the statement runs', () =>
      withClient(first.url, async (one) => (await one.query(sleeping)).rowCount === 1),
    )
    await sendCancel(second.url, client)
    await cancelled
  })
})

test('if all machines drain their node at once, one keeps serving', { skip }, async () => {
  const run = (command: string) => machines.map((machine, at) => machine.command([command, `n${at + 1}`]))
  const refusals = (await Promise.allSettled(run('drain'))).flatMap((one) =>
    one.status === 'rejected' ? String(one.reason) : [],
  )
  await Promise.all(run('undrain'))
  assert.notDeepEqual(refusals, [])
  for (const refusal of refusals) assert.match(refusal, /no other node is serving|busy: the drain of n\d on m\d/)
})

test('if all machines stop their node at once, one keeps serving', { skip }, async () => {
  await whole(0)
  const run = (command: string) => machines.map((machine, at) => machine.command([command, `n${at + 1}`]))
  const refusals = (await Promise.allSettled(run('stop'))).flatMap((one) =>
    one.status === 'rejected' ? String(one.reason) : [],
  )
  await Promise.all(run('start'))
  assert.notDeepEqual(refusals, [])
  for (const refusal of refusals) assert.match(refusal, /(no other node is serving|busy: the stop of n\d)[^]*--force/)
})

test('a rolling restart shows on all machines, and a second one is refused', { skip }, async () => {
  const [first, second] = [await whole(0), await whole(1)]
  const restarted = first.command(['restart', '--all'])
  await until('the status shows it', async () =>
    (await second.command(['status'])).includes('in progress: the restart of all nodes on m1'),
  )
  await assert.rejects(second.command(['restart', '--all']), /busy: the restart of (all nodes|n\d) on m\d/)
  await assert.rejects(second.command(['stop']), /--force/)
  await restarted
  await whole(0)
})

test('a new supervisor adopts an agent whose options are unchanged, and does not restart it', { skip }, async () => {
  const machine = await whole(2)
  const agents = async () => (await machine.status()).map(({ agentPid }) => agentPid)
  const before = await agents()
  process.kill(machine.pid, 'SIGKILL')
  await until('a stop is refused', () =>
    machine.command(['stop']).then(assert.fail, (error) => /without a supervisor/.test(String(error))),
  )
  await machine.restart()
  await runFor(2_000)
  await whole(2)
  assert.deepEqual(await agents(), before)
})

test('if a machine dies, the others keep writing, and it catches up after a restart', { skip }, async () => {
  const [first, ...others] = machines
  assert(first)
  // With three voting members, etcd survives the loss of the first machine.
  const votes = async () => (await first.command(['status'])).match(/ yes /g)?.length
  await until('all machines have a vote', async () => (await votes()) === 3, { everyMs: 500 })
  const load = startLoad(
    others.map(({ url }) => url),
    2,
    pauseMs,
  )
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
