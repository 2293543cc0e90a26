/** Tests DDL replication: all nodes end up with equal catalogs, and no writer sees a partial schema change. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import { serverHung } from '#testing/agent-errors.ts'
import { withClient } from '#testing/client.ts'
import { outcomeOf } from '#testing/errors.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { isQuickRun, slowTest } from '#testing/slow-test.ts'
import { run } from '#testing/tools.ts'
import { testSeconds, until } from '#testing/wait.ts'
import { useFourNodes } from './four-nodes.ts'

const { cluster, clients, on, equalEverywhere, roundRobin } = useFourNodes()

test('tables, indexes and constraints are created, altered and dropped on any node', async () => {
  await roundRobin([
    `create table item (id int primary key, name text not null default 'x', price numeric(10, 2))`,
    `insert into item select n, 'item ' || n, n from generate_series(1, 50) n`,
    'create unique index item_name on item (name)',
    'alter table item add column stock int not null default 7',
    `update item set stock = 8 where id <= 10`,
    'alter table item add constraint positive check (stock > 0)',
    'alter table item rename column price to cost',
    'alter table item alter column cost type numeric(12, 3)',
    'create table part (id int references item, at date) partition by range (at)',
    `create table part_2026 partition of part for values from ('2026-01-01') to ('2027-01-01')`,
    `insert into part values (1, '2026-06-01')`,
    'create index on part (id)',
    'alter table item drop column stock',
    'drop index item_name',
    'alter table item rename to goods',
    'create table doomed (id int primary key)',
    'drop table doomed',
    `comment on table goods is 'what we sell'`,
  ])
})

slowTest('views, types, domains, functions, procedures, triggers and schemas are the same on every node', async () => {
  await roundRobin([
    'create schema shop',
    `create type shop.state as enum ('new', 'paid')`,
    `alter type shop.state add value 'sent'`,
    'create domain shop.amount as int check (value >= 0)',
    'create table shop.orders (id int primary key, state shop.state not null, total shop.amount, changes int not null default 0)',
    "create view shop.open_orders as select id from shop.orders where state = 'new'",
    `create function shop.bump() returns trigger language plpgsql as 'begin new.changes := new.changes + 1; return new; end'`,
    'create trigger bump before update on shop.orders for each row execute function shop.bump()',
    `insert into shop.orders values (1, 'new', 10), (2, 'paid', 20)`,
    `update shop.orders set state = 'sent' where id = 1`,
    `create procedure shop.pay(which int) language sql as 'update shop.orders set state = ''paid'' where id = which'`,
    'call shop.pay(1)',
    'create type shop.pair as (a int, b text)',
    'alter table shop.orders set schema public',
    'drop view shop.open_orders',
    'drop procedure shop.pay(int)',
  ])
  // The trigger must fire only on the origin node, and not again when the row is applied.
  const { rows } = await on(4).query<{ changes: number }>('select changes from orders where id = 1')
  assert.equal(rows[0]?.changes, 2)
})

slowTest('an extension created on one node works on another', async () => {
  await roundRobin(['create extension pgcrypto', 'create table secret (id int primary key, hash text)'])
  await on(3).query(`insert into secret values (1, crypt('pass', gen_salt('bf', 4)))`)
  await assertAllEqual(cluster())
  const { rows } = await on(2).query<{ ok: boolean }>(`select hash = crypt('pass', hash) as ok from secret`)
  assert.equal(rows[0]?.ok, true)
})

slowTest('a role created on one node can log in on another, with exactly its privileges', async () => {
  await roundRobin([
    `create role clerk login password 'clerk''s secret'`,
    'create table ledger (id int primary key)',
    'grant select, insert on ledger to clerk',
    'create table vault (id int primary key)',
  ])
  const url = new URL(cluster().urlOf(3))
  const env = {
    PGHOST: url.hostname,
    PGPORT: url.port,
    PGUSER: 'clerk',
    PGPASSWORD: `clerk's secret`,
    PGDATABASE: 'postgres',
  }
  const psql = (sql: string): Promise<{ code: number | null; stderr: string }> =>
    run('psql', ['-X', '-v', 'ON_ERROR_STOP=1', '-v', 'VERBOSITY=sqlstate', '-c', sql], { env })
  assert.equal((await psql('insert into ledger values (1)')).code, 0)
  assert.match((await psql('insert into vault values (1)')).stderr, /42501/)
  assert.match((await psql('delete from ledger')).stderr, /42501/)
  await roundRobin([`alter role clerk password 'another'`, 'revoke insert on ledger from clerk'])
  await on(2).query('drop owned by clerk')
  await on(2).query('drop role clerk')
  await equalEverywhere()
})

test('TRUNCATE, DDL and DML in one transaction take effect on all nodes or on none', async () => {
  await on(1).query('create table stage (id int primary key, note text)')
  await assertAllEqual(cluster())
  for (const end of ['rollback', 'commit']) {
    const client = on(2)
    await client.query('begin')
    await client.query(`insert into stage values (1, '${end}')`)
    await client.query('truncate stage')
    await client.query('alter table stage add column extra int')
    await client.query(`insert into stage values (2, '${end}', 5)`)
    await client.query('create table made_inside (id int primary key)')
    await client.query('insert into made_inside select generate_series(1, 10)')
    await client.query(end)
    await equalEverywhere()
    const { rows } = await on(4).query<{ made: string | null }>(`select to_regclass('made_inside')::text as made`)
    assert.equal(rows[0]?.made, end === 'commit' ? 'made_inside' : null)
  }
})

slowTest('DDL undone by ROLLBACK TO SAVEPOINT takes effect on no node', async () => {
  const client = on(3)
  await client.query('begin')
  await client.query('create table kept (id int primary key)')
  await client.query('savepoint s')
  await client.query('create table taken_back (id int primary key)')
  await client.query('insert into taken_back values (1)')
  await client.query('rollback to s')
  await client.query('insert into kept values (1)')
  await client.query('commit')
  await equalEverywhere()
  const { rows } = await on(1).query<{ name: string | null }>(`select to_regclass('taken_back')::text as name`)
  assert.equal(rows[0]?.name, null)
})

slowTest('rows written after a failed schema change replicate to all nodes, in statement order', async () => {
  const client = on(2)
  await client.query('create table tried (id int primary key, v text)')
  // Each failure is handled differently: in autocommit, by a savepoint, by ROLLBACK, and by an exception handler.
  await assert.rejects(client.query('create table tried (id int)'), { code: '42P07' })
  await client.query(`insert into tried values (1, 'alone')`)
  await client.query('begin; savepoint s')
  await assert.rejects(client.query('create index on tried (nothing)'), { code: '42703' })
  await client.query(`rollback to s; insert into tried values (2, 'behind a savepoint'); commit`)
  await client.query('begin')
  await assert.rejects(client.query('alter table tried add primary key (v)'), { code: '42P16' })
  await client.query(`rollback; insert into tried values (3, 'behind a block')`)
  await client.query(`do $$ begin
    begin create table tried (id int); exception when duplicate_table then insert into tried values (4, 'in a function'); end; end $$`)
  await client.query(`begin; create table first (id int primary key, v text); insert into first values (1, 'x');
    alter table first rename v to w; insert into first values (2, 'y'); savepoint s; create table never (id int); rollback to s;
    create table second as select * from first; alter table first add u int; update first set u = id; commit`)
  await equalEverywhere()
  const { rows } = await on(3).query<{ tried: string; last: string }>(
    `select (select string_agg(id::text, ',' order by id) from tried) as tried, (select string_agg(concat(w, u), ',' order by id) from first) as last`,
  )
  assert.deepEqual(rows, [{ tried: '1,2,3,4', last: 'x1,y2' }])
})

slowTest('rows written around DDL in a DO block replicate to all nodes, also if the DDL fails', async () => {
  const client = on(2)
  await client.query(`create table around (id int primary key);
    create function attempt(id int) returns int language plpgsql as $$
      begin create table around (); exception when duplicate_table then return id; end $$`)
  await client.query(`do $$ begin insert into around values (1); create index on around (id);
    insert into around select attempt(g) from generate_series(2, 3) g; execute 'alter table around add n serial'; end $$`)
  await client.query('begin; savepoint s')
  await assert.rejects(client.query('do $$ begin create table around (); end $$'), { code: '42P07' })
  await client.query('rollback to s; insert into around values (4); commit')
  await assert.rejects(client.query('do $$ begin create table around (); end $$'), { code: '42P07' })
  await client.query('insert into around values (5)')
  await equalEverywhere()
  assert.deepEqual((await on(3).query('select count(n)::int from around')).rows, [{ count: 5 }])
})

slowTest('TRUNCATE after DDL may reset the flags of an index, but a direct write to them is rejected', async () => {
  const client = on(1)
  await client.query('create table flagged (n int); insert into flagged values (1)')
  await client.query('begin; update flagged set n = 2; create index on flagged (n); commit')
  const flags = await client.query(`select indcheckxmin from pg_index where indrelid = 'flagged'::regclass`)
  assert.deepEqual(flags.rows, [{ indcheckxmin: true }])
  const write = `update pg_index set indisvalid = false where indrelid = 'flagged'::regclass`
  await assert.rejects(client.query(`do $$ begin create table beside_flagged (); truncate flagged; ${write}; end $$`), {
    code: '0A000',
  })
  await client.query('begin; create table beside_flagged (); truncate flagged; create index on flagged (n); commit')
  await equalEverywhere()
})

test('at REPEATABLE READ, DDL fails with 40001 if its table was truncated after the snapshot', async () => {
  await on(1).query('create table emptied (id int primary key, n int)')
  await withClient(cluster().urlOf(1), async (client) => {
    for (const change of ['add m int', 'alter n type bigint']) {
      await client.query('begin isolation level repeatable read; select 1')
      await on(1).query('truncate emptied')
      await assert.rejects(client.query(`alter table emptied ${change}`), { code: '40001' }, change)
      await client.query('rollback')
    }
  })
  await assertAllEqual(cluster())
})

slowTest('ADD COLUMN … DEFAULT now() stores the same values on every node (RULES 7)', async () => {
  await on(1).query('create table stamped (id int primary key)')
  await on(1).query('insert into stamped select generate_series(1, 20)')
  await on(2).query('alter table stamped add column at timestamptz default now()')
  await on(4).query('create table copied as select id, random() as r from stamped')
  await equalEverywhere()
})

test('DDL on one node while all others write causes no permanent failure, and the nodes stay equal', async (context) => {
  await on(1).query('create table busy (id bigint primary key, node int)')
  await assertAllEqual(cluster())
  const stop = new AbortController()
  const seen = new Map<string, number>()
  const writers = [2, 3, 4].map(async (number) => {
    for (let turn = 0; !stop.signal.aborted; turn++) {
      const id = turn * 4 + number
      const code = await outcomeOf(on(number).query(`insert into busy (id, node) values (${id}, ${number})`))
      seen.set(code, (seen.get(code) ?? 0) + 1)
      // A schema change can win only while no other node writes to its table, so the writers pause as applications do.
      await delay(50)
    }
  })
  /** Runs a schema change and retries it after a conflict, as an application would. */
  const change = async (sql: string): Promise<void> => {
    for (;;) {
      const code = await outcomeOf(on(1).query(sql))
      if (code === 'ok') return delay(100)
      assert.equal(code, '40001', sql)
    }
  }
  const deadline = performance.now() + testSeconds(3) * 1000
  let changes = 0
  try {
    for (; performance.now() < deadline; changes++) {
      // A schema change conflicts with every concurrent record. The agent retries it if it is an autocommit statement.
      // PostgreSQL's limit of 1,600 columns includes dropped ones, so a long run switches to an index.
      if (changes < 1000) await change(`alter table busy add column c${changes} int default ${changes}`)
      else await change(`create index i${changes} on busy (node)`)
      await change(changes < 1000 ? `alter table busy drop column c${changes}` : `drop index i${changes}`)
    }
  } finally {
    stop.abort()
    await Promise.all(writers)
  }
  context.diagnostic(`${changes} changes; writers: ${[...seen].map(([code, times]) => `${code} ×${times}`).join(', ')}`)
  assert(changes > 0)
  assert.deepEqual([...seen.keys()], ['ok'])
  await equalEverywhere()
})

slowTest('an open transaction on any node survives schema changes to objects that it does not use', async () => {
  const clients = await Promise.all([1, 2, 3, 4].map((number) => cluster().connect(number)))
  const changer = clients[0]!
  await changer.query('create table other_orders (id int primary key, node int)')
  await changer.query('create table locked_only (id int primary key)')
  await changer.query('insert into locked_only values (1)')
  // A trigger may change session state, which would be lost if the agent rolled the transaction back.
  await changer.query('create table with_trigger (id int primary key)')
  await changer.query(
    `create function passes() returns trigger language plpgsql as 'begin return new; end';
     create trigger passes before insert on with_trigger for each row execute function passes()`,
  )
  await assertAllEqual(cluster())
  const writers = clients.slice(1)
  for (const [at, client] of writers.entries()) {
    await client.query('begin')
    await client.query('insert into other_orders values ($1, $2)', [at, at])
  }
  // This transaction writes nothing, but its locks are still certified.
  const locker = await cluster().connect(2)
  await locker.query('begin')
  await locker.query('select from locked_only for update')
  for (const change of [
    'create table elsewhere (id serial primary key, v text)',
    'alter table elsewhere add column w int not null default 1',
    `insert into elsewhere (v) values ('a')`,
    'create index on elsewhere (v)',
    'create table parts (day int) partition by range (day)',
    'create table parts_1 partition of parts for values from (1) to (2)',
    'create table parts_2 (day int)',
    'alter table parts attach partition parts_2 for values from (2) to (3)',
    'alter table parts detach partition parts_1',
    'alter table parts_1 rename to parts_old',
    'begin; alter table elsewhere rename to elsewhere_old; alter table elsewhere_old rename to elsewhere; commit',
    'alter table elsewhere alter column w type bigint, alter column v set (n_distinct = 5)',
    'alter table elsewhere rename column w to x',
    'create role clerk',
    'alter table parts_old owner to clerk',
    'grant select on elsewhere to clerk',
    `create or replace function one() returns int language sql as 'select 1'`,
    'create or replace view seen as select v from elsewhere',
    'alter view seen rename to looked',
    'create materialized view totals as select count(*) from elsewhere',
    'create unique index on totals (count)',
    'refresh materialized view totals',
    'refresh materialized view concurrently totals',
    'drop materialized view totals',
    'alter default privileges grant select on tables to clerk',
    'alter default privileges revoke select on tables from clerk',
    'create extension citext',
    'drop extension citext',
    'create statistics told on v, x from elsewhere',
    'create publication feed for table elsewhere',
    `create type mood as enum ('a')`,
    'drop type mood',
    'create schema annex',
    'alter table parts_old set schema annex',
    'drop schema annex cascade',
    'drop table elsewhere cascade',
  ])
    await changer.query(change)
  const position = (await cluster().status())[0]!.position
  await until('all nodes have them', async () =>
    (await cluster().status()).every((node) => node.position >= position && node.state === 'serving'),
  )
  for (const [at, client] of writers.entries()) {
    await client.query('insert into other_orders values ($1, $2)', [at + 10, at])
    await client.query('insert into with_trigger values ($1)', [at])
    await client.query('commit')
  }
  await locker.query('commit')
  await Promise.all([...clients, locker].map((client) => client.end()))
  await assertAllEqual(cluster())
})

test('DDL waits for readers on other nodes as on one server, and timeouts and cancels end the wait', async () => {
  await on(1).query('create table read (id int primary key); insert into read values (1); create table also (id int)')
  await on(1).query('create materialized view seen as select id from read')
  await assertAllEqual(cluster())
  const [backup, changer, other] = [on(2), await cluster().connect(1), on(3)]
  const pid = (await changer.query<{ pid: number }>('select pg_backend_pid() as pid')).rows[0]?.pid
  const reads = async (table: string): Promise<void> => {
    await backup.query('begin isolation level repeatable read read only')
    await backup.query(`select * from ${table}`)
  }
  const waits = (): Promise<unknown> =>
    until('it waits', async () => {
      const { rows } = await on(1).query(`select from pg_stat_activity where pid = $1 and wait_event_type = 'Lock'`, [
        pid,
      ])
      return rows.length === 1
    })
  await reads('read, also')
  await changer.query('set lock_timeout = 100')
  assert.equal(await outcomeOf(changer.query('truncate read')), '55P03')
  await changer.query('set lock_timeout = 0; set statement_timeout = 100')
  assert.equal(await outcomeOf(changer.query('alter table read add column a int')), '57014')
  await changer.query('set statement_timeout = 0')
  const cancelled = outcomeOf(changer.query('drop table also'))
  await waits()
  await on(1).query('select pg_cancel_backend($1)', [pid])
  assert.equal(await cancelled, '57014')
  await backup.query('commit')
  for (const [table, sql, then] of [
    ['seen', 'refresh materialized view seen', 'ok'],
    ['read', 'alter table read add column b int', 'ok'],
    ['also', 'alter table also rename to too', '42P01'],
    ['read', 'truncate read, too', 'ok'],
    ['too', 'drop table too', '42P01'],
  ] as const) {
    await reads(table)
    const changed = outcomeOf(changer.query(sql))
    await waits()
    const behind = outcomeOf(other.query(`select count(*) from ${table}`))
    assert.equal(await outcomeOf(backup.query(`select count(*) from ${table}`)), 'ok', sql)
    assert.equal(await outcomeOf(backup.query('commit')), 'ok', sql)
    assert.equal(await changed, 'ok', sql)
    assert.equal(await behind, then, sql)
  }
  await changer.end()
  await equalEverywhere()
})

slowTest(
  'a lagging node can apply a write while a migration has locked that table and waits for the next',
  async () => {
    await on(1).query('create table one (id int primary key); create table next (id int primary key)')
    await on(1).query('insert into one values (1)')
    await assertAllEqual(cluster())
    const [changer, writer, reader] = await Promise.all([
      cluster().connect(1),
      cluster().connect(3),
      cluster().connect(3),
    ])
    const locks = (number: number, table: string, granted: boolean): Promise<unknown> =>
      until(`node ${number} locks ${table}`, async () => {
        const sql = `select from pg_lock_status() where relation = $1::regclass and mode = 'AccessExclusiveLock' and granted = $2`
        return (await on(number).query(sql, [table, granted])).rows.length > 0
      })
    const { rows } = await on(2).query<{ pid: number }>(
      `select pid from pg_stat_get_activity(null) join pg_database d on d.oid = datid
        where backend_type = 'logical replication apply worker' and datname = current_database()`,
    )
    const worker = rows[0]!.pid
    await writer.query('begin; insert into one values (2)')
    await reader.query('begin; select from next')
    const changed = outcomeOf(changer.query('alter table one add column a int; alter table next add column a int'))
    await locks(2, 'one', true)
    cluster().expectErrors(serverHung)
    process.kill(worker, 'SIGSTOP')
    try {
      await writer.query('commit')
      await locks(3, 'next', false)
    } finally {
      process.kill(worker, 'SIGCONT')
    }
    // These nodes take the lock only after applying the write.
    for (const number of [2, 4]) await locks(number, 'next', true)
    assert.equal(await outcomeOf(reader.query('commit')), 'ok')
    assert.equal(await changed, 'ok')
    await Promise.all([changer, writer, reader].map((client) => client.end()))
    await equalEverywhere()
  },
)

test('serial and identity columns never repeat a value, whichever node inserts', async () => {
  await roundRobin([
    'create table ticket (id serial primary key, node int)',
    'create table invoice (id bigint generated always as identity (increment by 5) primary key, node int)',
  ])
  const each = isQuickRun ? 100 : 300
  await Promise.all(
    [1, 2, 3, 4].map(async (number) => {
      for (let turn = 0; turn < each; turn++) {
        await on(number).query('insert into ticket (node) values ($1)', [number])
        await on(number).query('insert into invoice (node) values ($1)', [number])
      }
    }),
  )
  await equalEverywhere()
  for (const table of ['ticket', 'invoice']) {
    const { rows } = await on(2).query<{ rows: string; ids: string }>(
      `select count(*) as rows, count(distinct id) as ids from ${table}`,
    )
    assert.deepEqual(rows[0], { rows: String(each * 4), ids: String(each * 4) })
  }
  const { rows } = await on(1).query<{ odd: string }>('select count(*) as odd from invoice where (id - 1) % 5 <> 0')
  assert.equal(rows[0]?.odd, '0', 'the increment stays what the user declared')
})

test('setval on one node applies to the others, which return no lower value afterwards', async () => {
  await on(1).query('create sequence jump')
  await assertAllEqual(cluster())
  await on(1).query(`select setval('jump', 1000000)`)
  await assertAllEqual(cluster())
  const { rows } = await on(3).query<{ value: string }>(`select nextval('jump') as value`)
  assert(Number(rows[0]?.value) > 1_000_000, `drew ${rows[0]?.value}`)
})

slowTest('a table, type or function has the same OID on all nodes', async () => {
  const statements = [
    'create schema named',
    'create table named.serial (id serial primary key, mail text unique)',
    `create type named.mood as enum ('good', 'bad')`,
    'create type named.pair as (a int, b named.mood)',
    'create domain named.positive as int check (value > 0)',
    `create function named.f(named.mood) returns int language sql as 'select 1'`,
    'create table named.copied as select * from named.serial',
    'alter table named.serial add column since timestamptz, add unique (since)',
    'create view named.v as select id from named.serial',
    'begin; create table named.a (id int generated always as identity); create table named.b (m named.mood); commit',
    'create temporary table report (id serial primary key, t text); drop table report',
    'create materialized view named.m as select 1 as one',
  ]
  for (const [i, sql] of statements.entries()) {
    await on(1 + (i % 4)).query(sql)
    await assertAllEqual(cluster())
  }
  const seen = await Promise.all(
    clients.map(async (client) => {
      const { rows } = await client.query<{
        all: string
      }>(`select string_agg(format('%s %s', oid, name), ', ' order by oid) as all from (
          select oid, relname as name from pg_class where relnamespace = 'named'::regnamespace
          union all select oid, typname from pg_type where typnamespace = 'named'::regnamespace
          union all select oid, proname from pg_proc where pronamespace = 'named'::regnamespace) o`)
      return rows[0]?.all
    }),
  )
  assert.ok((seen[0]?.split(', ').length ?? 0) > 25, seen[0])
  assert.equal(new Set(seen).size, 1, seen.join('\n'))
})
