// test:full only: too slow for every commit.
import { deepEqual } from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type pg from 'pg'
import { position } from '../../../core/ids.ts'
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

let server: TestServer
let client: pg.Client
let applier: SqlApplier
let next = 0

/** The rows are stored in ascending order, and the statistics show only one, so a scan of the table would be the cheapest plan. */
const ids = ['4', '1', '5', '3', '2']

const relation = (number: number, name: string, identity: 'd' | 'f'): Buffer =>
  relationMessage(
    number,
    relationBody('public', name, identity, [
      ['id', 23, true],
      ['n', 23, identity === 'f'],
    ]),
  )

/** Applies a record, and returns the first column of each change that it has written to the WAL. */
async function applyAndDecode(...messages: Buffer[]): Promise<string[]> {
  const decodeSql = `SELECT substring(data, '^table public.*?\\]:(\\d+)') AS id FROM pg_logical_slot_get_changes('seen', NULL, NULL)`
  await client.query(decodeSql)
  await applier.apply(position(++next), [makeRecord({ changes: { kind: 'inline', bytes: payloadOf(messages) } })])
  return (await client.query<{ id: string | null }>(decodeSql)).rows.flatMap(({ id }) => id ?? [])
}

before(async () => {
  server = await startTestServer()
  client = await server.connect()
  await client.query(`
    CREATE TABLE keyed (id int PRIMARY KEY, n int);
    CREATE TABLE keyless (id int, n int);
    CREATE TABLE parted (id int, n int) PARTITION BY LIST (n);
    CREATE TABLE part0 PARTITION OF parted (PRIMARY KEY (id)) FOR VALUES IN (0);
    CREATE TABLE part1 PARTITION OF parted (PRIMARY KEY (id)) FOR VALUES IN (1);
    SELECT allwrite.settle()`)
  for (const table of ['keyed', 'keyless', 'parted'])
    await client.query(
      `INSERT INTO ${table} VALUES (1, 0); ANALYZE ${table}; INSERT INTO ${table} SELECT generate_series(2, 5), 0`,
    )
  await client.query(`SELECT pg_create_logical_replication_slot('seen', 'test_decoding')`)
  const applierClient = await server.connect()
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
    rootOf: ({ name }) => (name.startsWith('part') ? { schema: 'public', name: 'parted' } : undefined),
    onRetry: () => undefined,
  })
})

after(() => server[Symbol.asyncDispose]())

test('combined changes by key reach the WAL in the order of their record', async () => {
  const table = relation(0, 'keyed', 'd')
  deepEqual(await applyAndDecode(table, ...ids.map((id) => updateMessage(0, undefined, [id, '1']))), ids)
  const reversed = ids.toReversed()
  deepEqual(await applyAndDecode(table, ...reversed.map((id) => deleteMessage(0, 'K', [id, null]))), reversed)
})

test('so do those of rows without a key', async () => {
  const table = relation(0, 'keyless', 'f')
  const updates = ids.map((id) => updateMessage(0, { mark: 'O', row: [id, '0'] }, [id, '1']))
  deepEqual(await applyAndDecode(table, ...updates), ids)
  const reversed = ids.toReversed()
  deepEqual(await applyAndDecode(table, ...reversed.map((id) => deleteMessage(0, 'O', [id, '1']))), reversed)
})

test('so do rows that move to another partition', async () => {
  const moves = ids.flatMap((id) => [deleteMessage(0, 'K', [id, null]), insertMessage(1, [id, '1'])])
  deepEqual(
    await applyAndDecode(relation(0, 'part0', 'd'), relation(1, 'part1', 'd'), ...moves),
    ids.flatMap((id) => [id, id]),
  )
})
