/**
 * Protocol edge cases: binary formats, large and numerous statements, COPY in every position, and clients that
 * disconnect midway.
 */
// test:full only: too slow for every commit.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import {
  bindPlain,
  close,
  copyData,
  copyDone,
  copyFail,
  describe as describeMessage,
  execute,
  flush,
  parse,
  query,
  sync,
} from '../../../wire/pgwire/messages.ts'
import { connectDirectly, eventually, show, FakeNodeApi, type RawClient } from '../testing/fixtures.ts'
import { run } from '../testing/scripts.ts'
import { sessionServer, valueOf, type SessionServer } from '../testing/server.ts'

let cluster: SessionServer
before(async () => {
  cluster = await sessionServer()
})
after(() => cluster[Symbol.asyncDispose]())

let databases = 0
/** Runs the same exchange against plain PostgreSQL and through a session, and asserts that the responses are equal. */
const alike = async (exchange: (client: RawClient) => Promise<readonly string[]>): Promise<void> => {
  const [bareName, oursName] = await cluster.createDatabasePair(`protocol${databases++}`)
  const bare = await connectDirectly(cluster.server, bareName)
  const nodeApi = new FakeNodeApi()
  await using through = await cluster.connectSession(oursName, nodeApi)
  const expected = await exchange(bare)
  assert.deepEqual(await exchange(through.client), expected)
  assert.equal(nodeApi.nonces.size, 0)
  await bare.end()
}

const int16 = (...values: number[]): Buffer => {
  const bytes = Buffer.alloc(2 * values.length)
  for (const [index, value] of values.entries()) bytes.writeInt16BE(value, 2 * index)
  return bytes
}
const int32 = (value: number): Buffer => {
  const bytes = Buffer.alloc(4)
  bytes.writeInt32BE(value)
  return bytes
}
/** A Bind of the unnamed statement with formats and parameters. */
const bind = (formats: Buffer, values: readonly (Buffer | null)[], results: Buffer, statement = ''): Buffer => {
  const parameters = values.flatMap((value) => (value === null ? [int32(-1)] : [int32(value.length), value]))
  const body = Buffer.concat([
    Buffer.from(`\0${statement}\0`),
    int16(formats.length / 2),
    formats,
    int16(values.length),
    ...parameters,
    int16(results.length / 2),
    results,
  ])
  return Buffer.concat([Buffer.from('B'), int32(4 + body.length), body])
}
const answered = async (client: RawClient, ...bytes: Buffer[]): Promise<string[]> => {
  client.send(...bytes)
  return (await client.until('Z')).map(show)
}

test('binary parameters and results, NULLs, mixed formats and invalid formats behave as in PostgreSQL', () =>
  alike(async (client) => {
    const seen: string[] = []
    const select = parse(
      '',
      'select $1::int4, $2::text, $3::bytea, $4::float8, $5::timestamptz, $6::int4[], $7::numeric',
    )
    const float = Buffer.alloc(8)
    float.writeDoubleBE(-0)
    const values = [
      int32(-7),
      Buffer.from('ä;"'),
      Buffer.from([0, 255, 0x5c]),
      float,
      Buffer.alloc(8),
      Buffer.concat([int32(1), int32(0), int32(23), int32(1), int32(1), int32(4), int32(5)]),
      int16(1, 0, 0, 2, 12, 3400),
    ]
    const describeAndRun = [describeMessage('P', ''), execute(''), sync]
    seen.push(...(await answered(client, select, bind(int16(1), values, int16(1)), ...describeAndRun)))
    seen.push(
      ...(await answered(
        client,
        select,
        bind(
          int16(1),
          values.map(() => null),
          int16(0),
        ),
        ...describeAndRun,
      )),
    )
    const mixed = int16(1, 0, 1, 1, 1, 1, 1)
    seen.push(...(await answered(client, select, bind(mixed, values, int16(0, 1, 0, 1, 0, 1, 0)), ...describeAndRun)))
    // Each of these is invalid in a different way: a malformed int4, too few formats, an unknown format, too few
    // values.
    seen.push(
      ...(await answered(client, select, bind(int16(1), [int16(1), ...values.slice(1)], int16(1)), ...describeAndRun)),
    )
    seen.push(...(await answered(client, select, bind(int16(1, 1), values, int16(1)), ...describeAndRun)))
    seen.push(...(await answered(client, select, bind(int16(2), values, int16(1)), ...describeAndRun)))
    seen.push(...(await answered(client, select, bind(int16(1), values.slice(1), int16(1)), ...describeAndRun)))
    const insert = parse('i', 'insert into t values ($1, $2) returning id, v')
    seen.push(
      ...(await answered(
        client,
        insert,
        bind(int16(1), [int32(300), values[1] ?? null], int16(1), 'i'),
        execute(''),
        sync,
      )),
    )
    seen.push(...(await answered(client, bind(int16(1), [int32(300), null], int16(1), 'i'), execute(''), sync)))
    seen.push(...(await client.query('select * from t where id >= 300')))
    return seen
  }))

test('COPY behaves as in PostgreSQL in both protocols, including when it fails or is abandoned midway', () =>
  alike(async (client) => {
    const seen: string[] = []
    const rows = copyData(Buffer.from('400\ta\n401\tb\n'))
    const into = run('copy t from stdin')
    const step = async (until: string, ...bytes: Buffer[]): Promise<void> => {
      client.send(...bytes)
      seen.push(...(await client.until(until)).map(show))
    }
    // COPY OUT in the extended protocol, between other statements and in binary format.
    await step(
      'Z',
      ...run('select 1'),
      ...run('copy (select id from t order by 1) to stdout'),
      ...run('select 2'),
      sync,
    )
    await step('Z', ...run('copy t to stdout with (format binary)'), sync)
    await step('Z', ...run('copy (select 1/(id - 3) from t order by id) to stdout'), ...run('select 2'), sync)
    await step('Z', query('copy (select 1) to stdout; copy (select 2) to stdout; select 3'))
    // COPY IN after a write in the same batch.
    await step('G', ...run('insert into t values (399)'), ...into, flush)
    await step('Z', rows, copyDone, sync)
    await step('G', ...into, flush)
    await step('Z', rows, copyDone, ...run('select 1'), sync)
    await step('G', ...into, flush)
    await step('Z', copyData(Buffer.from('402\tc')), copyFail('no more'), sync)
    // As in PostgreSQL, Flush and Sync are ignored while COPY data is expected.
    await step('G', query('copy t from stdin'))
    await step('Z', copyData(Buffer.from('403\t')), flush, sync, copyData(Buffer.from('d\n')), copyDone)
    // A row in many pieces, one byte each.
    await step('G', query('copy t from stdin with (format csv)'))
    await step(
      'Z',
      ...Array.from('404,"e\ne"\n', (char) => copyData(Buffer.from(char))),
      copyData(Buffer.alloc(0)),
      copyDone,
    )
    await step('G', query('copy t from stdin'))
    // Any message that is not part of COPY ends it.
    await step('Z', query('select 1'))
    await step('Z', query('select id, v from t where id >= 399 order by id'))
    return seen
  }))

/** The time limit for 100 MB on a busy machine. */
const largeMsMax = 60_000

test('a 100 MB value works both in the SQL string and as a parameter', { timeout: 4 * largeMsMax }, () =>
  alike(async (client) => {
    const large = 'x'.repeat(100 * 1024 * 1024)
    const lines: string[] = []
    const ask = async (...bytes: Buffer[]): Promise<void> => {
      client.send(...bytes)
      lines.push(...(await client.until('Z', 1, largeMsMax)).map(show))
    }
    await ask(query(`select length('${large}')`))
    await ask(...run(`insert into t values (501, left('${large}', 4))`), sync)
    await ask(parse('', 'select length($1)', int16(0)), bind(int16(), [Buffer.from(large)], int16()), execute(''), sync)
    await ask(query('select id, v from t where id >= 500 order by id'))
    return lines
  }),
)

test('10,000 distinct prepared statements can be used and then deallocated at once', () =>
  alike(async (client) => {
    const count = 10_000
    const seen: string[] = []
    for (let from = 0; from < count; from += 1_000) {
      const batch = Array.from({ length: 1_000 }, (_, index) => from + index)
      client.send(
        ...batch.map((n) => parse(`s${n}`, n % 2 === 0 ? `select ${n}` : `insert into t values (${n + 1_000})`)),
        sync,
      )
      seen.push(...(await client.until('Z')).map(show))
    }
    for (const n of [0, 1, 4_999, 5_000, 9_999])
      seen.push(...(await answered(client, bindPlain('', `s${n}`), execute(''), sync)))
    seen.push(...(await answered(client, close('S', 's0'), bindPlain('', 's0'), execute(''), sync)))
    seen.push(...(await client.query('select count(*) from pg_prepared_statements')))
    seen.push(...(await client.query('deallocate all')))
    seen.push(...(await answered(client, bindPlain('', 's4999'), execute(''), sync)))
    seen.push(...(await client.query('select count(*), max(id) from t')))
    return seen
  }))

/** Message sequences that the test cuts off after each message. */
const conversations: Readonly<Record<string, readonly Buffer[]>> = {
  simple: [
    query('begin'),
    query('insert into t values (600)'),
    query('savepoint a'),
    query('select 1/0'),
    query('commit'),
  ],
  single: [query('insert into t values (601)'), query('select pg_sleep(0.01); insert into t values (602)')],
  extended: [
    ...run('insert into t values (603)'),
    flush,
    ...run('select * from generate_series(1, 1000)'),
    sync,
    ...run('begin'),
    ...run('insert into t values (604)'),
    sync,
    ...run('commit'),
    sync,
  ],
  copy: [
    query('copy t from stdin'),
    copyData(Buffer.from('605\ta\n606')),
    copyData(Buffer.from('\tb\n')),
    copyDone,
    query('select 1'),
  ],
  'copy in a batch': [...run('copy t from stdin'), flush, copyData(Buffer.from('607\ta\n')), copyDone, sync],
}

test('a client that disconnects after or inside any message leaks no resources', async () => {
  const [, database] = await cluster.createDatabasePair(`protocol${databases++}`)
  const admin = await connectDirectly(cluster.server, database)
  const own = (await valueOf(admin, 'select pg_backend_pid()')) ?? ''
  let cuts = 0
  for (const [name, messages] of Object.entries(conversations))
    for (let count = 0; count <= messages.length; count++)
      for (const inside of count < messages.length ? [0, 3] : [0]) {
        const nodeApi = new FakeNodeApi()
        const through = await cluster.connectSession(database, nodeApi)
        const bytes = Buffer.concat([
          ...messages.slice(0, count),
          messages[count]?.subarray(0, inside) ?? Buffer.alloc(0),
        ])
        through.client.socket.end(bytes)
        through.client.socket.resume()
        await through.session.closed
        assert.equal(nodeApi.nonces.size, 0, `${name} cut behind ${count}`)
        assert.equal(nodeApi.participants.size, 0)
        await through.client.end()
        await admin.query('delete from t where id >= 600')
        cuts++
      }
  assert.ok(cuts > 50)
  await eventually('their backends are gone', async () => {
    const others = `select count(*) from pg_stat_activity where datname = '${database}' and pid <> ${own} and backend_type = 'client backend'`
    return (await valueOf(admin, others)) === '0'
  })
  await admin.end()
})
