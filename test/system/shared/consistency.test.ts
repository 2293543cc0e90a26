/** Tests `allwrite.consistency`: which writes a read on another node must include. */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type { Client } from 'pg'
import { needsCluster } from '#testing/cluster.ts'
import { connectTo } from '#testing/cluster-client.ts'
import { errorOf } from '#testing/errors.ts'
import { openSharedCluster } from '#testing/shared-cluster.ts'
import type { SharedCluster } from '#testing/shared-cluster.ts'
import { isQuickRun, slowTest } from '#testing/slow-test.ts'
import { testSeconds } from '#testing/wait.ts'

const skip = needsCluster

let cluster: SharedCluster
before(async () => {
  if (skip !== false) return
  cluster = await openSharedCluster()
  const client = await cluster.connect(1)
  await client.query('create table seen (id int primary key, n int not null); insert into seen values (1, 0)')
  await client.end()
})
after(() => cluster?.[Symbol.asyncDispose]())

/**
 * Writes on n1 and reads on n2 immediately after each acknowledgement. Returns the number of stale reads and of all
 * reads.
 */
const staleReads = async (prepare: (reader: Client) => Promise<unknown>): Promise<[number, number]> => {
  const [writer, reader] = await Promise.all([cluster.connect(1), cluster.connect(2)])
  await prepare(reader)
  let stale = 0
  let reads = 0
  const deadline = performance.now() + testSeconds(3) * 1000
  for (; performance.now() < deadline; reads++) {
    const written = await writer.query<{ n: number }>('update seen set n = n + 1 where id = 1 returning n')
    const read = await reader.query<{ n: number }>('select n from seen where id = 1')
    if ((read.rows[0]?.n ?? -1) < (written.rows[0]?.n ?? 0)) stale += 1
  }
  await Promise.all([writer.end(), reader.end()])
  return [stale, reads]
}

test(
  'a statement never fails because it missed a change that another node committed before it began',
  { skip },
  async () => {
    const [one, other] = await Promise.all([cluster.connect(1), cluster.connect(2)])
    await one.query('create table customer (id int primary key)')
    await one.query('create table purchase (id int primary key, customer int references customer)')
    for (let id = 0; id < (isQuickRun ? 10 : 40); id++) {
      await one.query('insert into customer values ($1)', [id])
      await other.query('insert into purchase values ($1, $1)', [id])
      await other.query('delete from purchase where id = $1', [id])
      await one.query('insert into purchase values ($1, $1)', [id])
      await one.query(`create table made_${id} (id int)`)
      await other.query(`insert into made_${id} values (1)`)
    }
    assert.equal((await errorOf(other.query('insert into purchase values (50, 50)'))).code, '23503')
    assert.equal((await errorOf(other.query('insert into purchase values (1, 1)'))).code, '23505')
    await Promise.all([one.end(), other.end()])
  },
)

slowTest(
  'every client of an endpoint sees all commits acknowledged to any of them, on any node',
  { skip },
  async () => {
    const reader = new URL(cluster.url)
    reader.port = String(Number(reader.port) + 1)
    const urls = [
      ...Array.from({ length: 6 }, () => `${cluster.url}?options=-c%20allwrite.reads%3Dbalanced`),
      String(reader),
    ]
    const clients = await Promise.all(urls.map((url) => connectTo(url)))
    const [first, ...others] = clients
    await first!.query('create table told (id int primary key, n int not null default 0)')
    for (let id = 0; id < 100; id++) {
      const [one, other, third] = [0, 1, 2].map((at) => clients[(id + at) % 6]!)
      await one!.query('insert into told values ($1)', [id])
      const read = await Promise.all(clients.map((client) => client.query('select from told where id = $1', [id])))
      assert.deepEqual([...new Set(read.map(({ rowCount }) => rowCount))], [1], `row ${id}`)
      await other!.query('begin')
      await third!.query('update told set n = 1 where id = $1', [id])
      assert.equal((await other!.query('delete from told where id = $1 and n = 1', [id])).rowCount, 1)
      await other!.query('commit')
    }
    await Promise.all([first, ...others].map((client) => client!.end()))
  },
)

test('by default, every port sees the commits that any other port has acknowledged', { skip }, async () => {
  const endpoint = (offset: number): string => {
    const url = new URL(cluster.url)
    return Object.assign(url, { port: String(Number(url.port) + offset) }).href
  }
  const balanced = `${cluster.url}?options=-c%20allwrite.routing%3Dbalanced`
  const urls = [cluster.url, endpoint(2), balanced, ...cluster.nodes.map(({ url }) => url)]
  const writers = await Promise.all(urls.map((url) => connectTo(url)))
  const readers = [...writers, await connectTo(endpoint(1))]
  await writers[0]!.query('create table passed (id int primary key, n int not null default 0)')
  for (let id = 0; id < writers.length ** 2; id++) {
    const [one, other] = [id, Math.floor(id / writers.length)].map((at) => writers[at % writers.length]!)
    await one!.query('insert into passed values ($1)', [id])
    assert.equal((await other!.query('update passed set n = 1 where id = $1', [id])).rowCount, 1, `row ${id}`)
    const read = await Promise.all(
      readers.map((client) => client.query(`select from passed where id = ${id} and n = 1`)),
    )
    assert.deepEqual([...new Set(read.map(({ rowCount }) => rowCount))], [1], `row ${id}`)
  }
  await Promise.all(readers.map((client) => client.end()))
})

test(
  'with cluster consistency, a read includes every commit acknowledged on any node before it began',
  { skip },
  async (context) => {
    const [stale, reads] = await staleReads((reader) => reader.query(`set allwrite.consistency = 'cluster'`))
    context.diagnostic(`${reads} reads at 'cluster', none stale`)
    assert(reads > 0)
    assert.equal(stale, 0)
    // For comparison, count the stale reads at `eventual`. This is not asserted, because a fast node may have none.
    const [without, of] = await staleReads(() => Promise.resolve())
    context.diagnostic(`at 'eventual' ${without} of ${of} reads at n2 missed what n1 had just committed`)
  },
)

test('an invalid value is rejected with PostgreSQL’s error', { skip }, async () => {
  const client = await cluster.connect(3)
  const error = await errorOf(client.query(`set allwrite.consistency = 'strong'`))
  assert.equal(error.code, '22023')
  assert.match(error.message, /invalid value for parameter "allwrite.consistency": "strong"/)
  assert.match(error.hint, /session, cluster, eventual/)
  await client.end()
})

test(
  'a session that has never set the level can show it, and can run RESET ALL in a transaction',
  { skip },
  async () => {
    for (const url of [cluster.urlOf(1), cluster.url]) {
      const client = await connectTo(url)
      try {
        await client.query('begin')
        await client.query('reset all')
        assert.deepEqual((await client.query('show allwrite.consistency')).rows, [
          { 'allwrite.consistency': 'session' },
        ])
        assert.equal((await client.query('commit')).command, 'COMMIT')
      } finally {
        await client.end()
      }
    }
  },
)
