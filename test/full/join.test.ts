/** A node that loses its data is rebuilt from a donor, without affecting the other nodes. */
import assert from 'node:assert/strict'
import { existsSync, readdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import { nodeDiverged } from '#testing/agent-errors.ts'
import { needsCluster } from '#testing/cluster.ts'
import type { Cluster } from '#testing/cluster.ts'
import { connectBypassingAgent } from '#testing/private-server.ts'
import { signal } from '#testing/processes.ts'
import { until } from '#testing/wait.ts'
import { nodeDirectoryOf, lineageOf, startWithMinimalRetention, underLoad } from './joining.ts'

const skip = needsCluster

let cluster: Cluster
before(async () => {
  if (!skip) cluster = await startWithMinimalRetention()
})
after(() => cluster?.[Symbol.asyncDispose]())

test('a node whose data directory was deleted is rebuilt from a donor under load', { skip }, async (context) => {
  await underLoad(cluster, context, [1, 2, 4], async () => {
    await cluster.command(['kill', 'n3'])
    rmSync(join(nodeDirectoryOf(cluster, 3), 'pgdata'), { recursive: true })
    await cluster.command(['start', 'n3'])
  })
  assert.match((await lineageOf(cluster, 3)).join(), /^[124],3$/, 'a copy of another')
  assert.deepEqual(
    readdirSync(nodeDirectoryOf(cluster, 3)).filter((name) => /copy|partial|old|rebuild/.test(name)),
    [],
    'nothing of the copying is left',
  )
})

test('an agent that is killed during the base backup restarts the copy automatically', { skip }, async (context) => {
  await underLoad(cluster, context, [1, 2, 4], async () => {
    await cluster.command(['kill', 'n3'])
    rmSync(join(nodeDirectoryOf(cluster, 3), 'pgdata'), { recursive: true })
    const started = cluster.command(['start', 'n3'])
    await until('n3 copies', () => existsSync(join(nodeDirectoryOf(cluster, 3), 'pgdata.partial')), { everyMs: 5 })
    const killed = (await cluster.status()).find(({ id }) => id === 'n3')?.agentPid
    assert(killed)
    signal(killed, 'SIGKILL')
    await started
  })
  assert.match((await lineageOf(cluster, 3)).join(), /^[1-4,]+,3$/)
})

test('a node that was tampered with leaves service and is rebuilt automatically', { skip }, async (context) => {
  await underLoad(cluster, context, [1, 2, 4], async () => {
    const before = (await cluster.status()).find(({ id }) => id === 'n3')?.agentPid
    cluster.expectErrors(nodeDiverged)
    const tamperer = await connectBypassingAgent(cluster, 3)
    await tamperer.query(
      'begin; set local session_replication_role = replica; delete from counters where id = 1; commit',
    )
    await tamperer.end()
    await until(
      'n3 has another agent',
      async () => {
        const now = (await cluster.status()).find(({ id }) => id === 'n3')
        return now?.state === 'serving' && now.agentPid !== before
      },
      { msMax: 60_000, everyMs: 100 },
    )
  })
  assert(
    existsSync(join(nodeDirectoryOf(cluster, 3), 'pgdata.diverged', 'PG_VERSION')),
    'what diverged is kept, to be looked at',
  )
})
