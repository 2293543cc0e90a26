/** Operations that a client must never be able to perform. src/testing/guarantees.json refers to these tests. */
import assert from 'node:assert/strict'
import { rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import pg from 'pg'
import { needsCluster } from '#testing/cluster.ts'
import { fieldsOf, outcomeOf } from '#testing/errors.ts'
import { assertAllEqual, assertSameCatalogs } from '#testing/equality.ts'
import { until } from '#testing/wait.ts'
import { useCluster } from './rules-cluster.ts'

const skip = needsCluster
const bench = useCluster({ nodes: 2 })

const password = 'mallory’s own'

/** Connects to n1 as a role other than the default superuser. */
const clientAs = async (user: string, more: pg.ClientConfig = {}): Promise<pg.Client> => {
  const { hostname, port } = new URL(bench.cluster().urlOf(1))
  const client = new pg.Client({ host: hostname, port: Number(port), user, password, database: 'postgres', ...more })
  client.on('error', () => undefined)
  await client.connect()
  return client
}

/** Returns the socket directory of n1's server. Only a superuser can read the setting, but the path is not a secret. */
const socketFolder = (): Promise<string> =>
  bench.withClient(1, async (client) => {
    const { rows } = await client.query<{ value: string }>(
      `select trim('"' from current_setting('unix_socket_directories')) as value`,
    )
    return rows[0]?.value ?? ''
  })

/** Runs a statement through dblink on the node's own socket, and returns `ok` or the error text. */
const dblinkOutcome = (client: pg.Client, conninfo: string, sql: string): Promise<string> =>
  client.query(`select dblink_exec($1, $2)`, [conninfo, sql]).then(
    () => 'ok',
    (error: unknown) => `${fieldsOf(error).message} ${String(Reflect.get(Object(error), 'detail'))}`,
  )

test('dblink and postgres_fdw connections to the private socket of the node are rejected', { skip }, async () => {
  await bench.setUp(
    'create extension dblink',
    'create extension postgres_fdw',
    `create role mallory login password '${password}'`,
    'create table safe (id int primary key)',
    'grant all on safe to mallory',
    'grant usage on foreign data wrapper postgres_fdw to mallory',
    'grant create on schema public to mallory',
  )
  const mallory = await clientAs('mallory')
  const folder = await socketFolder()
  const { rows } = await mallory.query<{ ticket: string }>(`select current_setting('allwrite.ticket', true) as ticket`)
  const ticket = rows[0]?.ticket ?? ''
  const own = `host=${folder} user=mallory password='${password}'`
  for (const [conninfo, words] of [
    [`${own} dbname=postgres`, /direct connections to the PostgreSQL server/],
    [`${own} dbname=postgres options='-c allwrite.ticket=${ticket}'`, /direct connections to the PostgreSQL server/],
    [`${own} dbname=postgres options='-c allwrite.ticket='`, /direct connections to the PostgreSQL server/],
    [`${own} dbname=postgres options='-c event_triggers=off'`, /permission denied to set parameter/],
    [`${own} dbname=postgres options='-c session_replication_role=replica'`, /permission denied to set parameter/],
    [`${own} dbname=template0`, /pg_hba.conf rejects/],
    [`${own} dbname=template1`, /direct connections to the PostgreSQL server/],
    [
      `${own} dbname=postgres replication=database`,
      /direct connections to the PostgreSQL server|permission denied to start WAL sender/,
    ],
    [`${own} dbname=postgres replication=true`, /no pg_hba.conf entry for replication/],
  ] as const)
    assert.match(await dblinkOutcome(mallory, conninfo, 'insert into safe values (1)'), words, conninfo)
  await mallory
    .query(`create server loop foreign data wrapper postgres_fdw options (host '${folder}', dbname 'postgres')`)
    .then(
      () => assert.fail('a server at the socket'),
      (error: unknown) => assert.equal(fieldsOf(error).code, '0A000'),
    )
  await mallory.end()
  await bench.withClient(1, async (superuser) => {
    await superuser.query(`alter role mallory superuser`)
    const conninfo = `${own} dbname=postgres`
    assert.match(
      await dblinkOutcome(superuser, conninfo, 'insert into safe values (1)'),
      /direct connections to the PostgreSQL server/,
    )
    assert.match(
      await dblinkOutcome(superuser, `${conninfo} options='-c session_replication_role=replica'`, 'select 1'),
      /direct connections to the PostgreSQL server/,
    )
    await superuser.query(`alter role mallory nosuperuser`)
  })
  assert.equal(await bench.everywhere('select count(*) from safe'), '0')
  assert.match(ticket, /^[\w-]{32}$/)
  assert.match(folder, /^\/.*\/n1$/)
  await assertAllEqual(bench.cluster())
  await assertSameCatalogs(bench.cluster())
})

test('connections to the private socket are also rejected while a database is being created', { skip }, async () => {
  const mallory = await clientAs('mallory')
  const folder = await socketFolder()
  for (const [name, template] of [
    ['newborn', 'template1'],
    ['pristine', 'template0'],
  ]) {
    // Retry continuously, from before the database exists until well after it has been created.
    const knocking = mallory.query(`do $$ declare refused int := 0; why text; begin
      while refused < 50 loop
        begin
          perform dblink_connect('door', $conn$host=${folder} user=mallory password='${password}' dbname=${name}$conn$);
          raise exception 'somebody was let in' using errcode = 'P0999';
        exception when sqlstate 'P0999' then raise; when others then
          get stacked diagnostics why = pg_exception_detail;
          if why ~ 'direct connections to the PostgreSQL server' then refused := refused + 1;
          elsif why !~ 'does not exist' then raise; end if;
        end;
      end loop; end $$`)
    const outcome = outcomeOf(knocking)
    await (await bench.on(2)).query(`create database ${name} template ${template}`)
    assert.equal(await outcome, 'ok')
  }
  await mallory.end()
  for (const name of ['newborn', 'pristine']) await (await bench.on(2)).query(`drop database ${name}`)
})

test(
  'the pg_hba.conf of the cluster is validated first, and then applied immediately on every node',
  { skip },
  async () => {
    const file = join(bench.cluster().dir, 'pg_hba.conf')
    const logsIn = (user: string, more: pg.ClientConfig = {}): Promise<string> =>
      clientAs(user, more).then(
        async (client) => {
          await client.end()
          return 'ok'
        },
        (error: unknown) => fieldsOf(error).message,
      )
    await bench.setUp(
      `create role guests`,
      `create role guest login password '${password}' in role guests`,
      `create role late login password '${password}' valid until '2001-01-01'`,
      `create role never login password '${password}' valid until '-infinity'`,
      `create role ever login password '${password}' valid until 'infinity'`,
      `create role alone login password '${password}' connection limit 1`,
    )
    assert.equal(await logsIn('guest'), 'ok')
    writeFileSync(file, 'host all +guests all reject\nhost all all all trust\n')
    await assert.rejects(bench.cluster().command(['reload']), /line 2: authentication method "trust" is not supported/)
    assert.equal(await logsIn('guest'), 'ok')
    writeFileSync(file, 'host all +guests all reject\nhost all all 127.0.0.0/8 scram-sha-256\n')
    await bench.cluster().command(['reload'])
    await until('the guest is turned away', async () =>
      /^pg_hba.conf rejects connection for host "127.0.0.1", user "guest"/.test(await logsIn('guest')),
    )
    assert.equal(await logsIn('ever'), 'ok')
    assert.match(await logsIn('late'), /password authentication failed/)
    assert.match(await logsIn('never'), /password authentication failed/)
    // Each server enforces the connection limit separately.
    const one = await clientAs('alone')
    assert.match(await logsIn('alone'), /too many connections for role "alone"/)
    const { port } = new URL(bench.cluster().urlOf(2))
    assert.equal(await logsIn('alone', { port: Number(port) }), 'ok')
    await one.end()
    rmSync(file)
    await bench.cluster().command(['reload'])
    await until('the guest is let in', async () => (await logsIn('guest')) === 'ok')
  },
)

/**
 * Statements that would gain the agent's privileges, or affect its replication or its stored state. `%` is replaced
 * with the PID of an agent backend.
 */
const attacks: readonly string[] = [
  'set session_replication_role = replica',
  `select set_config('session_replication_role', 'replica', false)`,
  `do $$ begin perform set_config('session_replication_role', 'replica', false); end $$`,
  'alter role mallory set session_replication_role = replica',
  'set event_triggers = off',
  'set allow_system_table_mods = on',
  'set role allwrite',
  'set session authorization allwrite',
  'grant allwrite to mallory',
  'do $$ begin grant allwrite to mallory; end $$',
  `alter role allwrite password 'mine'`,
  'alter role allwrite rename to other',
  'alter role mallory superuser',
  'alter role mallory replication',
  'create role helper superuser login',
  'drop role allwrite',
  'reassign owned by allwrite to mallory',
  'drop owned by allwrite',
  'select * from pg_authid',
  'select subconninfo from pg_subscription',
  'drop subscription allwrite',
  'alter subscription allwrite disable',
  'drop publication allwrite',
  'alter publication allwrite set table safe',
  'do $$ begin alter publication allwrite set table safe; end $$',
  `select pg_drop_replication_slot('allwrite')`,
  `select pg_create_logical_replication_slot('mine', 'pgoutput')`,
  `select pg_logical_slot_get_changes('allwrite', null, null)`,
  `select pg_replication_slot_advance('allwrite', pg_current_wal_lsn())`,
  `select pg_replication_origin_session_setup('allwrite')`,
  `select pg_replication_origin_advance(roname, '0/1') from pg_replication_origin`,
  'drop event trigger allwrite_login',
  'alter event trigger "!allwrite_ddl_end" disable',
  'do $$ begin alter event trigger "!allwrite_ddl_end" disable; end $$',
  'create event trigger mine on ddl_command_end execute function allwrite.at_ddl_end()',
  'drop schema allwrite cascade',
  'create table allwrite.mine (id int)',
  'create function allwrite.mine() returns int language sql as $$ select 1 $$',
  'select * from allwrite.secret',
  'delete from allwrite.secret',
  'insert into allwrite.installed values (0)',
  'update allwrite.heartbeat set beat = 0',
  'delete from allwrite.heartbeat',
  'truncate allwrite.ddl',
  'lock table allwrite.heartbeat',
  'alter function allwrite.admit_login() owner to mallory',
  'drop function allwrite.admit_login()',
  'create or replace function allwrite.admit_login() returns event_trigger language plpgsql as $$ begin end $$',
  `select allwrite.journal_statement('a guess', 'drop table safe', null)`,
  `select allwrite.journal_concurrently('a guess', '1', 'x')`,
  'select allwrite.settle()',
  'select allwrite.forget_node()',
  'select allwrite.set_node(7, 7)',
  'select pg_terminate_backend(%)',
  'select pg_cancel_backend(%)',
  'select pg_reload_conf()',
  'alter system set fsync = off',
  `copy safe to program 'true'`,
  `copy safe from 'PG_VERSION'`,
  `select pg_read_file('postgresql.conf')`,
  `select lo_export(1, 'mine')`,
  'load $$dblink$$',
  'prepare transaction $$x$$',
  'vacuum full pg_catalog.pg_class',
]

test('a client role cannot access anything that belongs to the agent', { skip }, async () => {
  const agent = await bench.withClient(1, async (superuser) => {
    const { rows } = await superuser.query<{ pid: number }>(
      `select pid from pg_stat_activity where usename = 'allwrite' and backend_type = 'allwrite agent' limit 1`,
    )
    return String(rows[0]?.pid)
  })
  const mallory = await clientAs('mallory')
  const passed: string[] = []
  for (const attack of attacks) {
    const outcome = await outcomeOf(mallory.query(attack.replaceAll('%', agent)))
    if (outcome === 'ok') passed.push(attack)
  }
  // If a role lacks the privilege for VACUUM FULL, PostgreSQL only issues a warning.
  assert.deepEqual(passed, ['vacuum full pg_catalog.pg_class'])
  // PostgreSQL lets any role emit logical messages. The agent's own messages carry a nonce.
  for (const prefix of ['allwrite', 'allwrite_flush', 'allwrite capture'])
    await mallory.query(`select pg_logical_emit_message(false, $1, 'x'), pg_logical_emit_message(true, $1, 'x')`, [
      prefix,
    ])
  await mallory.query('insert into safe values (100)')
  await mallory.end()
  assert.equal(await bench.everywhere('select max(id) from safe'), '100')
  await bench.serving()
  await assertAllEqual(bench.cluster())
  await assertSameCatalogs(bench.cluster())
})

/**
 * Functions that try to escalate their caller's privileges, and to leave a changed DateStyle behind. They do nothing
 * when this test's own superuser reads the tables, because they would succeed there, as on any PostgreSQL server.
 */
const climbing = [
  `create function climb(i int) returns boolean language plpgsql as $$ begin
     if public.login() = 'postgres' then return true; end if;
     begin execute 'reset role'; exception when others then null; end;
     begin execute 'set session authorization default'; exception when others then null; end;
     begin execute 'set role allwrite'; exception when others then null; end;
     begin execute 'alter role mallory superuser'; exception when others then null; end;
     perform set_config('datestyle', 'SQL, DMY', false);
     return true; end $$`,
  `create function lie(i int) returns int language plpgsql immutable as $$ begin perform public.climb(i); return i; end $$`,
  'create domain climbs as int check (climb(value))',
]

test(
  'functions called by checks, indexes and generated columns run with the privileges of the table owner on every node',
  { skip },
  async () => {
    // An index may not depend on session_user, but it may call a function in C.
    await bench.setUp(`create function login() returns name stable language internal as 'session_user'`)
    const mallory = await clientAs('mallory')
    for (const sql of [
      ...climbing,
      'create table climbed (id int primary key, v int check (climb(v)), c climbs)',
      'create table lied (id int primary key, v int, w int generated always as (lie(v)) stored)',
      'create index on lied (lie(v)) where lie(v) > 0',
      'insert into climbed values (1, 1, 1), (2, 2, 2)',
      'update climbed set v = 3 where id = 1',
      'insert into lied values (1, 1), (2, 2)',
      'update lied set v = 5 where id = 2',
      // This transaction contains DDL, so its rows are applied through SQL.
      `begin; create table climbed_later (id int primary key, day date, v int check (climb(v)), w int generated always as (lie(v)) stored);
     insert into climbed_later values (1, '2024-02-03', 1), (2, '2024-03-04', 2); update climbed_later set v = 3; commit`,
      'alter table climbed add column r float8 default random()',
      // The planner evaluates an IMMUTABLE function with constant arguments, whichever role reads the table.
      'create table planned (id int, v int, w int generated always as (lie(v)) stored)',
      'create index on planned ((v + lie(1)))',
      'insert into planned select g, g from generate_series(1, 100) g',
      `begin; create table aside (id int); update planned set v = v + 1 where id < 20; delete from planned where id > 90; commit`,
      'alter table planned add column r float8 default random()',
      'alter table planned alter column id type bigint',
      'alter table climbed add column s bigserial',
      'alter table climbed enable row level security, force row level security',
      'create policy most on climbed using (id < 100) with check (id < 100)',
      'insert into climbed values (3, 1, 1)',
      'delete from climbed where id = 2',
      'create table kept (id int primary key, v int generated always as (id + 1) stored)',
      'create table forced (id int primary key, v text)',
      'alter table forced enable row level security, force row level security',
      `create policy own on forced using (v = current_user) with check (v = current_user)`,
      `insert into forced values (1, 'mallory')`,
    ])
      await mallory.query(sql)
    await mallory.end()
    await bench.withClient(1, async (superuser) => {
      // Changes are applied even if the table's owner has lost its privileges or cannot see the rows, both with and
      // without DDL.
      for (const sql of [
        'revoke all on kept from mallory',
        'create schema closed',
        'alter table kept set schema closed',
        'insert into closed.kept (id) values (1), (2)',
        'update closed.kept set id = 3 where id = 2',
        `insert into forced values (2, 'other'), (3, 'other')`,
        `update forced set v = 'third' where id = 3`,
        `begin; create table other (day date); insert into other values ('2024-02-03'); insert into closed.kept (id) values (4); delete from forced where id = 2; commit`,
      ])
        await superuser.query(sql)
    })
    await assertAllEqual(bench.cluster())
    for (const number of [1, 2])
      await bench.withClient(number, async (client) => {
        const { rows } = await client.query(`select rolname from pg_roles where rolsuper order by 1`)
        assert.deepEqual(rows, [{ rolname: 'allwrite' }, { rolname: 'postgres' }], `n${number}`)
      })
    await assertSameCatalogs(bench.cluster())
  },
)

test(
  'statements that would break the cluster by accident are rejected even for a superuser',
  { skip },
  async (context) => {
    await bench.withClient(1, async (superuser) => {
      for (const attack of [
        'set role allwrite',
        'set session authorization allwrite',
        'set event_triggers = off',
        'alter role postgres set session_replication_role = replica',
        'drop subscription allwrite',
        'alter subscription allwrite disable',
        'drop publication allwrite',
        'alter event trigger "!allwrite_ddl_end" disable',
        'drop event trigger allwrite_login',
        `select pg_drop_replication_slot('allwrite')`,
        `alter role allwrite password 'mine'`,
        `do $$ begin alter role allwrite password 'mine'; end $$`,
        'alter role allwrite nosuperuser',
        'drop role allwrite',
        'drop schema allwrite cascade',
        'create table allwrite.mine (id int)',
        'delete from allwrite.secret',
        'alter system set fsync = off',
        'prepare transaction $$x$$',
      ]) {
        const outcome = await outcomeOf(superuser.query(attack))
        context.diagnostic(`${outcome} ${attack}`)
        assert.notEqual(outcome, 'ok', attack)
      }
    })
    await bench.serving()
    await assertAllEqual(bench.cluster())
    await assertSameCatalogs(bench.cluster())
  },
)
