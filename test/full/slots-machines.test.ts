/** A PostgreSQL subscriber and pg_recvlogical follow a remote proxy's URL, while the cluster loses and replaces its machines (G20). */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import { insertedIds } from '#testing/change-consumer.ts'
import { connectTo } from '#testing/cluster-client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { checksums } from '#testing/equality.ts'
import { needsEtcd } from '#testing/etcd.ts'
import { startPlainServer } from '#testing/plain-server.ts'
import { createProxyArgs, startRemoteProxy } from '#testing/remote-proxy.ts'
import { startMachine, waitForAllMachinesServing, waitForVotingMembers } from '#testing/test-bed/machines.ts'
import { createTestBed, enterTestBed, needsTestBed } from '#testing/test-bed/network-namespaces.ts'
import { libpqEnv, missing } from '#testing/tools.ts'
import { until, untilSucceeds } from '#testing/wait.ts'

enterTestBed()

const skip = needsCluster || needsEtcd || needsTestBed || missing('pg_recvlogical')
const patiently = { msMax: 180_000, everyMs: 200 }

/** Runs pg_recvlogical, which reconnects by itself and knows no position of its own. */
function receiveLogical(url: string): Disposable & { readonly ids: () => number[] } {
  const args = ['-d', 'postgres', '--slot', 'received', '--start', '--file', '-', '--fsync-interval', '1']
  const child = spawn('pg_recvlogical', [...args, '--status-interval', '1'], {
    env: { ...process.env, ...libpqEnv(url) },
  })
  let output = ''
  child.stdout.on('data', (chunk: Buffer) => (output += chunk.toString()))
  child.stderr.resume()
  return {
    ids: () => insertedIds([{ changes: output.split('\n').slice(0, -1) }], 'item'),
    [Symbol.dispose]: () => void child.kill('SIGKILL'),
  }
}

test(
  'consumers end with exactly the rows of a cluster whose machines are replaced',
  { skip, timeout: 1_500_000 },
  async () => {
    await using stack = new AsyncDisposableStack()
    const bed = createTestBed(4)
    const machines = [await startMachine(bed.hosts[0]!, 1)]
    stack.defer(async () => {
      for (const { cluster } of machines.toReversed()) await cluster[Symbol.asyncDispose]()
    })
    for (const host of bed.hosts.slice(1, 3)) machines.push(await startMachine(host, host.number, machines[0]))
    await waitForVotingMembers(machines)
    const proxy = stack.use(await startRemoteProxy(await createProxyArgs(machines[0]!.cluster, 'app'), bed.hosts[3]))
    const url = proxy.urlFor(machines[0]!.cluster)
    await proxy.waitFor()
    const app = stack.adopt(await connectTo(url), (client) => client.end())
    const schema = 'create table item (id int primary key, n int default 0)'
    await app.query(`${schema}; create publication feed for all tables`)
    await app.query(`select pg_create_logical_replication_slot('received', 'test_decoding')`)
    const receiver = stack.use(receiveLogical(url))
    const subscriber = stack.use(await startPlainServer({ wal_retrieve_retry_interval: '500ms' }))
    const there = stack.adopt(await connectTo(subscriber.url), (client) => client.end())
    await there.query(schema)
    await there.query(`create subscription feed connection '${url}' publication feed`)

    const written: number[] = []
    const stop = new AbortController()
    const writer = (async () => {
      for (let id = 1; !stop.signal.aborted; id++) {
        await app.query('with next as (update item set n = n + 1 where id = $1 / 2) insert into item values ($1)', [id])
        written.push(id)
        await delay(50)
      }
    })()
    stack.defer(() => (stop.abort(), writer))
    const caughtUp = async (): Promise<void> => {
      const { lsn } = (await app.query('select pg_current_wal_lsn() as lsn')).rows[0]
      const sql = `select count(*)::int from pg_replication_slots where active and confirmed_flush_lsn >= $1 and failover`
      await until('both consumers catch up', async () => (await app.query(sql, [lsn])).rows[0].count === 2, patiently)
    }

    for (const [index, old] of machines.entries()) {
      await caughtUp()
      const helper = machines[(index + 1) % 3]!
      await old.cluster.command(['write-node', `n${old.node}`])
      await old.cluster[Symbol.asyncDispose]()
      await untilSucceeds(
        'it is removed',
        () => helper.cluster.command(['remove', `m${old.node}`, '--for-good']),
        patiently,
      )
      machines[index] = await startMachine(old.host, old.node + 3, helper)
      await waitForVotingMembers(machines)
      await waitForAllMachinesServing(machines)
    }
    await caughtUp()
    assert.deepEqual(receiver.ids(), written.slice(0, receiver.ids().length), 'a planned stop repeats nothing')

    const { rows } = await app.query('select node from allwrite.node')
    const lost = machines.find(({ node }) => node === rows[0].node)!
    bed.unplug(lost.host)
    await lost.cluster.killEverything()
    await caughtUp()
    stop.abort()
    await writer
    await caughtUp()
    assert.deepEqual(await checksums(there), await checksums(app))
    // After a crash, pg_recvlogical gets again what it has written but not confirmed, as on PostgreSQL.
    await until('the last row is written', () => receiver.ids().at(-1) === written.at(-1))
    assert.deepEqual([...new Set(receiver.ids())], written)
    bed.heal()
  },
)
