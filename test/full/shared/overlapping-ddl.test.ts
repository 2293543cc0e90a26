/** On one node, DDL fails an open transaction only if that could mean something else on the other nodes (ADR 89). */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type pg from 'pg'
import { needsCluster as skip } from '#testing/cluster.ts'
import { assertAllEqual, assertSameCatalogs } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { openSharedCluster, type SharedCluster } from '#testing/shared-cluster.ts'
import { until } from '#testing/wait.ts'

let cluster: SharedCluster
let a: pg.Client
let b: pg.Client
let elsewhere: pg.Client
before(async () => {
  cluster = await openSharedCluster()
  ;[a, b] = [await cluster.connect(1), await cluster.connect(1)]
  await b.query(`set lock_timeout = '20s'`)
  await a.query('create database od_other')
  elsewhere = await cluster.connect(1, 'od_other')
  await a.query(`create role od_top; create role od_user createrole; create role od_x; create role od_y;
    create schema first; create schema guarded; grant all on schema guarded to od_top; create table plain (id int)`)
})
after(async () => {
  try {
    await elsewhere.end()
    await a.query('drop database od_other with (force)')
    await a.query('drop owned by od_top, od_user; drop role od_top, od_user, od_x, od_y')
  } finally {
    await Promise.all([a?.end(), b?.end()])
    await cluster?.[Symbol.asyncDispose]()
  }
})

const asUser = 'set local role od_user; create table guarded.t ()'
const chain = 'create role od_mid in role od_top role od_user'

/** The set-up, the open transaction, and the command that commits before it. */
const dependent: Readonly<Record<string, readonly [string, string, string]>> = {
  'a role between its own and a privilege is dropped': [chain, asUser, 'drop role od_mid'],
  'an indirect membership is revoked': [chain, asUser, 'revoke od_top from od_mid; drop role od_mid'],
  'an inherited privilege on its schema is revoked': [
    'grant od_top to od_user',
    asUser,
    'revoke all on schema guarded from od_top',
  ],
  'its role loses an attribute': ['', 'set local role od_user; create role od_new', 'alter role od_user nocreaterole'],
  'its grantee is renamed': [
    'create role od_old',
    'grant select on plain to od_old',
    'alter role od_old rename to od_renamed',
  ],
  'the memberships would form a cycle': ['drop role od_renamed', 'grant od_x to od_y', 'grant od_y to od_x'],
  'a setting that it has reset is set': ['', 'alter role od_x reset all', `alter role od_x set work_mem = '8MB'`],
  'a table that it has locked is shadowed': [
    '',
    'set local search_path = first, public; alter table plain add n int',
    'create table first.plain ()',
  ],
  'a function that it uses is overloaded': [
    'create function f(bigint) returns int return 1',
    'create view v as select f(1)',
    'create function f(int) returns int return 2',
  ],
  'a table that it has copied gets an index': [
    '',
    'create table copy (like plain including all)',
    'create index two on plain (id)',
  ],
  'a partition gets an index that its own could adopt': [
    'create table whole (id int) partition by list (id); create table part partition of whole default',
    'create index on whole (id)',
    'create index adoptable on part (id)',
  ],
  'default privileges change': [
    '',
    'create table fresh ()',
    'alter default privileges grant select on tables to od_top',
  ],
}

for (const [name, [setUp, open, concurrent]] of Object.entries(dependent))
  test(`a migration fails if ${name}`, { skip }, async () => {
    await a.query('rollback')
    await b.query(setUp)
    await a.query(`begin; ${open}`)
    await b.query(concurrent)
    await assert.rejects(a.query('commit'), { code: '40001' })
  })

test('a conflict between migrations on one node does not blame another node', { skip }, async () => {
  await a.query('begin; create table blamed (like plain including all)')
  await b.query('create index blame on plain (id)')
  await assert.rejects(a.query('commit'), {
    message: 'could not serialize access due to concurrent update',
    detail: /^The schema was changed by node n1 /,
  })
})

test('REASSIGN OWNED fails if its role creates a large object meanwhile', { skip }, async () => {
  await a.query('begin; reassign owned by od_x to od_y')
  await b.query('begin; set local role od_x; select lo_create(7001); commit')
  await assert.rejects(a.query('commit'), { code: '40001' })
  await b.query('select lo_unlink(7001)')
})

test('a row that stores the name of an object fails only if the object loses that name', { skip }, async (t) => {
  const remote = await cluster.connect(2)
  t.after(() => remote.end())
  for (const client of [a, remote]) await client.query(`set allwrite.consistency = 'cluster'`)
  await b.query('create table audit (what regclass, many regclass[], who regrole)')
  for (const other of [b, remote]) {
    await other.query(`create role od_gone; create table "Old" (); create table first.lost ();
      create table kept (); alter table kept owner to od_gone`)
    for (const [row, command, expected] of [
      [`'kept'`, 'alter table kept add n int; create table first.kept (); drop table first.kept', 'ok'],
      [`null, array['"Old"']::regclass[]`, 'alter table "Old" rename to moved', '40001'],
      [`'moved'`, 'alter table moved set schema first', '40001'],
      [`'first.lost'`, 'drop table first.lost, first.moved', '40001'],
      [`'kept'`, 'drop owned by od_gone', '40001'],
      [`null, null, 'od_gone'`, 'drop role od_gone', '40001'],
    ] as const) {
      await a.query(`begin; insert into audit values (${row})`)
      await other.query(command)
      assert.equal(await outcomeOf(a.query('commit')), expected, command)
      await a.query('delete from audit')
    }
  }
  await b.query('create table swapped ()')
  await a.query(`begin; insert into audit values ('audit'); select 'swapped'::regclass`)
  await b.query(`insert into audit values ('swapped')`)
  await b.query('alter table swapped rename to retired; create table swapped ()')
  await a.query(`lock swapped in access share mode; insert into audit values ('swapped'), ('retired'); commit`)
  await assertAllEqual(cluster)
})

/** Runs each case in a new schema, with the concurrent command on the same node and on another one. */
const assertOutcomes = async (setUp: string, cases: readonly (readonly [string, string, string])[]): Promise<void> => {
  const clients = [await cluster.connect(1), await cluster.connect(1), await cluster.connect(2)] as const
  const [own, ...others] = clients
  try {
    for (const client of clients) await client.query(`set allwrite.consistency = 'cluster'; set search_path = cases`)
    for (const other of others)
      for (const [open, concurrent, expected] of cases) {
        await own.query(`drop schema if exists cases cascade; create schema cases; ${setUp}`)
        await own.query(`begin; ${open}`)
        await other.query(concurrent)
        assert.equal(await outcomeOf(own.query('commit')), expected, `${open} | ${concurrent}`)
      }
  } finally {
    await Promise.all(clients.map((client) => client.end()))
  }
  await assertSameCatalogs(cluster)
}

test('a migration fails only if a constraint would get another generated name on the other nodes', { skip }, () => {
  const check = 'alter table c_a add check (b > 0)'
  const long = 'l'.repeat(60)
  return assertOutcomes(
    `create table c_a (b int, n int); create table c (a_b int, a_n int check (a_n > 0));
     create table ${long}1 (n int); create index on ${long}1 (n)`,
    [
      [check, 'alter table c add check (a_b > 0)', '40001'],
      [check, 'alter table c rename constraint c_a_n_check to c_a_b_check', '40001'],
      [check, 'create domain c_a_b int check (value > 0)', '40001'],
      ['alter table c_a alter b set not null', 'alter table c alter a_b set not null', '40001'],
      ['alter table c_a add unique (b)', 'alter table c add constraint c_a_b_key check (true)', '40001'],
      ['alter table c_a add check (n > 0)', 'alter table c drop a_n', '40001'],
      [`create table ${long}2 (n int not null)`, `create table ${long}3 (n int not null)`, '40001'],
      [`create table ${long}2 (n int); create index on ${long}2 (n)`, `drop table ${long}1`, '40001'],
      ['alter table c_a add check (n > 0)', 'create table d (id int primary key)', 'ok'],
      [
        'alter table c_a add constraint c_a_check7 check (true)',
        'alter table c add constraint c_a_check7 check (true)',
        'ok',
      ],
      ['create table d (like c including all)', 'create table e (like c including all)', 'ok'],
    ],
  )
})

test('a name inside a domain, row, range or bulk load conflicts with the removal of that name', { skip }, () => {
  const rename = 'alter table "A b" rename to other'
  const computed = `('"A' || ' b"')::regclass`
  return assertOutcomes(
    `create table "A b" (); create table unrelated (); create domain link regclass; create type pair as (n text, l link);
     create type span as range (subtype = regclass); create table t (l link, p pair[], s span_multirange)`,
    [
      [`insert into t (l) values ('"A b"')`, rename, '40001'],
      [`insert into t (p) values (array[('x"', '"A b"')::pair])`, 'drop table "A b"', '40001'],
      [`insert into t (s) values (span_multirange(span('"A b"', null)))`, rename, '40001'],
      [`insert into t (p) values (array[(repeat('x', 200000), '"A b"')::pair])`, rename, '40001'],
      [`create domain fresh regclass; create table u (f fresh); insert into u values ('"A b"')`, rename, '40001'],
      [`create table u as select ${computed} as r`, rename, '40001'],
      [`alter table t add r regclass default ${computed}`, rename, '40001'],
      [`insert into t values ('"A b"', array[('x', '"A b"')::pair])`, 'drop table unrelated', 'ok'],
    ],
  )
})

test('a writer commits although indexes are tuned, or dropped with CASCADE', { skip }, async () => {
  await b.query(`create index tuned on plain (id); create table parent (id int); create unique index parent_id on parent (id);
    create table child (id int references parent (id))`)
  await a.query('begin; insert into public.plain values (1)')
  await b.query('alter index tuned set (fillfactor = 70)')
  await b.query('drop index parent_id cascade')
  assert.equal(
    await outcomeOf(a.query('insert into child values (1); insert into parent values (2), (2); commit')),
    'ok',
  )
  await assertAllEqual(cluster)
})

test('a writer commits although DROP OWNED drops other tables', { skip }, async () => {
  await b.query('create table owned (); alter table owned owner to od_x')
  await a.query('begin; insert into public.plain values (1)')
  await b.query('drop owned by od_x')
  assert.equal(await outcomeOf(a.query('commit')), 'ok')
})

test('a row that names an object inside a composite value loses to DROP OWNED', async () => {
  await b.query(`create role od_leaving; create table leaving (); alter table leaving owner to od_leaving;
    create type pointer as (target regclass); create table pointers (id int primary key, p pointer)`)
  await a.query(`begin; insert into pointers values (1, row('leaving'))`)
  await b.query('drop owned by od_leaving; drop role od_leaving')
  assert.equal(await outcomeOf(a.query('commit')), '40001')
  await assertAllEqual(cluster)
})

test('a migration commits although other roles and databases change, also from another database', async () => {
  await b.query('grant all on schema guarded to od_top; alter role od_user createrole')
  await a.query(`begin; ${asUser}; insert into guarded.t default values`)
  for (const statement of [
    `set role od_user; create role od_tenant; alter role od_tenant password 'x'; reset role`,
    `alter role od_user password 'rotated'`,
    'create database od_tenant owner od_tenant',
    'revoke all on database od_tenant from public',
    `comment on database od_tenant is 'x'`,
    'alter database od_tenant rename to od_former',
    'drop database od_former',
    'create table owned (); alter table owned owner to od_tenant',
    'drop owned by od_tenant',
    'drop role od_tenant',
  ])
    await elsewhere.query(statement)
  await b.query('grant usage on schema guarded to od_x; revoke usage on schema guarded from od_x')
  assert.equal((await a.query('commit')).command, 'COMMIT')
})

test('an autocommit write that has waited for a new trigger replicates all that the trigger does', async () => {
  await a.query(`create table signup (name text primary key); create function add_role() returns trigger
    language plpgsql as $$ begin execute 'create role ' || new.name; return new; end $$`)
  // The first form can be batched, and the second has a pipelined capture call.
  for (const [i, tail] of ['', 'returning pg_sleep(0)'].entries()) {
    const insert = `insert into signup values ($1) ${tail}`
    for (let n = 0; n < 70; n++) await b.query(insert, [`warm ${i} ${n}`])
    await a.query('begin; create trigger t before insert on signup for each row execute function add_role()')
    const waiting = b.query(insert, [`od_signed${i}`])
    await until(
      'the insert waits',
      async () => (await a.query(`select from pg_locks where not granted`)).rowCount !== 0,
    )
    await Promise.all([a.query('commit'), waiting])
    await assertSameCatalogs(cluster)
    await a.query(`drop trigger t on signup; drop role od_signed${i}`)
  }
  await assertAllEqual(cluster)
})
