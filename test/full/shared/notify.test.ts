/**
 * Checks that a NOTIFY statement inside a function reaches listeners on all nodes, and otherwise behaves as on one
 * PostgreSQL.
 */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { Client } from 'pg'
import { needsCluster } from '#testing/cluster.ts'
import { until } from '#testing/wait.ts'
import { useSharedCluster } from '../../system/rules-cluster.ts'

const skip = needsCluster
const bench = useSharedCluster()

test(
  'NOTIFY in functions, DO blocks and procedures is delivered on another node and leaves FOUND unchanged',
  { skip },
  async () => {
    await bench.setUp(
      'create table seen (id int primary key, found boolean)',
      `create function upsert(i int) returns void language plpgsql as $$ begin
       update seen set found = true where id = i; notify news, 'function';
       if not found then insert into seen values (i, false); end if; end $$`,
      `create function tell() returns void language sql as $$ notify news, 'sql' $$`,
      `create procedure steps() language plpgsql as $$ begin notify news, 'kept'; commit; notify news, 'undone'; rollback; end $$`,
    )
    const listener = await bench.on(2)
    const heard: string[] = []
    listener.on('notification', ({ payload }) => heard.push(payload ?? ''))
    await listener.query('listen news')
    const writer = await bench.on(1)
    await writer.query('select upsert(1)')
    await writer.query('select tell()')
    await writer.query('call steps()')
    await writer.query(`do $$ begin notify news, 'last'; end $$`)
    await until('the last is heard', () => heard.includes('last'))
    assert.deepEqual(heard, ['function', 'sql', 'kept', 'last'])
    const { rows } = await writer.query('select * from seen')
    assert.deepEqual(rows, [{ id: 1, found: false }])
  },
)

test(
  'after a notification about a row, every connection to the cluster endpoint can read that row',
  { skip },
  async () => {
    await bench.setUp('create table news (id int primary key)')
    // A read on the write node could not miss the row.
    const connectionString = `${bench.cluster().url}?options=-c%20allwrite.reads%3Dbalanced`
    const clients = Array.from({ length: 9 }, () => new Client({ connectionString }))
    await Promise.all(clients.map((client) => client.connect()))
    const [listener, ...others] = clients
    assert.ok(listener)
    const looks: Promise<number | null>[] = []
    listener.on('notification', ({ payload }) => {
      const reader = others[looks.length % others.length]
      if (reader) looks.push(reader.query('select from news where id = $1', [payload]).then(({ rowCount }) => rowCount))
    })
    await listener.query('listen fresh')
    await Promise.all(
      others.slice(0, 4).map(async (writer, i) => {
        for (let k = 0; k < 60; k++) {
          const id = 100 * i + k
          await writer.query(
            `with row as (insert into news values ($1) returning id) select pg_notify('fresh', id::text) from row`,
            [id],
          )
        }
      }),
    )
    await until('all are heard of', () => looks.length === 240)
    assert.deepEqual([...new Set(await Promise.all(looks))], [1])
    await Promise.all(clients.map((client) => client.end()))
  },
)

test('a NOTIFY command is rejected as an argument of a function that may run it', { skip }, async () => {
  await bench.setUp(
    `create function run_text(command text) returns void language plpgsql as 'begin execute command; end'`,
    `create function echo_text(message text) returns text language plpgsql
       as $$ begin execute format('select %L', message) into message; return message; end $$`,
  )
  await bench.withClient(1, async (client) => {
    await assert.rejects(client.query(`select run_text('select 1; notify admin')`), { code: '0A000' })
    await client.query(`select run_text('select 1 as notify'), echo_text('notify admin')`)
    const bound = { name: 'run', text: 'select run_text($1)' }
    await assert.rejects(client.query({ ...bound, values: ['NOTIFY admin'] }), { code: '0A000' })
    await client.query({ ...bound, values: ['select 1 as notify'] })
    assert.deepEqual((await client.query('select echo_text($1) as said', ['Notify me'])).rows, [{ said: 'Notify me' }])
  })
})

test(
  'the notifications of tcn are delivered on another node, and sslinfo and pg_surgery are rejected',
  { skip },
  async () => {
    await bench.setUp(
      'create extension tcn',
      'create extension sslinfo',
      'create extension pg_surgery',
      `create table "a""b" (n int, "k'" text, flag boolean, primary key (flag, "k'"))`,
      `create trigger tell after insert or update or delete on "a""b" for each row execute function triggered_change_notification()`,
    )
    const listener = await bench.on(2)
    const heard: string[] = []
    listener.on('notification', ({ payload }) => heard.push(payload ?? ''))
    await listener.query('listen tcn')
    const writer = await bench.on(1)
    await writer.query(
      `insert into "a""b" values (1, 'it''s', true); update "a""b" set flag = false; delete from "a""b"`,
    )
    await until('all are heard', () => heard.length === 3)
    assert.deepEqual(heard, [
      `"a""b",I,"flag"='t',"k'"='it''s'`,
      `"a""b",U,"flag"='t',"k'"='it''s'`,
      `"a""b",D,"flag"='f',"k'"='it''s'`,
    ])
    for (const client of [writer, listener])
      for (const sql of [
        'select ssl_is_used()',
        'select * from ssl_extension_info()',
        `select heap_force_kill('pg_am', '{}')`,
      ])
        await assert.rejects(client.query(sql), { code: '0A000' })
    await writer.query('drop extension tcn, sslinfo, pg_surgery cascade')
  },
)

test('after a vacuum, a notification does not scan the earlier ones of its transaction', { skip }, async () => {
  const writer = await bench.on(1)
  await writer.query(`notify news, 'first'`)
  await writer.query('vacuum')
  const scans = async () =>
    (await writer.query(`select pg_stat_get_xact_numscans('allwrite.notification'::regclass)::int as n`)).rows[0].n
  await writer.query('begin')
  const before = await scans()
  await writer.query(`select count(pg_notify('news', g::text)) from generate_series(1, 200) g`)
  assert.equal(await scans(), before)
  await writer.query('rollback')
})
