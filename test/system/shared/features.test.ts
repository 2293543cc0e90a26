/** One short test for the guarantee of each SQL feature. Each feature has a file with all of its cases in test/full. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { needsCluster as skip } from '#testing/cluster.ts'
import { assertAllEqual, assertSameCatalogs } from '#testing/equality.ts'
import { errorOf, outcomeOf } from '#testing/errors.ts'
import { startPlainServer } from '#testing/plain-server.ts'
import { changesOf, connectReplication } from '#testing/replication-client.ts'
import { until } from '#testing/wait.ts'
import { useSharedCluster } from '../rules-cluster.ts'

const bench = useSharedCluster()
const nodes = [1, 2, 3, 4]

const query = async (node: number, text: string): Promise<unknown[][]> => {
  const client = await bench.on(node)
  return (await client.query<unknown[]>({ text, rowMode: 'array' })).rows
}

/** Waits until all nodes have applied all commits, and returns the value on which they agree. */
const settled = async (sql: string): Promise<string> => {
  await assertAllEqual(bench.cluster())
  return bench.everywhere(sql)
}

test(
  'a conflict between two transactions raises 40001 with the table, key, winning node and position',
  { skip },
  async () => {
    await bench.setUp(
      'create table accounts (id int primary key, balance int)',
      'insert into accounts values (42, 100)',
    )
    for (const node of [2, 1]) await query(node, `begin; update accounts set balance = ${node} where id = 42`)
    await query(2, 'commit')
    const error = await errorOf(query(1, 'commit'))
    assert.equal(error.code, '40001')
    assert.match(error.message, /could not serialize access/)
    assert.match(error.detail, /Key \(id\)=\(42\).*public\.accounts.*n2.*\d+/)
    assert.match(error.hint, /[Rr]etry/)
    assert.equal(await settled('select balance from accounts'), '2')
  },
)

test('a command that cannot be replicated is rejected with 0A000 and changes no node (RULES 5)', { skip }, async () => {
  for (const statement of [
    'select allwrite.raw_lo_create(0)',
    'create database other tablespace elsewhere',
    'alter system set shared_buffers = 1000',
    `create subscription s connection '' publication p`,
    `prepare transaction 'x'`,
    `do $$ begin execute 'notify channel'; end $$`,
    `do $$ begin perform allwrite.raw_lo_create(0); end $$`,
  ]) {
    const error = await bench.withClient(2, (client) => errorOf(client.query(statement)))
    assert.equal(error.code, '0A000', `${statement}: ${error.code} ${error.message}`)
  }
  assert.equal(await settled('select count(*) from pg_largeobject_metadata'), '0')
})

test('a counter that all nodes read and write under an advisory lock loses no increment', { skip }, async () => {
  await bench.setUp('create table stock (id int primary key, n int not null)', 'insert into stock values (1, 0)')
  await Promise.all(
    nodes.map(async (node) => {
      for (let round = 0; round < 5; round++) {
        await query(node, 'select pg_advisory_lock(1)')
        const [row] = await query(node, 'select n from stock')
        await query(node, `update stock set n = ${Number(row?.[0]) + 1}`)
        await query(node, 'select pg_advisory_unlock(1)')
      }
    }),
  )
  assert.equal(await settled('select n from stock'), '20')
})

test(
  'listeners on all nodes receive the committed notifications of all nodes once, in commit order',
  { skip },
  async () => {
    const heard = nodes.map((): unknown[] => [])
    for (const [index, node] of nodes.entries()) {
      const client = await bench.on(node)
      client.on('notification', ({ payload }) => heard[index]?.push(payload))
      await client.query('listen news')
    }
    for (const node of nodes) {
      await query(node, `begin; notify news, 'rolled back'; rollback`)
      await query(node, `notify news, 'n${node}'`)
    }
    await until('all have received the last one', () => heard.every((payloads) => payloads.includes('n4')))
    for (const payloads of heard) assert.deepEqual(payloads, ['n1', 'n2', 'n3', 'n4'])
  },
)

test(
  'a replication slot delivers the changes of all nodes once, in commit order, and none of the agent',
  { skip },
  async () => {
    await bench.setUp('create table feed (id int primary key)', 'create publication everything for all tables')
    {
      await using cdc = await connectReplication(bench.cluster().urlOf(3))
      assert.equal(await outcomeOf(cdc.query('START_REPLICATION SLOT allwrite LOGICAL 0/0')), '42501')
      await cdc.query('CREATE_REPLICATION_SLOT feed TEMPORARY LOGICAL pgoutput NOEXPORT_SNAPSHOT')
      // The agent records DDL in one of its own tables.
      await query(2, `comment on table feed is 'changes'`)
      for (const node of nodes) await query(node, `insert into feed values (${node})`)
      cdc.start(`START_REPLICATION SLOT feed LOGICAL 0/0 (proto_version '1', publication_names 'everything')`)
      const changes = () => changesOf(cdc.payloads).map(({ table, values }) => `${table} ${values[0]}`)
      await cdc.until('the last row', () => changes().includes('public.feed 4'))
      assert.deepEqual(
        changes(),
        nodes.map((node) => `public.feed ${node}`),
      )
    }
    await query(1, 'drop publication everything')
  },
)

test('a subscription applies each transaction of the publisher once and in order, on all nodes', { skip }, async () => {
  await using publisher = await startPlainServer({ wal_level: 'logical' })
  const publish = (sql: string) => withClient(publisher.url, (client) => client.query(sql))
  // Without a key, a transaction that is applied twice leaves a duplicate.
  const table = 'create table events (n int); alter table events replica identity full'
  await publish(`${table}; insert into events values (1); create publication pub for table events`)
  await bench.setUp(table)
  const conninfo = `host=127.0.0.1 port=${new URL(publisher.url).port} user=postgres dbname=postgres`
  await query(2, `create subscription sub connection '${conninfo}' publication pub`)
  const has = (n: number) => async () => (await query(2, `select from events where n = ${n}`)).length > 0
  await until('the table is copied', has(1))
  for (const sql of [
    'insert into events values (2), (3)',
    'update events set n = n * 10',
    'insert into events values (4)',
  ])
    await publish(sql)
  await until('the last transaction is applied', has(4))
  await query(2, 'drop subscription sub')
  assert.equal(await settled('select array_agg(n order by n) from events'), '{4,10,20,30}')
})

test('an event trigger fires once for a command, and the row that it writes reaches all nodes', { skip }, async () => {
  await bench.setUp(
    'create table ddl_log (tag text, token uuid default gen_random_uuid())',
    `create function log_ddl() returns event_trigger language plpgsql as $$ begin insert into ddl_log values (tg_tag); end $$`,
    `create event trigger logged on ddl_command_end when tag in ('CREATE TABLE') execute function log_ddl()`,
  )
  await query(3, 'create table observed (id int)')
  assert.equal(await settled('select array_agg(tag) from ddl_log'), '{"CREATE TABLE"}')
  await bench.setUp('drop event trigger logged')
})

test(
  'every node shows the declared bounds of a sequence, and gives pg_dump a value that no node has exceeded',
  { skip },
  async () => {
    await bench.setUp('create sequence shown minvalue 5 maxvalue 500000')
    const allocated: number[] = []
    for (const node of nodes) allocated.push(Number((await query(node, `select nextval('shown')`))[0]?.[0]))
    await assertAllEqual(bench.cluster())
    // This is pg_dump 18's query.
    const dumped = `select seqmin, seqmax, last_value >= ${Math.max(...allocated)}
    from pg_catalog.pg_sequence, pg_get_sequence_data(seqrelid) where seqrelid = 'shown'::regclass`
    for (const node of nodes) assert.deepEqual(await query(node, dumped), [['5', '500000', true]], `n${node}`)
  },
)

test('a procedure that has a conflict fails with 40001 and keeps its earlier commits', { skip }, async () => {
  await bench.setUp(
    'create table account (id int primary key, balance int not null)',
    'insert into account select n, 0 from generate_series(1, 3) n',
  )
  const called = errorOf(
    query(
      1,
      `do $$ begin
        update account set balance = 1 where id = 1; commit;
        update account set balance = 1 where id = 3; rollback;
        update account set balance = 1 where id = 2; perform pg_sleep(60); commit; end $$`,
    ),
  )
  const sleepers = `select from pg_stat_activity where wait_event = 'PgSleep' and datname = current_database()`
  await bench.withClient(1, (client) =>
    until('the last transaction has written', async () => (await client.query(sleepers)).rowCount === 1),
  )
  await query(3, 'update account set balance = 5 where id = 2')
  const { code, detail } = await called
  assert.equal(code, '40001')
  assert.match(detail, /Key \(id\)=\(2\).*by node n3.*first transaction is committed/)
  assert.equal(await settled('select array(select balance from account order by id)'), '{1,5,0}')
  // The session is still usable.
  await query(1, 'update account set balance = 6 where id = 3')
})

test(
  'a materialized view of a volatile query has the same rows on all nodes, also after a refresh',
  { skip },
  async () => {
    await query(2, 'create materialized view lottery as select gen_random_uuid() as ticket from generate_series(1, 3)')
    const tickets = 'select array_agg(ticket order by ticket) from lottery'
    const first = await settled(tickets)
    await query(3, 'refresh materialized view lottery')
    assert.notEqual(await settled(tickets), first)
  },
)

test(
  'a foreign table is defined on all nodes, and a row written through it is stored only once',
  { skip },
  async () => {
    await using foreign = await startPlainServer()
    await withClient(foreign.url, (client) => client.query('create table there (id int)'))
    await bench.setUp(
      'create extension postgres_fdw',
      `create server far foreign data wrapper postgres_fdw
       options (host '127.0.0.1', port '${new URL(foreign.url).port}', dbname 'postgres')`,
      `create user mapping for postgres server far options (user 'postgres')`,
      'create foreign table there (id int) server far',
    )
    await bench.withClient(2, (client) => client.query('insert into there values (1)'))
    assert.equal(await settled('select count(*) from there'), '1')
    await assertSameCatalogs(bench.cluster())
  },
)

test('the types whose output functions are replaced can be cast to every string type', { skip }, async () => {
  const values = { regproc: 'now', regoper: '||/', xml: '<a/>', tsquery: `'a'` }
  for (const [type, text] of Object.entries(values))
    for (const target of ['text', 'varchar', 'bpchar', 'name']) {
      const sql = `select value::${target} from unnest(array[$$${text}$$::${type}]) value`
      assert.deepEqual(await query(1, sql), [[text]], sql)
    }
})
