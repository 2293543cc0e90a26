/** Checks that no acknowledged write is lost whichever process is killed, and that the surviving nodes keep serving. */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type { TestContext } from 'node:test'
import { serverLost } from '#testing/agent-errors.ts'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import type { Cluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { waitForAllServing, assertNothingLost } from '#testing/convergence.ts'
import { describeErrors, loadTable, longestGap, startLoad } from '#testing/load.ts'
import { processesOf, signal } from '#testing/processes.ts'
import { slowTest } from '#testing/slow-test.ts'
import { assertInTime, runFor, testSeconds, until } from '#testing/wait.ts'

const skip = needsCluster
/**
 * The longest allowed stall of the surviving nodes after one node dies, in ms. The target on an idle machine is 200.
 */
const gapMsMax = 1000

let cluster: Cluster
before(async () => {
  if (skip !== false) return
  cluster = await startCluster({ nodes: 4 })
  const client = await cluster.connect(1)
  await client.query(loadTable)
  await client.end()
  await assertAllEqual(cluster)
})
after(() => cluster?.[Symbol.asyncDispose]())

const servingAll = 'serving,serving,serving,serving'
const urls = (): string[] => cluster.nodes.map(({ url }) => url)
const serving = (): Promise<void> => waitForAllServing(cluster)

/** Injects a fault under load and waits until all nodes serve again. Returns the survivors' longest gap in ms. */
const strikeUnderLoad = async (
  context: TestContext,
  survivors: readonly number[],
  strike: () => Promise<void> | void,
): Promise<number> => {
  const load = startLoad(urls())
  let gap = Infinity
  try {
    await runFor(1000)
    const struck = performance.now()
    await strike()
    await runFor(testSeconds(4) * 1000)
    await serving()
    const back = performance.now()
    gap = longestGap(load, survivors, struck, back)
    context.diagnostic(
      `all serving ${Math.round(back - struck)} ms after; survivors' longest gap ${Math.round(gap)} ms`,
    )
  } finally {
    await load.stop()
  }
  context.diagnostic(`${load.acknowledged.length} rows acknowledged; errors: ${describeErrors(load)}`)
  assert(load.acknowledged.length > 0)
  await assertNothingLost(cluster, load)
  return gap
}

const statusOf = async (id: string): Promise<{ agentPid: number; postgresPid: number }> => {
  const node = (await cluster.status()).find((status) => status.id === id)
  assert(node?.agentPid && node.postgresPid, `${id} has no processes`)
  return { agentPid: node.agentPid, postgresPid: node.postgresPid }
}

test(
  'after kill -9 of an agent, the other nodes keep serving, the node recovers, and no acknowledged write is lost',
  { skip },
  async (context) => {
    const { agentPid } = await statusOf('n3')
    const gap = await strikeUnderLoad(context, [1, 2, 4], () => signal(agentPid, 'SIGKILL'))
    assertInTime(context, gap < gapMsMax, `the survivors paused for ${gap} ms`)
  },
)

slowTest(
  'after kill -9 of a postgres, the other nodes keep serving, the node recovers, and no acknowledged write is lost',
  { skip },
  async (context) => {
    cluster.expectErrors(serverLost)
    const { postgresPid } = await statusOf('n2')
    const gap = await strikeUnderLoad(context, [1, 3, 4], () => signal(postgresPid, 'SIGKILL'))
    assertInTime(context, gap < gapMsMax, `the survivors paused for ${gap} ms`)
  },
)

slowTest('allwrite kill keeps a node down until allwrite start', { skip }, async (context) => {
  const gap = await strikeUnderLoad(context, [1, 2, 3], async () => {
    await cluster.command(['kill', 'n4'])
    const down = (await cluster.status()).find(({ id }) => id === 'n4')
    assert.notEqual(down?.state, 'serving')
    await assert.rejects(cluster.connect(4))
    await runFor(2000)
    await cluster.command(['start', 'n4'])
  })
  assertInTime(context, gap < gapMsMax, `the survivors paused for ${gap} ms`)
})

slowTest(
  'after kill -9 of the journal, it is restarted and no acknowledged write is lost',
  { skip },
  async (context) => {
    const gap = await strikeUnderLoad(context, [1, 2, 3, 4], () => signal(cluster.journalPid(), 'SIGKILL'))
    context.diagnostic(`writes stood still for ${Math.round(gap)} ms without the journal`)
  },
)

slowTest(
  'kill -9 of the supervisor affects no client, and the next supervisor adopts the running processes',
  { skip },
  async (context) => {
    const before = await cluster.status()
    const load = startLoad([...urls(), cluster.url, cluster.pinnedUrl])
    let errors = ''
    try {
      // Logins are slow on a busy machine. A client that has written has completed its login.
      const writers = () => new Set(load.acknowledged.map(({ id }) => id.replace(/-\d+$/, ''))).size
      await until('all write', () => writers() === 2 * load.urls.length)
      errors = describeErrors(load)
      signal(cluster.pid, 'SIGKILL')
      await runFor(testSeconds(4) * 1000)
      const { state, nodes } = JSON.parse(await cluster.command(['status', '--json']))
      assert.deepEqual([state, nodes.map((node: { state: string }) => node.state).join()], ['unattended', servingAll])
      await assert.rejects(cluster.command(['stop', 'n2']), /is running without a supervisor/)
      await cluster.restart()
      await runFor(testSeconds(2) * 1000)
    } finally {
      await load.stop()
    }
    context.diagnostic(`${load.acknowledged.length} rows acknowledged`)
    assert.equal(describeErrors(load), errors)
    const processes = (nodes: typeof before): unknown =>
      nodes.map(({ agentPid, postgresPid }) => [agentPid, postgresPid])
    assert.deepEqual(processes(await cluster.status()), processes(before))
    await assertNothingLost(cluster, load)
  },
)

slowTest('a cluster without a supervisor is stopped by "allwrite stop"', { skip }, async () => {
  signal(cluster.pid, 'SIGKILL')
  await cluster.command(['stop'])
  assert.deepEqual(processesOf(cluster.dir), [])
  await cluster.restart()
  await serving()
})

test('a restart after kill -9 of all processes loses no acknowledged write', { skip }, async (context) => {
  const load = startLoad(urls())
  await until('a write is acknowledged', () => load.acknowledged.length > 0)
  await runFor(2000)
  await cluster.killEverything()
  await load.stop()
  context.diagnostic(`${load.acknowledged.length} rows acknowledged; errors: ${describeErrors(load)}`)
  await cluster.restart()
  await assertNothingLost(cluster, load)
})

slowTest('a restart after a clean stop loses no acknowledged write', { skip }, async () => {
  const load = startLoad(urls())
  await runFor(1000)
  await cluster.stop()
  await load.stop()
  await cluster.restart()
  await assertNothingLost(cluster, load)
})
