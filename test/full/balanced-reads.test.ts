/** Checks that balanced reads stay on the write node if their meaning depends on the node (ADR 88). */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import type { Client } from 'pg'
import { connectTo } from '#testing/cluster-client.ts'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { waitForRowOnAllNodes } from '#testing/convergence.ts'
import { outcomeOf } from '#testing/errors.ts'
import { signal, withDescendants } from '#testing/processes.ts'
import { withSettings } from '#testing/workloads/sessions.ts'

const skip = needsCluster
let cluster: Cluster
let writeNode: unknown
let applications = 0

const here = `current_setting('data_directory')`
const value = async (client: Client, text: string, name = ''): Promise<unknown> =>
  (await client.query({ text, name, rowMode: 'array' })).rows[0]?.[0]

/** Opens a session that reads on node 2. It has a pool key of its own, so the pool has learned nothing about it. */
async function openReader(): Promise<Client & AsyncDisposable> {
  const url = withSettings(cluster.url, { 'allwrite.reads': 'balanced', 'test.application': String(applications++) })
  const opened: Client[] = []
  const end = async () => void (await Promise.all(opened.map((client) => client.end())))
  while (opened.length < 20) {
    const client = await connectTo(url)
    opened.push(client)
    if ((await value(client, `select ${here}`)) !== writeNode)
      return Object.assign(client, { [Symbol.asyncDispose]: end })
  }
  await end()
  return assert.fail('no session reads on node 2')
}

before(async () => {
  if (skip) return
  cluster = await startCluster({ nodes: 2 })
  await cluster.command(['write-node', 'n1'])
  const client = await cluster.connect(1)
  writeNode = await value(client, `select ${here}`)
  await client.query(`create table item (id int primary key, name text) with (autovacuum_enabled = off);
    create view located as select ctid as place from item;
    create function place() returns tid language sql stable as 'select min(ctid) from item';
    create function claim() returns boolean language sql as 'select pg_try_advisory_lock(7)';
    create table labelled (id int primary key, source oid generated always as (tableoid) virtual)`)
  // The dead row shifts the others on this node only.
  await client.query(`begin; insert into item values (0, 'undone'); rollback`)
  await client.query(`insert into item values (1, 'keep'), (2, 'remove'), (3, 'keep')`)
  await client.end()
  await waitForRowOnAllNodes(cluster, 'select from item')
})
after(() => cluster?.[Symbol.asyncDispose]())

const nodeOf = (client: Client, query: string, name = '') => value(client, `select ${here}, exists (${query})`, name)

test('a query that depends on its node runs on the write node', { skip }, async () => {
  await using reader = await openReader()
  for (const query of [
    ...['ctid', 'i.tableoid', '(i).xmax', 'cmin', 'cmax', 'age(xmin)', 'pg_column_toast_chunk_id(name)'].map(
      (column) => `select ${column} from item i`,
    ),
    ...[
      `'item'::regclass::int8`,
      `to_regclass('item')`,
      'format_type(16400, null)',
      '(16400).obj_description',
      'pg_postmaster_start_time()',
      'place()',
    ].map((expression) => `select ${expression}`),
    'select from item tablesample system (50) repeatable (1)',
    'table located',
    'table labelled',
  ])
    assert.equal(await nodeOf(reader, query), writeNode, query)
})

test('an ordinary query stays on its read node, also in a READ ONLY transaction', { skip }, async () => {
  await using reader = await openReader()
  const query = `select count(*), json_agg(lower(i.name)), max(length(name))::text, to_char(now(), 'YY') from item i`
  assert.notEqual(await nodeOf(reader, query), writeNode)
  for (const sql of [
    'begin read only',
    'set transaction isolation level repeatable read',
    `set local work_mem = '8MB'`,
    'savepoint s',
    'show work_mem',
    'rollback to s',
  ])
    await reader.query(sql)
  assert.notEqual(await nodeOf(reader, query, 'prepared'), writeNode)
  await reader.query('commit')
})

test('a snapshot includes every commit before the first query, whatever else has preceded it', { skip }, async () => {
  const writer = await connectTo(cluster.url)
  await writer.query('create table counter (id int primary key, n int); insert into counter values (1, 0)')
  const server = (await cluster.status()).find(({ id }) => id === 'n2')?.postgresPid
  assert(server)
  for (const first of ['savepoint s', 'set default_transaction_read_only = on', 'lock item in access share mode']) {
    await using reader = await openReader()
    for (const sql of ['table counter', 'begin isolation level repeatable read read only', first])
      await reader.query(sql)
    const workers = withDescendants([server]).filter(({ command }) => command.includes('apply worker'))
    assert.notEqual(workers.length, 0)
    for (const { pid } of workers) signal(pid, 'SIGSTOP')
    const written = await value(writer, 'update counter set n = n + 1 returning n')
    const read = value(reader, 'select n from counter')
    await Promise.race([read, delay(500)]).finally(() => workers.forEach(({ pid }) => signal(pid, 'SIGCONT')))
    assert.equal(await read, written, first)
  }
  await writer.end()
})

test('a READ ONLY transaction moves to the write node when a later statement needs it', { skip }, async () => {
  for (const [query, name] of [
    ['select ctid from item', ''],
    ['table located', 'prepared'],
    ['table pg_class', 'prepared'],
    ['select claim()', ''],
  ] as const) {
    await using reader = await openReader()
    for (const sql of ['begin read only', 'select count(*) from item']) await reader.query(sql)
    assert.equal(await nodeOf(reader, query, name), writeNode, query)
    assert.equal((await reader.query('commit')).command, 'COMMIT')
  }
})

test('a READ ONLY transaction that cannot move fails, and its retry runs on the write node', { skip }, async () => {
  for (const [sql, name] of [
    [`select ${here}`, ''],
    ['commit and chain', ''],
    ['commit and chain', 'prepared'],
  ] as const) {
    await using reader = await openReader()
    await reader.query('begin read only')
    await reader.query(sql)
    assert.equal(await outcomeOf(nodeOf(reader, 'table located', name)), '40001', sql)
    for (const text of ['rollback', 'begin read only', sql]) await reader.query(text)
    assert.equal(await nodeOf(reader, 'table located'), writeNode)
  }
})

test('a DELETE by ctid removes the row that the session has read', { skip }, async () => {
  await using reader = await openReader()
  const place = await value(reader, `select ctid from item where name = 'remove'`)
  const { rows } = await reader.query('delete from item where ctid = $1 returning name', [place])
  assert.deepEqual(rows, [{ name: 'remove' }])
})
