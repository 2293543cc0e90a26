/** DDL that runs as another role than the session's: in SECURITY DEFINER functions, and in trusted extensions. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import pg from 'pg'
import { needsCluster } from '#testing/cluster.ts'
import { assertAllEqual, assertSameCatalogs } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { useCluster } from '../system/rules-cluster.ts'

const skip = needsCluster
const bench = useCluster({ nodes: 2 })

/** Runs the statements on n2 as the role `app`, which may not create anything itself, and compares the nodes. */
const asApp = async (...statements: string[]): Promise<void> => {
  const url = Object.assign(new URL(bench.cluster().urlOf(2)), { username: 'app', password: 'app' })
  const client = new pg.Client({ connectionString: url.href })
  await client.connect()
  try {
    for (const statement of statements) await client.query(statement)
  } finally {
    await client.end()
  }
  await assertAllEqual(bench.cluster())
  await assertSameCatalogs(bench.cluster())
}

/** Returns the statements that create a PL/pgSQL SECURITY DEFINER function. */
const definer = (owner: string, signature: string, body: string, returns = 'void', clauses = ''): string[] => [
  `create function ${signature} returns ${returns} language plpgsql security definer ${clauses} as $f$ begin ${body}; end $f$`,
  `alter function ${signature} owner to ${owner}`,
]

const ownerOf = (table: string): Promise<string> =>
  bench.everywhere(`select relowner::regrole from pg_class where oid = '${table}'::regclass`)

test('a trigger can create, fill and drop partitions as the owner of its function', { skip }, async () => {
  await bench.setUp(
    `create role app login password 'app'; create role manager; create role auditor; create role reader`,
    'grant create on schema public to manager, auditor; grant create on database postgres to manager',
    'create table log (id serial, year int) partition by list (year); alter table log owner to manager',
    'create table years (year int primary key); grant all on years, log to app; grant all on sequence log_id_seq to app',
    'alter default privileges for role manager grant select on tables to reader',
    ...definer(
      'manager',
      'maintain()',
      `if tg_op = 'DELETE' then execute format('drop table %I', 'Log ' || old.year);
       else execute format('create table %I partition of log for values in (%s)', 'Log ' || new.year, new.year); end if;
       return null`,
      'trigger',
    ),
    'create trigger maintain after insert or delete on years for each row execute function maintain()',
  )
  await asApp('insert into years values (2030), (2031); insert into log (year) values (2030), (2031)')
  assert.equal(await ownerOf('"Log 2030"'), 'manager')
  assert.equal(await bench.everywhere(`has_table_privilege('reader', '"Log 2031"', 'select')`), 'true')
  await asApp('delete from years where year = 2030')
  assert.equal(await bench.everywhere('select array_agg(year) from log'), '{2031}')
})

test('each command in nested functions runs as the innermost definer, with its settings', { skip }, async () => {
  await bench.setUp(
    'create schema audit authorization auditor',
    `create function invoked(name text) returns void language plpgsql as $$ begin execute format('create table %I (id int)', name); end $$`,
    ...definer(
      'auditor',
      'inner_step()',
      `perform public.invoked('trail'); alter table trail add at timestamptz default '2030-01-01', add day date default 'today'`,
      'void',
      `set search_path = audit set timezone = 'Asia/Tokyo'`,
    ),
    ...definer(
      'manager',
      'outer_step()',
      `create table first as select 1 as n; perform inner_step(); perform invoked('last');
       begin create table undone (); raise exception 'undo'; exception when raise_exception then null; end;
       create schema tenant authorization current_user; grant select on first to session_user`,
    ),
  )
  await asApp('select outer_step()')
  assert.deepEqual(await Promise.all(['first', 'audit.trail', 'last'].map(ownerOf)), ['manager', 'auditor', 'manager'])
  assert.match(await bench.everywhere(`select relacl from pg_class where relname = 'first'`), /app=r\/manager/)
  assert.equal(await bench.everywhere(`to_regclass('undone') is null`), 'true')
})

test('an event trigger runs its DDL as its definer, and the outer command keeps its role', { skip }, async () => {
  await bench.setUp(
    'create schema sandbox authorization app',
    ...definer(
      'postgres',
      'protect()',
      `execute (select format('alter table %s enable row level security', object_identity) from pg_event_trigger_ddl_commands());
       create view public.history as select 1`,
      'event_trigger',
    ),
    `create event trigger protect on ddl_command_end when tag in ('CREATE TABLE') execute function protect()`,
  )
  await asApp('create table sandbox.notes (id int)')
  await bench.setUp('drop event trigger protect')
  assert.deepEqual(await Promise.all(['sandbox.notes', 'history'].map(ownerOf)), ['app', 'postgres'])
  assert.equal(await bench.everywhere(`select relrowsecurity from pg_class where relname = 'notes'`), 'true')
})

test('a role that may create objects in the database can install a trusted extension', { skip }, async () => {
  await bench.setUp('grant create on database postgres to app')
  await asApp('create extension citext schema sandbox')
  assert.equal(await bench.everywhere(`select extowner::regrole from pg_extension where extname = 'citext'`), 'app')
  await asApp('drop extension citext')
})

test('a role cannot make other nodes run its DDL as another role', { skip }, async () => {
  const claim = `set_config('allwrite.actor', 'postgres', false)`
  await asApp(
    `select ${claim}`,
    'create table sandbox.before (id int)',
    `create table sandbox.during as select ${claim}`,
  )
  assert.deepEqual(await Promise.all(['sandbox.before', 'sandbox.during'].map(ownerOf)), ['app', 'app'])
  for (const call of [
    `allwrite.on_ddl('CREATE TABLE', 'postgres', '', '{}', '{}')`,
    `allwrite.on_drop('DROP TABLE', 'postgres', '', '{}')`,
    `allwrite.journal('select 1', 'postgres', '{}', '{}', 'statement')`,
  ])
    assert.equal(await outcomeOf(asApp(`select ${call}`)), '42501', call)
})

test('a name that imitates an error context cannot shorten the command of a definer', { skip }, async () => {
  await bench.setUp(...definer('manager', 'make(name text)', `execute format('create schema %I', name || ' tenant')`))
  assert.equal(await outcomeOf(asApp(`select make(e'chosen"\\nPL/pgSQL function x')`)), '0A000')
  await asApp(`do $$ begin perform make('a "quoted"'); end $$`)
  const made = `select array_agg(nspname) from pg_namespace where nspname ~ 'chosen|quoted'`
  assert.equal(await bench.everywhere(made), '{"a \\"quoted\\" tenant"}')
})
