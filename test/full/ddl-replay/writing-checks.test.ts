/** A CHECK constraint whose function writes: each node has the writes once, as a single server would. */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { assertAllEqual, assertSameCatalogs } from '#testing/equality.ts'
import { startPair, type Pair } from '#testing/pair.ts'

const setUp = [
  'create role clerk',
  'grant create on schema public to clerk',
  'set role clerk',
  'create table calls (n int)',
  'create function logged(n int) returns bool language plpgsql as $$ begin insert into public.calls values (n); return true; end $$',
]

/** Runs on both sides, with each string as one transaction. */
const cases: Readonly<Record<string, readonly string[]>> = {
  'of a table': [
    'create table plain (id int primary key check (logged(id)))',
    'insert into plain values (1), (2)',
    'update plain set id = 3 where id = 1',
  ],
  'of a table that the same transaction creates': [
    'create table fresh (id int); insert into fresh values (1); alter table fresh add check (logged(id)); insert into fresh values (2)',
  ],
  'of a table that receives many rows': [
    'create table bulk (id int primary key check (logged(id)))',
    'insert into bulk select generate_series(1, 30000)',
    'create table loaded (id int check (logged(id))); insert into loaded select generate_series(1, 30000)',
  ],
  'of the partition to which a row moves': [
    'create table parts (id int primary key) partition by range (id)',
    'create table low partition of parts for values from (0) to (10)',
    'create table high partition of parts (check (logged(id))) for values from (10) to (20)',
    'insert into parts values (1), (2)',
    'update parts set id = id + 10',
  ],
  'of a domain inside an array, a row type and a cast': [
    'create domain noted as int check (logged(value))',
    'create type pair as (a noted, b int)',
    'create table direct (id noted primary key); create table nested (p pair[]); create table casting (n int check (n::noted > 0))',
    'insert into direct values (1)',
    'delete from direct',
    'insert into nested values (array[(2, 3)::pair])',
    'insert into casting values (4)',
  ],
  'that calls the writer through an IMMUTABLE function and an operator': [
    'create function outer_call(a int, b int) returns bool immutable language plpgsql as $$ begin return public.logged(a); end $$',
    'create operator <?> (function = outer_call, leftarg = int, rightarg = int)',
    'create table wrapped (id int check (id <?> 0))',
    'insert into wrapped values (1)',
  ],
  'whose functions have standard SQL bodies': [
    'create function atomic_write(n int) returns bool begin atomic insert into calls values (n); select true; end',
    'create function atomic_call(n int) returns bool return atomic_write(n)',
    'create table standard (id int check (atomic_call(id)))',
    'insert into standard values (1)',
  ],
  'whose function is later replaced by one that writes': [
    `create function changing(n int) returns bool language sql as 'select true'`,
    'create table replaced (id int check (changing(id)))',
    'insert into replaced values (1)',
    `create or replace function changing(n int) returns bool language sql as 'select public.logged(n)'`,
    'insert into replaced values (2)',
  ],
}

let pair: Pair
before(async () => {
  if (needsCluster !== false) return
  pair = await startPair({ nodes: 2 })
  for (const url of [pair.bare.url, pair.cluster.urlOf(1)]) await run(url, setUp)
})
after(() => pair?.[Symbol.asyncDispose]())

/** Runs the statements, and returns the calls that have been logged. */
const run = (url: string, statements: readonly string[]): Promise<unknown> =>
  withClient(url, async (client) => {
    for (const sql of statements) await client.query(sql)
    return (await client.query('select count(*), sum(n) from calls')).rows
  })

for (const [name, statements] of Object.entries(cases)) {
  test(`other nodes do not repeat the writes of a CHECK ${name}`, { skip: needsCluster }, async () => {
    const { bare, cluster } = pair
    const all = ['delete from calls', 'set role clerk', ...statements]
    assert.deepEqual(await run(cluster.urlOf(1), all), await run(bare.url, all))
    await assertAllEqual(cluster)
    await assertSameCatalogs(cluster)
  })
}

test('a CHECK whose functions only read is not treated as writing', { skip: needsCluster }, async () => {
  await withClient(pair.cluster.urlOf(1), async (client) => {
    await client.query(
      'create function reading(n int) returns bool language plpgsql as $$ declare journal int := 1; begin return n > journal; end $$',
    )
    await client.query(
      'create table readers (id int check (reading(id))); create table writers (id int check (logged(id)))',
    )
    const { rows } = await client.query(
      `select name from allwrite.tables_with_writing_checks() where name in ('readers', 'writers')`,
    )
    assert.deepEqual(rows, [{ name: 'writers' }])
  })
})
