/**
 * Indexes are created, dropped and rebuilt concurrently while all nodes write. Each node builds its own copy, and none
 * ends up without it.
 */
import assert from 'node:assert/strict'
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import type pg from 'pg'
import { startCluster } from '#testing/cluster.ts'
import type { Cluster } from '#testing/cluster.ts'
import { fieldsOf, outcomeOf } from '#testing/errors.ts'
import { assertAllEqual, assertSameCatalogs } from '#testing/equality.ts'
import { waitForAllServing } from '#testing/convergence.ts'
import { loadTable, describeErrors, longestGap, startLoad } from '#testing/load.ts'
import { changeSilently } from '#testing/private-server.ts'
import { signal } from '#testing/processes.ts'
import { assertInTime, runFor, until } from '#testing/wait.ts'

/** The longest allowed pause of a writer during a build, ms. It allows for other load on the machine. */
const gapMsMax = 3_000
/** Enough rows to make a build take noticeable time. */
const rows = 100_000

let cluster: Cluster
const clients = new Map<number, pg.Client>()
before(async () => {
  cluster = await startCluster({ nodes: 3 })
  for (const number of [1, 2, 3]) clients.set(number, await cluster.connect(number))
  await on(1).query(loadTable)
  await on(1).query('create table big (id int primary key, v int not null, t text not null)')
  await on(1).query(`insert into big select n, n % 1000, md5(n::text) from generate_series(1, ${rows}) n`)
  await assertAllEqual(cluster)
})
after(async () => {
  await Promise.all([...clients.values()].map((client) => client.end().catch(() => undefined)))
  await cluster?.[Symbol.asyncDispose]()
})

/** The open client of node `number`. */
const on = (number: number): pg.Client => {
  const client = clients.get(number)
  assert(client)
  return client
}

/** Replaces the client of a node that was restarted. */
const again = async (number: number): Promise<pg.Client> => {
  await clients
    .get(number)
    ?.end()
    .catch(() => undefined)
  clients.set(number, await cluster.connect(number))
  return on(number)
}

/** `valid`, `invalid` or `none`. */
const stateAt = async (number: number, index: string): Promise<string> => {
  const found = await on(number).query<{ valid: boolean }>(
    'select i.indisvalid as valid from pg_class c join pg_index i on i.indexrelid = c.oid where c.relname = $1',
    [index],
  )
  const [row] = found.rows
  return row === undefined ? 'none' : row.valid ? 'valid' : 'invalid'
}

const everywhere = (index: string, wanted: string): Promise<unknown> =>
  until(
    `index ${index} is ${wanted} at all nodes`,
    async () => {
      const states = await Promise.all([1, 2, 3].map((number) => stateAt(number, index)))
      if (states.some((state) => state !== wanted)) throw new Error(states.join(', '))
      return true
    },
    { msMax: 60_000, everyMs: 50 },
  )

/** Waits until no node has a leftover index from a build or a drop. */
const nothingLeft = (): Promise<unknown> =>
  until(
    'nothing is left to do at any node',
    async () => {
      for (const number of [1, 2, 3]) {
        const left = await on(number).query<{ name: string }>(
          `select c.relname as name from pg_index i join pg_class c on c.oid = i.indexrelid
            where not i.indisvalid or c.relname ~ '^allwrite_dropped_|_cc(new|old)' union all select id::text from allwrite.concurrent`,
        )
        if (left.rows.length > 0) throw new Error(`n${number}: ${left.rows.map(({ name }) => name).join(', ')}`)
      }
      return true
    },
    { msMax: 60_000, everyMs: 100 },
  )

const equalEverywhere = async (): Promise<void> => {
  await nothingLeft()
  await assertAllEqual(cluster)
  await assertSameCatalogs(cluster)
}

test('CREATE, REINDEX and DROP INDEX CONCURRENTLY under write load cause no errors or long pauses, and leave all nodes equal', async (context) => {
  const load = startLoad(
    cluster.nodes.map(({ url }) => url),
    2,
    10,
  )
  const begun = performance.now()
  const step = (what: string): void =>
    context.diagnostic(`${Math.round(performance.now() - begun)} ms: ${what}, ${load.acknowledged.length} rows`)
  try {
    await runFor(1000)
    step('written')
    await on(1).query('create index concurrently load_at on load (at)')
    assert.equal(await stateAt(1, 'load_at'), 'valid')
    step('assert.equal(await stateAt(1, load_at), valid)')
    await on(2).query('create index concurrently on big (v, t)')
    assert.equal(await stateAt(2, 'big_v_t_idx'), 'valid')
    step('assert.equal(await stateAt(2, big_v_t_idx), valid)')
    await everywhere('load_at', 'valid')
    step('await everywhere(load_at, valid)')
    await everywhere('big_v_t_idx', 'valid')
    step('await everywhere(big_v_t_idx, valid)')
    await on(3).query('reindex index concurrently load_at')
    await on(3).query('reindex table concurrently load')
    step('await on(3).query(reindex table concurrently load)')
    assert.equal(await stateAt(3, 'load_at'), 'valid')
    await on(2).query('drop index concurrently load_at')
    assert.equal(await stateAt(2, 'load_at'), 'none')
    await everywhere('load_at', 'none')
    step('await everywhere(load_at, none)')
    // Also cover the extended protocol.
    await on(1).query({ name: 'x', text: 'drop index concurrently if exists big_v_t_idx', values: [] })
    await everywhere('big_v_t_idx', 'none')
  } finally {
    await load.stop()
  }
  const gap = longestGap(load, [1, 2, 3], begun, performance.now())
  context.diagnostic(
    `${load.acknowledged.length} rows; longest gap ${Math.round(gap)} ms; errors: ${describeErrors(load)}`,
  )
  assert.equal(load.errors.size, 0, describeErrors(load))
  assertInTime(context, gap < gapMsMax, `a writer paused for ${gap} ms`)
  await equalEverywhere()
})

test('CONCURRENTLY is rejected inside a transaction block, as in PostgreSQL', async () => {
  for (const statement of ['create index concurrently i on big (v)', 'drop index concurrently big_pkey']) {
    await on(1).query('begin')
    const error = await on(1)
      .query(statement)
      .then(
        () => assert.fail('it ran'),
        (thrown: unknown) => fieldsOf(thrown),
      )
    assert.equal(error.code, '25001')
    assert.match(error.message, /^(CREATE|DROP) INDEX CONCURRENTLY cannot run inside a transaction block$/)
    assert.equal(await outcomeOf(on(1).query(statement)), '25P02')
    await on(1).query('rollback')
    assert.equal(await outcomeOf(on(1).query(`select 1; ${statement}`)), '25001')
  }
})

test('errors match those of PostgreSQL, and a failed command leaves no index on any node', async () => {
  await on(1).query('create index there on big (t)')
  await on(1).query('create role visitor')
  await on(1).query('create view seen as select * from big')
  const failing: readonly (readonly [statement: string, code: string, message: string])[] = [
    ['create index concurrently there on big (v)', '42P07', 'relation "there" already exists'],
    ['create index concurrently i on big (nothing)', '42703', 'column "nothing" does not exist'],
    ['create index concurrently i on nothing (v)', '42P01', 'relation "nothing" does not exist'],
    ['create index concurrently i on big ((1 / (v - 5)))', '22012', 'division by zero'],
    ['create index concurrently i on seen (v)', '42809', 'cannot create index on relation "seen"'],
    ['drop index concurrently nothing', '42704', 'index "nothing" does not exist'],
    ['drop index concurrently big', '42809', '"big" is not an index'],
    [
      'drop index concurrently big_pkey',
      '2BP01',
      'cannot drop index big_pkey because constraint big_pkey on table big requires it',
    ],
  ]
  for (const [statement, code, message] of failing) {
    const error = await on(2)
      .query(statement)
      .then(
        () => assert.fail(`${statement}: it ran`),
        (thrown: unknown) => fieldsOf(thrown),
      )
    assert.deepEqual([error.code, error.message], [code, message], statement)
  }
  await on(3).query('set role visitor')
  assert.equal(await outcomeOf(on(3).query('create index concurrently i on public.big (v)')), '42501')
  assert.equal(await outcomeOf(on(3).query('drop index concurrently there')), '42501')
  await on(3).query('reset role')
  await on(2).query('create index concurrently if not exists there on big (v)')
  await on(2).query('drop index concurrently if exists nothing')
  await on(2).query('drop index concurrently there')
  await everywhere('there', 'none')
  await everywhere('i', 'none')
  await equalEverywhere()
})

test('a unique index takes effect and is dropped at a single journal position', async () => {
  await on(1).query('create unique index concurrently big_t on big (t)')
  await assertAllEqual(cluster)
  assert.equal(await outcomeOf(on(2).query(`insert into big values (-1, 1, md5('1'))`)), '23505')
  await on(3).query('drop index concurrently big_t')
  await assertAllEqual(cluster)
  assert.equal(await outcomeOf(on(2).query(`insert into big values (-1, 1, md5('1'))`)), 'ok')
  await on(2).query('delete from big where id = -1')
  await equalEverywhere()
})

test('after kill -9 of an agent during a build, the index is valid on that node once it has restarted', async () => {
  const victim = (await cluster.status()).find(({ id }) => id === 'n2')
  assert(victim?.agentPid)
  const build = on(1).query('create index concurrently survives on big (t, v)')
  await until('the build has begun at n2', async () => (await stateAt(2, 'survives')) !== 'none', {
    msMax: 30_000,
    everyMs: 5,
  })
  signal(victim.agentPid, 'SIGKILL')
  await build
  await until('the status shows the exit', async () => (await cluster.status())[1]?.agentPid !== victim.agentPid)
  await waitForAllServing(cluster)
  await again(2)
  await everywhere('survives', 'valid')
  await equalEverywhere()
})

test('a node that was down performs the index builds and drops that it missed', async () => {
  await cluster.command(['kill', 'n3'])
  await on(1).query('create index concurrently missed on big (v)')
  await on(2).query('drop index concurrently survives')
  await cluster.command(['start', 'n3'])
  await waitForAllServing(cluster)
  await again(3)
  await everywhere('missed', 'valid')
  await everywhere('survives', 'none')
  await equalEverywhere()
})

test('ALTER TABLE and DROP TABLE on another node during a build do not block the cluster', async () => {
  // A client's only deadlock check could fall into the 10 ms before the build's. PostgreSQL would then abort the client.
  for (const number of [2, 3]) await on(number).query(`set deadlock_timeout = '60s'`)
  const build = on(1).query('create index concurrently altered on big (t, v, id)')
  await until('the build has begun at n2', async () => (await stateAt(2, 'altered')) !== 'none', {
    msMax: 30_000,
    everyMs: 5,
  })
  await on(2).query('alter table big add column more int')
  await build
  await everywhere('altered', 'valid')
  const doomed = outcomeOf(on(1).query('create index concurrently doomed on big (t, id, v)'))
  await until('the build has begun at n3', async () => (await stateAt(3, 'doomed')) !== 'none', {
    msMax: 30_000,
    everyMs: 5,
  })
  await on(3).query('drop table big cascade')
  assert.match(await doomed, /^(ok|42704|42P01)$/)
  await equalEverywhere()
})

test('a partitioned index assembled from concurrently built partition indexes is valid on all nodes', async () => {
  await on(1).query('create table parts (id int, v int) partition by list (id)')
  await on(1).query('create table parts_1 partition of parts for values in (1)')
  await on(1).query('insert into parts select 1, n from generate_series(1, 50000) n')
  await on(1).query('create index parts_v on only parts (v)')
  await on(1).query('create index concurrently parts_1_v on parts_1 (v)')
  await on(1).query('alter index parts_v attach partition parts_1_v')
  await everywhere('parts_v', 'valid')
  assert.equal(await outcomeOf(on(1).query('create index concurrently on parts (v)')), '0A000')
  assert.equal(await outcomeOf(on(1).query('drop index concurrently parts_v')), '0A000')
  await equalEverywhere()
})

test('ATTACH PARTITION and CLUSTER ON do not wait for a node whose index awaits its repair', async () => {
  await on(1).query(`create table orders (id int) partition by list (id); create index orders_id on orders (id);
    create table orders_1 (id int); insert into orders_1 values (1); create index orders_1_id on orders_1 (id)`)
  await assertAllEqual(cluster)
  // The repair on n2 waits for this snapshot.
  const reader = await cluster.connect(2)
  await reader.query('begin isolation level repeatable read; select 1')
  await changeSilently(cluster, 2, `update pg_index set indisvalid = false where indexrelid = 'orders_1_id'::regclass`)
  await on(1).query(`set statement_timeout = '30s'; alter table orders attach partition orders_1 for values in (1)`)
  await on(1).query('alter table orders_1 cluster on orders_1_id; reset statement_timeout')
  await on(2).query('insert into orders values (1)')
  assert.equal(await stateAt(2, 'orders_1_id'), 'invalid')
  await reader.end()
  await everywhere('orders_1_id', 'valid')
  await everywhere('orders_1_id_idx', 'none')
  await equalEverywhere()
})

test('a row that a node accepted before its index was ready is also applied on nodes that have the index', async () => {
  await on(1).query('create table wide (id int primary key, t text)')
  await assertAllEqual(cluster)
  // Delays the build on n2, but not its start. Only n1 and n3 then reject values that are too large for the index.
  const reader = await cluster.connect(2)
  await reader.query('begin isolation level repeatable read')
  await reader.query('select count(*) from wide')
  await reader.query('lock table wide in row exclusive mode')
  await on(1).query('create index concurrently wide_t on wide (t)')
  const tooLarge = `select string_agg(md5(n::text), '') from generate_series(1, 500) n`
  assert.equal(await outcomeOf(on(1).query(`insert into wide values (1, (${tooLarge}))`)), '54000')
  await until('the build has begun at n2', async () => (await stateAt(2, 'wide_t')) === 'invalid', { msMax: 60_000 })
  await on(2).query(`insert into wide values (2, (${tooLarge}))`)
  await reader.query('rollback')
  await reader.end()
  await assertAllEqual(cluster)
  await on(2).query('delete from wide')
  await on(2).query('drop index concurrently wide_t')
  await everywhere('wide_t', 'none')
  await equalEverywhere()
})

test('pg_cancel_backend() stops a build, which leaves no index', async () => {
  await on(1).query('create table stopped (id int primary key, n int)')
  await assertAllEqual(cluster)
  // The build waits for this snapshot.
  const reader = await cluster.connect(1)
  await reader.query('begin isolation level repeatable read; select 1')
  const { rows: builders } = await on(1).query<{ pid: number }>('select pg_backend_pid() as pid')
  const building = outcomeOf(on(1).query('create index concurrently stopped_n on stopped (n)'))
  await until('the build has begun', async () => (await stateAt(2, 'stopped_n')) !== 'none')
  await on(2).query('select pg_cancel_backend($1)', [builders[0]?.pid])
  assert.equal(await building, '57014')
  await reader.end()
  await everywhere('stopped_n', 'none')
})

test('the repair of an index that waits for an old snapshot does not hold up a TRUNCATE', async () => {
  await on(1).query('create table mended (id int primary key, n int); create index mended_n on mended (n)')
  await assertAllEqual(cluster)
  const reader = await cluster.connect(2)
  await reader.query('begin isolation level repeatable read; select 1')
  await changeSilently(cluster, 2, `update pg_index set indisvalid = false where indexrelid = 'mended_n'::regclass`)
  await until('the repair has begun', async () => (await stateAt(2, 'mended_n_ccnew')) !== 'none', { msMax: 60_000 })
  for (const number of [1, 2])
    await on(number).query(`set statement_timeout = '20s'; truncate mended; reset statement_timeout`)
  await reader.end()
  await everywhere('mended_n', 'valid')
  await equalEverywhere()
})

/** Creates a table with the IDs 1 to 12, and a function that depends on the time zone. Returns a client of n1 in Tokyo. */
const inTokyo = async (table: string): Promise<pg.Client> => {
  const client = await cluster.connect(1)
  await client.query(`set timezone = 'Asia/Tokyo';
    create or replace function local_hour(id int) returns int immutable language plpgsql
      as 'begin return extract(hour from to_timestamp(id * 3600)); end';
    create table ${table} (id int primary key); insert into ${table} select generate_series(1, 12)`)
  await assertAllEqual(cluster)
  return client
}

const cancelBuilds = 'select allwrite.raw_pg_cancel_backend(pid) from pg_stat_progress_create_index'

const untilLogged = (number: number, text: string): Promise<unknown> =>
  until(
    `n${number} has logged "${text}"`,
    async () => (await readFile(join(cluster.dir, `n${number}`, 'agent.log'), 'utf8')).includes(text),
    { msMax: 60_000 },
  )

/** The IDs for ten o'clock in Tokyo, found through an index if the node has a valid one. */
const atTen = async (number: number, table: string): Promise<number[]> => {
  await on(number).query(`begin; set local timezone = 'Asia/Tokyo'; set local enable_seqscan = off`)
  const found = await on(number).query<{ id: number }>(`select id from ${table} where local_hour(id) = 10 order by id`)
  await on(number).query('commit')
  return found.rows.map(({ id }) => id)
}

test('a build that a restart has interrupted is repeated in the time zone of its session', async () => {
  const client = await inTokyo('visits')
  // The build on n2 waits for this snapshot.
  const reader = await cluster.connect(2)
  reader.on('error', () => undefined)
  await reader.query('begin isolation level repeatable read; select 1')
  const build = client.query('create index concurrently visits_hour on visits (local_hour(id))')
  await until('n1 has built the index', async () => (await stateAt(1, 'visits_hour')) === 'valid')
  // A node applies this row only after it has begun the build.
  await on(1).query(`begin; set local timezone = 'Asia/Tokyo'; insert into visits values (25); commit`)
  await assertAllEqual(cluster)
  // Otherwise the build could finish while the server stops, or begin again after the restart.
  await changeSilently(cluster, 2, cancelBuilds)
  await on(2).query('checkpoint')
  assert.equal(await stateAt(2, 'visits_hour'), 'invalid')
  const victim = (await cluster.status()).find(({ id }) => id === 'n2')
  assert(victim?.agentPid)
  signal(victim.agentPid, 'SIGKILL')
  await until(
    'n2 has a new agent',
    async () =>
      (await cluster.status()).some(({ id, agentPid }) => id === 'n2' && agentPid && agentPid !== victim.agentPid),
    { msMax: 60_000 },
  )
  await waitForAllServing(cluster)
  await again(2)
  await build
  await everywhere('visits_hour', 'valid')
  for (const number of [1, 2, 3]) assert.deepEqual(await atTen(number, 'visits'), [1, 25], `n${number}`)
  await client.end()
  await equalEverywhere()
})

test('an invalid index that reads the time zone is not rebuilt in another one', async () => {
  const client = await inTokyo('calls')
  await client.query('create index calls_hour on calls (local_hour(id)); create index calls_id on calls (id)')
  await assertAllEqual(cluster)
  for (const index of ['calls_hour', 'calls_id'])
    await changeSilently(cluster, 2, `update pg_index set indisvalid = false where indexrelid = '${index}'::regclass`)
  await untilLogged(2, 'calls_hour; it remains invalid')
  await everywhere('calls_id', 'valid')
  assert.equal(await stateAt(2, 'calls_hour'), 'invalid')
  assert.deepEqual(await atTen(2, 'calls'), [1])
  await on(2).query(`set timezone = 'Asia/Tokyo'`)
  await on(2).query('reindex index calls_hour')
  await on(2).query('reset timezone')
  assert.deepEqual(await atTen(2, 'calls'), [1])
  await client.end()
  await equalEverywhere()
})

test('a build is not repeated if its text search configuration has been renamed', async () => {
  const client = await cluster.connect(1)
  await client.query(`create text search configuration house (copy = simple); create table notes (t text);
    create function words(t text) returns tsvector immutable language sql as 'select to_tsvector(t)'`)
  await client.query(`set default_text_search_config = 'public.house'`)
  await assertAllEqual(cluster)
  const reader = await cluster.connect(2)
  await reader.query('begin isolation level repeatable read; select 1')
  const build = client.query('create index concurrently notes_words on notes using gin (words(t))')
  await until('n1 has built the index', async () => (await stateAt(1, 'notes_words')) === 'valid')
  await on(1).query('alter text search configuration house rename to home')
  await assertAllEqual(cluster)
  await changeSilently(cluster, 2, cancelBuilds)
  await reader.end()
  await untilLogged(2, 'notes_words; it remains invalid')
  await build
  await client.end()
  assert.equal(await stateAt(2, 'notes_words'), 'invalid')
  await on(1).query('drop table notes')
  await equalEverywhere()
})

test('LIKE gives a table the same indexes on all nodes, although one has rebuilt or is rebuilding them', async () => {
  await on(1).query(`create schema hidden; create function hidden.half(int) returns int immutable return $1 / 2;
    create table model (id int primary key, parent int, kind varchar(9), constraint model_one unique (id, kind));
    alter table model add unique (id, kind) deferrable;
    create unique index model_tree on model (id); comment on index model_tree is 'a tree';
    create index on model using hash (id);
    create index model_some on model (parent) where kind in ('x', 'y');
    create index on model (parent) where hidden.half(id) between 1 and 5 and kind is not null;
    create role copier; grant select on model to copier; grant all on schema public to copier`)
  await assertAllEqual(cluster)
  const copy = (number: number, name: string): Promise<unknown> =>
    on(number).query(`create schema ${name}
        create table parts (like public.model including all) partition by list (id)
        create table part1 partition of parts for values in (1);
      create table ${name}.part2 partition of ${name}.parts default;
      set local role copier; create table ${name} (like model including all, foreign key (parent) references ${name} (id))`)
  // On n2, each of these gets a higher OID than the index whose copy has a similar name.
  for (const index of ['one', 'tree', 'some']) await on(2).query(`reindex index concurrently model_${index}`)
  for (const number of [1, 2]) await copy(number, `reordered${number}`)
  const [reader, rebuilder] = [await cluster.connect(2), await cluster.connect(2)]
  await reader.query('begin isolation level repeatable read; select 1')
  const rebuild = rebuilder.query('reindex index concurrently model_pkey')
  await until('the rebuild has begun', async () => (await stateAt(2, 'model_pkey_ccnew')) !== 'none', { msMax: 60_000 })
  await copy(1, 'doubled')
  assert.equal(await outcomeOf(copy(2, 'refused')), '0A000')
  await assertAllEqual(cluster)
  await reader.end()
  await rebuild
  await rebuilder.end()
  await equalEverywhere()
  assert(!(await readFile(join(cluster.dir, 'n2', 'agent.log'), 'utf8')).includes('diverged'))
})
