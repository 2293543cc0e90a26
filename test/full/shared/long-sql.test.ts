/** Tests SQL strings of megabytes that need the agent's parser, which then runs in a thread of its own. */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type { Client } from 'pg'
import { needsCluster } from '#testing/cluster.ts'
import { waitForRowOnAllNodes } from '#testing/convergence.ts'
import { outcomeOf } from '#testing/errors.ts'
import { openSharedCluster, type SharedCluster } from '#testing/shared-cluster.ts'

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
