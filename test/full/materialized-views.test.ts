/** The origin node runs the query of a materialized view, and all nodes must then have its rows (ADR 64). */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { needsCluster } from '#testing/cluster.ts'
import { fieldsOf, outcomeOf } from '#testing/errors.ts'
import { assertAllEqual, assertSameCatalogs } from '#testing/equality.ts'
import { assertOneWon, commitOutcome, overlap, useCluster } from '../system/rules-cluster.ts'

const skip = needsCluster
const bench = useCluster({ nodes: 3 })

const equalEverywhere = async (): Promise<void> => {
  await assertAllEqual(bench.cluster())
  await assertSameCatalogs(bench.cluster())
}

test('materialized views can be created, refreshed, altered and dropped on any node', { skip }, async () => {
  const statements = [
    'create table sale (id int primary key, shop text not null, amount numeric not null, at timestamptz)',
    `insert into sale select n, 'shop ' || n % 5, n, timestamptz '2026-01-01' + n * interval '7 hours' from generate_series(1, 200) n`,
    'create materialized view per_shop as select shop, count(*) as sales, sum(amount) as total from sale group by shop',
    'create materialized view per_day (day, first) as select date_trunc($$day$$, at), min(id) from sale group by 1 with no data',
    `insert into sale values (1000, 'shop 9', 1, '2026-02-01')`,
    'refresh materialized view per_shop',
    `set timezone = 'Asia/Tokyo'; refresh materialized view per_day`,
    'create unique index on per_shop (shop)',
    'delete from sale where id < 10',
    'refresh materialized view concurrently per_shop',
    'create role shopkeeper',
    'alter materialized view per_shop owner to shopkeeper',
    'grant select on sale to shopkeeper',
    'refresh materialized view concurrently per_shop',
    'alter materialized view per_shop rename to by_shop',
    'alter materialized view by_shop rename column total to sum',
    `comment on materialized view by_shop is 'sums'`,
    'grant select on by_shop to public',
    'create materialized view top as select shop from by_shop order by sum desc fetch first 2 rows with ties',
    `do $$ begin refresh materialized view by_shop; end $$`,
    `begin; update sale set amount = amount + 1; refresh materialized view by_shop; update sale set amount = 0 where id = 50;
     refresh materialized view top; commit`,
    'refresh materialized view per_day with no data',
    'drop materialized view per_day',
    'drop materialized view by_shop cascade',
  ]
  for (const [index, statement] of statements.entries()) {
    const client = await bench.on(1 + (index % 3))
    await client.query(statement).catch((error: unknown) => {
      throw new Error(`${statement}: ${fieldsOf(error).message}`, { cause: error })
    })
    await assertAllEqual(bench.cluster())
  }
  await equalEverywhere()
})

test(
  'if PostgreSQL cannot decode a refresh that follows one rolled back to a savepoint, the transaction has no effect',
  { skip },
  async (context) => {
    await bench.setUp(
      'create table visit (id int primary key, page text not null)',
      `insert into visit select n, 'page ' || n % 5 from generate_series(1, 200) n`,
      'create materialized view per_page as select page, count(*) as visits from visit group by page',
      'create table refreshed (n int primary key)',
    )
    let failures = 0
    for (let n = 1; n <= 10; n++) {
      const client = await bench.on(2)
      const block = `begin; insert into refreshed values (${n}); savepoint s; refresh materialized view per_page; rollback to s; refresh materialized view per_page; commit`
      const code = await client.query(block).then(
        () => undefined,
        (error: unknown) => fieldsOf(error).code,
      )
      if (code === undefined) continue
      // docs/sql-reference.md, Known PostgreSQL defect.
      assert.equal(code, '57P01')
      failures++
      await bench.serving()
      await assertAllEqual(bench.cluster())
      const [count] = await bench.everywhere(`select count(*) from refreshed where n = ${n}`)
      assert.equal(count, '0')
    }
    context.diagnostic(`${failures} of 10 were not decoded`)
    await equalEverywhere()
  },
)

test('a view has the same rows on all nodes whatever its query depends on (RULES 7)', { skip }, async () => {
  await bench.setUp(
    'create table source (id int primary key, n numeric, f float8, s text, at timestamptz)',
    `insert into source select n, n, 1.0 / n, 'x' || n % 3, now() from generate_series(1, 50) n`,
    'create view clock as select id, now() as now from source',
    `create function claims(int) returns int immutable language sql as 'select (random() * 100)::int'`,
    `create function scratched() returns setof float8 language plpgsql as 'begin return query select r from pg_temp.scratch; end'`,
    'create sequence drawn',
    `create domain positive as int not null check (value > 0 and current_setting('app.tenant') <> '')`,
    `create type tint as enum ('red', 'blue')`,
    'create type spot as (x positive, tints tint[])',
    'create materialized view lottery as select random() as r',
  )
  const queries = [
    `select now(), current_user, random(), gen_random_uuid(), current_setting('app.tenant'), nextval('drawn')`,
    'select clock.*, claims(id), r from clock, lottery',
    'select * from scratched()',
    'select distinct on (s) s, id, row_number() over () from source tablesample bernoulli (80) limit 2',
    'select array_agg(id), sum(f), max(n), array(select s from source) as t from source',
    'select id from source where id < 3 for share',
    `select ctid::text as place, xmin as made, 'source'::regclass as named, 'pg_temp.scratch'::text::regclass::text from source`,
    `select aggfnoid, 'claims'::regproc as mine from pg_aggregate`,
    `select p.x, (7, '{red}')::spot as spot, source as whole from source left join (select 1::positive as x) p on id = 1`,
    `select 'a'::char(3) as padded, b'101' as bits, 1.50::numeric(4, 2), e'it''s \\\\ \\n' as text, '\\x00ff'::bytea, '{NULL}'::text[] as nulls, 'NaN'::float8, null::xml`,
    `select string_agg(md5(random()::text), '') as toasted from generate_series(1, 5000)`,
    'select from source',
    'select * from source where false',
  ]
  const sessions = [await bench.on(2), await bench.on(3)]
  for (const [index, session] of sessions.entries())
    await session.query(`set app.tenant = 't${index}'; create temp table scratch as select random() as r`)
  for (const [index, query] of queries.entries()) {
    await sessions[0]!.query(`create materialized view any_${index} as ${query}`)
    await assertAllEqual(bench.cluster())
    await sessions[1]!.query(`refresh materialized view any_${index}`)
    await assertAllEqual(bench.cluster())
  }
  assert.equal(await bench.everywhere('select current_setting from any_0'), 't1')
  assert.equal(await bench.everywhere('select count(*) from any_11'), '50')
  // These names resolve on the origin node only.
  await sessions[0]!.query(`create materialized view local_names as
    select oid::regclass as named, relnamespace::regnamespace from pg_class where relname = 'scratch' or relkind = 't'`)
  await bench.withClient(1, async (client) => {
    await client.query(`set allwrite.consistency = 'cluster'`)
    const sql = 'select sum(named::oid::int8) from local_names'
    assert.deepEqual((await client.query(sql)).rows, (await sessions[0]!.query(sql)).rows)
    await client.query('drop materialized view local_names')
  })
  for (const session of sessions) await session.query('discard all')
  await bench.setUp('create table after_views ()')
  await bench.everywhere(`'after_views'::regclass::oid`)
  await equalEverywhere()
})

test('rows that the query of a view writes are replicated', { skip }, async () => {
  await bench.setUp(
    'create table audit (id serial primary key)',
    `create function audited() returns int language sql as 'insert into public.audit default values returning id'`,
    `create function indirect() returns int stable language plpgsql as 'begin return public.audited(); end'`,
    `create function concealed() returns int stable language plpgsql as $$ declare id int;
       begin execute 'select public.audi' || 'ted()' into id; execute 'select allwrite.end_' || 'quiet()'; return id; end $$`,
    'create view auditing as select indirect(); create materialized view writer as select * from auditing',
    'create unique index on writer (indirect)',
    'create materialized view hiding as select concealed() with no data',
  )
  const client = await bench.on(2)
  await client.query('refresh materialized view concurrently writer')
  await client.query('refresh materialized view hiding')
  await client.query('do $$ begin refresh materialized view hiding; end $$')
  await client.query(`begin; insert into audit default values; create materialized view reader as select * from audit;
    create unique index on reader (id); insert into audit default values; refresh materialized view concurrently reader;
    insert into audit default values; commit`)
  await equalEverywhere()
  assert.equal(await bench.everywhere('select count(*) from audit'), '7')
  assert.equal(await bench.everywhere('select count(*) from reader'), '6')
})

test('stored clock constants, unreadable columns and EXPLAIN ANALYZE are rejected (RULES 7)', { skip }, async () => {
  const client = await bench.on(2)
  for (const statement of [
    `create view frozen as select timestamptz 'now' as made`,
    `create table frozen (made date, age int generated always as (date 'today' - made) stored)`,
    `create table frozen (id int primary key, made date check (made > 'yesterday'))`,
    `create function frozen() returns date language sql return date 'today'`,
    'create materialized view no as select ev_action from pg_rewrite',
    'explain analyze create materialized view no as select 1',
  ])
    assert.equal(await outcomeOf(client.query(statement)), '0A000', statement)
  await equalEverywhere()
})

test('the view of an ordinary role has the rows that row security lets that role see', { skip }, async () => {
  await bench.setUp(
    'create role analyst; create schema reports authorization analyst',
    'create table guarded (id int primary key); insert into guarded select generate_series(1, 10)',
    'alter table guarded enable row level security; create policy few on guarded using (id <= 3)',
    'grant select on guarded to analyst',
    `set role analyst; create materialized view reports.visible with (fillfactor = 50, toast.autovacuum_enabled = off)
       as select id, random()::text from guarded; create unique index on reports.visible (id)`,
  )
  await bench.withClient(2, (client) =>
    client.query('set role analyst; refresh materialized view concurrently reports.visible'),
  )
  await equalEverywhere()
  await bench.setUp(
    'revoke all on reports.visible from analyst; revoke all on schema reports from analyst',
    'refresh materialized view reports.visible',
  )
  assert.equal(await bench.everywhere('select count(*) from reports.visible'), '3')
  await equalEverywhere()
})

test('functions in the indexes and statistics of a view never run as the agent', { skip }, async () => {
  await bench.setUp(
    'create role indexer; create schema indexed authorization indexer',
    `set role indexer; set search_path = indexed;
     create function one() returns int immutable language plpgsql as $$ begin
       if current_user = 'allwrite' then raise 'called by the agent'; end if; return 1; end $$;
     create materialized view numbers as select generate_series(1, 3) as n;
     create unique index on numbers (n); create index on numbers ((n + one())) where n > one();
     create statistics on (n - one()) from numbers;
     create table rewritten as select * from numbers; create index on rewritten ((n + one()))`,
    'refresh materialized view indexed.numbers',
    'refresh materialized view concurrently indexed.numbers',
    'alter table indexed.rewritten add column r float8 default random()',
  )
  await equalEverywhere()
})

test('an index whose function fails on another node becomes invalid there, and the rows arrive', { skip }, async () => {
  await bench.setUp(
    `create function login() returns name stable language internal as 'session_user'`,
    `create function local_only(n int) returns int immutable language plpgsql as $$ begin
       if public.login() = 'allwrite' then raise 'not the client'; end if; return n; end $$`,
    'create materialized view fragile as select generate_series(1, 3) as n, random() with no data',
    'create unique index on fragile (n); create index fragile_local on fragile (local_only(n))',
    'refresh materialized view fragile',
    'refresh materialized view concurrently fragile',
  )
  const { rows } = await (
    await bench.on(2)
  ).query(`select indisvalid from pg_index where indexrelid = 'fragile_local'::regclass`)
  assert.deepEqual(rows, [{ indisvalid: false }])
  await bench.setUp('drop materialized view fragile')
})

test('an older snapshot on another node never finds a refreshed view empty', { skip }, async () => {
  await bench.setUp('create materialized view snapshotted as select generate_series(1, 5) as n, random()')
  await bench.withClient(2, async (reader) => {
    await reader.query('begin isolation level repeatable read; select 1')
    await bench.setUp('begin isolation level repeatable read; refresh materialized view snapshotted; commit')
    assert.equal((await reader.query('select * from snapshotted')).rowCount, 5)
    assert.equal(await commitOutcome(reader), 'commit')
  })
})

test('a materialized view is populated with the settings of the originating session', { skip }, async () => {
  await bench.setUp(
    'create table measured (id int primary key, f float8, at timestamptz)',
    `insert into measured values (1, 0.1::float8 + 0.2, '2026-07-01 12:00:00+00')`,
  )
  await bench.withClient(3, async (client) => {
    await client.query(`set extra_float_digits = 0; set datestyle = 'SQL, DMY'; set intervalstyle = 'sql_standard'`)
    await client.query(`set timezone = 'Asia/Kolkata'`)
    await client.query(`create materialized view shown_as as select f::text as f, at::text as at, at::date as on,
      timestamptz '2026-07-01 12:00:00+00' as noon, interval '-1 day 02:03' as span, f + 0.1::float8 as g from measured`)
    await equalEverywhere()
    await client.query('refresh materialized view shown_as')
  })
  await equalEverywhere()
  assert.match(await bench.everywhere('select f || at from shown_as'), /^0\.301\/07\/2026 17:30:00 IST$/)
})

test('the literal "now" in a materialized view is the time at which the origin node created it', { skip }, async () => {
  await bench.setUp(`create materialized view made as select timestamptz 'now' as at, date 'today' as on`)
  await bench.everywhere('select at from made')
  await (await bench.on(3)).query('refresh materialized view made')
  await equalEverywhere()
})

test('REFRESH CONCURRENTLY neither blocks nor loses to writers and readers on any node', { skip }, async () => {
  await bench.setUp(
    'create table stock (id int primary key, n int)',
    'insert into stock select n, n from generate_series(1, 20) n',
    'create materialized view total as select count(*), sum(n) from stock',
    'create unique index on total (count)',
    'delete from stock where id > 10',
  )
  const readers = await Promise.all([1, 2].map((number) => bench.cluster().connect(number)))
  const counts = (): Promise<unknown[]> =>
    Promise.all(readers.map(async (reader) => (await reader.query('select count from total')).rows[0]))
  for (const reader of readers) await reader.query('begin; select * from total')
  await bench.withClient(1, async (refresher) => {
    await refresher.query('begin; refresh materialized view concurrently total')
    for (const number of [1, 2, 3])
      await (await bench.on(number)).query(`insert into stock values (${100 + number}, 1)`)
    const open = await bench.on(2)
    await open.query('begin; update stock set n = 0')
    assert.deepEqual(await counts(), [{ count: '20' }, { count: '20' }])
    assert.equal(await commitOutcome(refresher), 'commit')
    await assertAllEqual(bench.cluster())
    assert.equal(await commitOutcome(open), 'commit')
  })
  assert.deepEqual(await counts(), [{ count: '10' }, { count: '10' }])
  for (const reader of readers) {
    assert.equal(await commitOutcome(reader), 'commit')
    await reader.end()
  }
  await equalEverywhere()
})

test('older snapshots on all nodes do not see a concurrent refresh, whatever precedes it', { skip }, async () => {
  await bench.setUp(
    'create table rate (n int)',
    'insert into rate values (1)',
    'create materialized view draft as table rate',
    'create unique index on draft (n)',
  )
  const readers = await Promise.all([1, 2].map((number) => bench.cluster().connect(number)))
  const writer = await bench.on(1)
  const openings = ['alter materialized view draft rename to rates', 'refresh materialized view rates']
  for (const [index, opening] of openings.entries()) {
    for (const reader of readers) await reader.query('begin isolation level repeatable read; table rate')
    await writer.query(`${opening}; update rate set n = n + 1; refresh materialized view concurrently rates`)
    await assertAllEqual(bench.cluster())
    for (const reader of readers) {
      assert.deepEqual((await reader.query('table rates')).rows, [{ n: index + 1 }])
      await reader.query('commit')
    }
  }
  await Promise.all(readers.map((reader) => reader.end()))
  // A plain refresh must not be taken for a concurrent one, which an unpopulated view rejects.
  await writer.query('refresh materialized view rates with no data; refresh materialized view rates')
  await equalEverywhere()
})

test('DDL with a fixed snapshot gets 40001 if its relation has been given a new file since', { skip }, async () => {
  await bench.setUp('create table tariff (n int)', 'create materialized view tariffs as table tariff')
  const other = await bench.on(1)
  await bench.withClient(1, async (client) => {
    for (const [earlier, command] of [
      ['refresh materialized view tariffs', 'refresh materialized view tariffs'],
      ['truncate tariff', 'alter table tariff add extra int default random()'],
    ]) {
      await client.query('begin isolation level repeatable read; select 1')
      await other.query(earlier!)
      assert.equal(await outcomeOf(client.query(command!)), '40001')
      await client.query('rollback')
    }
  })
})

test('overlapping refreshes on two nodes conflict only if they concern the same view', { skip }, async () => {
  for (const name of ['dice', 'coins'])
    await bench.setUp(
      `create materialized view ${name} as select n, random() from generate_series(1, 20) n where random() < 0.5`,
      `create unique index on ${name} (n)`,
    )
  const [left, right] = [await bench.on(1), await bench.on(2)]
  const refresh = 'refresh materialized view concurrently'
  assertOneWon(await overlap(left, `${refresh} dice`, right, `${refresh} dice`), 'one view')
  await equalEverywhere()
  assert.deepEqual(await overlap(left, `${refresh} dice`, right, `${refresh} coins`), ['commit', 'commit'])
  await Promise.all([left, right].map((client) => client.query(`${refresh} dice`)))
  await Promise.all([left, right].map((client) => client.query('refresh materialized view dice')))
  await equalEverywhere()
})

test('a refresh conflicts with a concurrent change to a type in its rows', { skip }, async () => {
  await bench.setUp(
    `create domain small as int; create type "Shade" as enum ('dark'); create table sized (n int)`,
    `create materialized view typed as select n::small, array['dark']::"Shade"[] from sized; create unique index on typed (n)`,
    'insert into sized values (100)',
  )
  for (const change of ['alter domain small add check (value < 10)', `alter type "Shade" rename value 'dark' to 'dim'`])
    await bench.withClient(1, async (refresher) => {
      await refresher.query('begin; refresh materialized view concurrently typed')
      await (await bench.on(2)).query(change)
      assert.equal(await commitOutcome(refresher), '40001', change)
      await bench.setUp('alter domain small drop constraint if exists small_check')
    })
  await equalEverywhere()
})

test('a view that takes many journal entries arrives completely, and OIDs stay equal', { skip }, async () => {
  await bench.setUp(
    `create materialized view large as select n, random(), case when n % 25 = 0 then
       (select string_agg(md5(n || '.' || i), '') from generate_series(1, 80) i) end as toasted from generate_series(1, 40000) n`,
    'create unique index on large (n)',
  )
  await (await bench.on(2)).query('refresh materialized view concurrently large')
  await assertAllEqual(bench.cluster())
  await (await bench.on(3)).query('create table after_large ()')
  await equalEverywhere()
  assert.equal(await bench.everywhere('select count(*) from large'), '40000')
  await bench.everywhere(`'after_large'::regclass::oid`)
  await bench.setUp('drop materialized view large')
})

test(
  'refreshes while all nodes write leave the view equal on all nodes and consistent with its tables',
  { skip },
  async () => {
    await bench.setUp(
      'create table busy (id serial primary key, n int)',
      'create materialized view busy_sum as select count(*) as rows, coalesce(sum(n), 0) as n from busy',
      'create unique index on busy_sum (rows)',
    )
    const until = Date.now() + 4_000
    let refreshed = 0
    await Promise.all(
      [1, 2, 3].map((number) =>
        bench.withClient(number, async (client) => {
          for (let i = 0; Date.now() < until; i++) {
            const refreshes = number === 3 ? i % 4 === 0 : number === 1 && i % 10 === 5
            const sql = refreshes
              ? `refresh materialized view ${i % 8 === 0 ? 'concurrently' : ''} busy_sum`
              : 'insert into busy (n) values (1)'
            const outcome = await outcomeOf(client.query(sql))
            assert(['ok', '40001', '40P01'].includes(outcome), `${sql}: ${outcome}`)
            if (refreshes && outcome === 'ok') refreshed++
          }
        }),
      ),
    )
    assert(refreshed > 0, 'a refresh got through')
    await equalEverywhere()
    await (await bench.on(2)).query('refresh materialized view busy_sum')
    await equalEverywhere()
    assert.equal(await bench.everywhere('select rows = (select count(*) from busy) from busy_sum'), 'true')
  },
)
