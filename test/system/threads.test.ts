/**
 * Tests a cluster whose agents and proxy have several threads. Consecutive connections go to different threads, and no
 * client can tell.
 */
import assert from 'node:assert/strict'
import { after, before, test, type TestContext } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import type { Client } from 'pg'
import { cancel, connectTo } from '#testing/cluster-client.ts'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { waitForAllServing } from '#testing/convergence.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { fieldsOf } from '#testing/errors.ts'
import { startProxy } from '#testing/proxy.ts'
import { slowTest } from '#testing/slow-test.ts'
import { until } from '#testing/wait.ts'

const skip = needsCluster
const threads = 3
const args = ['--threads', String(threads)]

let cluster: Cluster
before(async () => {
  if (skip !== false) return
  cluster = await startCluster({ nodes: 2, args })
  const client = await connectTo(cluster.url)
  await client.query('CREATE TABLE counter (id int PRIMARY KEY, n int); INSERT INTO counter VALUES (1, 0), (2, 0)')
  await client.end()
})
after(() => cluster?.[Symbol.asyncDispose]())

const connect = async (t: TestContext, url: string, count = threads) => {
  const clients = await Promise.all(Array.from({ length: count }, () => connectTo(url)))
  t.after(() => Promise.all(clients.map((client) => client.end())))
  return clients as [Client, ...Client[]]
}
const adminUrl = (url: string) => new URL('/pgbouncer', url).href
const valueOf = async (client: Client, sql: string) => Object.values((await client.query(sql)).rows[0])[0]

test('a client sees the commits of clients in other threads at once', { skip }, async (t) => {
  const clients = await connect(t, cluster.url)
  for (let round = 0; round < 20; round++) {
    for (const writer of clients) {
      const n = await valueOf(writer, 'UPDATE counter SET n = n + 1 WHERE id = 1 RETURNING n')
      const seen = await Promise.all(clients.map((client) => valueOf(client, 'SELECT n FROM counter WHERE id = 1')))
      assert.deepEqual(new Set(seen), new Set([n]))
    }
  }
})

test('when a function starts to write, every thread replicates its next call', { skip }, async (t) => {
  const clients = await connect(t, cluster.urlOf(1))
  const define = (body: string) =>
    clients[0].query(`CREATE OR REPLACE FUNCTION visit() RETURNS int LANGUAGE sql AS $$${body}$$`)
  const visitAll = () => Promise.all(clients.map((client) => client.query('SELECT visit()')))
  await clients[0].query('CREATE TABLE visits (id serial PRIMARY KEY)')
  await define('SELECT 0')
  for (let round = 0; round < 10; round++) await visitAll()
  await define('INSERT INTO visits DEFAULT VALUES RETURNING id')
  await visitAll()
  assert.equal(await valueOf(clients[0], 'SELECT count(*)::int FROM visits'), threads)
  await assertAllEqual(cluster)
})

test('a cancel request finds its statement in any thread', { skip }, async (t) => {
  for (const url of [cluster.url, cluster.urlOf(1)]) {
    for (const client of await connect(t, url)) {
      const slow = client.query('SELECT pg_sleep(60)').then(() => ({ code: 'none' }), fieldsOf)
      const { code } = await until('the statement ends', () =>
        cancel(client).then(() => Promise.race([slow, delay(50, undefined)])),
      )
      assert.equal(code, '57014')
    }
  }
})

test('a transaction imports the snapshot of a client in another thread', { skip }, async (t) => {
  const [exporter, ...importers] = await connect(t, cluster.url)
  const read = 'SELECT n FROM counter WHERE id = 1'
  await exporter.query('BEGIN ISOLATION LEVEL REPEATABLE READ')
  const snapshot = await valueOf(exporter, 'SELECT pg_export_snapshot()')
  for (const importer of importers) {
    await importer.query('UPDATE counter SET n = n + 1 WHERE id = 1')
    await importer.query('BEGIN ISOLATION LEVEL REPEATABLE READ')
    await importer.query(`SET TRANSACTION SNAPSHOT '${String(snapshot)}'`)
    assert.equal(await valueOf(importer, read), await valueOf(exporter, read))
    await importer.query('COMMIT')
  }
  await exporter.query('COMMIT')
})

test('the admin database lists the clients of all threads, and PAUSE holds them all', { skip }, async (t) => {
  const clients = await connect(t, `${cluster.url}?application_name=listed`)
  const [admin] = await connect(t, adminUrl(cluster.url), 1)
  await admin.query('PAUSE')
  let answers = 0
  const queries = clients.map((client) => client.query('SELECT 1').then(() => answers++))
  await until('every client waits', async () => {
    const { rows } = await admin.query('SHOW CLIENTS')
    return rows.filter((row) => row.application_name === 'listed' && row.state === 'waiting').length === threads
  })
  assert.equal(answers, 0)
  await admin.query('RESUME')
  await Promise.all(queries)
})

test('during PAUSE, a client can log in to any thread if one like it has logged in before', { skip }, async (t) => {
  const url = `${cluster.url}?application_name=known`
  await connect(t, url, 1)
  const [admin] = await connect(t, adminUrl(cluster.url), 1)
  await admin.query('PAUSE')
  const clients = await connect(t, url, 2 * threads)
  await admin.query('RESUME')
  for (const client of clients) assert.equal(await valueOf(client, 'SHOW application_name'), 'known')
})

slowTest(
  'the free connections of other threads and endpoints do not use up a role’s CONNECTION LIMIT',
  { skip },
  async (t) => {
    const [holder] = await connect(t, cluster.url, 1)
    await holder.query(`CREATE ROLE limited LOGIN PASSWORD 'word' CONNECTION LIMIT 1; GRANT ALL ON counter TO limited`)
    const url = Object.assign(new URL(cluster.url), { username: 'limited', password: 'word' }).href
    await holder.query('BEGIN; SELECT FROM counter FOR UPDATE')
    for (let round = 0; round < 2 * threads; round++) {
      const [client] = await connect(t, url, 1)
      // Only the write node has the locks.
      assert.equal((await client.query('SELECT FROM counter FOR UPDATE SKIP LOCKED')).rowCount, 0)
      await client.end()
    }
    await holder.query('ROLLBACK; ALTER ROLE limited CONNECTION LIMIT -1')
    const clients = await connect(t, url, 2 * threads)
    const [pinned] = await connect(t, Object.assign(new URL(url), { port: new URL(cluster.pinnedUrl).port }).href, 1)
    await holder.query('ALTER ROLE limited CONNECTION LIMIT 1')
    // Whichever node is the pinned writer, the other endpoint has a free connection to it.
    for (const client of clients) await client.query('SELECT 1')
    assert.equal(await valueOf(pinned, 'SELECT current_user'), 'limited')
  },
)

slowTest(
  'a role at its CONNECTION LIMIT waits for the write node, and diverts no other client',
  { skip },
  async (t) => {
    const [admin] = await connect(t, cluster.url, 1)
    await admin.query(`CREATE ROLE busy LOGIN PASSWORD 'word'; GRANT ALL ON counter TO busy`)
    const url = Object.assign(new URL(cluster.url), { username: 'busy', password: 'word' }).href
    const [[holder], [waiter]] = [await connect(t, url, 1), await connect(t, url, 1)]
    await admin.query('ALTER ROLE busy CONNECTION LIMIT 1')
    await holder.query('BEGIN; UPDATE counter SET n = -1')
    const waiting = valueOf(waiter, 'SELECT n FROM counter FOR UPDATE')
    for (let round = 0; round < 3; round++) {
      await delay(100)
      for (const client of await connect(t, `${cluster.url}?application_name=new${round}`))
        assert.equal((await client.query('SELECT FROM counter FOR UPDATE SKIP LOCKED')).rowCount, 0)
    }
    await holder.query('COMMIT')
    assert.equal(await waiting, -1)
  },
)

slowTest('open sessions share a CONNECTION LIMIT that is lowered below the number of threads', { skip }, async (t) => {
  const [admin] = await connect(t, cluster.url, 1)
  await admin.query(`CREATE ROLE crowded LOGIN PASSWORD 'word'`)
  const url = Object.assign(new URL(cluster.url), { username: 'crowded', password: 'word' }).href
  const clients = await connect(t, url, 2 * threads)
  await admin.query('ALTER ROLE crowded CONNECTION LIMIT 1')
  const served = new Set<Client>()
  const work = async (client: Client) => {
    for (; served.size < clients.length; served.add(client)) await client.query('BEGIN; SELECT pg_sleep(0.05); COMMIT')
  }
  await assert.doesNotReject(Promise.all(clients.map(work)))
})

slowTest('a pool with fewer connections than threads keeps its limit, and serves every client', { skip }, async (t) => {
  await using proxy = await startProxy(cluster, 'pinned', [...args, '--pool', 'nodeConnectionsMax=1'])
  const clients = await connect(t, proxy.url, 2 * threads)
  const commits = clients.map(() => 0)
  const spans: { began: number; ended: number }[] = []
  const span = `SELECT extract(epoch FROM now())::float8 AS began, extract(epoch FROM clock_timestamp())::float8 AS ended
    FROM pg_sleep(0.005)`
  // Every client stays busy until the slowest one has had its turns.
  const work = async (client: Client, index: number) => {
    for (; Math.min(...commits) < 3; commits[index]!++) spans.push((await client.query(span)).rows[0])
  }
  await Promise.all(clients.map(work))
  spans.sort((a, b) => a.began - b.began)
  assert.ok(spans.every(({ began }, index) => began >= (spans[index - 1]?.ended ?? 0)))
})

test('a session that commits a change of its state during a drain moves with that state', { skip }, async (t) => {
  const clients = await connect(t, cluster.url)
  for (const client of clients) await client.query(`BEGIN; DO $$BEGIN SET work_mem = '7MB'; END$$`)
  const dataDir = await valueOf(clients[0], 'SHOW data_directory')
  const number = cluster.nodes.findIndex((node) => node.dataDir === dataDir) + 1
  const idle = await connectTo(cluster.urlOf(number))
  const draining = cluster.command(['drain', `n${number}`])
  await new Promise((resolve) => idle.once('end', resolve))
  for (const client of clients) await client.query('COMMIT')
  await draining
  for (const client of clients) assert.equal(await valueOf(client, 'SHOW work_mem'), '7MB')
  await cluster.command(['undrain', `n${number}`])
})

test('when an agent is killed, every transaction of every thread commits exactly once', { skip }, async (t) => {
  const clients = await connect(t, cluster.url, 2 * threads)
  const increment = 'UPDATE counter SET n = n + 1 WHERE id = 2 RETURNING n'
  const dataDir = await valueOf(clients[0], `UPDATE counter SET n = 0 RETURNING current_setting('data_directory')`)
  const writeNode = cluster.nodes.find((node) => node.dataDir === dataDir)!
  const rounds = 30
  const work = async (client: Client) => {
    for (let round = 0; round < rounds; round++) {
      if ((await valueOf(client, increment)) === rounds) process.kill(writeNode.agentPid, 'SIGKILL')
    }
  }
  await Promise.all(clients.map(work))
  assert.equal(await valueOf(clients[0], 'SELECT n FROM counter WHERE id = 2'), rounds * clients.length)
  await waitForAllServing(cluster)
  await assertAllEqual(cluster)
})
