import { deepEqual, equal, rejects } from 'node:assert/strict'
import { test } from 'node:test'
import { Client } from 'pg'
import { openPool, type PoolOptions } from '../../testing/standalone.ts'
import { fakeCluster, fakePool, password } from '../testing/fake-node.ts'
import { contendedMs, Contention, mergeHotTables } from './contention.ts'

/** Starts two scripted nodes. Sessions begin on n1, where `INSERT hot` loses one conflict, and the write node is n2. */
async function begin(settings: PoolOptions['settings'] = {}) {
  const fakes = await fakeCluster(2)
  let attempts = 0
  fakes.node(1).script = (text) => (text === 'INSERT hot' && attempts++ === 0 ? 'conflict' : undefined)
  const pool = await openPool({
    routes: { ...fakes.routes, hasWriteNodes: true, writeNode: () => 2 },
    ...fakePool(),
    settings: { MaxIdleConnectionsPercent: 100, routing: 'balanced', ...settings },
    log: { info: () => undefined, warn: () => undefined },
  })
  const client = new Client({ host: '127.0.0.1', port: pool.port, user: 'app', password, database: 'postgres' })
  await client.connect()
  return {
    fakes,
    pool,
    client,
    /** Runs a statement, and returns the nodes that have received it. */
    nodesOf: async (text: string) => {
      await client.query(text)
      return [1, 2].filter((number) => fakes.node(number).texts.includes(text))
    },
    [Symbol.asyncDispose]: async () => {
      await client.end()
      await pool.close()
      await fakes[Symbol.asyncDispose]()
    },
  }
}

test('a session that loses a conflict replays on the write node once that has caught up, and returns later', async (context) => {
  await using bench = await begin()
  const { client, nodesOf, fakes, pool } = bench
  await client.query('BEGIN')
  deepEqual(await nodesOf('INSERT first'), [1])
  deepEqual(await nodesOf('INSERT hot'), [1, 2])
  await client.query('COMMIT')
  deepEqual(
    fakes.node(2).texts.filter((text) => /catch_up|^INSERT/.test(text)),
    ['SELECT 1 FROM (SELECT) AS allwrite_catch_up', 'INSERT first', 'INSERT hot'],
  )
  deepEqual(await nodesOf('INSERT next'), [2])
  const now = performance.now.bind(performance)
  context.mock.method(performance, 'now', () => now() + contendedMs)
  deepEqual(await nodesOf('INSERT later'), [1])
  deepEqual(fakes.cluster.ledger, ['first', 'hot', 'next', 'later'])
  deepEqual([pool.failovers.masked, pool.balancing.redirected], [1, 2])
})

test('if the client receives the conflict, its retry runs on the write node', async () => {
  await using bench = await begin({ maskConflicts: [] })
  await rejects(bench.client.query('INSERT hot'), { code: '40001' })
  deepEqual(await bench.nodesOf('INSERT retry'), [2])
})

test('with conflictBalancing off, the session stays on its node', async () => {
  await using bench = await begin({ conflictBalancing: false })
  deepEqual([await bench.nodesOf('INSERT hot'), await bench.nodesOf('INSERT next')], [[1], [1]])
})

const counters = (count: number) => [{ database: 'shop', table: 'public.hot', count }]

test('a database is contended only while its conflicts are frequent', () => {
  const contention = new Contention(2)
  const after = (commits: number, count: number) => {
    for (let i = 0; i < commits; i++) contention.recordCommit('shop')
    contention.poll(counters(count), 0)
    return contention.recordCommit('shop')
  }
  equal(after(1, 100), undefined, 'the first poll is the baseline')
  equal(after(1, 104), undefined, 'too few conflicts')
  equal(after(60, 114), undefined, 'too many commits in two threads')
  equal(after(40, 124), 'hot')
  equal(contention.recordCommit('other'), undefined)
  equal(after(1, 7), undefined, 'a node has restarted')
})

test('a table is listed with the transactions of all threads until its conflicts are old', () => {
  const threads = [new Contention(3), new Contention(3), new Contention(3)]
  const listed = () => mergeHotTables(threads.flatMap(({ status }) => status.tables))
  for (const thread of threads) for (const count of [1, 4]) thread.poll(counters(count), 0)
  for (const thread of threads.slice(1)) thread.recordRedirect('shop', 'hot', 2)
  deepEqual(
    listed().map(({ table, node, redirected, conflicts }) => [table, node, redirected, conflicts]),
    [['hot', 2, 2, 3]],
  )
  for (const thread of threads) thread.poll(counters(4), contendedMs)
  deepEqual(listed(), [])
})
