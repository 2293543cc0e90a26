/** Durations use the monotonic clock. test/full/clock.test.ts also measures the latency of writers during the jumps. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import { servingPids } from '#testing/convergence.ts'
import { createFakeClock, needsFaketime } from '#testing/fake-clock.ts'
import { runFor } from '#testing/wait.ts'

test(
  'if the clock jumps by hours, now() follows it, an open transaction commits and no process exits',
  { skip: needsCluster || needsFaketime },
  async () => {
    using clock = await createFakeClock()
    await using cluster = await startCluster({ nodes: 2, clock })
    const pids = await servingPids(cluster)
    await withClient(cluster.urlOf(1), async (client) => {
      await client.query('create table jumps (hours int primary key)')
      for (const hours of [5, -30, 0]) {
        await client.query(`begin; insert into jumps values (${hours})`)
        clock.set(hours * 3600)
        // The watchdogs of all processes run several times in this period.
        await runFor(1000)
        await client.query('commit')
        const { rows } = await client.query<{ now: Date }>('select now()')
        const offsetMs = Number(rows[0]?.now) - Date.now()
        assert(Math.abs(offsetMs - hours * 3_600_000) < 60_000, `now() is off by ${offsetMs} ms`)
      }
    })
    await withClient(cluster.urlOf(2), async (client) => {
      await client.query(`set allwrite.consistency = 'cluster'`)
      assert.equal((await client.query('select from jumps')).rowCount, 3)
    })
    assert.deepEqual(await servingPids(cluster), pids)
  },
)
