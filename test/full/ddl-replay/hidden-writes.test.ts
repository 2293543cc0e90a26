/** User code that writes during DDL, or while a row is stored: each node has the writes once, as a single server would (ADR 86). */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { assertAllEqual, assertSameCatalogs } from '#testing/equality.ts'
import { startPair, type Pair } from '#testing/pair.ts'
import { connectBypassingAgent } from '#testing/private-server.ts'
import { until } from '#testing/wait.ts'

const setUp = [
  'create role clerk',
  'grant create on schema public to clerk',
  'set role clerk',
  'create table calls (n int)',
  'create function logged(n int) returns bool language plpgsql as $$ begin insert into public.calls values (n); return true; end $$',
]

/** Runs on both sides, with each string as one transaction. */
const cases: Readonly<Record<string, readonly string[]>> = {
  'a CHECK of a table': [
    'create table plain (id int primary key check (logged(id)))',
    'insert into plain values (1), (2)',
    'update plain set id = 3 where id = 1',
  ],
  'a CHECK of a table that the same transaction creates': [
    'create table fresh (id int); insert into fresh values (1); alter table fresh add check (logged(id)); insert into fresh values (2)',
  ],
  'a CHECK of a table that receives a large transaction': [
    'create table bulk (id int primary key check (logged(id)), pad text)',
    `insert into bulk select generate_series(1, 1000), repeat('x', 500)`,
    `create table loaded (id int check (logged(id)), pad char(500)); insert into loaded select generate_series(1, 1000), 'x'`,
  ],
  'a CHECK of the partition to which a row moves': [
    'create table parts (id int primary key) partition by range (id)',
    'create table low partition of parts for values from (0) to (10)',
    'create table high partition of parts (check (logged(id))) for values from (10) to (20)',
    'insert into parts values (1), (2)',
    'update parts set id = id + 10',
  ],
  'a CHECK of a domain inside an array, a row type and a cast': [
    'create domain noted as int check (logged(value))',
    'create type pair as (a noted, b int)',
    'create table direct (id noted primary key); create table nested (p pair[]); create table casting (n int check (n::noted > 0))',
    'insert into direct values (1)',
    'delete from direct',
    'insert into nested values (array[(2, 3)::pair])',
    'insert into casting values (4)',
  ],
  'a CHECK that calls the writer through an IMMUTABLE function and an operator': [
    'create function outer_call(a int, b int) returns bool immutable language plpgsql as $$ begin return public.logged(a); end $$',
    'create operator <?> (function = outer_call, leftarg = int, rightarg = int)',
    'create table wrapped (id int check (id <?> 0))',
    'insert into wrapped values (1)',
  ],
  'an index whose table is truncated between two inserts': [
    'create function keyed(n int) returns bool immutable language plpgsql as $$ begin return public.logged(n); end $$',
    'create table emptied (id int primary key); create index keyed_id on emptied (keyed(id))',
    'insert into emptied values (1); truncate emptied; insert into emptied values (2)',
    'drop index keyed_id',
  ],
  'a CHECK whose functions have standard SQL bodies': [
    'create function atomic_write(n int) returns bool begin atomic insert into calls values (n); select true; end',
    'create function atomic_call(n int) returns bool return atomic_write(n)',
    'create table standard (id int check (atomic_call(id)))',
    'insert into standard values (1)',
  ],
  'a CHECK whose function is later replaced by one that writes': [
    `create function changing(n int) returns bool language sql as 'select true'`,
    'create table replaced (id int check (changing(id)))',
    'insert into replaced values (1)',
    `create or replace function changing(n int) returns bool language sql as 'select public.logged(n)'`,
    'insert into replaced values (2)',
  ],
  'a CHECK that reaches the writer through a view': [
    'create view noting as select logged(7) as ok',
    `create function via_view(n int) returns bool stable language plpgsql as $$ begin return (select ok from public.noting); end $$`,
    'create table viewed (id int primary key check (via_view(id)))',
    'insert into viewed values (1)',
    'insert into viewed values (2)',
    'comment on table viewed is null; insert into viewed values (3)',
  ],
  'a CHECK that truncates a table': [
    `create function emptied() returns bool language plpgsql as $$ begin truncate public.calls; return true; end $$`,
    'create table emptying (id int check (emptied()))',
    'with added as (insert into emptying values (1) returning id) select from added; insert into calls values (5)',
    'insert into emptying values (2); insert into calls values (6)',
  ],
  'a generated column': [
    'create function computing(n int) returns bool immutable language plpgsql as $$ begin return public.logged(n); end $$',
    'create table computed (id int primary key, ok bool generated always as (computing(id)) stored)',
    'insert into computed values (1), (2)',
  ],
  'a domain in a constant of a view': [
    'create domain parsed as int check (logged(value))',
    `create view constant as select '{1,2}'::parsed[]`,
    'drop domain parsed cascade',
  ],
  'an event trigger that fires during a command': [
    'reset role',
    `create function on_event() returns event_trigger language plpgsql as $$ begin insert into public.calls values (length(tg_tag)); end $$`,
    'create table altered (id int, v text not null); insert into altered values (1, 2)',
    'create event trigger on_drop on sql_drop execute function on_event()',
    'create event trigger on_rewrite on table_rewrite execute function on_event()',
    'alter table altered alter v drop not null',
    'alter table altered alter id type bigint',
    'drop table altered',
    'drop event trigger on_drop',
    'drop event trigger on_rewrite',
  ],
  'the query of CREATE TABLE AS': [
    'create function sometimes(n int) returns int stable language plpgsql as $$ begin if n % 3 = 0 then perform public.logged(n); end if; return n; end $$',
    'create table filled as select sometimes(n) from generate_series(1, 10) n',
    'create table moved as with gone as (delete from filled where sometimes > 8 returning *) table gone',
    'do $$ begin create table nested_fill as select sometimes(n) from generate_series(1, 10) n; end $$',
    'insert into calls table filled union all table moved union all table nested_fill',
  ],
  'the query of a materialized view': [
    'create materialized view summary as select sometimes(n) as n from generate_series(1, 10) n',
    'create unique index on summary (n)',
    'refresh materialized view summary',
    'refresh materialized view concurrently summary',
  ],
}

let pair: Pair
let changesAtStart: number
before(async () => {
  if (needsCluster !== false) return
  pair = await startPair({ nodes: 2 })
  changesAtStart = pair.cluster.changes.length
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
  test(`every node has the writes of ${name} once`, { skip: needsCluster }, async () => {
    const { bare, cluster } = pair
    const all = ['delete from calls', 'set role clerk', ...statements]
    assert.deepEqual(await run(cluster.urlOf(1), all), await run(bare.url, all))
    await assertAllEqual(cluster)
    await assertSameCatalogs(cluster)
    assert.ok(
      cluster.changes.slice(changesAtStart).every(({ state }) => state !== 'starting'),
      'no node was restarted',
    )
  })
}

test(
  'autovacuum and a concurrent index build cannot write through the function of an index',
  { skip: needsCluster },
  async () => {
    const { cluster } = pair
    await run(cluster.urlOf(1), [
      'create function indexing(n int) returns bool immutable language plpgsql as $$ begin return public.logged(n); end $$',
      'create table indexed (id int) with (autovacuum_analyze_threshold = 1)',
      'create index on indexed (indexing(id))',
      'insert into indexed values (1), (2), (3)',
      'delete from calls',
      'select pg_stat_force_next_flush()',
    ])
    const rejection = /user code cannot write to table public\.calls/
    await assert.rejects(run(cluster.urlOf(1), ['create index concurrently on indexed (indexing(-id))']), rejection)
    const server = await connectBypassingAgent(cluster, 1)
    await server.query('alter system set autovacuum_naptime = 1')
    await server.query('select pg_reload_conf()')
    await server.end()
    await until('autovacuum has tried to analyze the table', () =>
      readFileSync(join(cluster.dir, 'n1', 'postgres.log'), 'utf8').includes(
        'automatic analyze of table "postgres.public.indexed"',
      ),
    )
    assert.deepEqual(await run(cluster.urlOf(1), []), [{ count: '0', sum: null }])
    await assertAllEqual(cluster)
  },
)

test('a rewrite of a table whose index writes rebuilds no node', { skip: needsCluster }, async () => {
  const { cluster } = pair
  await run(cluster.urlOf(1), [
    'create table rewritten (id int); create index on rewritten (indexing(id)); insert into rewritten values (1), (2)',
    'alter table rewritten add negated int generated always as (-id) stored',
    'insert into rewritten values (3)',
  ])
  await assertAllEqual(cluster)
  assert.ok(cluster.changes.slice(changesAtStart).every(({ state }) => state !== 'starting'))
})
