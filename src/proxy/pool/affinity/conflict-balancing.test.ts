import { deepEqual, equal, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { Client } from 'pg'
import type { TableConflicts } from '../../view.ts'
import { fakeCluster, fakePool, password } from '../testing/fake-node.ts'
import { until } from '../testing/helpers.ts'
import { openPool } from '../../testing/standalone.ts'
import { query } from '../../../wire/pgwire/messages.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import { ConflictBalancing, AffinityRouter } from './conflict-balancing.ts'
import type { PoolKey } from '../connections/connections.ts'
import { freshState } from '../session/state.ts'
import { alone } from '../siblings.ts'
import { validatePoolSettings } from '../settings.ts'

const tables = ['t0', 't1', 't2', 't3', 't4', 't5'] as const

/** Starts four scripted nodes, of which sessions prefer the first, and a pool with a very short polling interval. */
async function begin() {
  const fakes = await fakeCluster(4)
  let told: readonly TableConflicts[] = []
  let looks = 0
  const conflicts = (): readonly TableConflicts[] => {
    looks++
    return told
  }
  const pool = await openPool({
    routes: { ...fakes.routes, conflicts },
    ...fakePool(),
    settings: { MaxIdleConnectionsPercent: 100, conflictBalancing: true },
    sweepMs: 5,
    log: {
      info: () => undefined,
      warn: (_fields, message) => {
        throw new Error(message)
      },
    },
  })
  const clients: Client[] = []
  const connect = async (database = 'postgres'): Promise<Client> => {
    const client = new Client({ host: '127.0.0.1', port: pool.port, user: 'app', password, database })
    client.on('error', () => undefined)
    clients.push(client)
    await client.connect()
    return client
  }
  return {
    fakes,
    pool,
    connect,
    /** Reports conflicts on all tables while a client writes them, until each has an affinity node. */
    heat: async (): Promise<void> => {
      const writer = await connect()
      await until(() => looks > 0)
      told = tables.map((table) => ({ database: 'postgres', table: `public.${table}`, count: 50 }))
      while (pool.balancing.tables.filter(({ node }) => node !== undefined).length < tables.length)
        for (const table of tables) {
          await writer.query('BEGIN')
          await writer.query(`UPDATE ${table} SET n = 0`)
          await writer.query('COMMIT')
        }
    },
    /** Returns the numbers of the nodes that ran the SQL. */
    ranAt: (text: string) => [1, 2, 3, 4].filter((number) => fakes.node(number).texts.includes(text)),
    [Symbol.asyncDispose]: async () => {
      for (const client of clients) await client.end().catch(() => undefined)
      await pool.close()
      await fakes[Symbol.asyncDispose]()
    },
  }
}

test('a transaction runs on the affinity node of the table that it is predicted to write, and others are routed normally', async () => {
  await using bench = await begin()
  const { pool, connect, ranAt, fakes } = bench
  const before = await connect()
  await before.query('UPDATE t0 SET n = 7')
  deepEqual(ranAt('UPDATE t0 SET n = 7'), [1], 'no table has an affinity node')
  await bench.heat()
  const hot = pool.balancing.tables.find(({ node }) => node !== 1)
  const home = hot?.node ?? 0
  ok(hot && home > 1, 'the affinity node of some table is not the default node')

  const one = await connect()
  await one.query(`UPDATE ${hot.table} SET n = 10`)
  deepEqual(ranAt(`UPDATE ${hot.table} SET n = 10`), [home], 'the SQL string names the table')

  const cold = await connect()
  await cold.query('UPDATE cold SET n = 2')
  deepEqual(ranAt('UPDATE cold SET n = 2'), [1])
  const seen = fakes.node(home).texts.length
  await cold.query(`UPDATE ${hot.table} SET n = 3`)
  deepEqual(ranAt(`UPDATE ${hot.table} SET n = 3`), [home])
  deepEqual(
    fakes
      .node(home)
      .texts.slice(seen)
      .filter((text) => /^(?:SELECT|UPDATE) (?!allwrite.open_connection)/.test(text)),
    ['SELECT 1 FROM (SELECT) AS allwrite_catch_up', `UPDATE ${hot.table} SET n = 3`],
    'the pool waits for the session’s own writes',
  )
  await cold.query('UPDATE cold SET n = 4')
  deepEqual(ranAt('UPDATE cold SET n = 4'), [home], 'the session stays on its node until it has a reason to move')

  const named = await connect()
  const statement = { name: 's', text: `/* 5 */ DELETE FROM public.${hot.table} WHERE id = 1` }
  await named.query(statement)
  await named.query('UPDATE cold SET n = 6')
  await named.query(statement)
  deepEqual(ranAt(statement.text), [home], 'prepared')
})

test('an explicit transaction’s writes are predicted from earlier ones of its session, or else of its application', async () => {
  await using bench = await begin()
  const { pool, connect, ranAt } = bench
  await bench.heat()
  const block = async (client: Client, text: string): Promise<void> => {
    await client.query('BEGIN READ WRITE')
    await client.query('SELECT x')
    await client.query(text)
    await client.query('COMMIT')
  }
  const hot = pool.balancing.tables.find(({ node }) => node !== 1)
  ok(hot)
  const first = await connect()
  await block(first, `UPDATE ${hot.table} SET n = 1`)
  deepEqual(ranAt(`UPDATE ${hot.table} SET n = 1`), [1], 'the write was not predicted')
  await block(first, `UPDATE ${hot.table} SET n = 2`)
  deepEqual(ranAt(`UPDATE ${hot.table} SET n = 2`), [hot.node])
  const second = await connect()
  await block(second, `UPDATE ${hot.table} SET n = 3`)
  deepEqual(ranAt(`UPDATE ${hot.table} SET n = 3`), [hot.node], 'a new session is routed too')
})

test('a transaction that has only just begun moves transparently to the affinity node of the first table that it locks', async () => {
  await using bench = await begin()
  const { pool, connect, ranAt, fakes } = bench
  const spread = await Promise.all(tables.map(() => connect()))
  let moved = 0
  for (const [index, table] of tables.entries()) {
    const client = spread[index]!
    const text = `SELECT n FROM ${table} FOR UPDATE`
    equal((await client.query('BEGIN')).command, 'BEGIN')
    if (index % 2 === 0) await client.query('SAVEPOINT s')
    await client.query(text)
    await client.query(`INSERT ${table}`)
    equal((await client.query('COMMIT')).command, 'COMMIT')
    const home = pool.balancing.tables.find((one) => one.table === table)?.node
    deepEqual(ranAt(text), [home])
    if (home !== 1) moved++
  }
  ok(moved > 0)
  deepEqual(fakes.cluster.ledger, [...tables])
  // After its first real statement, a transaction stays on its node.
  const client = await connect()
  await client.query('BEGIN')
  await client.query('SELECT 0')
  const began = ranAt('SELECT 0')
  const other = pool.balancing.tables.find(({ node }) => !began.includes(node ?? 0))
  await client.query(`SELECT late FROM ${other?.table} FOR UPDATE`)
  deepEqual(ranAt(`SELECT late FROM ${other?.table} FOR UPDATE`), began)
  await client.query('ROLLBACK')
})

test('a transaction is redirected to an affinity node only once, even if it did not arrive there', () => {
  const balancing = new ConflictBalancing({
    routes: { kind: 'cluster', takers: () => [1, 2], conflicts: () => [] },
    settings: validatePoolSettings({}),
    siblings: alone(),
  })
  balancing.poll()
  const steering = new AffinityRouter(balancing, { database: 'shop' } as PoolKey)
  const frame = (text: string): ClientFrame => ({
    type: 'Q'.charCodeAt(0),
    isCall: false,
    bytes: query(text),
  })
  const locking = frame('SELECT 1 FROM hot FOR UPDATE')
  const state = freshState()
  steering.routeFirstStatement(frame('BEGIN'), state, 1)
  steering.routeNextStatement(locking, state, 1)
  const home = balancing.affinities.affinityNodeOf('shop', ['hot']) ?? 0
  const other = 3 - home
  for (let transaction = 0; transaction < 2; transaction++) {
    steering.routeFirstStatement(frame('BEGIN'), state, other)
    equal(steering.routeNextStatement(locking, state, home), undefined)
    equal(steering.routeNextStatement(locking, state, other), home)
    equal(steering.routeNextStatement(locking, state, other), undefined)
  }
})

test('transactions run elsewhere if their affinity node is down, and the console shows affinity nodes and can disable balancing', async () => {
  await using bench = await begin()
  const { pool, connect, ranAt, fakes } = bench
  await bench.heat()
  const hot = pool.balancing.tables.find(({ node }) => node !== 1)
  ok(hot)
  const console = await connect('pgbouncer')
  const { rows } = await console.query<Record<string, string>>('SHOW CONFLICTS')
  const row = rows.find(({ table }) => table === hot.table)
  deepEqual([row?.['database'], row?.['home'], row?.['conflicts']], ['postgres', `n${hot.node}`, '0'])
  const client = await connect()
  await client.query(`UPDATE ${hot.table} SET n = 1 /* at home */`)
  fakes.node(hot.node ?? 0).kill()
  await client.query(`UPDATE ${hot.table} SET n = 2`)
  deepEqual(ranAt(`UPDATE ${hot.table} SET n = 2`), [1])
  await fakes.restart(hot.node ?? 0)
  await console.query('SET conflictBalancing = off')
  const other = await connect()
  await other.query(`UPDATE ${hot.table} SET n = 3`)
  deepEqual(ranAt(`UPDATE ${hot.table} SET n = 3`), [1])
  await until(() => pool.balancing.tables.length === 0)
  equal(pool.size > 0, true)
})
