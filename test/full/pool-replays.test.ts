/** If the pool cannot replay a transaction, its session continues as after an error on PostgreSQL, and nothing commits twice. */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { startPlainServer, type PlainServer } from '#testing/plain-server.ts'
import { until } from '#testing/wait.ts'
import { call, close, connectWireClient, parse, query, run, sync } from '#testing/wire-client.ts'

const skip = needsCluster

let cluster: Cluster
let plain: PlainServer

before(async () => {
  if (skip !== false) return
  cluster = await startCluster({ nodes: 1 })
  plain = await startPlainServer()
  for (const url of [cluster.url, plain.url]) await withClient(url, (client) => client.query('CREATE ROLE other'))
})
after(async () => {
  await plain?.[Symbol.asyncDispose]()
  await cluster?.[Symbol.asyncDispose]()
})

const schema = `DROP TABLE IF EXISTS k, log; CREATE TABLE k (id int PRIMARY KEY, n int); INSERT INTO k VALUES (1, 0), (2, 0);
  CREATE TABLE log (v text); GRANT ALL ON k, log TO other`
const begin = 'BEGIN ISOLATION LEVEL REPEATABLE READ'
const read = 'SELECT n FROM k WHERE id = 1'
const update = 'UPDATE k SET n = n + 1 WHERE id = 1'
const write = "INSERT INTO log VALUES ('x')"

/** Runs a string as a Query, and messages as a batch. */
type Send = (...request: [string] | Buffer[]) => Promise<string>
interface Clients {
  readonly a: Send
  readonly b: Send
  /** Runs a request of `a` that waits for `b`'s update, and then commits that update. */
  readonly overtaken: Send
}

async function responsesOf(url: string, script: (clients: Clients) => Promise<unknown>): Promise<string[]> {
  await withClient(url, (client) => client.query(schema))
  await using one = await connectWireClient(url)
  await using two = await connectWireClient(url)
  const responses: string[] = []
  const [a, b] = [one, two].map((client): Send => async (...request) => {
    const at = responses.push('') - 1
    const messages = typeof request[0] === 'string' ? [query(request[0])] : [...(request as Buffer[]), sync]
    return (responses[at] = await client.request(...messages))
  }) as [Send, Send]
  const overtaken: Send = async (...request) => {
    await b(`BEGIN; ${update}`)
    const response = a(...request)
    const waits = "SELECT FROM pg_locks WHERE NOT granted AND locktype = 'transactionid'"
    await withClient(url, (client) => until('the update waits', async () => (await client.query(waits)).rowCount === 1))
    await b('COMMIT')
    return response
  }
  await script({ a, b, overtaken })
  await b('TABLE log; TABLE k ORDER BY 1')
  return responses
}

/** Leaves `a` in a transaction whose update will fail, and whose replay will read another value. */
async function doom({ a, b }: Clients): Promise<void> {
  await a(begin)
  await a(read)
  await b(update)
}

const states: Readonly<Record<string, readonly [create: string, check: string]>> = {
  'a temporary table': ['CREATE TEMP TABLE log (v text)', write],
  'an advisory lock': ['SELECT pg_advisory_lock(7)', 'SELECT pg_advisory_unlock(7), pg_advisory_unlock(7)'],
  'a session user': ['SET SESSION AUTHORIZATION other', 'SELECT current_user'],
  'a channel': ['LISTEN channel', 'SELECT pg_listening_channels()'],
  'a statement made by PREPARE': ['PREPARE p AS SELECT 1', 'EXECUTE p'],
}

const scripts: Readonly<Record<string, (clients: Clients) => Promise<unknown>>> = {
  ...Object.fromEntries(
    Object.entries(states).map(([state, [create, check]]) => [
      `${state} survives a serialization failure`,
      async (clients: Clients) => {
        await clients.a(create)
        await doom(clients)
        for (const sql of [update, 'SELECT 1', 'ROLLBACK', check]) await clients.a(sql)
      },
    ]),
  ),
  'an advisory lock survives a serialization failure of the transaction that took it': async (clients) => {
    await doom(clients)
    for (const sql of ['SELECT pg_advisory_lock(7)', update, 'ROLLBACK']) await clients.a(sql)
    await clients.a('SELECT pg_advisory_unlock(7), pg_advisory_unlock(7)')
  },
  'a serialization failure in the request that has the BEGIN leaves a failed transaction': async ({ a, overtaken }) => {
    for (const request of [[`${begin}; ${read}; ${update}`] as [string], [run(begin), run(read), run(update)]]) {
      await overtaken(...request)
      await a(write)
      await a('ROLLBACK')
    }
  },
  'a transaction that has seen nothing of a concurrent update gets its serialization failure': async ({ a, b }) => {
    await a(`${begin}; SELECT 1`)
    await b(update)
    for (const sql of [update, 'ROLLBACK']) await a(sql)
  },
  'a request that has returned rows is not committed by a replay': async ({ a, overtaken }) => {
    await overtaken(`${begin}; ${read}; ${write}; ${update}; COMMIT`)
    await a('ROLLBACK')
    await overtaken(run(begin), run(read), run(write), run(update), run('COMMIT'))
    await a('ROLLBACK')
  },
  'a request whose row counts the client has received is not committed by a replay': async ({ a, overtaken }) => {
    await overtaken(`${begin}; INSERT INTO log SELECT id FROM k WHERE n = 0; ${update}; COMMIT`)
    await a('ROLLBACK')
  },
  'a request that has failed is not committed by the replay of a later transaction': async ({ a, b }) => {
    await a('BEGIN; INSERT INTO k VALUES (2, 7); COMMIT')
    await b('DELETE FROM k WHERE id = 2')
    await a(`ROLLBACK; ${begin}; ${read}`)
    await b(update)
    await a(update)
    await a('ROLLBACK')
  },
  'a savepoint and the isolation level survive a serialization failure': async (clients) => {
    await doom(clients)
    for (const sql of [write, 'SAVEPOINT s', update, 'ROLLBACK TO s', update, 'ROLLBACK AND CHAIN'])
      await clients.a(sql)
    await clients.a('SHOW transaction_isolation; COMMIT')
  },
  ...Object.fromEntries(
    ['pg_advisory_lock(7)', 'pg_try_advisory_lock(7)', 'pg_advisory_unlock(7)', 'pg_advisory_unlock_all()'].map(
      (lockCall) => [
        `a replay does not repeat a function's ${lockCall}`,
        async ({ a, b }: Clients) => {
          await b(`CREATE OR REPLACE FUNCTION f() RETURNS void LANGUAGE plpgsql AS 'BEGIN PERFORM ${lockCall}; END'`)
          for (const held of lockCall.includes('unlock') ? [1, 2] : [0, 2]) {
            await a(`SELECT pg_advisory_lock(7) FROM generate_series(1, ${held})`)
            await a(`${begin}; SELECT f()`)
            await b(update)
            for (const sql of [update, 'ROLLBACK', 'SELECT pg_advisory_unlock(7) FROM generate_series(1, 5)'])
              await a(sql)
          }
        },
      ],
    ),
  ),
  'a COMMIT that fails ends its transaction in any form, also in a pinned session': async ({ a, b }) => {
    await a(parse('commit', 'COMMIT'))
    const commits = [['COMMIT /* app */'], ['COMMIT AND CHAIN'], [close('S', 'none'), call('commit')]] as [string][]
    for (const setUp of ['SELECT', 'LISTEN channel']) {
      await a(setUp)
      for (const commit of commits) {
        for (const send of [a, b]) await send('BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT sum(n) FROM k')
        await a(update)
        await b('UPDATE k SET n = n + 1 WHERE id = 2; COMMIT')
        await a(...commit)
        await a('SELECT pg_listening_channels()')
      }
    }
  },
  'DDL that fails without its lock on PostgreSQL does not wait for that lock': async ({ a, b }) => {
    const ddl = run('ALTER TABLE k ADD note text')
    await b(`BEGIN; ${read}`)
    for (const earlier of [
      'SET LOCAL ROLE other',
      'SET LOCAL lock_timeout = 10',
      'SELECT 1 / 0',
      'SET TRANSACTION READ ONLY',
    ]) {
      await a(run('BEGIN'), run(earlier), ddl)
      await a('ROLLBACK; BEGIN')
      await a(run(earlier), ddl)
      await a('ROLLBACK')
    }
    await a('SET default_transaction_read_only = on')
    await a('BEGIN')
    await a(ddl)
  },
  'prepared statements are as the client left them after a serialization failure': async ({ a, b }) => {
    await a(parse('update', update), parse('rollback', 'ROLLBACK'))
    await a(begin)
    await a(run(`WITH written AS (${write}) ${read}`))
    await a(parse('', 'SELECT 42'))
    await b(update)
    await a(call('update'), parse('skipped', 'SELECT 5'))
    await a(call('rollback'))
    await a(call(''), parse('skipped', 'SELECT 6'), call('skipped'))
  },
}

for (const [promise, script] of Object.entries(scripts)) {
  test(promise, { skip, timeout: 120_000 }, async () => {
    assert.deepEqual(await responsesOf(cluster.url, script), await responsesOf(plain.url, script))
  })
}
