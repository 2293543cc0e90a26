/** The commands with which provisioning, clone and drop scripts set up databases. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import pg from 'pg'
import { needsCluster } from '#testing/cluster.ts'
import { assertAllEqual, assertSameCatalogs } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { startProxy } from '#testing/proxy.ts'
import { useCluster } from '../system/rules-cluster.ts'

const skip = needsCluster
const bench = useCluster({ nodes: 2 })

/** The node number that stands for the cluster endpoint. */
const endpoint = 0

const connect = async (node: number, database: string, login: Partial<URL> = {}): Promise<pg.Client> => {
  const url = new URL(node === endpoint ? bench.cluster().url : bench.cluster().urlOf(node))
  const client = new pg.Client({ connectionString: Object.assign(url, { pathname: database }, login).href })
  client.on('error', () => undefined)
  await client.connect()
  return client
}

const valueOf = async (client: pg.Client, sql: string): Promise<unknown> =>
  (await client.query<unknown[]>({ text: sql, rowMode: 'array' })).rows?.[0]?.[0]

/** Runs the statements on a new connection, and returns the first value of the last result. */
const run = async (node: number, database: string, ...statements: string[]): Promise<unknown> => {
  const client = await connect(node, database)
  try {
    let value: unknown
    for (const statement of statements) value = await valueOf(client, statement)
    return value
  } finally {
    await client.end()
  }
}

const agents = async (): Promise<unknown> => (await bench.cluster().status()).map(({ agentPid }) => agentPid)

const restart = async (node: string): Promise<void> => {
  await bench.cluster().command(['kill', node])
  await bench.cluster().command(['start', node])
  await bench.serving()
}

test('CREATE DATABASE accepts every name of UTF8, locale options and the default tablespace', { skip }, async () => {
  await bench.setUp(
    `create database "Rails' db" encoding = 'unicode' connection limit = -1 tablespace = pg_default -- a comment`,
    `create database sorted with template = template0 encoding 'Utf_8' locale_provider = libc locale = 'C' is_template true`,
    'alter database sorted set tablespace pg_default',
    'alter database sorted refresh collation version',
  )
  const options = `select concat_ws(' ', encoding, datlocprovider, datcollate, datistemplate) from pg_database where datname = 'sorted'`
  assert.equal(await bench.everywhere(options), '6 c C t')
  await run(
    2,
    'sorted',
    `set default_tablespace = ''`,
    'create table t (id int primary key using index tablespace pg_default) tablespace pg_default',
    'alter table t set tablespace pg_default',
  )
  await assertSameCatalogs(bench.cluster())
  assert.equal(await outcomeOf(run(1, 'postgres', 'create database x owner postgres owner postgres')), '42601')
  await bench.setUp(
    `update pg_database set datistemplate = false where datname = 'sorted'`,
    'drop database sorted',
    `drop database "Rails' db"`,
  )
})

test('database defaults reach new sessions everywhere, and do not affect replication', { skip }, async () => {
  await bench.setUp(`create role limited`, 'create database app')
  await run(1, 'app', 'create table t (id int primary key, at timestamptz, raw bytea, list text[], doc xml, f float8)')
  await run(1, 'app', 'alter table t enable row level security; grant all on t to limited')
  await run(1, 'app', 'create policy all_rows on t using (true)')
  const connected = await connect(endpoint, 'app')
  assert.equal(await valueOf(connected, 'show datestyle'), 'ISO, MDY')
  const defaults = {
    role: 'limited',
    search_path: 'nowhere',
    timezone: 'Asia/Tokyo',
    datestyle: 'German, DMY',
    bytea_output: 'escape',
    extra_float_digits: '-10',
    array_nulls: 'off',
    xmloption: 'document',
    client_min_messages: 'error',
    synchronous_commit: 'on',
    default_transaction_isolation: 'serializable',
    default_transaction_read_only: 'on',
    'app.secret': 'x',
  }
  const commands = Object.entries(defaults).map(([name, value]) => `alter database app set ${name} = '${value}'`)
  await run(endpoint, 'postgres', ...commands)
  for (const node of [endpoint, 1, 2]) {
    const client = await connect(node, 'app')
    for (const [name, value] of Object.entries(defaults)) assert.equal(await valueOf(client, `show ${name}`), value)
    assert.equal(await outcomeOf(client.query('insert into public.t values (9)')), '25006')
    await client.end()
  }
  await connected.end()
  // The agent, its decoder and the apply worker connect again, now that the defaults exist.
  await restart('n2')
  const before = await agents()
  const row = (id: number): string =>
    `insert into public.t values (${id}, '2030-02-03 04:05+00', '\\x00ff', array[null, 'a'], xmlparse(content 'a'), 0.1::float8 + 0.2)`
  for (const node of [1, 2]) await run(node, 'app', 'set default_transaction_read_only = off', row(node))
  await bench.setUp('alter database app reset all')
  const kinds = `select count(*) || ' ' || count(distinct (at, raw, list, doc::text, f)) from t`
  for (const node of [endpoint, 1, 2]) assert.equal(await run(node, 'app', kinds), '2 1')
  assert.deepEqual(await agents(), before)
})

test('the defaults of a role override those of its database and of all roles', { skip }, async () => {
  await bench.setUp(
    `create role writer login password 'writer' in role limited`,
    'alter role writer set role = limited',
    'alter role writer set default_transaction_read_only = off',
    'alter role all in database app set default_transaction_read_only = on',
  )
  const writer = await connect(2, 'app', { username: 'writer', password: 'writer' })
  assert.equal(await valueOf(writer, 'insert into t values (3) returning current_user'), 'limited')
  await writer.end()
  // SET ROLE NONE stays with its client, although both clients share a pooled connection.
  const limits = ['nodeConnectionsMax=1', 'MaxIdleConnectionsPercent=100'].flatMap((limit) => ['--pool', limit])
  await using narrow = await startProxy(bench.cluster(), 'cluster', limits)
  const login = { username: 'writer', password: 'writer', port: new URL(narrow.url).port }
  const [one, other] = [await connect(endpoint, 'app', login), await connect(endpoint, 'app', login)]
  await one.query('set role none')
  for (let round = 0; round < 3; round++) {
    assert.equal(await valueOf(other, 'select current_user'), 'limited')
    assert.equal(await valueOf(one, 'select current_user'), 'writer')
  }
  await Promise.all([one.end(), other.end()])
  assert.equal(await outcomeOf(run(2, 'app', 'insert into t values (4)')), '25006')
  await bench.setUp('set search_path = a, "B"', 'alter database app set search_path from current')
  assert.equal(await run(2, 'app', 'show search_path'), 'a, "B"')
  await bench.setUp('alter database app reset all', 'alter role writer reset role')
  await assertSameCatalogs(bench.cluster())
})

test('a database that disallows connections can be copied, renamed, reopened and dropped', { skip }, async () => {
  const remote = await connect(2, 'app')
  await remote.query('begin; insert into t values (5)')
  await run(endpoint, 'app', 'select 1')
  const first = await agents()
  await run(
    endpoint,
    'postgres',
    `alter database app with allow_connections false;
     select pg_terminate_backend(pid) from pg_stat_activity where datname = 'app' and state = 'idle'`,
  )
  for (const node of [endpoint, 1, 2]) assert.equal(await outcomeOf(connect(node, 'app')), '55000')
  assert.notEqual(await outcomeOf(remote.query('commit')), 'ok')
  assert.equal(await bench.everywhere(`select datallowconn from pg_database where datname = 'app'`), 'false')
  assert.deepEqual(await agents(), first)
  await restart('n1')
  const before = await agents()
  await bench.setUp('create database copy template app allow_connections false', 'alter database app rename to old')
  assert.equal(await outcomeOf(connect(2, 'copy')), '55000')
  await bench.setUp('do $$ begin alter database copy allow_connections true; end $$', 'drop database old')
  for (const node of [1, 2]) await run(node, 'copy', `insert into t values (1${node})`)
  assert.match((await assertAllEqual(bench.cluster()))['copy: public.t'] ?? '', /^5 rows/)
  await bench.setUp(`update pg_database set datallowconn = false where datname = 'copy'`)
  assert.equal(await outcomeOf(connect(2, 'copy')), '55000')
  await bench.setUp('drop database copy')
  await assertSameCatalogs(bench.cluster())
  assert.deepEqual(await agents(), before)
})

test('clients can create databases from template1, and new databases inherit its objects', { skip }, async () => {
  assert.equal(await outcomeOf(connect(1, 'template0')), '55000')
  assert.equal(await run(endpoint, 'template1', 'create database first', 'select current_database()'), 'template1')
  await run(2, 'template1', 'create extension citext', `create table seed as select 'A'::citext as name`)
  assert.equal(await outcomeOf(run(2, 'template1', 'create database second')), '0A000')
  assert.equal(await outcomeOf(run(2, 'template1', 'alter database postgres allow_connections false')), '0A000')
  await restart('n1')
  await run(2, 'template1', `insert into seed values ('a')`)
  await run(endpoint, 'postgres', 'create database second')
  for (const node of [1, 2]) {
    assert.equal(await run(node, 'second', `select count(*) from seed where name = 'a'`), '2')
    assert.equal(await run(node, 'first', `select to_regclass('seed')`), null)
  }
  await run(1, 'template1', 'drop database first', 'drop database second')
  await assertSameCatalogs(bench.cluster())
})

test('a function can disable triggers with its SET clause, and its rows are replicated', { skip }, async () => {
  await bench.setUp(
    'create table parent (id int primary key); create table child (id int primary key references parent)',
    `create function seed() returns void language sql set session_replication_role = replica
       as 'truncate child; insert into child values (1)'`,
    'select seed()',
  )
  assert.equal(await bench.everywhere('select count(*) from child'), '1')
})
