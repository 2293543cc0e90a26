// test:full only: too slow for every commit.
import { deepEqual, equal, rejects } from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type pg from 'pg'
import { position } from '../../core/ids.ts'
import {
  deleteMessage,
  insertMessage,
  updateMessage,
  payloadOf,
  relationBody,
  relationMessage,
} from '../../wire/pgoutput/testing/fixtures.ts'
import { originPosition, sqlOriginName } from '../recovery/progress.ts'
import { queryOf } from '../server/server.ts'
import { startTestServer, type TestServer } from '../server/testing/server.ts'
import { makeRecord } from '../order/testing/fixtures.ts'
import { createSqlApplier, type SqlApplier } from './sql-applier/sql-applier.ts'

let server: TestServer
let client: pg.Client
let applier: SqlApplier

const bag = relationBody('public', 'bag', 'f', [['v', 25, true]])

async function* chunksOf(...messages: Buffer[]): AsyncGenerator<Uint8Array> {
  const bytes = payloadOf(messages)
  // Chunk boundaries can fall at any byte.
  for (let at = 0; at < bytes.length; at += 7) yield bytes.subarray(at, at + 7)
}

const values = async (): Promise<string[]> =>
  (await client.query<{ v: string }>('SELECT v FROM bag ORDER BY v')).rows.map(({ v }) => v)

before(async () => {
  server = await startTestServer()
  client = await server.connect()
  await client.query(`CREATE TABLE bag (v text); ALTER TABLE bag REPLICA IDENTITY FULL; SELECT allwrite.settle()`)
  const own = await server.connect()
  applier = await createSqlApplier({
    client: own,
    origin: sqlOriginName,
    backendPid: 0,
    readChunks: () => chunksOf(),
    onSchemaChanging: () => undefined,
    onSchemaChanged: () => undefined,
    rootOf: ({ name }) => {
      const [, root] = /^(task(?:_all)?)_/.exec(name) ?? []
      return root === undefined ? undefined : { schema: 'public', name: root }
    },
    onRetry: () => undefined,
  })
})
after(() => server[Symbol.asyncDispose]())

const prepare = (chunks: AsyncIterable<Uint8Array>): Promise<void> => applier.prepare(chunks, false)

test('speculatively applied rows are invisible until they are committed at their position', async () => {
  await client.query(`TRUNCATE bag; INSERT INTO bag VALUES ('a'), ('a'), ('b')`)
  await prepare(chunksOf(relationMessage(0, bag), deleteMessage(0, 'O', ['a']), insertMessage(0, ['c'])))
  await client.query(`INSERT INTO bag VALUES ('d')`)
  deepEqual(await values(), ['a', 'a', 'b', 'd'])
  await applier.commit(position(7), makeRecord({}))
  deepEqual(await values(), ['a', 'b', 'c', 'd'])
  equal(await originPosition(queryOf(client)), 7)
})

test('a concurrent change to one of its rows fails a speculative apply and rolls it back completely', async () => {
  await client.query(`TRUNCATE bag; INSERT INTO bag VALUES ('a'), ('b')`)
  const other = await server.connect()
  await other.query(`BEGIN; UPDATE bag SET v = 'mine' WHERE v = 'b'`)
  const refused = rejects(
    prepare(
      chunksOf(
        relationMessage(0, bag),
        insertMessage(0, ['c']),
        deleteMessage(0, 'O', ['a']),
        // One scan finds both rows.
        deleteMessage(0, 'O', ['b']),
      ),
    ),
    { code: '40001' },
  )
  const waits = `SELECT FROM pg_locks WHERE NOT granted`
  while ((await client.query(waits)).rowCount === 0) await new Promise((resolve) => setTimeout(resolve, 5))
  await other.query('COMMIT')
  await refused
  await other.end()
  deepEqual(await values(), ['a', 'mine'])
  await applier.apply(position(8), [])
  deepEqual(await values(), ['a', 'mine'])
})

test('a combined change by primary key preserves the text of values of every type', async () => {
  await client.query(`
    CREATE TYPE mood AS ENUM ('fine', 'so so');
    CREATE TABLE kinds (dropped int, id int, part varchar(3), n numeric(6, 2), j json, a text[], m mood, b bytea, at timestamptz, c "char", PRIMARY KEY (id, part));
    ALTER TABLE kinds DROP COLUMN dropped;
    SELECT allwrite.settle();
    INSERT INTO kinds SELECT g, 'x' FROM generate_series(1, 6) g`)
  const kinds = relationBody('public', 'kinds', 'd', [
    ['id', 23, true],
    ['part', 1043, true],
    ['n', 1700, false],
    ['j', 114, false],
    ['a', 1009, false],
    ['m', 99_999, false],
    ['b', 17, false],
    ['at', 1184, false],
    ['c', 18, false],
  ])
  const row = (id: string) => [
    id,
    'x',
    '1.50',
    String.raw`{"a" :  "\"", "b": [1,2]}`,
    String.raw`{"a,b",NULL,"{\"",""}`,
    'so so',
    String.raw`\x00ff5c`,
    '2026-01-02 03:04:05.678+00',
    ')',
  ]
  const nothing = (id: string) => [id, 'x', null, null, null, null, null, null, null]
  await prepare(
    chunksOf(
      relationMessage(0, kinds),
      ...['1', '2', '3'].map((id) => updateMessage(0, undefined, row(id))),
      updateMessage(0, undefined, nothing('3')),
      ...['4', '5'].map((id) => deleteMessage(0, 'K', nothing(id))),
    ),
  )
  await applier.commit(position(9), makeRecord({}))
  const texts = await client.query<string[]>({
    text: `SET timezone = 'UTC'; SELECT id::text, part, n::text, j::text, a::text, m::text, b::text, at::text, c::text FROM kinds ORDER BY id`,
    rowMode: 'array',
  })
  const [, { rows }] = texts as unknown as [unknown, { rows: string[][] }]
  deepEqual(rows, [row('1'), row('2'), nothing('3'), nothing('6')])
})

test('a missing row in a combined change is an error', async () => {
  await client.query(
    'CREATE TABLE few (id int PRIMARY KEY, v text); INSERT INTO few VALUES (1), (2); SELECT allwrite.settle()',
  )
  const few = relationBody('public', 'few', 'd', [
    ['id', 23, true],
    ['v', 25, false],
  ])
  const updates = ['1', '2', '3'].map((id) => updateMessage(0, undefined, [id, 'x']))
  await rejects(prepare(chunksOf(relationMessage(0, few), ...updates)), /matched 2 rows instead of 3/)
  equal((await client.query('SELECT FROM few WHERE v IS NULL')).rowCount, 2)
})

test('if rows are rejected, the first error is reported, whatever was pipelined after them', async () => {
  await client.query(
    'CREATE TABLE one (id int PRIMARY KEY); INSERT INTO one VALUES (1); CREATE TABLE two (id int PRIMARY KEY); SELECT allwrite.settle()',
  )
  const tables = ['one', 'two'].map((name) => relationBody('public', name, 'd', [['id', 23, true]]))
  const definitions = tables.map((body, i) => relationMessage(i, body))
  const inserts = ['1', '2', '3'].map((id, i) => insertMessage(i % 2, [id]))
  await rejects(prepare(chunksOf(...definitions, ...inserts)), { code: '23505' })
  await applier.apply(position(10), [])
  equal((await client.query('SELECT FROM one, two')).rowCount, 0)
})

test('a transaction that waits for a row moving to another partition gets 40001, with or without a key', async () => {
  await client.query(`
    CREATE TABLE task (id int, state text, twice int GENERATED ALWAYS AS (id * 2) STORED, note text) PARTITION BY LIST (state);
    CREATE TABLE task_open PARTITION OF task FOR VALUES IN ('open');
    CREATE TABLE task_done (note text, gone int, state text, id int, twice int GENERATED ALWAYS AS (id * 2) STORED);
    ALTER TABLE task_done DROP COLUMN gone;
    ALTER TABLE task ATTACH PARTITION task_done FOR VALUES IN ('done');
    ALTER TABLE task_open REPLICA IDENTITY FULL;
    ALTER TABLE task_done REPLICA IDENTITY FULL;
    INSERT INTO task VALUES (1, 'open', DEFAULT, 'a'), (2, 'open', DEFAULT, 'b')`)
  const other = await server.connect()
  const waiting = `SELECT FROM pg_locks WHERE NOT granted`
  for (const [id, identity] of [
    ['1', 'f'],
    ['2', 'd'],
  ] as const) {
    const isKey = identity === 'd'
    const open = relationBody('public', 'task_open', identity, [
      ['id', 23, true],
      ['state', 25, !isKey],
      ['twice', 23, !isKey],
      ['note', 25, !isKey],
    ])
    const done = relationBody('public', 'task_done', identity, [
      ['note', 25, !isKey],
      ['state', 25, !isKey],
      ['id', 23, true],
      ['twice', 23, !isKey],
    ])
    const twice = String(2 * Number(id))
    const old = isKey ? [id, null, null, null] : [id, 'open', twice, 'a']
    await prepare(
      chunksOf(
        relationMessage(0, open),
        relationMessage(1, done),
        deleteMessage(0, isKey ? 'K' : 'O', old),
        insertMessage(1, ['new', 'done', id, twice]),
      ),
    )
    const refused = rejects(other.query(`UPDATE task SET note = 'mine' WHERE id = ${id}`), {
      code: '40001',
      routine: 'heapam_tuple_lock',
    })
    while ((await client.query(waiting)).rowCount === 0) await new Promise((resolve) => setTimeout(resolve, 5))
    await applier.commit(position(10 + Number(id)), makeRecord({}))
    await refused
  }
  await other.end()
  const { rows } = await client.query('SELECT tableoid::regclass::text AS part, id, twice, note FROM task ORDER BY id')
  deepEqual(rows, [
    { part: 'task_done', id: 1, twice: 2, note: 'new' },
    { part: 'task_done', id: 2, twice: 4, note: 'new' },
  ])
})

test('an update that changed nothing on the origin changes nothing here, even with a generated column', async () => {
  await client.query(`
    CREATE TABLE sums (a int, b int GENERATED ALWAYS AS (a + 1) STORED); ALTER TABLE sums REPLICA IDENTITY FULL;
    SELECT allwrite.settle(); INSERT INTO sums VALUES (1)`)
  const sums = relationBody('public', 'sums', 'f', [
    ['a', 23, true],
    ['b', 23, true],
  ])
  await prepare(chunksOf(relationMessage(0, sums), updateMessage(0, { mark: 'O', row: ['1', '2'] }, ['1', '2'])))
  await applier.commit(position(13), makeRecord({}))
  deepEqual((await client.query('SELECT a, b FROM sums')).rows, [{ a: 1, b: 2 }])
})

test('consecutive moves to other partitions preserve the rows, with or without a key', async () => {
  await client.query(`
    CREATE DOMAIN sure AS text NOT NULL;
    CREATE TABLE task_all (id int GENERATED ALWAYS AS IDENTITY, state text, note sure, PRIMARY KEY (id, state)) PARTITION BY LIST (state);
    CREATE TABLE task_all_open PARTITION OF task_all FOR VALUES IN ('open');
    CREATE TABLE task_all_done PARTITION OF task_all FOR VALUES IN ('done');
    CREATE TABLE task_all_lost (note sure, state text NOT NULL, id int NOT NULL, PRIMARY KEY (id, state));
    ALTER TABLE task_all ATTACH PARTITION task_all_lost FOR VALUES IN ('lost')`)
  const columns = (key: boolean) =>
    [
      ['id', 23, true],
      ['state', 25, true],
      ['note', 25, !key],
    ] as const
  for (const isKey of [true, false]) {
    await client.query(
      `TRUNCATE task_all; INSERT INTO task_all OVERRIDING SYSTEM VALUE SELECT g, 'open', 'n' || g FROM generate_series(1, 5) g`,
    )
    const identity = isKey ? 'd' : 'f'
    const [open, done] = ['open', 'done'].map((name) =>
      relationBody('public', `task_all_${name}`, identity, columns(isKey)),
    )
    const lost = relationBody('public', 'task_all_lost', identity, [...columns(isKey)].toReversed())
    await prepare(
      chunksOf(
        ...[open!, done!, lost].map((body, i) => relationMessage(i, body)),
        ...['1', '2', '3', '4'].flatMap((id) => [
          isKey ? deleteMessage(0, 'K', [id, 'open', null]) : deleteMessage(0, 'O', [id, 'open', `n${id}`]),
          id === '3' ? insertMessage(2, ['"3"', 'lost', id]) : insertMessage(1, [id, 'done', `"${id}"`]),
        ]),
      ),
    )
    await applier.commit(position(isKey ? 14 : 15), makeRecord({}))
    const { rows } = await client.query<{ row: string }>(
      `SELECT concat_ws(' ', tableoid::regclass, id, note) AS row FROM task_all ORDER BY id`,
    )
    deepEqual(
      rows.map(({ row }) => row),
      [
        'task_all_done 1 "1"',
        'task_all_done 2 "2"',
        'task_all_lost 3 "3"',
        'task_all_done 4 "4"',
        'task_all_open 5 n5',
      ],
    )
  }
})
