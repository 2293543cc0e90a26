import assert from 'node:assert/strict'
import { mkdtempSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import { Client } from 'pg'
import { initDatabase, locateBinaries, runtimeDir, startPostgres } from '../../postgres/index.ts'
import type { PostgresServer } from '../../postgres/index.ts'
import { createTestDirectory } from '../../postgres/testing/test-directory.ts'
import { anyCode } from './code/summary.ts'
import { createStatementClassifier } from './classifier.ts'
import { loadBuiltins, loadCatalogFacts } from './context.ts'
import { loadParser } from '../parser/parser.ts'
import { scramVerifier } from './scram.ts'
import { statementRules } from '../features.ts'

const folder = createTestDirectory()
const runtime = runtimeDir(folder.path)
const password = 'not a secret'
let server: PostgresServer
let client: Client

before(async () => {
  await loadParser()
  const binaries = await locateBinaries()
  const dataDir = join(folder.path, 'pgdata')
  await initDatabase({ binaries, dataDir, password, fsync: false })
  const socketDir = mkdtempSync(join(runtime, 's'))
  server = await startPostgres({
    binaries,
    dataDir,
    socketDir,
    port: 5432,
    settings: { fsync: 'off' },
    logFile: join(folder.path, 'log'),
  })
  client = await connect('allwrite', password)
})

after(async () => {
  await client.end()
  await server.stop('fast')
  folder[Symbol.dispose]()
  rmSync(runtime, { recursive: true, force: true })
})

async function connect(user: string, secret: string): Promise<Client> {
  const made = new Client({ host: server.socketDir, port: 5432, user, password: secret, database: 'postgres' })
  await made.connect()
  return made
}

async function rows(sql: string): Promise<(string | null)[][]> {
  return (await client.query<(string | null)[]>({ text: sql, rowMode: 'array' })).rows
}

async function kinds(texts: readonly string[]): Promise<Record<string, string | undefined>> {
  const classifier = createStatementClassifier({
    rules: statementRules,
    catalogFacts: await loadContext(),
    cacheBytesMax: 1 << 20,
  })
  return Object.fromEntries(texts.map((text) => [text, classifier.classify(text).statements[0]?.kind]))
}

function expecting(kind: string, texts: readonly string[]): Record<string, string> {
  return Object.fromEntries(texts.map((text) => [text, kind]))
}

const loadContext = async (): ReturnType<typeof loadCatalogFacts> => loadCatalogFacts(rows, await loadBuiltins(rows))

test('built-in code on plain tables is provably read-only, and anything that may run user code is not', async () => {
  await client.query(`
    create table plain (id int primary key, a text, "row" int);
    create table parts (id int) partition by range (id);
    create table guarded (id int); alter table guarded enable row level security; create policy p on guarded using (true);
    create view looks as select * from plain;
    create schema other; create view other.twice as select 1; create table twice (a int);
    create function f(int) returns int language sql as 'select 1'; create function whole(plain) returns int language sql as 'select 1';
    create function abs(text) returns int language sql as 'select 1';
    create domain dom as int check (f(value) > 0); create type mood as enum ('sad');
    create extension citext; create table words (w citext)`)
  const harmless = [
    'select * from plain where id = 1 and a like $1',
    'select count(*), sum(id), lower(a) from public.plain group by a',
    'select * from parts',
    'select w from words where w = $1::citext order by w',
    'select relname, pg_catalog.pg_get_userbyid(relowner) from pg_catalog.pg_class c',
    'select * from pg_stat_activity',
    "select 'sad'::mood, 1::numeric(10,2), now(), random(), current_setting('work_mem'), version()",
    "select extract(epoch from now()), substring('abc' from 2), position('a' in 'b'), trim(' x '), now() at time zone 'UTC'",
    'select generate_series(1, 3), string_agg(a, $1) from plain group by 1',
    'select * from public.twice x, plain',
  ]
  const writes = [
    'select * from looks',
    'select * from other.twice',
    'select * from twice',
    'select * from guarded',
    'select f(1)',
    'select plain.whole from plain',
    'select abs(id) from plain',
    'select 1::dom',
    'select 1::_dom',
    'select dom(1)',
    'select nextval($1)',
    'select txid_current()',
    'select pg_current_xact_id()',
    "select query_to_xml('select f(1)', true, true, '')",
    "select table_to_xml('looks', true, true, '')",
    "select ts_stat('select f(1)')",
    "select set_config('default_transaction_read_only', 'off', false)",
    'select lo_create(0)',
    'select pg_advisory_lock(1)',
    "select pg_notify('a', 'b')",
    "select pg_logical_emit_message(true, 'a', 'b')",
    "select pg_replication_origin_create('x')",
    'select * from absent',
  ]
  assert.deepEqual(await kinds([...harmless, ...writes]), {
    ...expecting('readOnly', harmless),
    ...expecting('write', writes),
  })
  // These statements run in a read-only transaction and do not get an xid.
  await client.query('begin read only')
  for (const text of harmless) await client.query(text, text.includes('$1') ? ['x'] : [])
  assert.deepEqual(await rows('select pg_current_xact_id_if_assigned() is null'), [[true]])
  await client.query('rollback')
})

test('a query is not provably read-only if it can reach the code of a type without naming it', async () => {
  await client.query(`
    create schema typed; set search_path = typed;
    create domain sign as int check (public.f(value) > 0); create type pair as (a sign);
    create type span as range (subtype = sign);
    create table scalar (v sign); create table listed (v sign[]); create table paired (v pair);
    create table ranged (v span); create table multi (v span_multirange); create table nested (v scalar[]);
    create table simple (v int[], m public.mood[]); reset search_path`)
  const harmless = ['select * from typed.simple where v = $1', 'select s.v from typed.simple s']
  const writes = [
    ...['scalar', 'listed', 'paired', 'ranged', 'multi', 'nested'].map((table) => `select * from typed.${table}`),
    "select pg_input_is_valid('1', 'typed.sign')",
    "select * from pg_input_error_info('1', 'typed.sign')",
    ...['domain', 'array', 'record', 'range', 'multirange'].map((kind) => `select ${kind}_in('1', $1, -1)`),
    'select fmgr_sql_validator($1)',
    "select sign('1')",
    'select (1).dom',
    "select ('{}'::text)._scalar",
  ]
  assert.deepEqual(await kinds([...harmless, ...writes]), {
    ...expecting('readOnly', harmless),
    ...expecting('write', writes),
  })
  await client.query('drop schema typed cascade')
})

test('a derived type or an operator makes a query opaque only if it has code or side effects', async () => {
  const query = 'select * from derived, information_schema.tables'
  for (const [definition, kind] of [
    ['create domain other as timestamptz check (value < clock_timestamp())', 'readOnly'],
    ['create type other as range (subtype = float8, subtype_diff = float8mi)', 'readOnly'],
    ['create operator ### (rightarg = int, function = int4abs)', 'readOnly'],
    ['alter domain positive add check (f(value) > 0)', 'write'],
    ["alter domain positive add check (set_config('a.b', 'c', false) = 'c')", 'write'],
    ['alter domain positive add check (setseed(0) is null)', 'write'],
    [
      `create function diff(int, int) returns float8 immutable return 1;
       create type other as range (subtype = int, subtype_diff = diff)`,
      'write',
    ],
    ['create operator ### (rightarg = float8, function = setseed)', 'write'],
    ['create operator ### (leftarg = text, rightarg = text, function = pg_input_is_valid)', 'write'],
  ] as const) {
    await client.query(`begin; drop domain dom; create domain positive as int check (value > 0);
      ${definition}; create table derived (v positive[])`)
    const found = await kinds([query])
    await client.query('rollback')
    assert.deepEqual(found, { [query]: kind }, definition)
  }
})

test('the agent’s replacement for pg_notify() is not a user function, but another function of that name is', async () => {
  const opaque = async (): Promise<unknown> => {
    const classifier = createStatementClassifier({
      rules: statementRules,
      catalogFacts: await loadContext(),
      cacheBytesMax: 1 << 20,
    })
    const [statement] = classifier.classify("select pg_notify('a', 'b')").statements
    return statement?.kind === 'write' && statement.opaque
  }
  await client.query('begin')
  await client.query('set local allow_system_table_mods = on')
  await client.query(
    "update pg_proc set proname = 'raw_pg_notify' where oid = 'pg_catalog.pg_notify(text, text)'::regprocedure",
  )
  await client.query("create function pg_catalog.pg_notify(text, text) returns void language plpgsql as 'begin end'")
  assert.equal(await opaque(), false)
  await client.query("create function public.pg_notify(int) returns void language plpgsql as 'begin end'")
  assert.equal(await opaque(), true)
  await client.query('rollback')
})

test('the replacement for pg_get_publication_tables() is provably read-only, as subscribers require', async () => {
  const list = "select relid from pg_get_publication_tables('p')"
  await client.query('begin')
  await client.query('set local allow_system_table_mods = on')
  await client.query(
    "update pg_proc set proname = 'raw_pg_get_publication_tables' where oid = 'pg_catalog.pg_get_publication_tables(text[])'::regprocedure",
  )
  await client.query(
    "create function pg_catalog.pg_get_publication_tables(variadic text[], out relid oid) returns setof oid stable language sql as 'select 1::oid'",
  )
  assert.deepEqual(await kinds([list]), { [list]: 'readOnly' })
  await client.query('alter function pg_catalog.pg_get_publication_tables(text[]) volatile')
  assert.deepEqual(await kinds([list]), { [list]: 'write' })
  await client.query('rollback')
})

test('if an operator or cast runs SQL code, no query is provably read-only', async () => {
  assert.deepEqual(await kinds(['select 1']), { 'select 1': 'readOnly' })
  await client.query(
    'create function eq(int, text) returns bool language sql as $$ select true $$; create operator === (leftarg = int, rightarg = text, function = eq)',
  )
  assert.deepEqual(await kinds(['select 1']), { 'select 1': 'write' })
  await client.query('drop operator === (int, text)')
  await client.query(
    'create function c(mood) returns int language sql as $$ select 1 $$; create cast (mood as int) with function c(mood)',
  )
  assert.deepEqual(await kinds(['select 1']), { 'select 1': 'write' })
  await client.query('drop cast (mood as int)')
  assert.deepEqual(await kinds(['select 1']), { 'select 1': 'readOnly' })
})

test('built-in operators, casts and functional notation call no volatile function, as the allowlist assumes', async () => {
  assert.deepEqual(
    await rows(`select p.proname from pg_operator o join pg_proc p on p.oid = o.oprcode where o.oid < 16384 and p.provolatile = 'v'
      union all select p.proname from pg_cast c join pg_proc p on p.oid = c.castfunc where c.oid < 16384 and p.provolatile = 'v'
      union all select p.proname from pg_proc p where p.oid < 16384 and p.provolatile = 'v' and p.prokind = 'f' and p.pronargs - p.pronargdefaults <= 1
        and p.pronargs > 0 and p.proname not like 'pg\\_%' and p.proargtypes[0] in (select oid from pg_type where typtype = 'p' and typname in ('record', 'any', 'anyelement', 'anycompatible', 'anynonarray', 'anycompatiblenonarray'))`),
    [],
  )
})

test('no system function classified as read-only takes SQL text or is known to write', async () => {
  const context = await loadContext()
  const names = (
    await rows(`select distinct proname from pg_proc where pronamespace = 'pg_catalog'::regnamespace`)
  ).map(([name]) => name ?? '')
  const suspects = names.filter(
    (name) =>
      context.isNonVolatileBuiltin(name) &&
      /xml|^lo_|^pg_advisory|stat_reset|_create|_drop|notify|set_config|nextval|setval|emit|promote|reload|rotate|terminate|cancel|switch_wal|backup|snapshot|ts_stat|rewrite|import|export/.test(
        name,
      ),
  )
  const reading =
    /^(xml|xpath|pg_snapshot|txid_snapshot|txid_current_snapshot|txid_visible|pg_current_snapshot|pg_visible_in_snapshot|pg_safe_snapshot|pg_stat_get_|pg_event_trigger)/
  assert.deepEqual(
    suspects.filter((name) => !reading.test(name)),
    [],
  )
})

test('the SCRAM verifier matches the one that the server computes from the same password and salt', async () => {
  for (const secret of [
    'pencil',
    'p$&',
    'pässwörd ½ ﬁ',
    'a\u00ad\u00a0b',
    'пароль',
    '密码',
    'e\u0301',
    'x\u0007ﬁ',
    '😀',
    'שלום',
  ]) {
    await client.query(`create role scrammed password '${secret}'`)
    const [[stored]] = (await rows("select rolpassword from pg_authid where rolname = 'scrammed'")) as [[string]]
    await client.query('drop role scrammed')
    const salt = Buffer.from(/:([^$]+)\$/.exec(stored)?.[1] ?? '', 'base64')
    assert.equal(scramVerifier(secret, salt), stored, JSON.stringify(secret))
  }
})

test('a role with a rewritten password logs in with the plaintext', async () => {
  const classifier = createStatementClassifier({
    rules: statementRules,
    catalogFacts: await loadContext(),
    cacheBytesMax: 1 << 16,
  })
  const [statement] = classifier.classify("create role scrammed login password 'it''s $1'").statements
  assert.ok(statement?.kind === 'journaled' && !statement.text.includes("it''s"))
  await client.query(statement.text)
  await (await connect('scrammed', "it's $1")).end()
  await client.query('drop role scrammed')
})

test('a table is a plain target only if neither it nor any table written with it runs user code', async () => {
  // Drop an earlier test's domain. It runs a user function, which counts against every table.
  await client.query('drop domain dom cascade')
  await client.query(`
    create schema targets; set search_path = targets;
    create function code() returns int language sql as 'select 1';
    create function fired() returns trigger language plpgsql as 'begin return new; end';
    create domain checked as int check (value > 0);
    create table plain (id int primary key, n int default 1 check (n > 0), at timestamptz default now(), d checked);
    create table referenced (id int primary key);
    create table refers (id int primary key references referenced);
    create table triggered (id int primary key);
    create trigger fired before insert on triggered for each row execute function fired();
    create table above_trigger (id int primary key);
    create table cascades (id int references above_trigger on delete cascade);
    create trigger fired before delete on cascades for each row execute function fired();
    create table far_above (id int primary key);
    alter table above_trigger add foreign key (id) references far_above on update cascade;
    create table restricts (id int primary key);
    create table restricted (id int references restricts);
    create trigger fired before delete on restricted for each row execute function fired();
    create table root (id int) partition by range (id);
    create table leaf partition of root for values from (0) to (9);
    create trigger fired before insert on leaf for each row execute function fired();
    create table defaulting (id int default code());
    create table checking (id int check (id > code()));
    create table running (id text default query_to_xml('select 1', true, true, ''));
    create table ruled (id int);
    create rule r as on insert to ruled do also select 1;
    create table secured (id int);
    alter table secured enable row level security;
    create view seen as select * from plain;
    reset search_path`)
  const context = await loadContext()
  const named = await rows(
    `select relname from pg_class where relnamespace = 'targets'::regnamespace and relkind in ('r', 'p', 'v')`,
  )
  const plain = named.flatMap(([name]) => (name != null && context.isPlainTarget('targets', name) ? [name] : [])).sort()
  assert.deepEqual(plain, ['plain', 'referenced', 'refers', 'restricts'])
  assert.equal(context.isPlainTarget(undefined, 'restricts'), true)
  await client.query(`create schema hiding; create view hiding.restricts as select 1`)
  assert.equal((await loadContext()).isPlainTarget(undefined, 'restricts'), false)
  await client.query('alter domain targets.checked add check (value > targets.code())')
  assert.equal((await loadContext()).isPlainTarget('targets', 'plain'), false)
  await client.query('drop schema targets, hiding cascade')
})

test('code is proven only if nothing that it can reach does more than access rows', async () => {
  await client.query(`
    drop domain if exists dom cascade; create schema proofs; create schema elsewhere; set search_path = proofs;
    create table item (id int primary key);
    create function tame() returns int language sql as 'select id from item';
    create function wild() returns int language sql as $$ select length(set_config('a.b', '', false)) $$;
    create function recursive(n int) returns int language plpgsql as 'begin return recursive(n - 1) + tame(); end';
    create function nested() returns int language plpgsql as 'begin return wild(); end';
    create function standard() returns int return wild();
    create function defaulted(n int default wild()) returns int language sql as 'select n';
    create function setting() returns int language sql set work_mem = 1000 as 'select 1';
    create function field(item) returns int language sql as 'select wild()';
    create function overloaded(int) returns int language sql as 'select 1';
    create function elsewhere.overloaded(text) returns int language sql as 'select proofs.wild()';
    create function tame_trigger() returns trigger language plpgsql as 'begin perform tame(); return new; end';
    create function wild_trigger() returns trigger language plpgsql as 'begin perform wild(); return new; end';
    create table tamed (id int default tame());
    create trigger fired before insert on tamed for each row execute function tame_trigger();
    create table triggered (id int references item on delete cascade);
    create trigger fired after delete on triggered for each row execute function wild_trigger();
    create table deferring (id int);
    create constraint trigger fired after insert on deferring deferrable for each row execute function tame_trigger();
    create table defaulting (id int default wild());
    create table checking (id int check (id > wild()));
    create table ruled (id int); create rule r as on insert to ruled do also select wild();
    create table secured (id int); alter table secured enable row level security;
    create view viewed as select wild();
    create function reads_secured() returns int language sql as 'select id from secured';
    create function reads_view() returns int return (select 1 from viewed);
    create function writes_ruled() returns void language sql as 'insert into ruled values (1)';
    create schema if not exists allwrite; create table allwrite.bookkeeping (id int);
    create function writes_own() returns void language sql as 'delete from allwrite.bookkeeping';
    create function finds_own() returns void language sql set search_path = allwrite as 'delete from bookkeeping';
    reset search_path`)
  const proven = async (texts: readonly string[]): Promise<readonly string[]> => {
    const classifier = createStatementClassifier({
      rules: statementRules,
      catalogFacts: await loadContext(),
      cacheBytesMax: 1 << 20,
    })
    return texts.filter((text) =>
      classifier.classify(text).statements.some((one) => one.kind !== 'write' || !one.opaque),
    )
  }
  const tame = [
    'select tame()',
    'select recursive(1)',
    'select proofs.overloaded(1)',
    'insert into tamed default values',
  ]
  const wild = [
    ...'wild nested standard defaulted setting overloaded reads_secured reads_view writes_ruled writes_own finds_own'
      .split(' ')
      .map((name) => `select ${name}()`),
    ...'deferring defaulting checking ruled secured'.split(' ').map((name) => `insert into ${name} default values`),
    'select i.field from item i',
    'delete from proofs.item',
  ]
  assert.deepEqual(await proven([...tame, ...wild]), tame)
  for (const everywhere of [
    'create operator proofs.=== (rightarg = proofs.item, function = proofs.field)',
    'create cast (proofs.item as int) with function proofs.field',
    'create domain proofs.coded as int check (value > proofs.wild())',
  ]) {
    await client.query(`begin; ${everywhere}`)
    assert.deepEqual(await proven(tame), [], everywhere)
    await client.query('rollback')
  }
  await client.query('drop schema proofs, elsewhere cascade; drop table allwrite.bookkeeping')
})

test('journaled statements fire no event trigger, but DROP OWNED does', async () => {
  await client.query(`
    create table fired (tag text);
    create function note() returns event_trigger language plpgsql as $$ begin insert into fired values (tg_tag); end $$;
    create role a; create role b;
    create event trigger e on ddl_command_end execute function note()`)
  for (const text of [
    'alter role a nologin',
    'grant a to b',
    'alter role a set work_mem = 64',
    'comment on role a is $$x$$',
    'grant connect on database postgres to a',
    'revoke connect on database postgres from a',
    'grant set on parameter work_mem to a',
    'revoke set on parameter work_mem from a',
    'comment on database postgres is $$x$$',
    'reassign owned by a to b',
    'alter role b rename to bb',
  ])
    await client.query(text)
  assert.deepEqual(await rows('select * from fired'), [])
  await client.query('drop owned by a')
  const fired = await rows('select * from fired')
  await client.query('drop event trigger e; drop role a, bb')
  assert.deepEqual(fired, [['DROP OWNED']])
})

test('a query is not provably read-only if its planning evaluates a user function of the table', async (t) => {
  await client.query(`create database folding`)
  const other = new Client({ host: server.socketDir, port: 5432, user: 'allwrite', password, database: 'folding' })
  await other.connect()
  t.after(() => other.end())
  const cases = {
    'create index on % ((v + f(1)))': false,
    'create index on % (v) where f() > v': false,
    'create index on % (f(f(abs(1)), v))': false,
    'create statistics on (v + f(1)) from %': false,
    'alter table % add check (v > f(1))': false,
    'create table child () inherits (%); create index on child ((v + f(1)))': false,
    [`create function g(int) returns int immutable language sql as 'select $1 + public.F(1)'; create index on % (g(v))`]: false,
    'create function h(int) returns int immutable return $1 + f(1); create index on % (h(v))': false,
    'create function i(int, int = f()) returns int immutable return $1; create index on % (i(v))': false,
    'create function j(int) returns int immutable return abs($1); create index on % (j(v))': true,
    'create index on % (f(abs(v)))': true,
    'create index on % (f(1, v)) where v > abs(1)': true,
  }
  await other.query(
    `create function f(int = 0, int = 0) returns int immutable language plpgsql as 'begin return 1; end'`,
  )
  const query = async (text: string) => (await other.query<(string | null)[]>({ text, rowMode: 'array' })).rows
  for (const [i, ddl] of Object.keys(cases).entries())
    await other.query(`create table t${i} (v int); ${ddl.replace('%', `t${i}`)}`)
  const facts = await loadCatalogFacts(query, await loadBuiltins(query))
  const found = Object.keys(cases).map((ddl, i) => [ddl, facts.isPlainRelation(undefined, `t${i}`)])
  assert.deepEqual(Object.fromEntries(found), cases)
  await other.query(`create table above (v int unique); alter table t0 add unique (v), add foreign key (v) references above (v);
    create table below (v int references t0 (v)); create table beside (v int references above (v))`)
  const later = await loadCatalogFacts(query, await loadBuiltins(query))
  const plain = ['above', 'below', 'beside'].filter((name) => later.isPlainTarget(undefined, name))
  assert.deepEqual(plain, ['beside'], 'the check of a foreign key is a query too')
})

test('dynamic SQL has no effect outside a database that has only ordinary functions and extensions', async () => {
  await client.query(`create database ordinary`)
  const other = new Client({ host: server.socketDir, port: 5432, user: 'allwrite', password, database: 'ordinary' })
  await other.connect()
  await other.query(`create extension unaccent; create extension dict_int; create extension tsm_system_rows;
    create function archive() returns void language plpgsql as 'begin /* copy the row to the archive */ end'`)
  const query = async (text: string) => (await other.query<(string | null)[]>({ text, rowMode: 'array' })).rows
  const facts = await loadCatalogFacts(query, await loadBuiltins(query))
  await other.end()
  assert.equal(facts.mayActOutside(anyCode), false)
})

test('effects outside the database and explicit locks are found through functions, views, policies and triggers', async () => {
  await client.query(`
    create schema reach; set search_path = reach; create extension dblink; create extension pgcrypto;
    create foreign data wrapper nowhere; create server away foreign data wrapper nowhere;
    create table job (id int); create table split (id int) partition by list (id);
    create foreign table far partition of split default server away;
    create function "Pay"() returns text language sql as $$ select dblink_exec('') $$;
    create function outer_pay() returns text begin atomic select "Pay"(); end;
    create procedure export() language plpgsql as $$ begin copy job to '/dev/null'; end $$;
    create function computed() returns void language plpgsql as $$ begin execute current_query(); end $$;
    create function take() returns void language plpgsql set work_mem = 64 as $$ begin LOCK job; end $$;
    create function on_sale() returns trigger language plpgsql as $$ begin perform OUTER_PAY(); end $$;
    create table sale (id int); create trigger pay after insert on sale execute function on_sale();
    create table secret (id int); alter table secret enable row level security; create policy p on secret using (outer_pay() = '');
    create view taking as table job for update; create view above as table taking; create view quiet as table job;
    create function step(text, int) returns text language sql as 'select outer_pay()';
    create aggregate total(int) (sfunc = step, stype = text); create view totals as select total(id) from job;
    reset search_path`)
  const classifier = createStatementClassifier({
    rules: statementRules,
    catalogFacts: await loadContext(),
    cacheBytesMax: 1 << 20,
  })
  const reachOf = (sql: string): string => {
    const [statement] = classifier.classify(sql).statements
    assert.ok(statement?.kind === 'write' || statement?.kind === 'copy_in', sql)
    return [statement.actsOutside && 'outside', statement.takesLocks && 'locks'].filter(Boolean).join()
  }
  const expected = {
    outside: `select outer_pay(); call export(); select computed(); insert into sale values (1); copy sale from stdin; table secret;
      insert into split values (1); copy job from program 'true'; do 'begin perform "Pay"()'; select lo_export(1, '');
      select total(1); table totals; alter table job add note text default outer_pay()`,
    locks: `select take(); table above; table job for share; lock job; declare c cursor for table job for update;
      update job set id = id where id = 1; update job j set (id) = row (j.id);
      merge into job j using (select 1 as id) s on j.id = s.id when matched then update set id = j.id`,
    '': `table quiet; select gen_random_bytes(1); copy job from '/dev/null'; lock job in access share mode; update job set id = 1;
      update job set (id) = row (1); merge into job j using (select 1 as id) s on true when matched then update set id = s.id;
      create view later as select outer_pay() from job for update`,
  }
  for (const [reach, statements] of Object.entries(expected))
    for (const sql of statements.split(';')) assert.equal(reachOf(sql), reach, sql)
  for (const [ddl, sql] of Object.entries({
    'create operator ### (leftarg = text, rightarg = int, function = step)': `select 'a' ### 1`,
    [`create function conv(int) returns job return row(length(outer_pay()))::job; create cast (int as job) with function conv`]:
      'select 1::job',
    [`create domain paid as int check (outer_pay() = '')`]: 'select 1::paid',
    'create domain paying as text default outer_pay(); alter table job add note paying': 'insert into job values (1)',
    [`create function on_ddl() returns event_trigger language plpgsql as 'begin perform outer_pay(); end';
      create event trigger on_ddl on ddl_command_end execute function on_ddl()`]: `do 'begin drop table job; end'`,
  })) {
    await client.query(`begin; set local search_path = reach; ${ddl}`)
    classifier.setContext(await loadContext())
    await client.query('rollback')
    assert.equal(reachOf(sql), 'outside', ddl)
  }
})

test('opaque code keeps its session unless it can reach a command or function that changes one', async () => {
  const bodies = {
    handles: 'update note\n set id = 1; exception when unique_violation then null',
    sets: 'update note set id = 1; set work_mem = 64',
    resets: 'if true then /* all */ reset all; end if',
    listens: 'listen a',
    computes: 'execute current_query()',
    calls: 'perform sets()',
  }
  await client.query(`begin; create schema kept; set local search_path = kept; create table note (id int);
    create view telling as select pg_notify('a', '')::text; create view setting as select set_config('a.b', '', false);
    create table guarded (id int); alter table guarded enable row level security;
    create policy own on guarded using (set_config('a.b', '', false) = '')`)
  for (const [name, body] of Object.entries(bodies))
    await client.query(`create function ${name}() returns void language plpgsql as $$ begin ${body}; end $$`)
  const catalogFacts = await loadContext()
  await client.query('rollback')
  const classifier = createStatementClassifier({ rules: statementRules, catalogFacts, cacheBytesMax: 1 << 20 })
  const keeps = (sql: string): boolean => {
    const [statement] = classifier.classify(sql).statements
    return statement?.kind === 'write' && statement.opaque && statement.keepsSession === true
  }
  const keeping = `select handles(); table telling; execute work (1)`.split(';')
  const changing = `select sets(); select resets(); select listens(); select computes(); select calls(); table setting;
    table kept.guarded; select setseed(0); select set_config('a.b', '', true); select pg_advisory_lock(id) from note;
    select handles() into temp made; execute work (sets()); do 'begin null; end'`.split(';')
  assert.deepEqual([...keeping, ...changing].filter(keeps), keeping)
})
