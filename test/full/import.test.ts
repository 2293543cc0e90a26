/** `allwrite import` moves a running PostgreSQL 15 into a cluster (docs/migrate.md). */
import assert from 'node:assert/strict'
import { spawn, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { allwriteBin, needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { loadTable, lostRows, startLoad } from '#testing/load.ts'
import { signal } from '#testing/processes.ts'
import { until } from '#testing/wait.ts'
import { needsPostgres15, startPostgres15, type OldServer } from './postgres-15.ts'

const skip = needsCluster || needsPostgres15
const password = String.raw`old's \secret`

const commands = new Set<ChildProcess>()
let old: OldServer
let cluster: Cluster
before(async () => {
  if (skip !== false) return
  old = await startPostgres15(password)
  cluster = await startCluster({ nodes: 2 })
})
after(async () => {
  for (const command of commands) command.kill()
  await old?.[Symbol.asyncDispose]()
  await cluster?.[Symbol.asyncDispose]()
})

const at = (url: string, database: string): string => url.replace(/\/postgres$/, `/${database}`)
const loginAs = (url: string, role: string): string => url.replace(/\/\/.*@/, `//${role}:secret@`)

/** Runs the statements one by one, and returns the rows of the last one. */
const sql = (url: string, ...statements: string[]): Promise<unknown[][]> =>
  withClient(url, async (client) => {
    let rows: unknown[][] = []
    for (const text of statements) rows = (await client.query({ text, rowMode: 'array' })).rows
    return rows
  })
const value = async (url: string, query: string): Promise<unknown> => (await sql(url, query))[0]?.[0]

/** Starts a command of the manual. Its output must not contain the password. */
function start(command: string, url = old.url) {
  const address = new URL(cluster.url).host
  const words = command
    .split(' ')
    .map((word) => (word === '"$OLD"' ? url : word.replace('new.example.com:15432', address)))
  const child = spawn(allwriteBin, words.slice(1), { env: { ...process.env, ALLWRITE_DATA: cluster.dir } })
  commands.add(child)
  let output = ''
  for (const stream of [child.stdout, child.stderr])
    stream.setEncoding('utf8').on('data', (text: string) => (output += text))
  const ended = once(child, 'close').then(([code]) => {
    assert.doesNotMatch(output, /secret/)
    return { code: code as number | null, output }
  })
  return { child, ended }
}

async function expect(exitCode: number, command: string, url?: string): Promise<string> {
  const { code, output } = await start(command, url).ended
  assert.equal(code, exitCode, output)
  return output
}

/** Lists the objects that an import could leave behind. */
const inventory = (url: string): Promise<unknown[][]> =>
  sql(
    url,
    `select datname::text from pg_database union all select rolname from pg_roles union all select slot_name from pg_replication_slots where slot_name ~ 'import|way'
     union all select pubname from pg_publication union all select subname from pg_subscription union all select nspname from pg_namespace where nspname ~ 'import' order by 1`,
  )

test(
  'the check names each obstacle with its remedy, and neither it nor a refused import changes anything',
  { skip },
  async () => {
    await sql(
      old.url,
      'create database odd',
      `create database latin encoding 'LATIN1' locale 'C' template template0`,
      `create database sorted locale_provider icu icu_locale 'en-US' template template0`,
      `alter database odd set session_replication_role = replica`,
    )
    await sql(
      at(old.url, 'odd'),
      `create extension adminpack; create table place (at tid); create view places as table place;
     create extension pg_stat_statements; grant execute on function pg_stat_statements_reset to pg_monitor;
     create table keyless (n int); create unlogged table cache (id int primary key);
     create type mood as enum ('calm'); create table by_mood (m mood) partition by hash (m);
     create schema util; create function util.one() returns int immutable return 1; set search_path = public, util;
     create function two(n int) returns int immutable language plpgsql as 'begin return n + one(); end';
     create table counted (id int primary key check (two(id) > 0), g int generated always as (two(id)) stored, plain int generated always as (id) stored);
     insert into counted values (1); create index on counted (two(id), (id + 1)); create materialized view twos as select two(1)`,
    )
    await sql(cluster.url, 'create database sorted')
    const before = await Promise.all([inventory(at(old.url, 'odd')), inventory(cluster.url)])
    const output = await expect(1, 'allwrite import "$OLD" --check')
    for (const finding of [
      /^error: odd: the cluster rejects EXTENSION - adminpack.*\n.*--exclude-extension/m,
      /^error: odd: the cluster rejects TABLE public place /m,
      /^error: odd: the cluster rejects the setting session_replication_role of DATABASE odd/m,
      /^error: odd: the source has privileges on these functions.*pg_stat_statements_reset\(oid,oid,bigint\)/m,
      /^error: odd: these tables are partitioned by the hash of an enum.*public.by_mood/m,
      /^error: odd: these objects call functions that depend on search_path: column g .*, constraint counted_id_check .*, index .*, materialized view public.twos \(function one\(\) does not exist\)$/m,
      /^error: latin: the cluster cannot create a database with the locale C in LATIN1.*\n.*--change-locale/m,
      /^error: sorted: its locale is ICU en-US, but the existing database "sorted" has C.UTF-8/m,
      /^warning: odd: these unlogged tables.*public.cache/m,
      /^warning: odd: these tables have no usable replica identity.*public.keyless/m,
    ])
      assert.match(output, finding)
    assert.doesNotMatch(output, /VIEW/)
    assert.match(
      await expect(1, 'allwrite import "$OLD" --database latin --database sorted'),
      /Nothing has been changed/,
    )
    assert.match(await expect(1, 'allwrite import "$OLD" --cutover'), /not following the source/)
    assert.match(
      await expect(1, 'allwrite import "$OLD"', loginAs(old.url, 'postgres')),
      /password authentication failed/,
    )
    assert.deepEqual(await Promise.all([inventory(at(old.url, 'odd')), inventory(cluster.url)]), before)
    await sql(old.url, 'drop database odd', 'drop database latin', 'drop database sorted')
    await sql(cluster.url, 'drop database sorted')
  },
)

test(
  'a role that is no superuser imports a database under another name, and an abort removes all of it',
  { skip },
  async () => {
    await sql(
      old.url,
      `create role rdsadmin login superuser; create role master login replication createdb password 'secret'; create role clerk`,
      'create database bank owner master',
    )
    const [master, bank] = [loginAs(old.url, 'master'), at(old.url, 'bank')]
    await sql(
      bank,
      `create table account (id serial primary key, balance int); insert into account (balance) values (1), (2);
     alter table account owner to clerk; alter table account enable row level security`,
    )
    const command = 'allwrite import "$OLD" --database bank=vault'
    assert.match(
      await expect(1, `${command} --check`, master),
      /must own and be able to read these objects: public.account/,
    )
    await sql(old.url, 'grant clerk to master')
    const before = await Promise.all([inventory(bank), inventory(cluster.url)])
    assert.match(await expect(0, command, master), /only a superuser can read the passwords of these roles: master/)
    const vault = at(cluster.url, 'vault')
    assert.equal(await value(vault, 'select sum(balance)::int from account'), 3)
    assert.equal(await value(vault, `select rolsuper or rolcanlogin from pg_roles where rolname = 'rdsadmin'`), false)

    assert.match(
      await expect(1, 'allwrite import "$OLD" --cutover --way-back new.example.com:15432', master),
      /cannot set up the way back/,
    )

    // This rewrite changes neither the schema nor the stream.
    await sql(bank, 'alter table account alter balance type int using balance + 1')
    assert.match(
      await expect(1, 'allwrite import "$OLD" --cutover', master),
      /differs from the source\nDETAIL: +Tables: public.account/,
    )
    await expect(0, 'allwrite import "$OLD" --abort', master)
    assert.deepEqual(await Promise.all([inventory(bank), inventory(cluster.url)]), before)
    await sql(old.url, 'drop database bank', 'drop role master, clerk, rdsadmin')
  },
)

test('a subscription copies generated columns, names unlogged tables, and forgets old errors', { skip }, async () => {
  const lines = 'create table line (id int primary key, twice int generated always as (id * 2) stored)'
  const tables = [lines, 'create table slow (id int)', 'create unlogged table scratch (id int)']
  await sql(old.url, ...tables, 'insert into line values (1)', 'create publication lines for all tables')
  await sql(cluster.url, ...tables, 'insert into line values (1)')
  const notices: unknown[] = []
  await withClient(cluster.url, (client) =>
    client
      .on('notice', ({ message }) => notices.push(message))
      .query(`create subscription lines connection $$${old.url}$$ publication lines`),
  )
  assert.match(String(notices), /"public.scratch" is unlogged on the publisher/)
  const lastError = (): Promise<unknown> => value(cluster.url, 'select last_error from allwrite.subscriptions')
  await until('the copy fails', async () =>
    /duplicate key.*copying table "public.line"/.test(String(await lastError())),
  )
  // Either node may run the subscription.
  const blockers = await Promise.all([cluster.connect(1), cluster.connect(2)])
  for (const blocker of blockers) await blocker.query('begin; lock table slow in share mode')
  await sql(cluster.url, 'delete from line')
  await until('the error is cleared while the next copy waits', async () => (await lastError()) === null)
  assert.equal(await value(cluster.url, 'select tables_to_copy::int from allwrite.subscriptions'), 1)
  for (const blocker of blockers) await blocker.end()
  assert.equal(await value(cluster.url, 'select twice from line'), 2)
  await sql(cluster.url, 'drop subscription lines', 'drop table line, slow, scratch')
  await sql(old.url, 'drop publication lines', 'drop table line, slow, scratch')
  for (const { dataDir } of cluster.nodes)
    assert.doesNotMatch(readFileSync(join(dataDir, '..', 'postgres.log'), 'utf8'), /CONTEXT.*SUBSCRIPTION/)
})

const bigRows = 200_000
const schema = `${loadTable};
  create extension citext;
  create table big (id int primary key, body text);
  insert into big select i, repeat(md5(i::text), 31) || E'\\n' from generate_series(1, ${bigRows}) i;
  create table person (id serial primary key, name text unique, mail citext, size int generated always as (length(name)) stored);
  insert into person (name) values ('adams'), ('Baker'), ('Émile'), ('Zhang');
  create table "Order Items" (id int generated always as identity primary key, person int references person, price money);
  insert into "Order Items" (person, price) values (1, 1.5);
  create table visit (person int references person, note text);
  insert into visit values (2, 'first'), (3, 'second');
  create unlogged table cache (key text primary key);
  insert into cache values ('old');
  create table parts (id int primary key) partition by range (id);
  create table parts_low partition of parts for values from (0) to (100);
  insert into parts values (1);
  create function day_of(timestamptz) returns date language sql immutable as 'select $1::date';
  create table sale (id int primary key, at timestamptz, day date generated always as (day_of(at)) stored, check (at::date = '2024-03-02'));
  insert into sale values (1, '2024-03-02 00:30');
  create table shift (at timestamptz, n int); alter table shift replica identity full; insert into shift values (now(), 1);
  create table coded (id int primary key, code text not null unique, other text unique);
  alter table coded replica identity using index coded_code_key; insert into coded values (1, 'a', 'x');
  create function positive(n int) returns bool immutable return n > 0;
  create function valid(n int) returns bool immutable language plpgsql as 'begin return positive(n); end';
  create table tagged (id int primary key check (valid(id)), tags text[]); insert into tagged values (1, array[null, 'x']);
  create table event (payload json); insert into event values ('{}');
  create table nothing (); insert into nothing default values;
  create table changes (name text);
  create function note() returns trigger language plpgsql as $$ begin insert into public.changes values (new.name); return new; end $$;
  create trigger note after insert on person for each row execute function note();
  create materialized view people as select count(*)::int from person;
  alter table person enable row level security; create policy own on person to readers using (id > 1);
  grant select on person to readers;
  select lo_from_bytea(4242, 'picture'), lo_from_bytea(4243, 'gone'), lo_from_bytea(4244, repeat('x', 5000000)::bytea);
  grant select on large object 4242 to readers`

const tables = [
  'load',
  'person',
  '"Order Items"',
  'visit',
  'cache',
  'parts',
  'nothing',
  'changes',
  'people',
  'sale',
  'shift',
  'coded',
  'tagged',
]
const contents = (url: string): Promise<unknown[][]> =>
  sql(
    url,
    [
      ...tables.map((table) => `select string_agg(t::text, ' ' order by t::text collate "C") from ${table} t`),
      'select concat(count(*), sum(hashtext(body))) from big',
      `select string_agg(concat(oid, md5(lo_get(oid)), lomacl), ' ' order by oid) from pg_largeobject_metadata`,
      `select concat(string_agg(name, ', ' order by name), current_setting('timezone'), current_setting('search_path')) from person`,
    ].join(' union all '),
  )

test('a database moves under load while the command and a node are killed', { skip }, async (t) => {
  await sql(
    old.url,
    `create role readers; create role app login password 'first' in role readers`,
    `create database shop locale_provider icu icu_locale 'en-US' template template0`,
    `alter database shop set timezone = 'Europe/Paris'; alter database shop set search_path = "$user", "a, b", public`,
    `revoke temporary on database shop from public; alter role app set work_mem = '7MB'`,
    `alter database shop set array_nulls = off`,
    `set password_encryption = md5; create role legacy login password 'old'`,
  )
  await sql(cluster.url, 'alter role postgres set log_statement = ddl')
  const [source, shop] = [at(old.url, 'shop'), at(cluster.url, 'shop')]
  await sql(source, schema)
  const load = startLoad([source], 1, 5)
  t.after(() => load.stop())

  /** Waits until a snapshot other than `earlier` has yielded a part of the big table, and returns its name. */
  const partlyCopied = (earlier = ''): Promise<string> =>
    until(
      'a part of the big table is copied',
      async () => {
        const partial = `select value ->> 'scan' from allwrite_import.ledger where key = 'table public.big' and not value ? 'lsn'`
        const scan = await value(shop, partial)
        return typeof scan === 'string' && scan !== earlier && scan
      },
      { msMax: 120_000 },
    )

  await t.test('the copy resumes, and the password is not in the process list', async () => {
    const first = start('allwrite import "$OLD"')
    const scan = await partlyCopied()
    assert.doesNotMatch(readFileSync(`/proc/${first.child.pid}/cmdline`, 'utf8'), /secret/)
    first.child.kill('SIGKILL')
    await first.ended
    // The tables that are already copied get these changes from the slot, and the big table from its new snapshot.
    await sql(
      source,
      `insert into person (name) values ('Young')`,
      `delete from big where id = 1; insert into big values (0, 'new')`,
    )

    const second = start('allwrite import "$OLD"')
    await partlyCopied(scan)
    const writer = await value(shop, `select 'n' || node from allwrite.node`)
    signal((await cluster.status()).find(({ id }) => id === writer)?.agentPid ?? assert.fail(), 'SIGKILL')
    const { code, output } = await second.ended
    assert.equal(code, 0, output)
    assert.equal(await value(shop, 'select count(*)::int from big'), bigRows)
  })

  await t.test('no node logs a password or its hash, and the waiting node causes no errors on the source', () => {
    for (const { dataDir } of cluster.nodes)
      assert.doesNotMatch(
        readFileSync(join(dataDir, '..', 'postgres.log'), 'utf8'),
        /md5[\da-f]{32}|SCRAM-SHA-256\$4096|password='old/,
      )
    // Both nodes can find the slot free at the same moment.
    assert((old.log().match(/is active for PID/g) ?? []).length <= 6)
  })

  await t.test('the cutover is refused while the source is written, or its schema differs', async () => {
    assert.match(await expect(1, 'allwrite import "$OLD" --cutover'), /"shop" is still being written/)
    await load.stop()
    await sql(source, 'create table late (id int)')
    for (const command of ['allwrite import "$OLD"', 'allwrite import "$OLD" --cutover'])
      assert.match(
        await expect(1, command),
        /schema of database "shop" has changed on the source\nDETAIL: +added: late; Type: TABLE/,
      )
    await sql(source, 'drop table late')
  })

  await t.test('the cutover brings the changes that logical replication omits', async () => {
    await sql(
      source,
      `delete from visit where person = 2; delete from person where id = 2; update cache set key = 'new';
       insert into person (name) values ('Ward'); insert into "Order Items" (person) values (3);
       select lo_put(4242, 0, 'P'), lo_unlink(4243); refresh materialized view people; alter role app password 'secret';
       insert into sale values (2, '2024-03-02 00:45'); update shift set n = 2; alter role readers connection limit 0`,
    )
    const output = await expect(0, 'allwrite import "$OLD" --cutover --way-back new.example.com:15432')
    assert.match(output, /checksums match/)
    assert.match(output, /copied these recent changes.*ALTER ROLE readers CONNECTION LIMIT 0/)
    assert.match(output, /the way back omits changes to these tables.*public.event/)
    assert.doesNotMatch(output, /generated columns/)
    assert.deepEqual(await contents(shop), await contents(source))
    const sorted = `select string_agg(name, ' ' order by name), current_setting('timezone') from person`
    assert.deepEqual(await sql(shop, sorted), [['adams Émile Ward Young Zhang', 'Europe/Paris']])
    assert.deepEqual(await withClient(shop, (client) => lostRows(load, client)), [])
    const session = `select count(*)::int, current_setting('work_mem'), has_database_privilege('shop', 'temp') from person`
    assert.deepEqual(await sql(loginAs(shop, 'app'), session), [[4, '7MB', false]])
    await assert.rejects(sql(shop, 'insert into visit values (2)'), { code: '23503' })
    assert.doesNotMatch(
      String([await inventory(source), await inventory(shop), await inventory(cluster.url)]),
      /import/,
    )
  })

  await t.test('the way back carries a later write', async () => {
    assert.equal(await value(shop, `insert into person (name) values ('later') returning id > 6`), true)
    await sql(
      shop,
      `update coded set other = 'y'`,
      'delete from event',
      `update visit set note = 'later'`,
      'refresh materialized view people',
    )
    await until('the source has the write', async () => (await value(source, 'select note from visit')) === 'later')
    await sql(source, 'refresh materialized view people')
    assert.deepEqual(await contents(source), await contents(shop))
    await until('all nodes serve', async () => (await cluster.status()).every(({ state }) => state === 'serving'))
    await assertAllEqual(cluster)
  })
})
