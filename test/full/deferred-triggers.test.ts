/** Deferred triggers fire as on one PostgreSQL server, also if their own writes rely on deferred constraints. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { DatabaseError } from 'pg'
import { withClient } from '#testing/client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { startPlainServer } from '#testing/plain-server.ts'
import { useCluster } from '../system/rules-cluster.ts'

const skip = needsCluster
const bench = useCluster({ nodes: 2 })

const schema = `
  create table job (command text);
  create function run_job() returns trigger language plpgsql as $$ begin execute new.command; return null; end $$;
  create constraint trigger run after insert on job initially deferred for each row execute function run_job();
  create table seat (id int primary key, place int unique deferrable initially deferred);
  insert into seat values (1, 1), (2, 2);
  create table parent (id serial primary key);
  create table child (parent int references parent deferrable initially deferred);
  create table entry (amount int);
  create function check_balance() returns trigger language plpgsql as $$ begin
    raise notice 'checking %', new.amount;
    if (select sum(amount) from entry) <> 0 then raise 'unbalanced'; end if;
    return null; end $$;
  create constraint trigger balance after insert on entry initially deferred
    for each row execute function check_balance()`

const job = (...commands: string[]): string => `insert into job values ('${commands.join(';').replaceAll("'", "''")}')`
const transfer = job('insert into entry values (5)', 'insert into entry values (-5)')
const orphanFirst = job(
  'insert into child select last_value + 1 from parent_id_seq',
  'insert into parent default values',
)
const contents = `select array(select place from seat order by id) as seats, array(table child) as children,
  array(table entry) as entries, currval('parent_id_seq'), current_setting('transaction_read_only'),
  array(select rolname::text from pg_roles where rolname = 'by_code') as roles`

const writes = [
  job('update seat set place = 3 - place where id = 1', 'update seat set place = 3 - place where id = 2'),
  orphanFirst,
  transfer,
  job(job(job(transfer))),
  job('insert into entry values (1)'),
  job(job('insert into child values (-1)')),
  job('create table if not exists made (n int)', 'insert into made values (1)', "notify made, 'yes'"),
  'insert into entry values (2), (-2)',
  'insert into entry values (2)',
]
const statements = [
  schema,
  'insert into parent default values',
  ...writes.flatMap((write) =>
    [
      [write],
      ['begin isolation level serializable', write, 'commit'],
      ['begin', write, 'commit and chain', contents, 'rollback'],
      ['begin', write, 'set constraints all immediate', 'commit'],
      [`do $do$ begin ${write}; commit; ${write}; end $do$`],
    ].flatMap((steps) => [...steps, contents]),
  ),
  `begin; do $$ begin execute 'create role by_code'; end $$; ${transfer}; commit`,
  `begin; ${transfer}; declare held cursor with hold for table entry; commit`,
  'fetch all held',
  'close held',
  contents,
  'drop role by_code; drop table job, seat, parent, child, entry, made; drop function run_job, check_balance',
]

const transcriptOf = (url: string): Promise<unknown[]> =>
  withClient(url, async (client) => {
    const transcript: unknown[] = []
    client.on('notice', ({ message }) => transcript.push(message))
    for (const sql of statements) {
      const result = await client.query(sql).then(
        ({ command, rows }) => [command, rows],
        ({ code, message, where }: DatabaseError) => [code, message, where],
      )
      transcript.push([sql, result])
    }
    return transcript
  })

test('the writes of deferred triggers are checked when PostgreSQL would check them', { skip }, async () => {
  await using plain = await startPlainServer()
  const expected = await transcriptOf(plain.url)
  for (const url of [bench.cluster().url, bench.cluster().urlOf(2)]) assert.deepEqual(await transcriptOf(url), expected)
  await assertAllEqual(bench.cluster())
})

test('a trigger that only reads leaves unrelated SERIALIZABLE transactions without a conflict', { skip }, async () => {
  await bench.setUp(`create table account (id int primary key, n int); insert into account values (1, 0), (2, 0);
    create function check_account() returns trigger language plpgsql as $$ begin
      if (select n from account where id = new.id) < 0 then raise 'overdrawn'; end if; return null; end $$;
    create constraint trigger covered after update on account initially deferred
      for each row execute function check_account()`)
  const url = bench.cluster().urlOf(1)
  await withClient(url, async (client) => {
    await client.query('begin isolation level serializable; update account set n = 1 where id = 1')
    await withClient(url, (other) => other.query('update account set n = 2 where id = 2'))
    await client.query('commit')
  })
  assert.equal(await bench.everywhere('select sum(n)::text from account'), '3')
})
