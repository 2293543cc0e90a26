/**
 * Tests `session_replication_role = replica`. Rows skip triggers and foreign keys and still replicate to all nodes.
 * Everything else is unaffected.
 */
import assert from 'node:assert/strict'
import { after, before, beforeEach, test } from 'node:test'
import type { Client } from 'pg'
import { connectTo } from '#testing/cluster-client.ts'
import { isControl, needsCluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { openSharedCluster } from '#testing/shared-cluster.ts'
import type { SharedCluster } from '#testing/shared-cluster.ts'
import { until } from '#testing/wait.ts'
import { WireSession } from '#testing/wire-differential/client.ts'
import { execution, sync } from '#testing/wire-differential/script.ts'

let cluster: SharedCluster
let client: Client
before(async () => {
  cluster = await openSharedCluster()
  client = await cluster.connect(1)
  await client.query(`create table parent (id int primary key);
    create table child (id serial primary key, parent int references parent on delete cascade, note text);
    create table fired (what text);
    create function fire() returns trigger language plpgsql as $$ begin insert into fired values (tg_op); return new; end $$;
    create trigger fires after insert or update on child for each row execute function fire();
    create function changes() returns int language plpgsql as $$ begin create table made (n int); return 1; end $$;
    create function tells() returns int language plpgsql as $$ begin perform pg_notify('seeds', 'one'); return 1; end $$`)
})
beforeEach(async () => {
  await client.query('reset session_replication_role; truncate parent, child, fired; insert into parent values (1)')
})
after(async () => {
  await client?.end()
  await cluster?.[Symbol.asyncDispose]()
})

/** Returns the parent IDs in the child table, and the number of times that its trigger has fired. */
const found = async (): Promise<string> => {
  const { rows } = await client.query<{ found: string }>(
    `select concat_ws(' ', (select string_agg(parent::text, ',' order by id) from child), (select count(*) from fired)) as found`,
  )
  return rows[0]?.found ?? ''
}

const seedWith = async (session: Client): Promise<void> => {
  await session.query('set session_replication_role = replica')
  await session.query('insert into child (parent) values (7)')
  await session.query('insert into child (parent) values ($1)', [8])
  await session.query('update child set parent = 9 where parent = 8')
  await session.query('delete from parent')
  await session.query('begin')
  await session.query('insert into child (parent) values (10); alter table child add column more int')
  await session.query('insert into child (parent, more) values (11, 1)')
  await session.query('alter table child drop column more; truncate parent cascade')
  await session.query('insert into child (parent) values (12)')
  await session.query(
    'savepoint s; alter table child rename to other; rollback to s; insert into child (parent) values (13)',
  )
  await session.query('commit')
  const { rows } = await session.query('show session_replication_role')
  assert.deepEqual(rows, [{ session_replication_role: 'replica' }])
}

test('row changes skip triggers and foreign keys with both protocols, including between schema changes', async () => {
  await seedWith(client)
  assert.equal(await found(), '12,13 0')
  await client.query('set session_replication_role = origin')
  assert.equal(await outcomeOf(client.query('insert into child (parent) values (7)')), '23503')
  await client.query(
    'begin; set local session_replication_role = replica; insert into child (parent) values (7); commit',
  )
  assert.equal(await outcomeOf(client.query('insert into child (parent) values (7)')), '23503')
  assert.equal(await found(), '12,13,7 0')
  if (!isControl) await assertAllEqual(cluster)
})

test('the replica role also works through the cluster endpoint and as a start-up option', async () => {
  const pooled = await connectTo(cluster.url)
  await seedWith(pooled)
  await pooled.end()
  const url = new URL(cluster.url)
  url.searchParams.set('options', '-c session_replication_role=replica')
  const asking = await connectTo(url.href)
  await asking.query('insert into child (parent) values (14)')
  await asking.end()
  await client.query("set allwrite.consistency = 'cluster'").catch(() => undefined)
  assert.equal(await found(), '12,13,14 0')
})

test(
  'setval(), notifications and a schema change in a function still reach all nodes',
  { skip: needsCluster },
  async () => {
    const heard: string[] = []
    const listeners = await Promise.all([1, 2].map((number) => cluster.connect(number)))
    for (const listener of listeners) {
      listener.on('notification', ({ payload = '', processId }) => heard.push(`${payload} ${typeof processId}`))
      await listener.query('listen seeds')
    }
    await client.query('set session_replication_role = replica')
    await client.query(`select setval('child_id_seq', 1000)`)
    await client.query('insert into child (parent) select tells()')
    assert.equal((await client.query('insert into child (parent) values (2) returning id')).rows[0]?.id, 1002)
    await client.query("notify seeds, 'two'")
    await until('all have heard', () => heard.length >= 4)
    assert.deepEqual(heard.toSorted(), ['one number', 'one number', 'two number', 'two number'])
    await client.query('insert into child (parent) select changes(); insert into made values (1)')
    await Promise.all(listeners.map((listener) => listener.end()))
    await assertAllEqual(cluster)
  },
)

test('the agent’s handling of a setting does not take the transaction’s snapshot', async () => {
  const [reader, writer] = [await cluster.connect(1), await cluster.connect(1)]
  await reader.query('set session_replication_role = replica')
  await reader.query('create table late (n int)')
  for (const [n, setting] of ['session_replication_role = replica', 'allwrite.consistency = cluster'].entries()) {
    await reader.query('begin')
    await reader.query(`set local ${setting}`)
    await reader.query('set transaction isolation level repeatable read')
    await writer.query('insert into late values (1)')
    assert.equal((await reader.query('table late')).rowCount, n + 1)
    await reader.query('commit')
  }
  await Promise.all([reader.end(), writer.end()])
})

test('after DDL under the replica role, a chained transaction takes its own snapshot', async () => {
  const reader = await cluster.connect(1)
  await reader.query('set session_replication_role = replica')
  await reader.query('begin isolation level repeatable read; create table chained (); commit and chain')
  await reader.query('lock table parent in access share mode')
  await client.query('insert into parent values (2)')
  assert.equal((await reader.query('table parent')).rowCount, 2)
  await reader.end()
})

test('DDL can follow the first SET of the replica role in the same batch', async () => {
  const session = await WireSession.open(new URL(cluster.urlOf(1)), 60_000)
  const statements = [
    'set session_replication_role = replica',
    'create table batched ()',
    'insert into child (parent) values (7)',
  ]
  const responses = await session.send([...statements.flatMap((sql) => execution(sql)), sync])
  await session.end()
  assert.deepEqual(
    responses.flat().filter((event) => /^[CE] /.test(event)),
    ['C SET', 'C CREATE TABLE', 'C INSERT 0 1'],
  )
  assert.equal(await found(), '7 0')
  if (!isControl) await assertAllEqual(cluster)
})

test('TRUNCATE fires none of the user’s triggers under the replica role', async () => {
  await client.query(`create trigger audit_before before truncate on child execute function fire();
    create trigger audit_after after truncate on parent execute function fire();
    set session_replication_role = replica`)
  await client.query('begin; insert into child (parent) values (7); truncate parent restart identity cascade')
  assert.equal((await client.query('insert into child (parent) values (8) returning id')).rows[0]?.id, 1)
  await client.query('commit')
  assert.equal(await found(), '8 0')
  await client.query('alter trigger audit_before on child rename to a_before')
  await client.query(`create temp table scratch (); create trigger audit after truncate on scratch execute function fire();
    truncate scratch; truncate scratch, child; drop table scratch`)
  assert.equal(await found(), '0')
  await client.query('drop trigger a_before on child; drop trigger audit_after on parent')
  if (!isControl) await assertAllEqual(cluster)
})

test('TRUNCATE in a function waits for decoding and for other nodes’ readers under the replica role', async () => {
  await client.query('set session_replication_role = replica')
  for (let round = 0; round < 5; round++)
    await client.query(`do $$ begin
      begin truncate fired; raise exception 'again'; exception when others then null; end;
      insert into fired values ('row'); truncate fired; end $$`)
  const reader = await cluster.connect(2)
  await reader.query('begin; table fired')
  const truncates = `set local lock_timeout = '200ms'; do $$ begin truncate fired; end $$`
  assert.equal(await outcomeOf(client.query(truncates)), '55P03')
  await reader.query('commit')
  await reader.end()
  if (!isControl) await assertAllEqual(cluster)
})

test('SET FROM CURRENT stores the replica role on all nodes', async () => {
  await client.query('set session_replication_role = replica')
  await client.query(`create function role() returns text set session_replication_role from current
    return current_setting('session_replication_role')`)
  if (!isControl) await assertAllEqual(cluster)
  const other = await cluster.connect(2)
  assert.deepEqual((await other.query('select role()')).rows, [{ role: 'replica' }])
  await other.end()
})

test('setval() fires no event trigger, under any replication role', async () => {
  await client.query(`create function fire_unqualified() returns event_trigger language plpgsql as
      $$ begin insert into fired values (tg_tag); end $$;
    create event trigger unqualified on ddl_command_end execute function fire_unqualified()`)
  try {
    await client.query(`set local session_replication_role = replica; select setval('child_id_seq', 2000)`)
    await client.query(`select setval('child_id_seq', 3000)`)
    assert.equal(await found(), '0')
  } finally {
    await client.query('drop event trigger unqualified')
  }
  assert.equal((await client.query('insert into child (parent) values (1) returning id')).rows[0]?.id, 3001)
})

test('a deferred trigger that does not write also sees the replica role', async () => {
  await client.query(`create table checked (n int);
    create function refuse() returns trigger language plpgsql as $$ begin
      if current_setting('session_replication_role') <> 'replica' then raise check_violation; end if; return null; end $$;
    create constraint trigger refuse after insert on checked initially deferred for each row execute function refuse()`)
  assert.equal(await outcomeOf(client.query('insert into checked values (1)')), '23514')
  await client.query('begin; insert into checked values (2); set local session_replication_role = replica; commit')
  assert.deepEqual((await client.query('table checked')).rows, [{ n: 2 }])
})

test('DDL under the replica role fires no event trigger, and no trigger for its writes', async () => {
  await client.query(`create function fire_event() returns event_trigger language plpgsql as
      $$ begin insert into public.fired values (tg_event); end $$;
    create function adds() returns int language sql as 'insert into child (parent) values (8) returning 1'`)
  const events = ['ddl_command_start', 'ddl_command_end', 'sql_drop', 'table_rewrite']
  for (const event of events)
    await client.query(`create event trigger on_${event} on ${event} execute function fire_event()`)
  await client.query('set session_replication_role = replica')
  try {
    await client.query(`create table copied as
      with added as (insert into child (parent) values (7) returning parent) select * from added`)
    await client.query('alter table copied add column one int default adds()')
    await client.query('create unlogged table numbered (id serial primary key); insert into numbered default values')
    await client.query('do $$ begin drop table copied; insert into child (parent) values (9); end $$')
    await client.query('reindex table numbered')
    await client.query('create extension tablefunc')
  } finally {
    for (const event of events) await client.query(`drop event trigger on_${event}`)
  }
  assert.equal(await found(), '7,8,9 0')
  if (!isControl) await assertAllEqual(cluster)
})

test('deferred triggers and held cursors write under the role that is set at COMMIT', async () => {
  await client.query(`create table booked (parent int);
    create function book() returns trigger language plpgsql as
      $$ begin insert into child (parent) values (new.parent); return null; end $$;
    create constraint trigger book after insert on booked initially deferred for each row execute function book();
    create function holds() returns int language sql as 'insert into child (parent) values (8) returning 1'`)
  await client.query('begin; insert into booked values (7); set local session_replication_role = replica; commit')
  await client.query('set session_replication_role = replica')
  await client.query('begin; declare held cursor with hold for select holds(); notify seeds; commit; close held')
  assert.equal(await found(), '7,8 0')
  await client.query('begin; set local session_replication_role = origin; insert into booked values (1); commit')
  assert.equal(await found(), '7,8,1 1')
  if (!isControl) await assertAllEqual(cluster)
})

test('a transaction can leave the replica role for `local` after DDL', async () => {
  await client.query('set session_replication_role = replica')
  await client.query('begin; create table passing (); set local session_replication_role = local')
  assert.equal(await outcomeOf(client.query('insert into child (parent) values (7)')), '23503')
  await client.query('rollback')
})

test('the replica role requires the privilege to set the parameter', async () => {
  await client.query(
    `create role seeder login password 'word'; grant insert, select on child, fired to seeder; grant usage on child_id_seq to seeder`,
  )
  const url = new URL(cluster.urlOf(1))
  url.username = 'seeder'
  url.password = 'word'
  const seeder = await connectTo(url.href)
  assert.equal(await outcomeOf(seeder.query('set session_replication_role = replica')), '42501')
  if (!isControl) await seeder.query(`set allwrite.as_replica = 'on'; select allwrite.as_replica(true)`)
  assert.equal(await outcomeOf(seeder.query('insert into child (parent) values (7)')), '23503')
  await client.query('grant set on parameter session_replication_role to seeder')
  await seeder.query('set session_replication_role = replica')
  await seeder.query('insert into child (parent) values (7)')
  await seeder.end()
  assert.equal(await found(), '7 0')
  await client.query(
    'revoke set on parameter session_replication_role from seeder; drop owned by seeder; drop role seeder',
  )
})
