/**
 * The wall clock of all processes jumps forward and backward without affecting clients. Durations use the monotonic
 * clock.
 */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { applyWorkerLost } from '#testing/agent-errors.ts'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import type { Cluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { createFakeClock, needsFaketime } from '#testing/fake-clock.ts'
import type { FakeClock } from '#testing/fake-clock.ts'
import { waitForAllServing, assertNothingLost } from '#testing/convergence.ts'
import { describeErrors, loadTable, longestGap, startLoad } from '#testing/load.ts'
import { assertInTime, runFor, testSeconds, until } from '#testing/wait.ts'

const skip = needsCluster === false ? needsFaketime : needsCluster
const gapMsMax = 1_000
const hour = 3_600

let clock: FakeClock | undefined
let cluster: Cluster
before(async () => {
  if (skip !== false) return
  clock = await createFakeClock()
  cluster = await startCluster({ nodes: 3, clock })
  const client = await cluster.connect(1)
  await client.query(loadTable)
  await client.end()
  await assertAllEqual(cluster)
})
after(async () => {
  await cluster?.[Symbol.asyncDispose]()
  clock?.[Symbol.dispose]()
})

test(
  'when the clock jumps by hours, no node leaves service, no process exits and no writer stalls',
  { skip },
  async (context) => {
    const agents = (await cluster.status()).map(({ agentPid, postgresPid }) => [agentPid, postgresPid])
    const load = startLoad(cluster.nodes.map(({ url }) => url))
    const struck = performance.now()
    try {
      for (const [hours, told] of [
        [5, 'forwards'],
        [-30, 'back, to before the cluster was made'],
        [0, 'to what it was'],
      ] as const) {
        clock?.set(hours * hour)
        await runFor(testSeconds(4) * 500)
        const client = await cluster.connect(2)
        const { rows } = await client.query<{ seconds: number }>(
          'select extract(epoch from clock_timestamp())::float8 as seconds',
        )
        await client.end()
        const off = Math.round((rows[0]?.seconds ?? 0) - Date.now() / 1000)
        assert(Math.abs(off - hours * hour) < 60, `the servers' clock went ${told}: ${off} s`)
      }
    } finally {
      clock?.set(0)
      await load.stop()
    }
    const gap = longestGap(load, [1, 2, 3], struck, performance.now())
    context.diagnostic(`${load.acknowledged.length} rows, longest gap ${Math.round(gap)} ms; ${describeErrors(load)}`)
    assertInTime(context, gap <= gapMsMax, `writers paused for ${gap} ms`)
    assert.equal(describeErrors(load), 'none')
    assert.deepEqual(
      cluster.changes.filter(({ at }) => at > struck),
      [],
      'no node was anything but serving',
    )
    await waitForAllServing(cluster)
    assert.deepEqual(
      (await cluster.status()).map(({ agentPid, postgresPid }) => [agentPid, postgresPid]),
      agents,
    )
    await assertNothingLost(cluster, load)
  },
)

test(
  'if an apply worker exits after the clock was set back, its node recovers automatically and is equal',
  { skip },
  async () => {
    const writer = await cluster.connect(1)
    await writer.query('create table later (n int primary key)')
    await assertAllEqual(cluster)
    const client = await cluster.connect(2)
    const now = new Date()
    cluster.expectErrors(applyWorkerLost)
    // PostgreSQL schedules a worker's restart by the wall clock. After this jump, the restart would be two days away.
    clock?.set(-48 * hour)
    try {
      await until('the server sees it', async () => {
        const text = `select clock_timestamp() < $1::timestamptz - interval '1 day' as back`
        return (await client.query<{ back: boolean }>(text, [now])).rows[0]?.back === true
      })
      const { rowCount } = await client.query(
        `select pg_terminate_backend(pid) from pg_stat_activity where backend_type = 'logical replication apply worker'`,
      )
      assert.equal(rowCount, 1)
    } finally {
      await client.end()
    }
    await writer.query('insert into later values (1)')
    await writer.end()
    await waitForAllServing(cluster)
    await assertAllEqual(cluster)
    clock?.set(0)
  },
)
