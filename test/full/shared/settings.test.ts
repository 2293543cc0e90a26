/** Settings that a session changes through pg_settings, and settings that the functions of indexes read (ADR 50). */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type pg from 'pg'
import { connectTo } from '#testing/cluster-client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { until } from '#testing/wait.ts'
import { useSharedCluster } from '../../system/rules-cluster.ts'

const skip = needsCluster
const bench = useSharedCluster()

const valueOf = async (client: pg.Client, text: string): Promise<unknown> =>
  (await client.query<unknown[]>({ text, rowMode: 'array' })).rows[0]?.[0]

const update = 'update pg_catalog.pg_settings set setting = $2 where name = $1'

const urls = () => ({ node: bench.cluster().urlOf(1), cluster: bench.cluster().url })

test('UPDATE pg_settings changes only its own session, as SET does', { skip }, async (t) => {
  await bench.setUp(`create function put(text, text) returns void language sql as '${update}'`)
  for (const [name, url] of Object.entries(urls())) {
    const [client, other] = [await connectTo(url), await connectTo(url)]
    t.after(() => Promise.all([client.end(), other.end()]))
    const expect = async (value: string): Promise<void> => {
      assert.equal(await valueOf(other, 'show jit_above_cost'), '100000', name)
      assert.equal(await valueOf(client, 'show jit_above_cost'), value, name)
    }
    const { command } = await client.query("update pg_settings set setting = '-1' where name = 'jit_above_cost'")
    assert.equal(command, 'UPDATE')
    await expect('-1')
    await client.query(update, ['jit_above_cost', '2'])
    await expect('2')
    for (const end of ['rollback', 'commit']) {
      await client.query('begin')
      await client.query(update, ['jit_above_cost', '3'])
      await client.query(end)
      await expect(end === 'commit' ? '3' : '2')
    }
    await client.query("select put('jit_above_cost', '4')")
    await expect('4')
    await client.query("do $$ begin update pg_settings set setting = '5' where name = 'jit_above_cost'; end $$")
    await expect('5')
  }
})

test('a setting from UPDATE pg_settings follows its session to other nodes, and allows writes', { skip }, async (t) => {
  await bench.setUp('create table seen (cost text)')
  const client = await connectTo(urls().cluster)
  t.after(() => client.end())
  const insert = "insert into seen values (current_setting('jit_above_cost'))"
  await client.query(`update pg_settings set setting = '7' where name = 'jit_above_cost'; ${insert}`)
  const servers = new Set()
  for (let key = 0; key < 12; key++) {
    await client.query(`set allwrite.routing = 'key:${key}'`)
    servers.add(await valueOf(client, `${insert} returning current_setting('data_directory')`))
  }
  assert(servers.size > 1)
  await client.query(update, ['session_replication_role', 'replica'])
  await client.query(insert)
  await assertAllEqual(bench.cluster())
  assert.equal(await bench.everywhere("select count(*) from seen where cost = '7'"), '14')
})

test('UPDATE pg_settings cannot change a protected setting', { skip }, async (t) => {
  const refused = {
    default_transaction_read_only: 'off',
    transaction_read_only: 'off',
    event_triggers: 'off',
    allow_system_table_mods: 'on',
    standard_conforming_strings: 'off',
    client_encoding: 'Shift_JIS',
  }
  for (const [name, url] of Object.entries(urls())) {
    const client = await connectTo(url)
    t.after(() => client.end())
    for (const pair of Object.entries(refused))
      for (const sql of [update, 'select put($1, $2)'])
        assert.equal(await outcomeOf(client.query(sql, pair)), '0A000', `${name}: ${pair[0]}`)
  }
})

test('UPDATE pg_settings fails on the reader endpoint, as in any read-only transaction', { skip }, async (t) => {
  const url = new URL(urls().cluster)
  url.port = String(Number(url.port) + 1)
  const client = await connectTo(String(url))
  t.after(() => client.end())
  assert.equal(await outcomeOf(client.query(update, ['transaction_read_only', 'off'])), '25006')
})

/** Asserts that an index scan of `card` finds this many rows on every node. */
async function assertFound(setting: string, condition: string, count: number): Promise<void> {
  const query = `select count(*)::int from card where ${condition}`
  for (const node of [1, 2, 3]) {
    await bench.withClient(node, async (client) => {
      await client.query(`set allwrite.consistency = 'cluster'; set ${setting} = 'k'; set enable_seqscan = off`)
      await until('the index is in use', async () =>
        /Index Name/.test(JSON.stringify(await valueOf(client, `explain (format json) ${query}`))),
      )
      assert.equal(await valueOf(client, query), count, `n${node}`)
    })
  }
}

const sqlFunction = (signature: string, body: string): string =>
  `create or replace function ${signature} returns text immutable language sql ${body}`

/** In these statements, NAME stands for a setting that no other case uses. */
const keyed = sqlFunction('keyed(text)', "return concat(current_setting('NAME', true), $1)")
const prefixed = sqlFunction('prefixed(text)', "as $$ select concat(current_setting('NAME', true), $1) $$")
const nested = `${prefixed}; ${sqlFunction('keyed(text)', "as 'select public.prefixed($1)'")}`
const index = 'create index on card (keyed(pan))'
const concurrently = 'create index concurrently on card (keyed(pan))'
const lookup = "keyed(pan) = 'ka'"

const cases: Readonly<Record<string, readonly [condition: string, ...statements: string[]]>> = {
  'an expression': [lookup, keyed, index],
  'a predicate': [lookup, keyed, `create index on card (id) where ${lookup}`],
  'a nested function': [lookup, nested, index],
  'a function that is replaced later': [lookup, sqlFunction('keyed(text)', "return 'k' || $1"), index, keyed],
  'an exclusion constraint': [lookup, keyed, 'alter table card add exclude (keyed(pan) with =, id with =)'],
  'a constant call': ["keyed('') || pan = 'ka'", keyed, "create index on card ((keyed('') || pan))"],
  'an operator': [
    "(@# pan) = 'ka'",
    keyed,
    'create operator @# (function = keyed, rightarg = text)',
    'create index on card ((@# pan))',
  ],
  'a partition key, in one transaction with its first row': [
    "keyed(pan) = 'ka' and id > 0",
    keyed,
    `drop table card; create table card (id int, pan text) partition by list (keyed(pan)); create index on card (id);
     create table card_a partition of card for values in ('ka'); create table card_rest partition of card default;
     insert into card values (1, 'a')`,
  ],
}

const freshTable = "drop table if exists card; create table card (id int, pan text); insert into card values (1, 'a')"

test('an index that reads a custom setting finds the same rows on every node', { skip }, async (t) => {
  for (const [number, [name, [condition, ...statements]]] of Object.entries(cases).entries()) {
    await t.test(name, async () => {
      const setting = `app.key${number}`
      const [home, other] = [await bench.on(1), await bench.on(2)]
      for (const client of [home, other]) await client.query(`set ${setting} = 'k'; set allwrite.consistency = cluster`)
      for (const sql of [freshTable, ...statements]) await home.query(sql.replaceAll('NAME', setting))
      // After a few transactions, the agent caches the session's settings.
      for (let id = 2; id < 10; id++) await home.query('insert into card values ($1, $2)', [id, id > 2 ? 'a' : 'b'])
      await other.query("update card set pan = 'a' where id = 2")
      await assertFound(setting, condition.replaceAll('NAME', setting), 9)
    })
  }
})

test('such an index stays right after a large transaction, a rewrite and VACUUM FULL', { skip }, async () => {
  const home = await bench.on(1)
  await home.query(`set app.bulk = 'k'; ${freshTable}; ${nested.replace('NAME', 'app.bulk')}; ${index}`)
  await home.query("insert into card select generate_series(2, 50000), 'a'")
  await assertFound('app.bulk', lookup, 50_000)
  await home.query('alter table card alter id type bigint')
  await home.query('vacuum full card')
  const vacuums = "select pg_stat_get_vacuum_count('card'::regclass) > 0"
  await until('n2 has repeated the VACUUM', async () => (await valueOf(await bench.on(2), vacuums)) === true)
  await assertFound('app.bulk', lookup, 50_000)
})

test('such an index stays right if other nodes receive the rows of a rewrite', { skip }, async (t) => {
  const addColumn = 'alter table card add token uuid default gen_random_uuid()'
  // Without a superuser as its owner, the table receives its rows by INSERT instead of COPY.
  await bench.setUp('create role issuer')
  t.after(() => bench.setUp('drop owned by issuer; drop role issuer'))
  for (const owner of ['current_user', 'issuer']) {
    const home = await bench.on(1)
    for (const [number, name] of ['an expression', 'a predicate', 'a constant call'].entries()) {
      const [condition, ...statements] = cases[name]!
      await t.test(`${name}, owned by ${owner}`, async () => {
        const setting = `app.${owner}${number}`
        await home.query(`set ${setting} = 'k'`)
        for (const sql of [freshTable, ...statements, `alter table card owner to ${owner}`, addColumn])
          await home.query(sql.replaceAll('NAME', setting))
        await assertFound(setting, condition, 1)
      })
    }
    await bench.setUp(
      sqlFunction('local_day(timestamptz)', "as 'select $1::date::text'"),
      `drop table card; create table card (at timestamptz, lasts interval); alter table card owner to ${owner}`,
      'create unique index on card (local_day(at))',
    )
    const session =
      "set local timezone = 'Asia/Tokyo'; set local datestyle = 'SQL, DMY'; set local intervalstyle = sql_standard"
    const insert = (at: string) => `${session}; insert into card values ('${at}', '-1 day +2 hours')`
    await home.query(`${insert('2030-01-01 23:00Z')}; ${addColumn}`)
    await assertAllEqual(bench.cluster())
    assert.equal(await outcomeOf((await bench.on(2)).query(insert('2030-01-02 01:00Z'))), '23505')
  }
})

test('a rewrite replicates the settings of constant index expressions', { skip }, async (t) => {
  const [home, other] = [await bench.on(1), await bench.on(2)]
  t.after(() => home.query('drop table card cascade'))
  for (const sql of [
    `set app.branch = 7; ${freshTable}`,
    "create function branch() returns int immutable return current_setting('app.branch')::int",
    'create index on card (pan) where id <> branch()',
    'alter table card add number serial',
    'alter table card alter id type bigint',
    "alter table card add state text default 'new'",
    'create materialized view branch_cards as table card',
    'create index on branch_cards (pan) where id <> branch()',
    'refresh materialized view branch_cards',
  ])
    await home.query(sql)
  // If its node had been rebuilt, this session would have ended.
  await other.query('set app.branch = 7; set allwrite.consistency = cluster')
  const validIndexes =
    "select count(*)::int from pg_index where indisvalid and indexrelid::regclass::text ~ 'cards?_pan'"
  assert.equal(await valueOf(other, validIndexes), 2)
  assert.equal(await valueOf(other, 'select count(*)::int from card natural join branch_cards'), 1)
})

test('a setting may name an object that its transaction creates, or that has been dropped', { skip }, async (t) => {
  const [home, other] = [await connectTo(bench.cluster().urlOf(1)), await bench.on(2)]
  t.after(() => home.end())
  const create = (copy: string) => `create text search configuration public.house (copy = ${copy})`
  const select = "set default_text_search_config = 'public.house'"
  for (const sql of [
    sqlFunction('words(text)', "as 'select to_tsvector($1)::text'"),
    'create table note (body text); create index on note (words(body)); create table remark (id int)',
    `insert into remark values (1); ${create('simple')}; ${select}; insert into note values ('cats')`,
    'drop text search configuration house',
    'alter table remark add number serial',
    'create index concurrently remark_id on remark (id)',
    `${create('simple')}; insert into note values ('cats')`,
    'create access method own_heap type table handler heap_tableam_handler',
    'set default_table_access_method = own_heap',
    'drop access method own_heap',
    "comment on table note is 'kept'",
  ])
    await home.query(sql)
  await assertAllEqual(bench.cluster())
  // If its node had been rebuilt, this session would have ended.
  await other.query(`begin; ${select}; set enable_seqscan = off`)
  assert.equal(await valueOf(other, "select count(*)::int from note where words(body) = words('cats')"), 2)
  await other.query('rollback')
})

test('such an index cannot be built concurrently, even if the table already has one', { skip }, async () => {
  const home = await bench.on(1)
  await bench.setUp(freshTable, nested.replace('NAME', 'app.build'))
  await home.query(`set app.build = 'k'; ${index}`)
  await assertRejected(home, concurrently, /without CONCURRENTLY/)
  await home.query(`create function spelled(int) returns uuid immutable return md5(keyed($1::text))::uuid;
    create cast (int as uuid) with function spelled`)
  await assertRejected(home, 'create index concurrently on card ((id::uuid))', /without CONCURRENTLY/)
  await home.query('drop function spelled cascade')
})

test('an index cannot depend on a built-in setting that other nodes do not receive', { skip }, async () => {
  const home = await bench.on(1)
  const refused = (sql: string) => assert.rejects(home.query(sql), { code: '0A000', hint: /SET clause/ }, sql)
  const local = keyed.replace('NAME', 'application_name')
  await home.query(`${freshTable}; ${local}; ${sqlFunction('wrapped(text)', "as 'select public.keyed($1)'")}`)
  await refused(index)
  await refused(concurrently)
  await refused("create index on card (id) where wrapped(pan) = ''")
  await refused('alter table card add exclude (wrapped(pan) with =)')
  await refused('create table parts (pan text) partition by list (keyed(pan))')
  await home.query('create temp table mine (pan text); create index on mine (keyed(pan)); drop table mine')
  await home.query("alter function keyed set application_name = 'a'; create index on card (wrapped(pan))")
  await refused('alter function keyed reset all')
  await refused(local)
  for (const name of ['TimeZone', 'server_version_num']) await home.query(keyed.replace('NAME', name))
  await home.query(sqlFunction('keyed(text)', "as $$ select $1 -- not current_setting('work_mem')\n $$"))
  await assertAllEqual(bench.cluster())
})

const assertRejected = async (client: pg.Client, sql: string, hint: RegExp): Promise<void> => {
  await assert.rejects(client.query(sql), { code: '0A000', hint }, sql)
  await client.query('rollback')
}

const insertCard = "insert into card values (2, 'a')"

test('a setting that an index reads must keep its value from the write until COMMIT', { skip }, async () => {
  await bench.setUp(
    `${freshTable}; ${sqlFunction('keyed(text)', "return 'k' || $1")}; ${index}`,
    `create function add_card() returns void language sql set app.kept = 'x' as $$ ${insertCard} $$`,
    'create role cashier; grant all on card to cashier',
    keyed.replace('NAME', 'app.kept'),
  )
  for (const node of [1, 2]) {
    await bench.withClient(node, async (client) => {
      await client.query("set role cashier; set app.kept = 'k'")
      // After a few transactions, the agent caches the session's settings.
      for (let count = 0; count < 8; count++) await client.query(insertCard)
      for (const sql of [
        'select add_card()',
        `begin; ${insertCard}; reset app.kept; commit`,
        `begin; ${insertCard}; reset all; commit`,
        `begin; ${insertCard}; reset all; set app.kept = 'x'; ${insertCard}`,
        `begin; ${insertCard}; set app.kept = 'x'; update card set pan = 'b'`,
        "insert into card select 3, set_config('app.kept', v, true) from unnest('{x,k}'::text[]) v",
      ])
        await assertRejected(client, sql, /until COMMIT/)
      await client.query(`begin; savepoint s; select add_card(); rollback to s; ${insertCard}; commit`)
      await client.query(`begin; set local app.kept = 'x'; ${insertCard}; commit`)
    })
  }
  await assertFound('app.kept', lookup, 19)
  await bench.setUp('drop owned by cashier; drop role cashier', keyed.replace('NAME', 'TimeZone'))
  await bench.setUp("set timezone = 'Europe/Paris'", index, insertCard)
  await assertRejected(await bench.on(1), `${insertCard}; set timezone = 'Asia/Tokyo'`, /until COMMIT/)
})

test('an index cannot read a setting whose name is not a literal', { skip }, async () => {
  const home = await bench.on(1)
  for (const body of [
    "return current_setting('app.' || 'key')",
    "as $$ select current_setting('app.k' || 'ey') $$",
    "as $$ select '--' || current_setting($1) $$",
    'return (select setting from pg_settings where name = $1)',
    "as 'select setting from pg_settings where name = $1'",
  ]) {
    const computing = sqlFunction('keyed(text)', body)
    await home.query(`${freshTable}; truncate card; ${computing}`)
    for (const sql of [index, concurrently]) await assertRejected(home, sql, /literal name/)
    await home.query(`${sqlFunction('keyed(text)', 'return $1')}; ${index}`)
    await assertRejected(home, computing, /literal name/)
  }
})

test('a setting that an index reads implicitly must keep its value until COMMIT', { skip }, async () => {
  await bench.setUp(
    'create schema east; create schema west',
    ...['east', 'west'].map((name) => sqlFunction(`${name}.side()`, `return '${name}'`)),
    sqlFunction('day_of(timestamptz)', "as 'select $1::date::text'"),
    sqlFunction('hour_of(timestamptz)', "return date_part('hour', $1)"),
    sqlFunction('shown(anyelement)', "as 'select $1::text'"),
    "create function sided(int) returns text immutable language plpgsql as 'begin return side(); end'",
  )
  const insert = "insert into public.visit values (1, '2030-01-01 23:00Z', 'a')"
  for (const [expression, setting, value, how] of [
    ['public.day_of(at)', 'timezone', "'Asia/Tokyo'", ''],
    ['public.hour_of(at)', 'timezone', "'Asia/Tokyo'", 'concurrently'],
    ['public.shown(at)', 'datestyle', 'German', ''],
    ['raw::text', 'bytea_output', 'escape', ''],
    ['public.sided(id)', 'search_path', 'east', ''],
  ]) {
    await bench.setUp(
      'drop table if exists visit; create table visit (id int, at timestamptz, raw bytea)',
      `create index ${how} on visit ((${expression}))`,
    )
    for (const node of [1, 2])
      await bench.withClient(node, async (client) => {
        await client.query(`set ${setting} = ${value}; set allwrite.consistency = cluster; set enable_seqscan = off`)
        await assertRejected(client, `begin; ${insert}; reset ${setting}; commit`, /until COMMIT/)
        await client.query(`begin; ${insert}; set local intervalstyle = iso_8601; commit`)
        const found = `select count(*)::int from public.visit where ${expression} = (select ${expression} from public.visit limit 1)`
        assert.equal(await valueOf(client, found), node, expression)
      })
  }
})

test('a setting must be defined while an index or partition key reads it', { skip }, async () => {
  const home = await bench.on(1)
  const rejected = (sql: string) => assertRejected(home, sql, /Set the parameter/)
  await home.query(`${freshTable}; ${keyed.replace('NAME', 'app.undefined')}`)
  await rejected(index)
  for (const drop of ['drop index', 'drop index concurrently']) {
    await home.query(`truncate card; ${index}`)
    await rejected(insertCard)
    await home.query(`${drop} card_keyed_idx`)
    await home.query(insertCard)
  }
  await home.query('create table split (pan text) partition by list (keyed(pan))')
  await home.query('create table split_rest partition of split default')
  await rejected("insert into split values ('a')")
  await home.query('create materialized view cards as table card with no data; create index on cards (keyed(pan))')
  await rejected('refresh materialized view cards')
  const fixed = "set app.fixed = 'k' return current_setting('app.fixed') || $1 || 'example.com'"
  await home.query(`${sqlFunction('keyed(text)', fixed)}; insert into split values ('a')`)
  await bench.setUp('refresh materialized view cards', 'drop table split; drop materialized view cards')
})

test('a transaction that overlaps the first index on a setting is indexed correctly, or fails', { skip }, async () => {
  const [home, other] = [await bench.on(1), await bench.on(2)]
  await bench.setUp(freshTable, keyed.replace('NAME', 'app.first'))
  await home.query("set app.first = 'k'")
  await assertRejected(home, concurrently, /without CONCURRENTLY/)
  await home.query('begin isolation level repeatable read; select 1')
  await bench.setUp("set app.first = 'k'", index)
  await home.query(`${insertCard}; commit`)
  await assertFound('app.first', lookup, 2)

  const constant = sqlFunction('keyed(text)', "return 'k' || $1")
  const reading = keyed.replace('NAME', 'app.first')
  for (const [before, change] of [
    [reading, index],
    [`${constant}; ${index}`, reading],
  ] as const) {
    await bench.setUp(freshTable, before)
    await other.query(`begin; ${insertCard}`)
    const changed = home.query(change)
    await until('n2 has aborted the writer', async () => (await outcomeOf(other.query('select 1'))) === '40001')
    await other.query('rollback')
    await changed
    await assertFound('app.first', lookup, 1)
  }
})

test('commands on empty tables replicate the settings of constant index expressions', { skip }, async () => {
  const [home, other] = [await bench.on(1), await bench.on(2)]
  for (const sql of [
    'set app.tenant = 7',
    "create function tenant() returns int immutable return current_setting('app.tenant')::int",
    'create table owned (id serial primary key, owner int)',
    'create index on owned (id) where owner = tenant()',
    'truncate owned',
    'truncate owned restart identity',
    'create table alike (like owned including all)',
    'create table shifted (a int) partition by range ((a + tenant()))',
    'create index on shifted ((a - tenant()))',
    'create table shifted_low partition of shifted for values from (0) to (10)',
    'create table shifted_rest partition of shifted default',
    'truncate shifted',
    'drop table shifted_low',
    'drop table owned, alike, shifted',
  ])
    await home.query(sql)
  await assertAllEqual(bench.cluster())
  // If its node had been rebuilt, this session would have ended.
  assert.equal(await valueOf(other, "select to_regclass('owned')"), null)
})

test('a constant index expression needs its setting in every statement that evaluates it', { skip }, async (t) => {
  const [home, unset] = [await bench.on(1), await connectTo(bench.cluster().urlOf(1))]
  t.after(() => unset.end())
  await bench.setUp(
    'set app.shop = 1',
    "create function shop() returns int immutable return coalesce(current_setting('app.shop', true), '1')::int",
    'create function in_shop(int) returns int immutable return $1 + shop()',
    'create table stock (id int primary key); create index on stock (in_shop(id)); insert into stock values (1), (2)',
    'create table sale (id int) partition by list ((id + shop())); create table sale1 partition of sale for values in (1)',
  )
  for (const sql of [
    'create table copied (like stock including all)',
    'create index on stock (id)',
    'alter table stock drop id, add number serial',
    'delete from stock',
    'truncate stock',
    'create table sale2 partition of sale default',
    'drop table sale1',
  ])
    await assertRejected(unset, sql, /Set the parameter/)
  await home.query('set app.shop = 1')
  for (const sql of ['truncate stock', 'delete from stock'])
    await assertRejected(home, `${sql}; reset app.shop`, /until COMMIT/)
  await assertRejected(home, 'create statistics on (id + shop()) from stock', /Remove the call/)
  const level = (body: string) => `create or replace function level() returns int immutable language sql ${body}`
  await home.query(`${level('return 1')}; create statistics on (id + level()) from stock`)
  for (const body of ["return current_setting('app.shop')::int", "as 'select public.shop()'"])
    await assertRejected(home, level(body), /Remove the call/)
  await home.query(level('return 2'))
  assert.equal((await home.query('delete from stock where id = 1')).rowCount, 1)
  await assertAllEqual(bench.cluster())
  await unset.query('drop table stock, sale')
  await assertAllEqual(bench.cluster())
})
