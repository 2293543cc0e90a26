/**
 * Checks that `allwrite up --journal etcd://…` gives the same guarantees as the file journal. test/full/etcd.test.ts
 * covers faults of etcd itself.
 */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import type { Cluster } from '#testing/cluster.ts'
import { needsEtcd, startEtcd } from '#testing/etcd.ts'
import type { TestEtcd } from '#testing/etcd.ts'
import { waitForAllServing, assertNothingLost } from '#testing/convergence.ts'
import { describeErrors, loadTable, startLoad } from '#testing/load.ts'
import { signal } from '#testing/processes.ts'
import { slowTest } from '#testing/slow-test.ts'
import { runFor, until } from '#testing/wait.ts'

const skip = needsCluster || needsEtcd
let etcd: TestEtcd
let cluster: Cluster

before(async () => {
  if (skip !== false) return
  etcd = await startEtcd({ members: 1 })
  cluster = await startCluster({ nodes: 2, args: ['--journal', etcd.url] })
  const client = await cluster.connect(1)
  await client.query(loadTable)
  await client.end()
})
after(async () => {
  await cluster?.[Symbol.asyncDispose]()
  await etcd?.[Symbol.asyncDispose]()
})

test('with the journal in etcd, kill -9 of the journal and of an agent loses nothing', { skip }, async (context) => {
  const load = startLoad(cluster.nodes.map(({ url }) => url))
  await runFor(1500)
  signal(cluster.journalPid(), 'SIGKILL')
  await runFor(1500)
  const [first] = await cluster.status()
  assert(first?.agentPid)
  signal(first.agentPid, 'SIGKILL')
  await runFor(1500)
  await waitForAllServing(cluster)
  await load.stop()
  context.diagnostic(`${load.acknowledged.length} rows acknowledged; errors: ${describeErrors(load)}`)
  assert(load.acknowledged.length > 0)
  await assertNothingLost(cluster, load)
})

slowTest(
  'with the journal in etcd, a restart after kill -9 of all processes loses no acknowledged write',
  { skip },
  async () => {
    const load = startLoad(cluster.nodes.map(({ url }) => url))
    await until('a write is acknowledged', () => load.acknowledged.length > 0)
    await runFor(1500)
    await cluster.killEverything()
    await load.stop()
    await cluster.restart()
    await assertNothingLost(cluster, load)
  },
)
