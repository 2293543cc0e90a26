/** VACUUM, ANALYZE and restored statistics take effect on every node, without holding up any node. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { needsCluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { libpqEnv, missing, run } from '#testing/tools.ts'
import { until } from '#testing/wait.ts'
import { useCluster } from '../system/rules-cluster.ts'

const skip = needsCluster
const bench = useCluster({ nodes: 2 })

const valueOn = async (node: number, query: string): Promise<unknown> =>
  (await (await bench.on(node)).query<{ value: unknown }>(`select (${query})::text as value`)).rows[0]?.value

/** Waits until n2 returns `expected`. All commands in this file run on n1. */
const soon = (query: string, expected: unknown): Promise<unknown> =>
  until(`${query} is ${String(expected)} on n2`, async () => (await valueOn(2, query)) === expected)

/** Creates a table with 1,000 rows. Autovacuum leaves it alone. */
const table = (name: string): string =>
  `create table ${name} (id int primary key, kind int, tags text[]) with (autovacuum_enabled = off);
   insert into ${name} select i, i % 7, array['a', 'b"' || i % 3] from generate_series(1, 1000) i`

const kindsOf = (name: string): string =>
  `select n_distinct from pg_stats where tablename = '${name}' and attname = 'kind'`
const countOf = (counter: string, name: string): string => `pg_stat_get_${counter}_count('${name}'::regclass)`

test(
  'ANALYZE reaches the other nodes as a statement, in a transaction, a function or a procedure',
  { skip },
  async () => {
    await bench.setUp('create schema app', table('app.plain'), table('plain'))
    await bench.setUp('set search_path = app', 'create temp table scratch ()', 'analyze scratch, plain')
    await soon(kindsOf('plain'), '7')
    await bench.setUp('begin', table('loaded'), 'analyze loaded', 'alter table loaded rename to renamed', 'commit')
    await soon(kindsOf('renamed'), '7')
    await bench.setUp(
      table('called'),
      `create function load() returns void language sql as 'insert into called values (0, 7); analyze called'`,
      'select load()',
    )
    await soon(kindsOf('called'), '8')
    await bench.setUp('do $$ begin insert into called values (-1, 8); commit; analyze called; commit; end $$')
    await soon(kindsOf('called'), '9')
    assert.equal(await valueOn(2, countOf('analyze', 'public.plain')), '0')
  },
)

test('ANALYZE covers partitions, and uses the statistics target of its session', { skip }, async () => {
  await bench.setUp(
    'create table parted (id int, kind int) partition by range (id)',
    'create table part partition of parted default with (autovacuum_enabled = off)',
    'insert into parted select i, i % 7 from generate_series(1, 1000) i',
  )
  const client = await bench.on(1)
  await client.query('set default_statistics_target = 3')
  // A named statement uses the extended protocol.
  await client.query({ name: 'analyze', text: 'analyze parted' })
  await client.query('reset default_statistics_target')
  const bounds = `select array_agg(cardinality(histogram_bounds)) from pg_stats where tablename ~ '^part' and attname = 'id'`
  await soon(bounds, '{4,4}')
})

test('VACUUM is repeated with its options, only for the tables that it processed', { skip }, async () => {
  await bench.setUp(
    'create role visitor',
    table('denied'),
    table('bloated'),
    table('frozen'),
    'delete from bloated where id > 1',
  )
  await bench.setUp('set role visitor', 'vacuum analyze denied')
  await bench.setUp('vacuum full bloated', 'vacuum (freeze, analyze, index_cleanup auto) frozen')
  await soon(`pg_relation_size('bloated')`, '8192')
  await soon(`select relallfrozen = relpages and reltuples = 1000 from pg_class where relname = 'frozen'`, 'true')
  await soon(kindsOf('frozen'), '7')
  assert.equal(await valueOn(2, `${countOf('vacuum', 'denied')} + ${countOf('analyze', 'denied')}`), '0')
})

test('vacuumdb reaches every table on the other nodes', { skip: skip || missing('vacuumdb') }, async () => {
  await bench.setUp(table('whole'))
  const { code, stderr } = await run('vacuumdb', ['--analyze', '--jobs=2'], { env: libpqEnv(bench.cluster().urlOf(1)) })
  assert.equal(code, 0, stderr)
  await soon(
    `select count(*) from pg_stat_user_tables where schemaname = 'public' and relname <> 'parted' and vacuum_count * analyze_count = 0`,
    '0',
  )
})

test('statistics that a dump restores, and clears, are the same on all nodes', { skip }, async () => {
  const relation = (name: string): string => `'version', 180000, 'schemaname', 'public', 'relname', '${name}'`
  await bench.setUp(
    'create table restored (id int primary key, tags text[], span int4range) with (autovacuum_enabled = off)',
    `select * from pg_catalog.pg_restore_relation_stats(${relation('restored')}, 'relpages', 50, 'reltuples', 12345::real)`,
    `select * from pg_catalog.pg_restore_relation_stats(${relation('restored_pkey')}, 'relpages', 9, 'reltuples', 12345::real)`,
    ...[
      `'id', 'n_distinct', -1::real, 'histogram_bounds', '{1,5,9}'::text, 'correlation', 0.3::real`,
      `'tags', 'most_common_vals', '{"{a,b}"}'::text, 'most_common_freqs', '{0.25}'::real[]`,
      `'span', 'range_bounds_histogram', '{"[1,2)","[3,9)"}'::text`,
    ].map(
      (values) =>
        `select * from pg_catalog.pg_restore_attribute_stats(${relation('restored')}, 'inherited', false, 'attname', ${values})`,
    ),
  )
  const statistics = `array(select s::text from pg_stats s where tablename = 'restored' order by 1)
    || array(select relpages || ' ' || reltuples from pg_class where relname ~ '^restored' order by 1)`
  assert.match(String(await valueOn(1, statistics)), /1,5,9.*50 12345.*9 12345/)
  await soon(statistics, await valueOn(1, statistics))
  await bench.setUp(`select pg_clear_attribute_stats('public', 'restored', 'id', false)`)
  await soon(`select count(*) from pg_stats where tablename = 'restored'`, '2')
})

test('a table with a domain is analyzed instead of receiving values that run its CHECK', { skip }, async () => {
  await bench.setUp(
    'create domain digit as int check (value < 10)',
    'create table digits with (autovacuum_enabled = off) as select (i % 7)::digit as kind from generate_series(1, 1000) i',
    `select pg_restore_attribute_stats('schemaname', 'public', 'relname', 'digits', 'attname', 'kind', 'inherited', false, 'n_distinct', 2::real)`,
  )
  await soon(kindsOf('digits'), '7')
})

test('maintenance on another node gives way to commits and DDL, and its failure is harmless', { skip }, async () => {
  const before = (await bench.cluster().status()).map(({ agentPid }) => agentPid)
  await bench.setUp(
    table('slow'),
    table('failing'),
    // ANALYZE evaluates these functions. They misbehave only in the background job.
    // An index may not call current_setting() for this parameter, but it may call a function in C.
    `create function setting_of(text) returns text stable strict language internal as 'show_config_by_name'`,
    `create function in_job() returns bool immutable language sql as $$ select public.setting_of('application_name') ~ 'maintenance' $$`,
    `create function stall(int) returns int immutable language plpgsql as $$ begin if public.in_job() then perform pg_sleep(600); end if; return $1; end $$`,
    `create function fail(int) returns int immutable language plpgsql as $$ begin return $1 / (not public.in_job())::int; end $$`,
    'create statistics stalls on (stall(kind)) from slow; create statistics fails on (fail(kind)) from failing',
    'analyze failing',
  )
  const log = join(bench.cluster().dir, 'n2', 'postgres.log')
  await until('the job fails on n2', () => readFileSync(log, 'utf8').includes('division by zero'))
  await bench.setUp('analyze slow')
  const stalled = `select count(*) from pg_locks where relation = 'slow'::regclass and mode = 'ShareUpdateExclusiveLock'`
  await soon(stalled, '1')
  const writer = await bench.on(2)
  await writer.query('begin; insert into slow values (-2)')
  await bench.setUp('insert into slow values (-1)', 'vacuum slow')
  await writer.query('commit')
  await bench.setUp('alter table slow add extra int')
  await soon(stalled, '1')
  await writer.query('drop statistics stalls')
  await soon(kindsOf('slow'), '7')
  await assertAllEqual(bench.cluster())
  assert.deepEqual(
    (await bench.cluster().status()).map(({ agentPid }) => agentPid),
    before,
  )
})
