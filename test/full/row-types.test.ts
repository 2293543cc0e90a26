/**
 * A transaction may create, alter or lock a row type and write values of it (ADR 2). Logical decoding would otherwise
 * wait for the transaction's lock on the type.
 */
import assert from 'node:assert/strict'
import { beforeEach, test } from 'node:test'
import { needsCluster } from '#testing/cluster.ts'
import { assertAllEqual, assertSameCatalogs } from '#testing/equality.ts'
import { fieldsOf, outcomeOf } from '#testing/errors.ts'
import { until } from '#testing/wait.ts'
import { commitOutcome, useCluster } from '../system/rules-cluster.ts'

const skip = needsCluster
const bench = useCluster({ nodes: 2 })

let changesBefore = 0
beforeEach(() => void (changesBefore = skip === false ? bench.cluster().changes.length : 0))

/** Asserts that the nodes are equal, that none of them has restarted, and that no shadow relation is left. */
const assertSound = async (): Promise<void> => {
  await assertAllEqual(bench.cluster())
  await assertSameCatalogs(bench.cluster())
  assert.deepEqual(bench.cluster().changes.slice(changesBefore), [], 'no node has left service')
  const shadows = `select count(*) from pg_class where relkind = 'c' and relnamespace = 'allwrite'::regnamespace and relname like 'shadow%'`
  assert.equal(await bench.everywhere(shadows), '0')
}

const inOneTransaction = async (...statements: string[]): Promise<void> => {
  await bench.withClient(2, async (client) => {
    for (const statement of ['begin', ...statements])
      await client.query(statement).catch((error: unknown) => {
        throw new Error(`${statement}: ${fieldsOf(error).message}`, { cause: error })
      })
    assert.equal(await commitOutcome(client), 'commit')
  })
  await assertSound()
}

const rowsOf = (table: string): Promise<string> =>
  bench.everywhere(`select string_agg(t::text, ' ' order by t::text collate "C") from ${table} t`)

test('a transaction can create a composite type and write values of it (RULES 7)', { skip }, async () => {
  await inOneTransaction(
    'create type pair as (a int, b text)',
    'create table paired (id int primary key, p pair, ps pair[])',
    `insert into paired values (1, (1, 'x'), array[(2, 'y')::pair]), (2, null, null), (3, (3, 'z'), null)`,
    'create index on paired (((p).a))',
    'create view second as select (p).b from paired',
    `update paired set p.b = 'changed' where id = 1`,
    'delete from paired where id = 3',
  )
  assert.equal(await rowsOf('paired'), '(1,"(1,changed)","{""(2,y)""}") (2,,)')
  const drop = (await bench.on(2)).query('alter type pair drop attribute b')
  assert.equal(await outcomeOf(drop), '2BP01', 'the view depends on the real attribute')
})

test('a new row type may be nested in arrays, domains, ranges and other row types', { skip }, async () => {
  await inOneTransaction(
    `create type mood as enum ('always', 'never'); alter type mood add value 'later'`,
    'create type point2 as (x int, y int); create type span as range (subtype = point2)',
    'create domain upper2 as point2 check ((value).y > 0); create domain line2 as upper2[]',
    'create type figure as (edge line2, feeling mood)',
    'create table figures (f figure[], s span, m span_multirange, u upper2 unique)',
    `insert into figures values (array[(array[(1, 2)::upper2], 'later')::figure], span((0, 0)::point2, (1, 1)::point2), span_multirange(span((0, 0)::point2, null)), (1, 1))`,
    'update figures set u = (2, 2)',
  )
  assert.equal(await bench.everywhere('select concat((f[1]).feeling, u, upper(s)) from figures'), 'later(2,2)(1,1)')
})

test('the row type of a new table or view can be a column type', { skip }, async () => {
  await inOneTransaction(
    'create table item (id serial primary key, gone int, name text); alter table item drop gone',
    `insert into item (name) values ('old'); alter table item add column kind text default 'plain'`,
    'create view names as select name from item',
    'create table item_log (was item, named names)',
    `create function log_item() returns trigger language plpgsql as $$ begin insert into item_log values (old, row(new.name)); return new; end $$`,
    'create trigger logged after update on item for each row execute function log_item()',
    `update item set name = 'new'`,
    'alter table item add column note text',
    `update item set name = 'newer', note = 'n'`,
  )
  assert.equal(await rowsOf('item_log'), '("(1,new,plain,)","(newer)") ("(1,old,plain,)","(new)")')
})

test('attributes can be added, renamed and dropped between writes', { skip }, async () => {
  await bench.setUp(
    'create type address as (street text, zip int); create type unused as (n int)',
    'create table person (id int primary key, lives address); create table keyless (lives address)',
    `insert into person values (1, ('a', 1)); insert into keyless values (('a', 1)), (('gone', 0))`,
  )
  await inOneTransaction(
    `insert into person values (2, ('b', 2))`,
    'alter type address add attribute town text',
    `insert into person values (3, ('c', 3, 'x')); update keyless set lives.town = 'y'`,
    'alter type address rename attribute town to city',
    `update person set lives.city = 'z' where id = 1`,
    'alter type address drop attribute zip',
    `insert into person values (4, ('d', 'w'))`,
    'alter type unused alter attribute n type text; alter type address add attribute more unused',
    `update person set lives.more = row('m') where id = 2`,
    'alter type address rename to place',
    // Only a table without a key has the deleted values decoded.
    `delete from keyless where (lives).street = 'gone'; delete from person where id = 3`,
  )
  assert.equal(await rowsOf('person'), '(1,"(a,z,)") (2,"(b,,""(m)"")") (4,"(d,w,)")')
  assert.equal(await rowsOf('keyless'), '("(a,y,)")')
})

test('partitions, new columns, CREATE TABLE AS and materialized views can hold a new row type', { skip }, async () => {
  await bench.setUp('create table grown (id int primary key); insert into grown values (1)')
  await inOneTransaction(
    'create type reading as (n int)',
    'create table measured (id int, r reading) partition by list (id); create table measured_1 partition of measured default',
    'insert into measured values (1, row(1))',
    'alter table grown add column r reading default row(5); update grown set r.n = (r).n + 1',
    'create table copied as select row(2)::reading as r',
    'create table fresh as select 1 as n; select f into whole from fresh f',
    'create materialized view seen as select r, f, random() from copied, whole',
    'merge into copied using fresh on false when not matched then insert values (row(3))',
  )
  assert.deepEqual(await Promise.all(['measured', 'grown', 'copied', 'whole'].map(rowsOf)), [
    '(1,"(1)")',
    '(1,"(6)")',
    '("(2)") ("(3)")',
    '("(1)")',
  ])
})

test(
  'savepoints, DO blocks, procedures, ordinary roles and disabled triggers make no difference',
  { skip },
  async () => {
    await bench.setUp('create role maker; create role heir; create schema made authorization maker')
    await inOneTransaction(
      'set role maker; set search_path = made',
      'create type cell as (n int); create table cells (id int primary key, c cell)',
      'savepoint s; insert into cells values (1, row(1)); rollback to s',
      'set constraints all immediate; insert into cells values (2, row(2)); set constraints all immediate',
      'savepoint s; alter type cell add attribute m int; insert into cells values (3, (3, 3)); rollback to s',
      `do $$ begin for i in 1..3 loop
       begin insert into cells values (i, row(i)); exception when unique_violation then null; end;
       execute format('comment on type cell is %L', i); end loop; end $$`,
      'reset role; set session_replication_role = replica; insert into cells values (4, row(4)); reset session_replication_role',
      'alter table cells disable trigger all; insert into cells values (5, row(5))',
      // REASSIGN OWNED locks the shadow, so it requires that the rows have been decoded.
      'select allwrite.await_decoding(); reassign owned by maker to heir',
    )
    assert.equal(await bench.everywhere('select sum((c).n) from made.cells'), '15')
    assert.equal(await bench.everywhere(`select relowner::regrole from pg_class where relname = 'cell'`), 'heir')
    await bench.setUp(`do $$ begin create type step as (n int); create table steps (s step); insert into steps values (row(1)); commit;
    alter type step add attribute m int; insert into steps values ((2, 2)); end $$`)
    assert.equal(await rowsOf('steps'), '("(1,)") ("(2,2)")')
    await assertSound()
  },
)

/** Makes the walsenders discard their cached description of the row type of `job`. */
const forgetType = (): Promise<void> => bench.setUp('grant select on job to public')

test('a table can be locked, truncated or altered while values of its row type are written', { skip }, async () => {
  await bench.setUp('create table job (id int primary key); create table job_log (was job)')
  for (const command of ['lock table job', 'truncate job', 'alter table job alter id set not null']) {
    await forgetType()
    await inOneTransaction(command, 'insert into job_log values (row(1))')
  }
  await forgetType()
  await inOneTransaction('insert into job_log values (row(2))', 'alter table job add column note text')
  assert.equal(await bench.everywhere('select count(*) from job_log'), '4')
})

test('a lock that blocks the decoding of earlier writes aborts its holder, not the node', { skip }, async () => {
  await forgetType()
  await bench.withClient(2, async (holder) => {
    await holder.query('begin; insert into job_log values (row(3, null)); lock table job')
    assert.match(await commitOutcome(holder), /^(?:commit|40001)$/)
  })
  await assertSound()
})

test('a concurrent writer on the same node waits for ALTER TYPE, which then commits', { skip }, async () => {
  const [writer, observer] = [await bench.on(2), await bench.cluster().connect(2)]
  // The writer has the type cached afterwards, so PostgreSQL itself would not make it wait.
  const write = `update person set lives.city = 'waiting' where id = 1`
  await writer.query(write)
  await bench.withClient(2, async (holder) => {
    await holder.query('begin; alter type place add attribute floor int')
    const written = outcomeOf(writer.query(write))
    await until('the writer waits', async () => {
      const { rows } = await observer.query(`select from pg_locks where not granted and relation = 'place'::regclass`)
      return rows.length > 0
    })
    await holder.query('update person set lives.floor = 2 where id = 2')
    assert.equal(await commitOutcome(holder), 'commit')
    assert.match(await written, /^(?:ok|40001)$/)
  })
  await writer.query(write)
  await observer.end()
  await assertSound()
})

test('a new column conflicts with values of the table’s row type that another node has written', { skip }, async () => {
  const writer = await bench.on(1)
  await writer.query('begin; insert into job_log values (row(4, null))')
  await (await bench.on(2)).query('alter table job add column owner text')
  assert.equal(await commitOutcome(writer), '40001')
  await assertSound()
})

test('direct catalog writes are still rejected after a row type was shadowed', { skip }, async () => {
  await bench.withClient(1, async (client) => {
    await client.query(
      'begin; create type probe as (n int); create table probed (p probe); insert into probed values (row(1))',
    )
    const write = `update pg_attribute set attstattarget = 5 where attrelid = 'probed'::regclass and attnum = 1`
    await assert.rejects(client.query(`do $$ begin ${write}; end $$`), { code: '0A000' })
  })
  await assertSound()
})
