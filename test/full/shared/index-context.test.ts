/** Indexes whose functions read views, tables or the role (ADR 50), and the commands that build or rebuild indexes (ADR 21). */
import assert from 'node:assert/strict'
import { test, type TestContext } from 'node:test'
import type pg from 'pg'
import { connectTo } from '#testing/cluster-client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { assertSameCatalogs } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { until } from '#testing/wait.ts'
import { useSharedCluster } from '../../system/rules-cluster.ts'

const skip = needsCluster
const bench = useSharedCluster()

const valueOf = async (client: pg.Client, text: string): Promise<unknown> =>
  (await client.query<unknown[]>({ text, rowMode: 'array' })).rows[0]?.[0]

/** Opens a session on a node, or on the cluster endpoint, that sees all commits. */
async function open(t: TestContext, node: number | 'cluster', ...statements: string[]): Promise<pg.Client> {
  const client = await connectTo(node === 'cluster' ? bench.cluster().url : bench.cluster().urlOf(node))
  t.after(() => client.end())
  for (const sql of ["set allwrite.consistency = 'cluster'", ...statements]) await client.query(sql)
  return client
}

const keyed = (body: string): string =>
  `create or replace function keyed(pan text) returns text immutable language sql ${body}`
const freshTable = 'drop table if exists card; create table card (id int, pan text); grant all on card to public'
const uniqueIndex = 'create unique index card_key on card (keyed(pan))'
const insertCard = "insert into card values (1, 'a')"

/** Asserts that every node's index has this key for the row, and rejects a duplicate. */
async function assertIndexed(session: string, key: string): Promise<void> {
  for (const node of [1, 2, 3])
    await bench.withClient(node, async (client) => {
      await client.query(`set allwrite.consistency = 'cluster'; set enable_seqscan = off; ${session}`)
      const query = `select count(*)::int from card where keyed(pan) = '${key}'`
      assert.match(JSON.stringify(await valueOf(client, `explain (format json) ${query}`)), /card_key/)
      assert.equal(await valueOf(client, query), 1, `n${node}`)
      assert.equal(await outcomeOf(client.query(insertCard)), '23505', `n${node}`)
    })
}

const view = (name: string, value: string): string =>
  `create or replace view ${name} as select ${value}::text collate "C" as key`

const readers: Readonly<Record<string, readonly [key: string, ...statements: string[]]>> = {
  'a view of a setting': [
    'ka',
    view('inner_view', "current_setting('app.by_view')"),
    view('outer_view', '(select key from inner_view)'),
    keyed("as 'select key || pan from public.outer_view'"),
    uniqueIndex,
  ],
  'a view that is replaced later': [
    'ka',
    view('later', "'x'"),
    keyed('return (select key || pan from later)'),
    uniqueIndex,
    view('later', "current_setting('app.later')"),
  ],
  'the role': ['clerka', keyed("as 'select current_user || pan'"), uniqueIndex],
  'the role, in a view': [
    'clerka',
    view('me', 'current_role'),
    keyed('return (select key || pan from me)'),
    uniqueIndex,
  ],
  'a policy that is enabled later': [
    'ka',
    "create table secret (key text, holder text); insert into secret values ('x', 'other'), ('k', 'clerk')",
    keyed("as 'select max(key) || pan from public.secret'"),
    uniqueIndex,
    "create policy own on secret using (holder = current_user and key = current_setting('app.policy'))",
    'alter table secret enable row level security',
  ],
}

test('an index that reads a view, a policy or the role has the same entries on every node', { skip }, async (t) => {
  await bench.setUp('create role clerk', 'alter default privileges grant select on tables to public')
  const session = 'set app.by_view = k; set app.later = k; set app.policy = k; set role clerk'
  for (const [name, [key, ...statements]] of Object.entries(readers))
    await t.test(name, async (inner) => {
      await open(inner, 1, freshTable, ...statements)
      await open(inner, 2, session, "insert into card values (1, 'b')", "update card set pan = 'a'")
      await assertIndexed(session, key)
    })
})

test('rows are applied as their writer, whatever its privileges, or the write is rejected', { skip }, async (t) => {
  await bench.setUp(
    `${freshTable}; ${keyed('return current_user || pan')}; ${uniqueIndex}`,
    'revoke all on card from public; grant insert (pan) on card to clerk; alter table card enable row level security',
    'create policy adding on card for insert with check (true)',
  )
  const writer = await open(t, 1, 'set role clerk', "insert into card (pan) values ('a')")
  await assertSameCatalogs(bench.cluster())
  await assert.rejects(
    writer.query("insert into card (pan) values ('b'); reset role; insert into card values (2, 'c')"),
    {
      code: '0A000',
      hint: /one transaction for each role/,
    },
  )
  await bench.setUp('grant all on card to clerk; alter table card disable row level security')
  await assertIndexed('set role clerk', 'clerka')

  await bench.setUp('create role holder; alter table card owner to holder')
  await assert.rejects(writer.query("insert into card values (2, 'b')"), {
    code: '0A000',
    hint: /GRANT clerk TO holder/,
  })
  await bench.setUp('grant clerk to holder', 'truncate card')
  await writer.query(insertCard)
  await assertIndexed('set role clerk', 'clerka')
  await bench.setUp('drop owned by holder; drop role holder')
})

test('a rewrite or a refresh builds an index that reads the role as its owner on every node', { skip }, async (t) => {
  const writer = await open(t, 1, `${freshTable}; ${keyed('return current_user || pan')}; ${uniqueIndex}`, insertCard)
  for (const sql of [
    'alter table card add drawn float default random()',
    'alter table card enable row level security; alter table card alter id type bigint',
    'drop index card_key; create unique index card_key on card (keyed(pan)); alter table card add serial serial',
  ]) {
    await writer.query(sql)
    await assertIndexed('', 'postgresa')
  }
  await writer.query('create materialized view cards as table card; create unique index on cards (id)')
  await writer.query('create index on cards (keyed(pan))')
  for (const how of ['', 'concurrently']) {
    await writer.query('update card set drawn = random()')
    await writer.query(`refresh materialized view ${how} cards`)
    for (const node of [1, 2, 3]) {
      const reader = await open(t, node, 'set enable_seqscan = off')
      const found = await valueOf(reader, "select count(*)::int from cards where keyed(pan) = 'postgresa'")
      assert.equal(found, 1, `n${node} ${how}`)
    }
  }
  await writer.query('drop materialized view cards')
  await assertSameCatalogs(bench.cluster())
})

test('an index cannot depend on something that only its node or session has', { skip }, async (t) => {
  const alias = "create function started() returns timestamptz immutable language internal as 'now'"
  const client = await open(t, 1, freshTable, view('login', "'x'"), alias)
  const rejected = (sql: string) => assert.rejects(client.query(sql), { code: '0A000', hint: /in a column/ }, sql)
  for (const body of [
    "as 'select session_user || pan'",
    'return session_user || pan',
    'return pan || current_date',
    "as 'select pan || now()'",
    'return pan || inet_client_addr()',
    "as 'select max(usename) from pg_stat_activity'",
    "as $$ select pan || 'today'::date $$",
    'return pan || started()',
  ]) {
    await client.query(keyed(body))
    for (const how of ['', 'concurrently']) await rejected(`create index ${how} on card (keyed(pan))`)
  }
  await client.query(keyed("as $$ select key || pan || 'now() session_user' from public.login $$"))
  await client.query(uniqueIndex)
  await rejected(view('login', 'session_user'))
  await rejected(`create or replace function keyed(pan text) returns text immutable language plpgsql
    as $$ begin execute 'select ' || pan into pan; return pan; end $$`)
})

test('a wrapper of unaccent() needs no trigger, and can be built and rebuilt concurrently', { skip }, async (t) => {
  const client = await open(
    t,
    1,
    `${freshTable}; create extension unaccent; insert into card values (1, 'ä')`,
    keyed("as $$ select public.unaccent('public.unaccent', pan) $$"),
    'create index concurrently card_plain on card (keyed(pan))',
    'reindex index concurrently card_plain',
  )
  assert.equal(await valueOf(client, "select count(*)::int from pg_trigger where tgname = '~allwrite_settings'"), 0)
})

test('so can a wrapper of a fixed time zone or a hash, unless it converts under a setting', { skip }, async (t) => {
  const client = await open(t, 1)
  const hash = "digest(convert_to(v, 'utf8'), 'sha256')"
  await client.query('create extension pgcrypto')
  for (const [type, result, body, outcome] of [
    ['timestamptz', 'date', "sql as $$ select ($1 at time zone 'UTC')::date $$", 'ok'],
    ['timestamptz', 'timestamp', "plpgsql as $$ begin return date_trunc('day', timezone('UTC', v)); end; $$", 'ok'],
    ['timestamptz', 'date', "sql return (v at time zone 'UTC')::date", 'ok'],
    ['text', 'bytea', `sql as $$ select public.${hash} $$`, 'ok'],
    ['text', 'text', `sql as $$ select encode(public.${hash}, 'hex'); $$`, 'ok'],
    ['text', 'bytea', `sql return ${hash}`, 'ok'],
    ['timestamptz', 'date', 'sql as $$ select v::date $$', '0A000'],
    ['timestamptz', 'text', "sql as $$ select v at time zone 'UTC' $$", '0A000'],
    ['text', 'text', `sql as $$ select public.${hash} $$`, '0A000'],
  ]) {
    await client.query(`create table wrapped (v ${type});
      create function wrapper(v ${type}) returns ${result} immutable language ${body}; create index on wrapped (wrapper(v))`)
    assert.equal(await outcomeOf(client.query('reindex table concurrently wrapped')), outcome, body)
    await client.query('drop table wrapped; drop function wrapper')
  }
})

test('a temporary table cannot hide a table from the function of an index', { skip }, async (t) => {
  const salted = (table: string): string => keyed(`as 'select key || pan from ${table}'`)
  await bench.setUp(`${freshTable}; create table salt as select 'k' as key`, salted('public.salt'), uniqueIndex)
  const client = await open(t, 1, "create temporary table salt as select 'x' as key", insertCard)
  await bench.setUp(salted('salt'))
  await assert.rejects(client.query("insert into card values (2, 'b')"), { code: '0A000', hint: /Qualify the name/ })
  await client.query("drop table pg_temp.salt; insert into card values (2, 'b')")
  await assertIndexed('', 'ka')
  await bench.setUp('drop table card')
})

test('a command that rebuilds an index under another value changes it on every node', { skip }, async (t) => {
  await bench.setUp(
    "create table pepper (key text); insert into pepper values ('')",
    `set app.rebuilt = 0; ${freshTable}; ${insertCard}`,
    keyed("return (select current_setting('app.rebuilt') || key || pan from pepper)"),
    uniqueIndex,
  )
  const client = await open(t, 'cluster')
  const extended = (text: string) => ({ text, queryMode: 'extended' })
  const commands = [
    'reindex index card_key',
    extended('reindex table card'),
    'begin; reindex table card; commit',
    'do $$ begin reindex index card_key; end $$',
    'reindex schema public',
    'vacuum full card',
    extended('vacuum (full) card'),
    'cluster card using card_key',
    'begin; cluster card; commit',
    'cluster',
  ]
  for (const [number, command] of commands.entries()) {
    await client.query(`set app.rebuilt = ${number}; update pepper set key = 'p${number}'`)
    await client.query(command as string)
    await assertIndexed(`set app.rebuilt = ${number}`, `${number}p${number}a`)
  }
  await assert.rejects(client.query('reindex table concurrently card'), { code: '0A000', hint: /Omit CONCURRENTLY/ })
  assert.equal(await outcomeOf(client.query('do $$ begin cluster card; end $$')), '0A000')
  assert.equal(await outcomeOf(client.query('begin read only; reindex table card')), '25006')
  await assert.rejects((await open(t, 1)).query('vacuum full card'), { code: '42704' })
})

test(
  'after a change of its function, an index is rebuilt and written with the new code on every node',
  { skip },
  async (t) => {
    const suffix = (value: string): string =>
      `create or replace function suffix() returns text immutable language sql as $$ select '${value}' $$`
    const prepare = () =>
      open(t, 1, freshTable, suffix('old'), keyed("as 'select pan || public.suffix()'"), uniqueIndex, insertCard)
    for (const change of [suffix('new'), keyed("as $$ select pan || 'new' $$")])
      for (const statements of [
        [change, 'reindex index card_key'],
        [`${change}; reindex table card`],
        [change, 'alter index card_key rename to k; alter index k rename to card_key', 'vacuum full card'],
        ['delete from card', change, insertCard],
      ]) {
        await prepare()
        await open(t, 2, "insert into card values (2, 'b')")
        await open(t, 1, ...statements.slice(0, -1))
        await open(t, 2, ...statements.slice(-1))
        await assertIndexed('', 'anew')
      }
    const client = await prepare()
    const concurrently = 'reindex index concurrently card_key'
    await client.query(`${suffix('old')}; grant execute on function suffix to public`)
    assert.equal(await outcomeOf(client.query(concurrently)), 'ok', 'the code is the same')
    await client.query(suffix('new'))
    for (const node of [1, 2]) assert.equal(await outcomeOf((await open(t, node)).query(concurrently)), '0A000')
    await client.query('reindex index card_key')
    for (const node of [1, 2]) await open(t, node, concurrently)
    await assertIndexed('', 'anew')
    await assertSameCatalogs(bench.cluster())
  },
)

/** The schema, and a change after which `keyed('a')` returns 'anew'. */
const indirectChanges = {
  'a renamed function': [
    `create function s.g(text) returns text immutable return 'old'; create function s.h(text) returns text immutable return 'new';
     ${keyed("as 'select pan || s.g(pan)'")}`,
    'alter function s.g rename to f; alter function s.h rename to g',
  ],
  'an overloaded function': [
    `create function s.g(bigint) returns text immutable return 'old'; ${keyed("as 'select pan || s.g(1)'")}`,
    "create function s.g(int) returns text immutable return 'new'",
  ],
  'a renamed label': [
    `create type s.e as enum ('old'); ${keyed("as 'select pan || enum_first(null::s.e)::text'")}`,
    "alter type s.e rename value 'old' to 'new'",
  ],
} as const

test('a rebuild after an indirect change of an index’s code reaches every node', { skip }, async (t) => {
  for (const [name, [schema, change]] of Object.entries(indirectChanges)) {
    await open(t, 1, freshTable, 'drop schema if exists s cascade; create schema s', schema, uniqueIndex, insertCard)
    await open(t, 1, change)
    const client = await open(t, 2)
    assert.equal(await outcomeOf(client.query('reindex index concurrently card_key')), '0A000', name)
    await client.query('reindex index card_key')
    await assertIndexed('', 'anew')
  }
  const client = await open(
    t,
    1,
    freshTable,
    "create text search configuration s.c (copy = simple); insert into card values (1, 'cards')",
    "create index words on card using gin (to_tsvector('s.c', pan))",
    'alter text search configuration s.c alter mapping for asciiword with english_stem',
  )
  assert.equal(await outcomeOf(client.query('reindex index concurrently words')), '0A000')
  await client.query('reindex table card')
  for (const node of [1, 2, 3]) {
    const reader = await open(t, node, 'set enable_seqscan = off')
    assert.equal(await valueOf(reader, "select id from card where to_tsvector('s.c', pan) @@ 'card'"), 1, `n${node}`)
  }
  await client.query('drop table card; drop schema s cascade')
})

test('a node on which a unique index has become invalid rejects writes until REINDEX', { skip }, async (t) => {
  await bench.setUp(
    "create function login() returns name stable language internal as 'session_user'",
    `${freshTable}; ${keyed("return pan || left('', 1 / (login() <> 'allwrite')::int)")}; ${uniqueIndex}`,
    insertCard,
  )
  const other = await open(t, 2)
  await assert.rejects(other.query(insertCard), { code: '55000', hint: /REINDEX INDEX public.card_key/ })
  await other.query('reindex index card_key')
  assert.equal(await outcomeOf(other.query(insertCard)), '23505')
  await bench.setUp('drop table card')
})

test('a concurrent build of an index that reads the role ends before later writes', { skip }, async (t) => {
  await bench.setUp(freshTable, keyed('return current_user || pan'))
  // The build on n2 waits for this transaction.
  const blocker = await open(t, 2, 'begin; lock card in row exclusive mode')
  const client = await open(t, 1)
  const written = client
    .query('create index concurrently card_role on card (keyed(pan))')
    .then(() => client.query(`set role clerk; ${insertCard}`))
  const watcher = await open(t, 1)
  const isValid = "select indisvalid from pg_index where indexrelid = to_regclass('card_role')"
  await until('n1 has built the index', async () => (await valueOf(watcher, isValid)) === true)
  assert.equal(await valueOf(watcher, 'select count(*)::int from card'), 0)
  await blocker.query('rollback')
  await written
  await blocker.query('set enable_seqscan = off')
  assert.equal(await valueOf(blocker, "select count(*)::int from card where keyed(pan) = 'clerka'"), 1)
})

const indexNames = "select string_agg(indexrelid::regclass::text, ' ') from pg_index where indrelid = 'card'::regclass"

test('a cancelled concurrent build leaves no index on any node', { skip }, async (t) => {
  await bench.setUp(freshTable, 'create index card_id on card (id)')
  const client = await open(t, 1, "set statement_timeout = '500ms'")
  for (const command of ['create index concurrently on card (pan)', 'create unique index concurrently on card (pan)']) {
    const blocker = await open(t, 1, 'begin; lock card in row exclusive mode')
    await assert.rejects(client.query(command), { code: '57014', message: /statement timeout/ })
    assert.doesNotMatch(String(await valueOf(blocker, indexNames)), /card_pan|allwrite_unique/)
    await blocker.query('rollback')
    for (const node of [1, 2, 3]) {
      const reader = await open(t, node)
      await until(`n${node} has dropped the index`, async () => (await valueOf(reader, indexNames)) === 'card_id')
    }
  }
  const reader = await open(t, 1, 'begin; table card')
  await client.query('drop index concurrently card_id')
  assert.equal(await valueOf(client, "select to_regclass('card_id')"), null)
  await reader.query('rollback')
})

test('event triggers log and forbid concurrent index commands and REINDEX', { skip }, async (t) => {
  const trigger = (name: string, event: string, body: string): string =>
    `create function ${name}() returns event_trigger language plpgsql as $$ begin ${body}; end $$;
     create event trigger ${name} on ${event} execute function ${name}()`
  const note = 'insert into public.ddl_log (line) select concat_ws(chr(32), tg_tag, object_identity) from'
  await bench.setUp(
    `${freshTable}; create table ddl_log (id serial, line text)`,
    trigger('ended', 'ddl_command_end', `${note} pg_event_trigger_ddl_commands() where object_type = 'index'`),
    trigger('dropped', 'sql_drop', `${note} pg_event_trigger_dropped_objects() where object_type = 'index'`),
    trigger(
      'guard',
      "ddl_command_start when tag in ('CREATE INDEX', 'DROP INDEX')",
      "if current_query() ~ 'forbidden' or current_query() !~* 'concurrently' then raise 'no'; end if",
    ),
  )
  t.after(() => bench.setUp('drop event trigger ended, dropped, guard'))
  const client = await open(t, 'cluster')
  for (const sql of [
    'create index concurrently on card (id)',
    'create index concurrently if not exists card_id_idx on card (id)',
    'create unique index concurrently card_pan on card (pan)',
    'reindex index card_pan',
    'drop index concurrently card_id_idx',
    'drop index concurrently if exists card_id_idx',
  ])
    await client.query(sql)
  for (const sql of [
    'create index concurrently forbidden on card (id)',
    'drop index concurrently card_pan -- forbidden\n;',
  ])
    assert.equal(await outcomeOf(client.query(sql)), 'P0001', sql)
  assert.equal(await bench.everywhere(indexNames), 'card_pan')
  assert.equal(
    await bench.everywhere("select string_agg(line, ', ' order by id) from ddl_log"),
    'CREATE INDEX public.card_id_idx, CREATE INDEX public.card_pan, REINDEX public.card_pan, DROP INDEX public.card_id_idx',
  )
})
