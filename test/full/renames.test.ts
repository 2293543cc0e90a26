/**
 * A rename conflicts with the transactions and schema changes that depend on the renamed object, and with no others.
 */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { inspect } from 'node:util'
import { needsCluster } from '#testing/cluster.ts'
import { assertAllEqual, assertSameCatalogs } from '#testing/equality.ts'
import { commitOutcome, overlap, useCluster } from '../system/rules-cluster.ts'

const skip = needsCluster
const bench = useCluster({ nodes: 2 })

/** Runs `open` in a transaction on n2, commits `committed` on n1, and returns the outcome of the open transaction. */
const across = async (open: string, committed: string): Promise<string> => {
  const [first, second] = [await bench.on(1), await bench.on(2)]
  await second.query(`begin; ${open}`)
  await first.query(committed)
  await bench.withClient(2, (client) => client.query(`set allwrite.consistency = 'cluster'; select 1`))
  const outcome = await commitOutcome(second)
  await assertAllEqual(bench.cluster())
  return outcome
}

test('a rename does not abort writers whose rows it does not affect', { skip }, async () => {
  await bench.setUp(
    `create schema spare; create schema target; create table spare.t (id int primary key);
     create type mood as enum ('sad'); create type colour as enum ('red'); create type pair as (a int);
     create domain short as text; create sequence counter; create table idle (id int primary key, c colour)`,
    'create table busy (id serial primary key, m mood, p pair, s short); create index plain on busy (m)',
  )
  const renames = [
    'alter index plain rename to plainer',
    'alter index idle_pkey rename to idle_key',
    'alter type mood rename to feeling',
    'alter type feeling set schema target',
    "alter type colour rename value 'red' to 'rose'",
    'alter type pair rename attribute a to b',
    'alter domain short rename to brief',
    'alter sequence counter rename to tally',
    'alter schema spare rename to extra',
    'begin; create table built as select 1 as id; alter table built rename to swapped; commit',
  ]
  for (const rename of renames)
    assert.equal(await across(`insert into busy (m, p, s) values ('sad', '(1)', 'x')`, rename), 'commit', rename)
  assert.equal(await bench.everywhere('select count(*) from busy'), String(renames.length))
})

test('a rename aborts the writers whose rows or keys contain the old name', { skip }, async () => {
  await bench.setUp(
    `create type state as enum ('old'); create domain states as state[]; create type wrapped as (s states); create type tag as enum ()`,
    `create table direct (s state); create table nested (w wrapped); create table typed (t regtype);
     create table keyed (id int primary key); create table child (id int references keyed); insert into keyed values (1);
     create schema blue; create table blue.t (id int); create schema green; create table green.t (id int)`,
  )
  for (const [write, rename] of [
    [`insert into direct values ('old')`, `alter type state rename value 'old' to 'new'`],
    [`insert into nested values ('({new})')`, `alter type state rename value 'new' to 'newer'`],
    [`insert into typed values ('tag')`, 'alter type tag rename to label'],
    ['insert into keyed values (2)', 'alter index keyed_pkey rename to keyed_id'],
    ['insert into child values (1)', 'alter table keyed_id rename to keyed_pkey'],
    [
      'insert into blue.t values (1)',
      // At READ COMMITTED, it would wait for the writer.
      'begin isolation level repeatable read; alter schema blue rename to retired; alter schema green rename to blue; commit',
    ],
  ] as const)
    assert.equal(await across(write, rename), '40001', rename)
})

test('rows written under a new name still conflict with the deletion of their parent', { skip }, async () => {
  await bench.setUp(
    'create table parent (id int primary key); create table kid (id int references parent); insert into parent values (1)',
  )
  const renameAndInsert = 'alter table kid rename to youth; insert into youth values (1)'
  const outcomes = await overlap(await bench.on(2), renameAndInsert, await bench.on(1), 'delete from parent')
  assert.notDeepEqual(outcomes, ['commit', 'commit'])
  await assertAllEqual(bench.cluster())
})

test('a rename conflicts only with DDL that depends on the old or the new name', { skip }, async () => {
  await bench.setUp(
    `create schema a; create schema b; create table a.t (id serial primary key, n int); create table b.t (id int);
     create index i on a.t (n); create table b.shadowed (id int); create table a.other (id int); create type a.e as enum ()`,
  )
  for (const [open, committed, expected] of [
    ['create view b.v as select * from b.t', 'alter table a.t rename to u', 'commit'],
    ['create table a.c (t int, u int)', 'alter table a.u rename to t', 'commit'],
    ['create table a.d (e a.e)', 'alter type a.e rename to f', '40001'],
    ['create table a.j ()', 'alter index a.i rename to j', '40001'],
    ['alter index a.j rename to i', 'alter table a.t drop column n', '40001'],
    [`create sequence b.t_pkey`, 'alter table a.t rename to moved; alter table a.moved set schema b', '40001'],
    [
      'set local search_path = a, b; create view w as select * from shadowed',
      'alter table a.other rename to shadowed',
      '40001',
    ],
  ] as const)
    assert.equal(await across(open, committed), expected, `${open} | ${committed}`)
  await assertSameCatalogs(bench.cluster())
})

test('models that are built and swapped on several nodes at once all commit, and so do writers', { skip }, async () => {
  await bench.setUp(
    'create schema dev; create schema prod; create table source (id bigserial primary key, n int)',
    'insert into source (n) select g % 9 from generate_series(1, 1000) g',
  )
  const build = (schema: string, model: string, node: number): Promise<void> =>
    bench.withClient(node, async (client) => {
      const name = `${schema}.${model}`
      for (let run = 0; run < 3; run++) {
        for (const statement of [
          'begin',
          `/* {"model": "${model}"} */ create table ${name}__tmp as select n, count(*) as orders from source group by 1`,
          ...(run === 0 ? [] : [`alter table ${name} rename to ${model}__backup`]),
          `alter table ${name}__tmp rename to ${model}`,
          `comment on table ${name} is 'like orders and customers'; grant select on ${name} to public`,
          'commit',
          `drop table if exists ${name}__backup cascade`,
          `begin; create view ${name}_view__tmp as select * from ${name}`,
          `alter view ${name}_view__tmp rename to ${model}_view; commit`,
        ])
          await client.query(statement).catch((error: unknown) => assert.fail(`${statement}: ${inspect(error)}`))
      }
    })
  const built = new AbortController()
  const loader = bench.withClient(2, async (client) => {
    while (!built.signal.aborted) {
      await client.query('begin; insert into source (n) select 1 from pg_sleep(0.05)')
      await client.query('commit')
    }
  })
  const builds = [build('dev', 'orders', 1), build('prod', 'orders', 2), build('prod', 'customers', 1)]
  await Promise.all([Promise.all(builds).finally(() => built.abort()), loader])
  await assertSameCatalogs(bench.cluster())
})
