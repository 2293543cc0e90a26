/** Two clients that share one pooled connection get the same responses as on their own connections to PostgreSQL (G29). */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { startPlainServer, type PlainServer } from '#testing/plain-server.ts'
import { startProxy, type ProxyProcess } from '#testing/proxy.ts'
import {
  call,
  close,
  connectWireClient,
  copyData,
  copyDone,
  describe,
  parse,
  query,
  run,
  sync,
} from '#testing/wire-client.ts'

const skip = needsCluster

let cluster: Cluster
let plain: PlainServer
let narrow: ProxyProcess

before(async () => {
  if (skip !== false) return
  cluster = await startCluster({ nodes: 1 })
  plain = await startPlainServer()
  const settings = ['nodeConnectionsMax=1', 'MaxIdleConnectionsPercent=100'].flatMap((each) => ['--pool', each])
  narrow = await startProxy(cluster, 'cluster', ['--threads', '1', ...settings])
})
after(async () => {
  await narrow?.[Symbol.asyncDispose]()
  await plain?.[Symbol.asyncDispose]()
  await cluster?.[Symbol.asyncDispose]()
})

const schema = `DROP SCHEMA IF EXISTS one, two CASCADE; DROP TABLE IF EXISTS t;
  CREATE TABLE t (id int PRIMARY KEY, v text); CREATE SCHEMA one; CREATE SCHEMA two;
  CREATE TYPE one.mood AS ENUM ('ok'); CREATE TYPE two.mood AS ENUM ('ok');
  CREATE TABLE one.k (v int, m one.mood); CREATE TABLE two.k (v text, m two.mood)`

/** Runs a string as a Query, and messages as a batch. */
type Send = (...request: [string] | Buffer[]) => Promise<void>
type Script = (a: Send, b: Send) => Promise<void>

async function responsesOf(url: string, script: Script): Promise<string[]> {
  await withClient(url, (client) => client.query(schema))
  await using one = await connectWireClient(url)
  await using two = await connectWireClient(url)
  const responses: string[] = []
  const [a, b] = [one, two].map((client): Send => async (...request) => {
    const messages = typeof request[0] === 'string' ? [query(request[0])] : [...(request as Buffer[]), sync]
    responses.push(await client.request(...messages))
  }) as [Send, Send]
  await a("SET timezone = 'UTC'")
  await b("SET timezone = 'UTC'")
  await script(a, b)
  await a('TABLE t ORDER BY 1; TABLE one.k; TABLE two.k')
  return responses
}

const insert = 'INSERT INTO t VALUES ($1)'
const failure = run('SELECT 1 / 0')
const stamp = "INSERT INTO t VALUES ($1, extract(epoch FROM timestamptz '2020-01-01 00:00'))"
const tokyo = "SET LOCAL timezone = 'Asia/Tokyo'"

const inTransaction = async (send: Send, setting: string, ...batch: Buffer[]): Promise<void> => {
  await send('BEGIN')
  await send(setting)
  await send(...batch)
  await send('COMMIT')
}

const scripts: Readonly<Record<string, Script>> = {
  ...Object.fromEntries(
    [tokyo, "SELECT set_config('timezone', 'Asia/Tokyo', true)"].flatMap((setting): [string, Script][] => [
      [
        `a statement keeps its literals if another client prepares the same SQL after ${setting}`,
        async (a, b) => {
          await b(parse('s', stamp))
          await inTransaction(a, setting, parse('s', stamp), call('s', 1))
          await b(call('s', 2))
          await inTransaction(a, setting, call('s', 3))
          await b(call('s', 4))
        },
      ],
      [
        `a statement keeps its literals on another backend, whether it is prepared or first used after ${setting}`,
        async (a, b) => {
          await a(parse('utc', stamp))
          await a(run(setting), parse('tokyo', stamp))
          await inTransaction(a, setting, parse('block', stamp))
          await b('SELECT')
          await a(call('tokyo', 1), call('block', 2), run('SHOW timezone'))
          await a(run('BEGIN'), run(setting), call('utc', 3), run('SHOW timezone'), run('COMMIT'))
          await b('SELECT')
          await a('EXECUTE tokyo (4)')
          await a('SELECT; EXECUTE block (5); SHOW timezone')
        },
      ],
      [
        `a statement keeps its literals if another client prepares the same SQL in a batch with ${setting}`,
        async (a, b) => {
          await b(parse('s', stamp))
          await a(run('BEGIN'), run(setting), parse('s', stamp), call('s', 1), run('COMMIT'))
          await b(call('s', 2))
        },
      ],
    ]),
  ),
  'a statement keeps its meaning on another backend after the session has changed its settings': async (a, b) => {
    const sql = `SELECT to_char(date '01/02/2020', 'Mon'), '{NULL}'::text[], 1 = NULL`
    await a(parse('s', sql))
    await a('SET datestyle = DMY; SET array_nulls = off; SET transform_null_equals = on')
    await b('SELECT')
    await a(call('s'), run(sql))
  },
  'a statement keeps its literals if the server analyzes it again for a client with other settings': async (a, b) => {
    await a(parse('s', stamp))
    await b(parse('s', stamp))
    await a('ALTER TABLE t ALTER v SET DEFAULT 1')
    await inTransaction(a, tokyo, call('s', 1))
    await b(call('s', 2))
    await a("SET timezone = 'Asia/Tokyo'; ALTER TABLE t ALTER v DROP DEFAULT")
    await a(call('s', 3))
    await b(call('s', 4))
  },
  'a statement keeps its parameter and result types if another client prepares the same SQL for another schema': async (
    a,
    b,
  ) => {
    const statements = ['INSERT INTO k (v) VALUES ($1)', 'INSERT INTO k (m) VALUES ($1)', 'SELECT m FROM k']
    const prepare = statements.map((sql, at) => parse(`s${at}`, sql))
    const calls = [call('s0', '007'), call('s1', 'ok'), call('s2')]
    await inTransaction(a, 'SET LOCAL search_path = two', ...prepare)
    await inTransaction(b, 'SET LOCAL search_path = one', ...prepare)
    for (let round = 0; round < 2; round++) {
      await inTransaction(a, 'SET LOCAL search_path = two', ...calls)
      await inTransaction(b, 'SET LOCAL search_path = one', ...calls)
    }
  },
  'a statement keeps its parameter types after its column changes type': async (a, b) => {
    await a(parse('s', insert), describe('S', 's'))
    await b('ALTER TABLE t ALTER id TYPE bigint')
    await b(parse('s', insert))
    await a(call('s', 1))
    await b(call('s', 2 ** 40))
  },
  'a statement that its client has not described fails if its result type changes': async (a, b) => {
    await a(parse('s', 'TABLE t'), call('s'))
    await b('ALTER TABLE t ADD added int')
    await b(parse('s', 'TABLE t'), call('s'))
    await a(call('s'))
  },
  'a DEALLOCATE that fails changes nothing for any client': async (a, b) => {
    await a('BEGIN')
    await a(parse('s', insert), call('s', 1), call('s', 1))
    await a('DEALLOCATE s')
    await a('ROLLBACK')
    await b(parse('s', insert), call('s', 2))
    await a(call('s', 3))
  },
  'DEALLOCATE works in both protocols, whether or not the connection has the statement': async (a, b) => {
    await a(...['p', 'q', 'r', 's'].map((name) => parse(name, insert)), parse('drop', 'DEALLOCATE s'))
    await b(parse('p', insert))
    await a('DEALLOCATE p')
    await a('DEALLOCATE PREPARE "q"')
    await a(run(insert, 1), run('DEALLOCATE r'), parse('r', 'SELECT 7'), call('r'))
    await a(call('drop'))
    for (const name of ['drop', 'p', 'q', 's']) await a(call(name))
    await b(call('p', 2))
  },
  'SQL finds a statement that was prepared through the protocol, also on a new backend': async (a, b) => {
    await a(...['p', 'q', 'r', 's'].map((name) => parse(name, insert)))
    await a('SELECT name FROM pg_prepared_statements ORDER BY 1')
    await b('SELECT name FROM pg_prepared_statements')
    await b('EXECUTE p (1)')
    await a('EXECUTE p (2); /* both */ DEALLOCATE p; DEALLOCATE q')
    await a('PREPARE r AS SELECT')
    await a(run('EXECUTE r (3)'))
    await a(parse('s', 'SELECT'))
    await b('SELECT')
    for (const [at, name] of ['p', 'q', 'r', 's'].entries()) await a(call(name, 10 + at))
  },
  'a statement whose table is gone can be deallocated on a new backend': async (a, b) => {
    await a('CREATE TABLE one.gone ()')
    await a(parse('s', 'TABLE one.gone'))
    await b('DROP TABLE one.gone')
    await a('BEGIN; DEALLOCATE s; COMMIT')
    await a(call('s'))
  },
  'if a new backend cannot prepare a statement, EXECUTE reports the reason': async (a, b) => {
    await a('CREATE TABLE one.gone ()')
    await a(parse('s', 'TABLE one.gone'), parse('p', insert))
    await b('DROP TABLE one.gone')
    await a('EXECUTE s')
    await a('EXECUTE p (1)')
    await a('BEGIN; SAVEPOINT before_execute')
    await a('EXECUTE s')
    await a('EXECUTE p (2)')
    await a('ROLLBACK TO before_execute')
    await a('EXECUTE p (3); COMMIT')
    await a('BEGIN ISOLATION LEVEL REPEATABLE READ; EXECUTE p (4); COMMIT')
  },
  'DEALLOCATE ALL spares the unnamed statement and those that follow it in its batch': async (a) => {
    await a(parse('old', insert), parse('s', insert))
    await a(run('DEALLOCATE ALL'), parse('s', 'SELECT 7'), parse('new', insert))
    await a(call('s'), call('new', 1), parse('newer', insert))
    await a(call('old', 2))
    await a(call(''))
  },
  'messages that the server skips after an error have no effect': async (a) => {
    await a(parse('s', insert), parse('fails', 'SELECT 1 / (random() * 0)::int'))
    await a(failure, close('S', 's'), parse('s', 'SELECT 7'))
    await a(call('s', 1))
    await a(failure, run('DEALLOCATE s'))
    await a(call('s', 2), parse('', insert))
    await a(call('fails'), parse('', 'SELECT 7'), close('S', ''))
    await a(call('', 3))
    await a(failure, query('INSERT INTO t VALUES (4)'))
  },
  'a client without an unnamed statement cannot run another client’s': async (a, b) => {
    await a(run(insert, 1))
    await b(call('', 2))
    await a(call('', 3))
    await b(describe('S', ''))
  },
  'a COPY ignores the Sync after its Execute, and any Sync among its data': async (a, b) => {
    const row = (text: string): Buffer => copyData(Buffer.from(`${text}\tx\n`))
    await a(run('COPY t FROM STDIN'), sync, row('1'), sync, row('2'), copyDone, run(insert, 3))
    await b(run(insert, 4))
    await a(run('COPY t FROM STDIN'), sync, row('5'), row('no number'), copyDone, run(insert, 6))
    await b(run(insert, 7))
  },
  'a client can send COPY data without waiting for the COPY to start': async (a) => {
    await a(run('COPY t FROM STDIN'), copyData(Buffer.from('1\tx\n')), copyDone)
    await a(run('COPY missing FROM STDIN'), copyData(Buffer.from('2\tx\n')), copyDone)
  },
}

for (const [promise, script] of Object.entries(scripts)) {
  test(promise, { skip, timeout: 60_000 }, async () => {
    assert.deepEqual(await responsesOf(narrow.url, script), await responsesOf(plain.url, script))
  })
}

test(
  'if a COPY fails while one of its messages is incomplete, both clients can continue',
  { skip, timeout: 60_000 },
  async () => {
    const message = copyData(Buffer.from(`2\t${'x'.repeat(1000)}\n`))
    const responsesAt = async (url: string): Promise<string[]> => {
      await withClient(url, (client) => client.query(schema))
      await using a = await connectWireClient(url)
      await using b = await connectWireClient(url)
      return [
        await a.request(query('COPY t FROM STDIN'), copyData(Buffer.from('no number\tx\n')), message.subarray(0, 100)),
        await b.request(query('INSERT INTO t VALUES (1)')),
        await a.request(message.subarray(100), copyDone, query('TABLE t')),
      ]
    }
    assert.deepEqual(await responsesAt(narrow.url), await responsesAt(plain.url))
  },
)

test(
  'if an extended-protocol COPY fails before it reads data, every later request gets its own response',
  { skip, timeout: 120_000 },
  async () => {
    await withClient(narrow.url, (client) => client.query(schema))
    await using a = await connectWireClient(narrow.url)
    await using b = await connectWireClient(narrow.url)
    const selected = (n: number, status: string): string =>
      `T, D ${JSON.stringify(`\0\u0001\0\0\0\u0001${n}`)}, C "SELECT 1\\u0000", Z "${status}"`
    // FREEZE fails after CopyInResponse. PostgreSQL then responds to both Syncs, which no driver expects.
    const failCopy = (): Promise<string> =>
      a.request(
        run('COPY t FROM STDIN (FREEZE)'),
        sync,
        copyData(Buffer.from('1\tx\n')),
        copyDone,
        run(insert, 2),
        sync,
      )
    for (let round = 0; round < 30; round++) {
      assert.equal(await failCopy(), '1, 2, G, E 55000, Z "I"')
      assert.equal(await b.request(query('SELECT 1')), selected(1, 'I'))
      await a.request(query('BEGIN; SAVEPOINT before_copy'))
      assert.equal(await failCopy(), '1, 2, G, E 55000, Z "E"')
      assert.equal(await a.request(query('ROLLBACK TO before_copy')), 'C "ROLLBACK\\u0000", Z "T"')
      assert.equal(await a.request(query('SELECT count(*) FROM t')), selected(0, 'T'))
      assert.equal(await a.request(query('COMMIT')), 'C "COMMIT\\u0000", Z "I"')
    }
  },
)

test('a Query during a COPY ends the session, as in PostgreSQL', { skip, timeout: 60_000 }, async () => {
  const responseAt = async (url: string): Promise<string> => {
    await withClient(url, (client) => client.query(schema))
    await using client = await connectWireClient(url)
    await client.request(query('BEGIN'))
    return await client.request(query('COPY t FROM STDIN'), query('ROLLBACK'))
  }
  assert.equal(await responseAt(narrow.url), await responseAt(plain.url))
})
