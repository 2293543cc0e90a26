// test:full only: too slow for every commit.
import { deepEqual, equal, ok, rejects } from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type pg from 'pg'
import { position } from '../../../core/ids.ts'
import { createRandom, testSeed } from '../../../core/testing/random.ts'
import {
  deleteMessage,
  insertMessage,
  payloadOf,
  relationBody,
  relationMessage,
  updateMessage,
} from '../../../wire/pgoutput/testing/fixtures.ts'
import { makeRecord } from '../../order/testing/fixtures.ts'
import { sqlOriginName } from '../../recovery/progress.ts'
import { startTestServer, type TestServer } from '../../server/testing/server.ts'
import { createSqlApplier, type SqlApplier } from './sql-applier.ts'
import { searchSql } from './row-search.ts'

let server: TestServer
let client: pg.Client
let applierClient: pg.Client
let applier: SqlApplier
let next = 0

type Row = readonly (string | null)[]

/** Neither json nor point has an equality operator, and the enum's counts as user-defined. */
const bag = relationBody('public', 'bag', 'f', [
  ['j', 114, true],
  ['p', 600, true],
])
const moods = relationBody('public', 'moods', 'd', [
  ['mood', 50_000, true],
  ['n', 23, false],
])

const apply = (...messages: Buffer[]): Promise<void> =>
  applier.apply(position((next += 1)), [makeRecord({ changes: { kind: 'inline', bytes: payloadOf(messages) } })])

const rowsOf = async (sql: string): Promise<string[]> =>
  (await client.query<unknown[]>({ text: sql, rowMode: 'array' })).rows.map((row) => JSON.stringify(row)).toSorted()

/** Returns the number of sequential scans of the table by all backends. */
const scans = async (table: string): Promise<number> => {
  // A backend reports its statistics at most once per second, and up to ten seconds late.
  for (const each of [applierClient, client]) await each.query('SELECT pg_stat_force_next_flush()')
  const { rows } = await client.query<{ n: number }>(
    `SELECT seq_scan::int AS n FROM pg_stat_user_tables WHERE relname = $1`,
    [table],
  )
  return rows[0]?.n ?? 0
}

before(async () => {
  server = await startTestServer()
  client = await server.connect()
  await client.query(`
    CREATE TABLE bag (j json, p point);
    CREATE TYPE mood AS ENUM (${Array.from({ length: 300 }, (_, i) => `'m${i}'`).join(', ')});
    CREATE TABLE moods (mood mood PRIMARY KEY, n int);
    SELECT allwrite.settle()`)
  applierClient = await server.connect()
  const { rows } = await applierClient.query<{ pid: number }>('SELECT pg_backend_pid() AS pid')
  applier = await createSqlApplier({
    onSchemaChanging: () => undefined,
    onSchemaChanged: () => undefined,
    client: applierClient,
    origin: sqlOriginName,
    backendPid: rows[0]?.pid ?? 0,
    readChunks: () => {
      throw new Error('nothing is large')
    },
    rootOf: () => undefined,
    onRetry: () => undefined,
  })
})

after(() => server[Symbol.asyncDispose]())

test('rows without a key are changed as on the origin, including duplicates, nulls, quotes and repeatedly changed rows', async () => {
  const roll = createRandom(testSeed()).int
  const values: readonly Row[] = [
    ['{"a": "x\\"y"}', '(1,2)'],
    ['["{NULL}", "\\\\"]', null],
    [null, '(1,2)'],
    [null, null],
    ['"NULL"', '(0,-0)'],
    ['["", "\\"\\"\\"", ""]', null],
    ['{"ä": "\'"}', '(1e+300,NaN)'],
  ]
  const some = (): Row => values[roll(values.length)] ?? values[0]!
  await client.query('TRUNCATE bag')
  const model: Row[] = []
  for (let round = 0; round < 4; round++) {
    const messages = [relationMessage(0, bag)]
    for (let i = 0; i < 400; i++) {
      const at = roll(model.length)
      const old = model[at]
      if (old === undefined || roll(3) === 0) {
        const row = some()
        model.push(row)
        messages.push(insertMessage(0, [...row]))
      } else if (roll(2) === 0) {
        model.splice(at, 1)
        messages.push(deleteMessage(0, 'O', [...old]))
      } else {
        const row = some()
        model[at] = row
        messages.push(updateMessage(0, { mark: 'O', row: [...old] }, [...row]))
      }
    }
    await apply(...messages)
    deepEqual(await rowsOf('SELECT j::text, p::text FROM bag'), model.map((row) => JSON.stringify(row)).toSorted())
  }
})

test('rows without a key are found exactly, whatever the collations of their columns', async () => {
  await client.query(`CREATE COLLATION loose (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
    CREATE TABLE words (word text COLLATE loose, name name); SELECT allwrite.settle();
    INSERT INTO words VALUES ('a', 'x'), ('A', 'x'), ('b', 'x'), ('B', 'x'), ('c', 'x'), ('C', 'x')`)
  const words = relationMessage(
    0,
    relationBody('public', 'words', 'f', [
      ['word', 25, true],
      ['name', 19, true],
    ]),
  )
  await apply(words, deleteMessage(0, 'O', ['A', 'x']))
  await apply(words, deleteMessage(0, 'O', ['B', 'x']), deleteMessage(0, 'O', ['c', 'x']))
  deepEqual(await rowsOf('SELECT word FROM words'), ['["C"]', '["a"]', '["b"]'])
})

test('thousands of rows without a key are found in a few table scans', async () => {
  await client.query(`TRUNCATE bag; INSERT INTO bag SELECT to_json(i), point(i, i) FROM generate_series(1, 2000) i`)
  const before = await scans('bag')
  const row = (i: number, to = i): Row => [String(i), `(${to},${to})`]
  const all = Array.from({ length: 2_000 }, (_, i) => i + 1)
  await apply(
    relationMessage(0, bag),
    ...all.map((i) => updateMessage(0, { mark: 'O', row: [...row(i)] }, [...row(i, -i)])),
    ...all.map((i) => deleteMessage(0, 'O', [...row(i, -i)])),
  )
  equal((await client.query('SELECT FROM bag')).rowCount, 0)
  const read = (await scans('bag')) - before
  ok(read < 60, `${read} readings`)
})

test('rows with a key of a user-defined type are found in a few scans, and a missing row is an error', async () => {
  await client.query(`INSERT INTO moods SELECT x, 0 FROM unnest(enum_range(NULL::mood)) x`)
  const before = await scans('moods')
  const names = Array.from({ length: 300 }, (_, i) => `m${i}`)
  await apply(relationMessage(0, moods), ...names.map((name) => updateMessage(0, undefined, [name, '1'])))
  deepEqual(await rowsOf('SELECT count(*)::int, sum(n)::int FROM moods'), ['[300,300]'])
  const read = (await scans('moods')) - before
  ok(read < 30, `${read} readings`)
  await client.query(`DELETE FROM moods WHERE mood = 'm77'`)
  const gone = apply(relationMessage(0, moods), ...names.map((name) => deleteMessage(0, 'K', [name, null])))
  await rejects(gone, /matched 0 rows instead of 1/)
})

test('a search does not compare each of many identical rows with all others', async () => {
  await client.query(`CREATE TABLE same AS SELECT 7 AS i, 'abc' AS v FROM generate_series(1, 1000)`)
  const row = { kind: '', table: 'same', columns: ['i', 'v'], key: '{7,abc}' }
  const { text, values } = searchSql([row, ...Array.from({ length: 999 }, () => row)])
  equal((await client.query(text, [...values])).rowCount, 1000)
  const plan = JSON.stringify((await client.query(`EXPLAIN ANALYZE ${text}`, [...values])).rows)
  ok(!/Rows Removed by Join Filter: \d{4}/.test(plan), plan)
})
