/** Tests SQL strings of megabytes that need the agent's parser, which then runs in a thread of its own. */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type { Client } from 'pg'
import { needsCluster } from '#testing/cluster.ts'
import { waitForRowOnAllNodes } from '#testing/convergence.ts'
import { outcomeOf } from '#testing/errors.ts'
import { openSharedCluster, type SharedCluster } from '#testing/shared-cluster.ts'
import { until } from '#testing/wait.ts'

let cluster: SharedCluster
let long: Client
let short: Client
before(async () => {
  cluster = await openSharedCluster()
  ;[long, short] = await Promise.all([cluster.connect(1), cluster.connect(1)])
  await long.query('create table item (id int primary key, name text)')
})
after(async () => {
  await Promise.all([long?.end(), short?.end()])
  await cluster?.[Symbol.asyncDispose]()
})

const rowsFrom = (first: number, count = 15_000): string =>
  Array.from({ length: count }, (_, at) => `(${first + at}, 'größe ${at}')`).join(', ')

test('other clients of the node are served while a long statement is parsed', { skip: needsCluster }, async () => {
  await short.query('begin; lock item')
  const running = long.query(
    `with wanted as (values ${rowsFrom(0, 100_000)}) select count(*)::int from wanted left join item on false`,
  )
  const hasArrived = `select from pg_locks where relation = 'item'::regclass and not granted`
  let served = 0
  while (served < 20 && (await short.query(hasArrived)).rowCount === 0) served++
  await short.query('commit')
  assert.deepEqual((await running).rows, [{ count: 100_000 }])
  assert.equal(served, 20)
})

test('long statements write the same rows on all nodes, in both protocols', { skip: needsCluster }, async () => {
  const merge = (first: number): string =>
    `merge into item using (values ${rowsFrom(first)}) new (id, name) on item.id = new.id
      when not matched then insert values (new.id, new.name || $1)`
  await long.query(merge(0), ['!'])
  await long.query(`begin; insert into item values ${rowsFrom(15_000)}; commit`)
  await long.query('create temp table scratch (n int)')
  await long.query(`${merge(30_000).replace('$1', "''")}; drop table scratch`)
  await long.query(`do $$ begin insert into item values ${rowsFrom(45_000)}; end $$`)
  await waitForRowOnAllNodes(cluster, `select 1 from item where name like 'größe %' having count(*) = 60000`)
})

test('a long string is rejected like a short one', { skip: needsCluster }, async () => {
  const wanted = `with wanted as (values ${rowsFrom(0)}) select from wanted`
  assert.equal(await outcomeOf(long.query(`${wanted} where`)), '42601')
  assert.equal(await outcomeOf(long.query(`begin; ${wanted}; prepare transaction 'long'`)), '0A000')
  await long.query('rollback')
})

test(
  'after DDL, a long prepared statement is still replicated with its new effects',
  { skip: needsCluster },
  async () => {
    await long.query(`create table visit (id int primary key); create view entry as select 1 as id`)
    const query = { name: 'long', text: `with wanted as (values ${rowsFrom(0)}) select id from entry` }
    assert.deepEqual((await long.query(query)).rows, [{ id: 1 }])
    await short.query(`create function enter() returns int language sql as 'insert into visit values (2) returning id';
    create or replace view entry as select enter() as id`)
    assert.deepEqual((await long.query(query)).rows, [{ id: 2 }])
    await waitForRowOnAllNodes(cluster, 'select 1 from visit')
  },
)

test('pg_cancel_backend() stops a statement that is still being parsed', { skip: needsCluster }, async () => {
  const { rows } = await long.query<{ pid: number }>('select pg_backend_pid() as pid')
  const running = outcomeOf(
    long.query(`with wanted as (values ${rowsFrom(0, 100_000)}) insert into item select -1 from pg_sleep(30)`),
  )
  const cancel = `select pg_cancel_backend(pid) from pg_stat_activity where pid = $1 and wait_event = 'Command'`
  await until('the statement is being parsed', async () => (await short.query(cancel, [rows[0]?.pid])).rowCount === 1)
  assert.equal(await running, '57014')
  assert.equal((await long.query('select from item where id = -1')).rowCount, 0)
})
