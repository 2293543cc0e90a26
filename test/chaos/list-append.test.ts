/**
 * List-append at stricter levels: at SERIALIZABLE while nodes are killed, and with reads that must not be stale on any
 * node. test/system/chaos.test.ts tests the default level, and explains how to extend or repeat a run.
 */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { targetOf } from '#testing/chaos/run.ts'
import { suite } from '#testing/chaos/suite.ts'
import { needsCluster } from '#testing/cluster.ts'
import { testSeconds } from '#testing/wait.ts'
import { runOn, runWorkload, useCluster } from './chaos.ts'

const cluster = useCluster()

test(
  'on one node, read-only SERIALIZABLE transactions are serializable too, and only the server fails any',
  { skip: needsCluster },
  async (context) => {
    const target = { ...targetOf(cluster(), []), urls: cluster().nodes.map(() => cluster().urlOf(1)) }
    await runOn(
      context,
      target,
      suite.serializable({ level: 'session-serializable', settings: { deadlock_timeout: '20ms' } }),
      {
        seconds: testSeconds(10),
        faultEveryMs: false,
      },
    )
    const { http } = JSON.parse(await cluster().command(['status', '--json']))
    const metrics = await (await fetch(`${http}/metrics`)).text()
    assert.match(metrics, /TYPE allwrite_conflicts_total/)
    assert.deepEqual(metrics.match(/^allwrite_conflicts_total.* [1-9].*/gm), null)
  },
)

test('list-append at SERIALIZABLE shows no write skew while nodes are killed', async (context) => {
  await runWorkload(context, cluster(), suite.serializable(), { kill: true })
})

test('list-append with allwrite.consistency = cluster has no stale read on any node', async (context) => {
  await runWorkload(context, cluster(), suite['cluster-reads']())
})
