/** A node that diverges again and again returns by itself, and the cluster reports why and until when it waits (ADR 14). */
import assert from 'node:assert/strict'
import { readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { nodeDiverged } from '#testing/agent-errors.ts'
import { withClient } from '#testing/client.ts'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import { waitForAllServing } from '#testing/convergence.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { signal, isAlive } from '#testing/processes.ts'
import { until } from '#testing/wait.ts'
import { tamperWith } from './tamper.ts'

test('a node that keeps diverging reports its wait, and returns by itself', { skip: needsCluster }, async () => {
  await using cluster = await startCluster({ nodes: 2, expectedErrors: [nodeDiverged] })
  const history = join(cluster.dir, 'n2', 'trips')
  const status = async () => JSON.parse(await cluster.command(['status', '--json']))
  const onFirst = (sql: string) => withClient(cluster.urlOf(1), (client) => client.query(sql))
  /** Inserts a row only on n2, so that n2 cannot apply the same key from n1. */
  const plantRow = async (id: number): Promise<void> => {
    await assertAllEqual(cluster)
    await tamperWith(cluster, 2, `insert into item values (${id})`)
  }
  await onFirst('create table item (id int primary key)')

  // After many rebuilds, the next one waits for an hour.
  writeFileSync(history, JSON.stringify([{ position: 1, at: Date.now(), repeats: 20 }]))
  await plantRow(1)
  await onFirst('insert into item values (1)')
  await until('n2 waits', async () => (await status()).nodes[1].rebuildAt !== undefined, {
    everyMs: 1_000,
    msMax: 120_000,
  })
  const { http, nodes } = await status()
  const { state, note, rebuildAt } = nodes[1]
  assert.equal(state, 'inconsistent')
  assert.match(note, /^could not apply position \d+: duplicate key.* 22 times in a row/)
  assert((await cluster.command(['status'])).includes(`waits until ${rebuildAt}`))
  const metrics = await (await fetch(`${http}/metrics`)).text()
  assert(metrics.includes('allwrite_node_state{node="n2",state="inconsistent"} 1\n'))
  assert(metrics.includes(`allwrite_node_rebuild_timestamp_seconds{node="n2"} ${Date.parse(rebuildAt) / 1000}\n`))

  // The wait outlasts a restart of the node and of the supervisor, and blocks neither.
  await assert.rejects(cluster.command(['restart', 'n2']), /n2 is inconsistent: .* waits until/)
  signal(cluster.pid, 'SIGKILL')
  await until('the supervisor is gone', () => !isAlive(cluster.pid))
  assert.equal((await status()).nodes[1].rebuildAt, rebuildAt)
  await cluster.restart()
  assert.equal((await status()).nodes[1].rebuildAt, rebuildAt)

  rmSync(history)
  await waitForAllServing(cluster)

  // The node diverges while a command starts it, and has to wait for the first delay. No operator helps it.
  await plantRow(2)
  await cluster.command(['stop', 'n2'])
  writeFileSync(history, JSON.stringify([{ position: 1, at: Date.now() }]))
  await onFirst('insert into item values (2)')
  await assert.rejects(cluster.command(['start', 'n2']), /n2 is inconsistent: could not apply position/)
  await until('n2 serves', async () => (await cluster.status())[1]?.state === 'serving', {
    everyMs: 500,
    msMax: 180_000,
  })
  const { at, delayMs, rebuilt } = JSON.parse(readFileSync(history, 'utf8')).at(-1)
  assert(delayMs > 0 && rebuilt.at >= at + delayMs, 'the rebuild has waited')
  assert.equal((await status()).nodes[1].rebuildAt, undefined)
  await assertAllEqual(cluster)
})
