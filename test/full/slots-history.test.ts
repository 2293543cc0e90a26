/** A cluster slot never continues silently in a cluster whose history differs from the one that its consumer has seen (G20). */
import assert from 'node:assert/strict'
import { chmodSync, mkdtempDisposableSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { allwriteBin, needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { outcomeOf } from '#testing/errors.ts'
import { needsEtcd } from '#testing/etcd.ts'
import { connectReplication } from '#testing/replication-client.ts'
import { run } from '#testing/tools.ts'

const column = async ({ url }: Cluster, sql: string): Promise<string[]> =>
  (await withClient(url, (client) => client.query({ text: sql, rowMode: 'array' }))).rows.map(([first]) =>
    String(first),
  )

const createSlot = (cluster: Cluster) =>
  column(cluster, `select pg_create_logical_replication_slot('feed', 'test_decoding')`)
const consume = (cluster: Cluster) =>
  column(cluster, `select substr(data, 20) from pg_logical_slot_get_changes('feed', null, null) where data ~ '^table'`)

/** Leaves a slot whose consumer has confirmed all changes, so that it needs no earlier WAL. */
async function setUp(cluster: Cluster): Promise<void> {
  await column(cluster, 'create table item (id int primary key)')
  await createSlot(cluster)
  await column(cluster, 'insert into item values (1)')
  assert.deepEqual(await consume(cluster), ['INSERT: id[integer]:1'])
}

async function assertLostAndReplaceable(cluster: Cluster): Promise<void> {
  assert.deepEqual(await column(cluster, `select wal_status from pg_replication_slots where failover`), ['lost'])
  assert.equal(await outcomeOf(consume(cluster)), '55000')
  await using replication = await connectReplication(cluster.url)
  assert.equal(await outcomeOf(replication.query('START_REPLICATION SLOT feed LOGICAL 0/0')), '55000')
  await column(cluster, `select pg_drop_replication_slot('feed')`)
  await createSlot(cluster)
  await column(cluster, 'insert into item values (9)')
  assert.deepEqual(await consume(cluster), ['INSERT: id[integer]:9'])
}

test('a backtrack arrives as changes, and a restore loses the slot', { skip: needsCluster }, async () => {
  using root = mkdtempDisposableSync(join(tmpdir(), 'allwrite-slots-'))
  chmodSync(root.path, 0o755)
  const [backups, dir] = [join(root.path, 'backups'), join(root.path, 'restored')]
  {
    await using cluster = await startCluster({ nodes: 1, args: ['--backtrack-window', '1h'] })
    await setUp(cluster)
    const [before] = await column(cluster, 'select latest_position from allwrite.backtrack_reach()')
    await column(cluster, 'insert into item values (2)')
    assert.deepEqual(await consume(cluster), ['INSERT: id[integer]:2'])
    await column(cluster, `select allwrite.backtrack('${before}')`)
    assert.deepEqual(await consume(cluster), ['DELETE: id[integer]:2'])
    await cluster.command(['backup', '--to', backups])
  }
  const { stderr } = await run(allwriteBin, ['restore', '--from', backups, '--to', dir])
  assert.match(stderr, /replication slot "feed" is lost/)
  await using restored = await startCluster({ from: { dir } })
  await assertLostAndReplaceable(restored)
})

test('a recovery loses the slot', { skip: needsCluster || needsEtcd }, async () => {
  await using lost = await startCluster({ nodes: 1, fsync: true, room: 3 })
  await using left = await startCluster({ nodes: 1, room: 3, joins: lost })
  await setUp(left)
  await Promise.all([lost.killEverything(), left.killEverything()])
  await left.command(['recover', '--for-good'])
  await left.restart()
  await assertLostAndReplaceable(left)
})
