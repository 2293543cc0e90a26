/** Counts the work of small DDL, and checks the conditions under which work is skipped (ADR 104). */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type { Client } from 'pg'
import { withClient } from '#testing/client.ts'
import { connectTo } from '#testing/cluster-client.ts'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'

const skip = needsCluster
let cluster: Cluster
let origin: Client
let serial = 0

before(async () => {
  if (skip) return
  cluster = await startCluster({ nodes: 2 })
  origin = await cluster.connect(1)
  await origin.query('set track_functions = "all"; create table parent (id serial primary key)')
})
after(async () => {
  await origin?.end()
  await cluster?.[Symbol.asyncDispose]()
})

const value = async (client: Client, text: string): Promise<unknown> =>
  (await client.query({ text, rowMode: 'array' })).rows[0]?.[0]

const migrate = async (client: Client): Promise<void> => {
  await client.query(`create table t${++serial} (id serial primary key, parent int)`)
  await client.query(`create index on t${serial} (parent)`)
  await client.query(`alter table t${serial} add foreign key (parent) references parent`)
}

test('the first client of a node waits for DDL that began before its login', { skip }, async () => {
  await origin.query('insert into parent select from generate_series(1, 3)')
  await origin.query('begin; truncate parent restart identity; insert into parent default values')
  await withClient(cluster.urlOf(2), async (late) => {
    await assert.rejects(late.query(`set local lock_timeout = 1; select from parent`), { code: '55P03' })
    await origin.query('commit')
    assert.deepEqual(await value(late, 'select array_agg(id) from parent'), [1])
    await late.query('insert into parent default values')
  })
  await assertAllEqual(cluster)
})

test('the patterns of a migration fit into the cache of 32 that its backend has', { skip }, () =>
  withClient(cluster.urlOf(1), async (client) => {
    await client.query('begin')
    await migrate(client)
    await client.query('commit')
    const patterns = await value(
      client,
      `select array_agg(ident) from pg_backend_memory_contexts where name = 'RegexpMemoryContext'`,
    )
    assert(Array.isArray(patterns) && patterns.length < 32, JSON.stringify(patterns))
  }),
)

test(
  'the event triggers of a migration stay within their known cost, whatever else exists',
  { skip },
  async (context) => {
    const counters = `select (select sum(calls)::int from pg_stat_xact_user_functions) as calls,
    (select sum(pg_stat_get_xact_tuples_returned(c))::int from unnest($1::oid[]) c) as rows`
    const catalogs = await value(
      origin,
      `select array_agg(oid) from pg_class where relname ~ '^pg_(class|depend|attribute|type|constraint|index|trigger)'
        or relnamespace = 'allwrite'::regnamespace and relname ~ '^(sequence|range)(_pkey)?$'`,
    )
    const measure = async (): Promise<{ calls: number; rows: number }> => {
      const costs = []
      // The minimum excludes the reloading of caches.
      for (let round = 0; round < 3; round++) {
        // The planner may prefer to scan a catalog while it is small.
        await origin.query('begin; set local enable_seqscan = off')
        const [start] = (await origin.query(counters, [catalogs])).rows
        await migrate(origin)
        const [end] = (await origin.query(counters, [catalogs])).rows
        await origin.query('commit')
        costs.push({ calls: end.calls - start.calls, rows: end.rows - start.rows })
      }
      return { calls: Math.min(...costs.map(({ calls }) => calls)), rows: Math.min(...costs.map(({ rows }) => rows)) }
    }
    const few = await measure()
    await origin.query(Array.from({ length: 60 }, (_, i) => `create table other${i} (id serial primary key)`).join(';'))
    const many = await measure()
    context.diagnostic(JSON.stringify({ few, many }))
    assert(many.calls <= 371 && many.rows <= 1.1 * few.rows, JSON.stringify({ few, many }))
  },
)

test('the pool reads the state of a session after DDL only if user code may have run', { skip }, () =>
  withClient(`${cluster.url}?options=-ctrack_functions%3Dall`, async (client) => {
    await client.query(`create table filled as select 1 as n; create table plain (n int);
      create function accepts(int) returns boolean language sql as 'select true'`)
    const readsAfter = async (...texts: readonly string[]): Promise<number> => {
      const count = async (): Promise<number> => {
        // DDL flushes the backend's statistics.
        await client.query(`comment on table plain is null`)
        return Number(
          await value(
            client,
            `select pg_stat_get_function_calls(p.oid) from pg_proc p where proname = 'left_in_session'`,
          ),
        )
      }
      const start = await count()
      for (const text of texts) await client.query(text).catch(() => undefined)
      return (await count()) - start
    }
    assert.equal(
      await readsAfter('create table a (n int)', 'begin', 'create index on a (n)', 'drop table a', 'commit'),
      0,
    )
    const check = 'alter table filled add check (accepts(n))'
    assert.equal(await readsAfter(check), 1)
    assert.equal(await readsAfter('begin', 'savepoint s', check, 'rollback to s', 'create table b ()', 'commit'), 1)
    assert.equal(await readsAfter(`begin; ${check}; rollback; create table c ()`), 1)
    assert.equal(await readsAfter('begin', 'create table d ()', 'insert into plain values (1)', 'commit'), 1)
  }),
)

test('DDL counts as user code if only the planner or an index method calls that code', { skip }, async () => {
  const foreignKey = 'alter table c add foreign key (a) references p'
  const cases = [
    ['create index on p (a) where a > f()', foreignKey],
    [
      `create function g() returns int immutable return length(set_config('work_mem', '7MB', false));
      create statistics s on (a + g()) from c`,
      foreignKey,
    ],
    [`${foreignKey}; create index on c (a) where a > f()`, 'alter table p alter a type bigint'],
    [
      `create function compare(int, int) returns int language sql return btint4cmp($1, $2) * f();
      create operator class o for type int using btree as operator 1 <, operator 3 =, function 1 compare(int, int);
      insert into c values (1), (2)`,
      'create index on c (a o)',
    ],
  ] as const
  const url = `${cluster.url}?options=-csearch_path%3Dimplicit`
  for (const [setUp, command] of cases) {
    await withClient(url, async (client) => {
      await client.query(`set app.x = 1; create schema implicit;
        create table p (a int primary key); create table c (a int);
        create function f() returns int immutable language plpgsql as $$ begin
          perform set_config('work_mem', '7MB', false); return current_setting('app.x'); end $$; ${setUp}`)
    })
    // Another backend has not cached the folded expressions.
    const fresh = `${url}%20-capp.x%3D${++serial}`
    await withClient(fresh, (client) => client.query(command))
    await withClient(fresh, async (client) => {
      assert.notEqual(await value(client, 'show work_mem'), '7MB', setUp)
      await client.query('drop schema implicit cascade')
    })
  }
  await assertAllEqual(cluster)
})

test('new databases inherit schema allwrite from template1', { skip }, async () => {
  const oids = new Set<unknown>()
  for (const name of ['first', 'second']) {
    await origin.query(`create database ${name}`)
    const client = await connectTo(cluster.urlOf(2), name)
    oids.add(await value(client, `select 'allwrite.ddl'::regclass::oid`))
    await client.end()
  }
  assert.equal(oids.size, 1)
})
