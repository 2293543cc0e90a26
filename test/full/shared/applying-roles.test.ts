/** Other nodes apply rows as a table's owner or as their writer (ADR 47, ADR 50), and leave no trace of that. */
import assert from 'node:assert/strict'
import { test, type TestContext } from 'node:test'
import type pg from 'pg'
import { connectTo } from '#testing/cluster-client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { assertSameCatalogs } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { useSharedCluster } from '../../system/rules-cluster.ts'

const skip = needsCluster
const bench = useSharedCluster()

async function open(t: TestContext, node: number, ...statements: string[]): Promise<pg.Client> {
  const client = await connectTo(bench.cluster().urlOf(node))
  t.after(() => client.end())
  for (const sql of ["set allwrite.consistency = 'cluster'", ...statements]) await client.query(sql)
  return client
}

/** Returns the query's first column on each node. The planner uses an index if it can. */
const onEveryNode = (session: string, text: string): Promise<unknown[][]> =>
  Promise.all(
    [1, 2, 3].map((node) =>
      bench.withClient(node, async (client) => {
        await client.query(`set allwrite.consistency = 'cluster'; set enable_seqscan = off; ${session}`)
        return (await client.query<unknown[]>({ text, rowMode: 'array' })).rows.map(([value]) => value)
      }),
    ),
  )

test('an owner keeps its privileges on columns when other nodes apply its rows', { skip }, async (t) => {
  await bench.setUp(
    'create role ward; create table chart (id int primary key, note text); alter table chart owner to ward',
    'revoke update, insert on chart from ward; grant update (note), insert (id) on chart to ward',
  )
  await open(t, 1, 'set role ward', 'insert into chart values (1)')
  await open(t, 2, 'set role ward', "update chart set note = 'seen'")
  assert.deepEqual(await onEveryNode('', 'select note from chart'), [['seen'], ['seen'], ['seen']])
  await assertSameCatalogs(bench.cluster())
})

test('an empty ACL stays valid when other nodes apply rows as the owner', { skip }, async (t) => {
  await bench.setUp(
    'create role keeper; create schema vault authorization keeper; create table vault.box (id int primary key)',
    'alter table vault.box owner to keeper; revoke all on vault.box from keeper; revoke all on schema vault from keeper',
  )
  await open(t, 1, 'insert into vault.box values (1)', 'update vault.box set id = 2')
  const allowed = await onEveryNode(
    '',
    "select has_table_privilege('keeper', 'vault.box', 'select') or has_schema_privilege('keeper', 'vault', 'usage') from vault.box",
  )
  assert.deepEqual(allowed, [[false], [false], [false]])
  await bench.setUp('grant usage on schema vault to keeper; grant select on vault.box to keeper')
  await assertSameCatalogs(bench.cluster())
})

test('a row moves to the partition of its own session', { skip }, async (t) => {
  await bench.setUp(
    "set app.site = ''; create function site() returns text immutable return current_setting('app.site')",
    'create table parcel (id int, state text) partition by list ((site() || state))',
    "create table a_sent partition of parcel for values in ('asent'); create table others partition of parcel default",
    "create table b_sent partition of parcel for values in ('bsent')",
  )
  for (const [id, site] of ['a', 'b'].entries()) {
    const client = await open(t, 1, `set app.site = ${site}`, `insert into parcel values (${id}, 'new')`)
    await client.query(`update parcel set state = 'sent' where id = ${id}`)
  }
  const found = await onEveryNode("set app.site = ''", 'select tableoid::regclass::text from parcel order by id')
  for (const partitions of found) assert.deepEqual(partitions, ['a_sent', 'b_sent'])
  await bench.setUp("set app.site = ''", 'drop table parcel')
})

test('a rebuild evaluates a constant call again on every node', { skip }, async (t) => {
  await bench.setUp(
    "create table salt as select 'old' as value; create table token (name text)",
    "create function stored_salt() returns text immutable language sql as 'select value from public.salt'",
    "create function set_salt() returns text immutable return current_setting('app.salt')",
  )
  for (const key of ['name || set_salt()', 'name || stored_salt()']) {
    await open(t, 1, 'set app.salt = old', "update salt set value = 'old'", `create index salted on token ((${key}))`)
    await open(t, 1, 'set app.salt = old', "insert into token values ('a')", "update token set name = 'b'")
    await open(t, 1, 'set app.salt = new', "update salt set value = 'new'", 'reindex table token')
    const found = await onEveryNode('set app.salt = new', `select name from token where ${key} = 'bnew'`)
    assert.deepEqual(found, [['b'], ['b'], ['b']], key)
    await open(t, 1, 'set app.salt = new', 'drop index salted', 'truncate token')
  }
})

test('a constant call that reads a table gives later sessions the new value on every node', { skip }, async (t) => {
  await bench.setUp(
    'create table state (id int, name text) partition by list (name); create table states partition of state default',
    `create function state_id(text) returns int immutable language sql as 'select id from public.state where name = $1'`,
    `create function is_open(int) returns boolean immutable language plpgsql as $$ begin return $1 = public.state_id('open'); end $$`,
  )
  for (const predicate of ["state = state_id('open')", 'is_open(state)']) {
    await bench.setUp(
      `create table ticket (id int primary key, state int); create index on ticket (id) where ${predicate}`,
    )
    const steps = [
      ["insert into state values (1, 'open')", 'insert into ticket values (1, 1)'],
      ['update state set id = 2', 'insert into ticket values (2, 2)'],
      ["truncate state; insert into state values (3, 'open')", 'insert into ticket select generate_series(3, 9), 3'],
    ] as const
    for (const [index, [change, write]] of steps.entries()) {
      await open(t, 1, 'delete from ticket', change)
      await open(t, 1 + (index % 2), write)
      const found = await onEveryNode('', `select min(id) from ticket where ${predicate}`)
      assert.deepEqual(found, [[index + 1], [index + 1], [index + 1]], `${predicate}: ${change}`)
    }
    await bench.setUp('drop table ticket; truncate state')
  }
})

test('other nodes apply a change although a constant call of its index fails there', { skip }, async (t) => {
  await bench.setUp(
    `create table stage (id int); create function stage_id() returns int immutable language plpgsql
       as 'declare found int; begin select id into strict found from public.stage; return found; end'`,
  )
  for (const kind of ['index', 'unique index'])
    for (const [change, ids] of [
      ['insert into job values (2, 1); update job set id = 3 where id = 1', [2, 3]],
      ['delete from job', []],
      ['truncate job', []],
      ['reindex table job', [1]],
      ['alter table job add weight float default random()', [1]],
      ['alter table job add check (id > 0), add foreign key (stage) references job', [1]],
    ] as const) {
      await bench.setUp(
        'insert into stage values (1); create table job (id int primary key, stage int)',
        `create ${kind} on job (id) where stage = stage_id()`,
      )
      const writer = await open(t, 1, 'insert into job values (1, 1)', 'delete from stage')
      assert.equal(await outcomeOf(writer.query(change)), 'ok', change)
      await writer.query('insert into stage values (1)')
      assert.deepEqual(await onEveryNode('', 'select id from job order by id'), [ids, ids, ids], `${kind}: ${change}`)
      await bench.setUp('drop table job; truncate stage')
    }
})

test('a constant call gives each row the value of its own session', { skip }, async (t) => {
  await bench.setUp(
    "create role north; create role south; set app.branch = ''",
    "create function branch() returns text immutable return current_setting('app.branch')",
    'create function teller() returns text immutable return current_user',
    `create function in_branch(text) returns text immutable language plpgsql as 'begin return $1 || public.branch(); end'`,
  )
  const partitioned = `partition by list (id); create table till_1 partition of till for values in (1, 2);
    create table till_2 partition of till default`
  for (const [key, table] of [
    ['name || branch()', ''],
    ['name || teller()', ''],
    ['in_branch(name)', ''],
    ['name || branch()', partitioned],
  ]) {
    await open(
      t,
      1,
      "set app.branch = ''",
      `drop table if exists till; create table till (id int, name text) ${table}`,
      `grant all on till to public; create index on till ((${key}))`,
    )
    const sessions = ['north', 'south'].map((name) => [name, `set app.branch = ${name}; set role ${name}`] as const)
    for (const [index, [, session]] of sessions.entries())
      await open(t, 1, session, `insert into till values (${index + 1}, 'a')`)
    for (const [index, [, session]] of sessions.entries())
      await open(t, 1, session, `update till set id = id + 10, name = 'b' where id = ${index + 1}`)
    for (const [index, [name, session]] of sessions.entries()) {
      const found = await onEveryNode(session, `select id from till where ${key} = 'b${name}'`)
      assert.deepEqual(found, [[index + 11], [index + 11], [index + 11]], `${key} ${table}`)
    }
  }
  await bench.setUp("set app.branch = ''", 'drop table till')
})

test('a write to an index of the role fails if its role changes before COMMIT', { skip }, async (t) => {
  await bench.setUp(
    'create role bank; create table loan (id int primary key); alter table loan owner to bank',
    "create function signed(int) returns text immutable language sql as 'select current_user || $1::text'",
    'create index on loan (signed(id)); grant all on loan to public',
  )
  const cases = [
    ['revoke agent from bank', '40001'],
    ['alter role agent rename to former', '40001'],
    ['drop role agent', '40001'],
    ['create role former', 'ok'],
  ] as const
  for (const [command, outcome] of cases)
    for (const node of [1, 2]) {
      await bench.setUp('drop role if exists agent, former; create role agent role bank; truncate loan')
      const writer = await open(t, 1, 'begin', 'set local role agent', 'insert into loan values (1)')
      await open(t, node, command)
      assert.equal(await outcomeOf(writer.query('commit')), outcome, `${command} on n${node}`)
      const ids = outcome === 'ok' ? [1] : []
      assert.deepEqual(await onEveryNode('', "select id from loan where signed(id) = 'agent1'"), [ids, ids, ids])
    }
})

test('GRANT and REVOKE succeed while their node applies rows under forced row security', { skip }, async (t) => {
  await bench.setUp(
    "create function slow() returns boolean language plpgsql as 'begin perform pg_sleep(0.02); return true; end'",
    'create role clinic; create role nurse; create table visit (id serial primary key check (slow()))',
    'alter table visit owner to clinic, enable row level security, force row level security',
  )
  const granter = await open(t, 2)
  const writers = [await open(t, 1), await open(t, 1)]
  const done = new AbortController()
  const writing = writers.map(async (writer) => {
    while (!done.signal.aborted) await writer.query('insert into visit default values')
  })
  const outcomes = []
  for (let round = 0; round < 10; round++)
    for (const sql of ['grant select on visit to nurse', 'revoke select on visit from nurse'])
      outcomes.push(await outcomeOf(granter.query(sql)))
  done.abort()
  await Promise.all(writing)
  assert.deepEqual(new Set(outcomes), new Set(['ok']))
  await assertSameCatalogs(bench.cluster())
})
