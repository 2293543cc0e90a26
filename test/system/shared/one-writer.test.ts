/**
 * G66 for DDL, roles and databases. The file uses only the default endpoint, so the harness also fails it if a node has counted a
 * conflict that a retry hid (conflict-check.ts). test/full/shared/overlapping-ddl.test.ts has the conflicts that must remain.
 */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type pg from 'pg'
import { createRandom, testSeed, type Random } from '#core/testing/random.ts'
import { connectTo } from '#testing/cluster-client.ts'
import { assertAllEqual, assertSameCatalogs } from '#testing/equality.ts'
import { openSharedCluster, type SharedCluster } from '#testing/shared-cluster.ts'
import { slowTest } from '#testing/slow-test.ts'
import { until } from '#testing/wait.ts'

let cluster: SharedCluster
let a: pg.Client
let b: pg.Client
const clients: pg.Client[] = []
const open = async (): Promise<pg.Client> => {
  const client = await connectTo(cluster.url)
  clients.push(client)
  return client
}
const run = async (client: pg.Client, ...statements: string[]): Promise<void> => {
  for (const statement of statements) await client.query(statement)
}
const valueOf = async (text: string): Promise<unknown> => (await a.query({ text, rowMode: 'array' })).rows[0]?.[0]
const assertEqualNodes = async (): Promise<void> => {
  await assertAllEqual(cluster)
  await assertSameCatalogs(cluster)
}

before(async () => {
  cluster = await openSharedCluster()
  ;[a, b] = [await open(), await open()]
  await a.query(`create table counter (id int primary key, n int); insert into counter values (1, 0), (2, 0), (3, 0);
    create function bump(k int) returns void language plpgsql
      as $$ begin execute 'update counter set n = n + 1 where id = ' || k; end $$;
    create function pass() returns trigger language plpgsql as 'begin return new; end'`)
})
after(async () => {
  await Promise.all(clients.map((client) => client.end()))
  await cluster?.[Symbol.asyncDispose]()
})

const roleLifecycle = (role: string): string[] => [
  `create role ${role} in role pg_monitor`,
  `alter role ${role} login password 'secret'`,
  `alter role ${role} set work_mem = '8MB'`,
  `grant pg_read_all_data to ${role}`,
  `drop owned by ${role}`,
  `drop role ${role}`,
]

test('commands on unrelated objects and roles do not fail an open migration', async () => {
  await run(a, 'begin', 'create table migrated (id serial primary key)', 'select bump(1)')
  await run(b, ...roleLifecycle('ow_role'), 'create function late() returns int return 1')
  await run(a, 'alter table migrated add n int default late()', 'insert into migrated default values', 'commit')
  assert.equal(await valueOf('select n from migrated'), 1)
  await assertEqualNodes()
})

/** Runs a statement on `b` that waits for the open transaction of `a`, and commits that. */
const behindLock = async (statement: string): Promise<void> => {
  const waiting = b.query(statement)
  await until(
    'the statement waits',
    async () => (await valueOf(`select bool_or(not granted) from pg_locks where locktype = 'relation'`)) === true,
  )
  await Promise.all([a.query('commit'), waiting])
}

slowTest('a command that has waited for the lock of a migration commits', async () => {
  await run(a, 'create table queued (id int primary key)', 'begin', 'alter table queued add x int')
  await behindLock('alter table queued add y int default 2')
  await run(a, 'begin', 'alter table queued add z int unique default 3')
  await behindLock('insert into queued (id) values (1)')
  assert.equal(await valueOf('select queued::text from queued'), '(1,,2,3)')
  await assertEqualNodes()
})

slowTest('a write that has waited for a new trigger replicates all that the trigger does', async () => {
  await a.query(`create table signup (name text primary key); create function add_role() returns trigger
    language plpgsql as $$ begin execute 'create role ' || new.name; return new; end $$`)
  await run(a, 'begin', 'create trigger t before insert on signup for each row execute function add_role()')
  await b.query('begin')
  await behindLock(`insert into signup values ('ow_signed')`)
  await b.query('commit')
  await assertEqualNodes()
  await a.query('drop role ow_signed')
})

slowTest('a trigger that creates sequences leaves no gaps in the numbers of concurrent transactions', async () => {
  await a.query(`create table account (id serial primary key); create table ticket (account int, shown int);
    create function new_account() returns trigger language plpgsql
      as $$ begin execute 'create sequence shown_' || new.id; return null; end $$;
    create trigger t after insert on account for each row execute function new_account();
    create function number() returns trigger language plpgsql
      as $$ begin new.shown := nextval('shown_' || new.account); return new; end $$;
    create trigger t before insert on ticket for each row execute function number()`)
  const signUp = async (client: pg.Client): Promise<void> => {
    for (let accounts = 0; accounts < 4; accounts++) {
      const { rows } = await client.query<{ id: number }>('insert into account default values returning id')
      for (let i = 0; i < 6; i++) await run(client, 'begin', `insert into ticket values (${rows[0]?.id})`, 'commit')
    }
  }
  await Promise.all([a, b, await open()].map(signUp))
  assert.deepEqual(await valueOf('select array[count(*)::int, max(shown), max(account)] from ticket'), [72, 6, 12])
})

const schemaChanges = (name: string): string[][] => [
  [
    `create table ${name} (id serial primary key)`,
    `create trigger t before insert on ${name} for each row execute function pass()`,
  ],
  ['begin', `create table ${name} (id int primary key)`, `insert into ${name} values (1)`, 'select bump(2)', 'commit'],
  [`create function ${name}() returns int return 1`, `drop function ${name}`],
  [`alter table counter add ${name} int default 1`, `alter table counter drop ${name}`],
  [`create table ${name} (id int primary key)`, `alter table ${name} replica identity full`],
  [`create index ${name} on counter (n)`],
  [`create type ${name} as enum ('x')`, `alter type ${name} add value 'y'`],
  roleLifecycle(name),
]

const writes: readonly ((client: pg.Client, id: number) => Promise<unknown>)[] = [
  (client, id) => client.query('update counter set n = n + 1 where id = $1', [id]),
  (client, id) => client.query('update counter set n = n + 1 where id = $1 returning pg_sleep(0.01)', [id]),
  (client, id) => client.query('select bump($1)', [id]),
  (client, id) => run(client, 'begin', `update counter set n = n + 1 where id = ${id}`, 'commit'),
  (client, id) => client.query(`do $$ begin perform bump(${id}); commit; end $$`),
]

slowTest(
  'a concurrent mix of DML, DDL, role and database commands has no conflict, and leaves the nodes equal',
  async () => {
    const seeds = createRandom(testSeed())
    let expected = Number(await valueOf('select sum(n) from counter'))
    const over = new AbortController()
    const write = async (client: pg.Client, random: Random): Promise<void> => {
      for (; !over.signal.aborted; expected++) await random.pick(writes)(client, 1 + random.int(3))
    }
    const migrate = async (client: pg.Client, prefix: string, random: Random): Promise<void> => {
      for (let i = 0; i < 12; i++) {
        const statements = random.pick(schemaChanges(`${prefix}${i}`))
        await run(client, ...statements)
        if (statements.includes('select bump(2)')) expected++
      }
    }
    const migrators = [await open(), await open(), await open()]
    const writers = [await open(), await open(), await open()]
    const changes = Promise.all([
      ...migrators.map((client, i) => migrate(client, `ow_${i}_`, seeds.fork())),
      run(b, 'create database ow_db', `alter database ow_db set work_mem = '8MB'`, 'drop database ow_db'),
    ])
    await Promise.all([changes.finally(() => over.abort()), ...writers.map((client) => write(client, seeds.fork()))])
    assert.equal(Number(await valueOf('select sum(n) from counter')), expected)
    await assertEqualNodes()
  },
)
