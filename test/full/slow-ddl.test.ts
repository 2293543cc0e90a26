/** DDL that scans a large table delays no client of another table, on any node (ADR 56). */
import assert from 'node:assert/strict'
import { after, before, beforeEach, test } from 'node:test'
import type { Client } from 'pg'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { until } from '#testing/wait.ts'

const skip = needsCluster
let cluster: Cluster
let [origin, other, watcher]: Client[] = []

const value = async (client: Client, text: string): Promise<unknown> =>
  (await client.query({ text, rowMode: 'array' })).rows[0]?.[0]
/** Waits until the second node's replay has reached the function `gated`. */
const untilGated = (): Promise<unknown> =>
  until(
    'the replay waits',
    async () =>
      (await value(
        watcher!,
        `select exists (select from pg_stat_get_activity(null) where wait_event = 'PgSleep' and query ~ 'apply_statement')`,
      )) === true,
  )

before(async () => {
  if (skip) return
  cluster = await startCluster({ nodes: 2 })
  ;[origin, other, watcher] = await Promise.all([1, 2, 2].map((node) => cluster.connect(node)))
  await other!.query(`set allwrite.consistency = 'cluster'`)
  // A replay that evaluates gated(1) continues only after another transaction has committed a row of `gate` on its node.
  await origin!.query(`create table gate (id int primary key);
    create function wait_for_gate() returns void language plpgsql as $$
      begin while not exists (select from public.gate) loop perform pg_sleep(0.02); end loop; end $$;
    create function login() returns name stable language internal as 'session_user';
    create function gated(i bigint) returns bigint immutable language plpgsql as $$
      begin if i = 1 and public.login() = 'allwrite' then perform public.wait_for_gate(); end if; return i; end $$`)
})
beforeEach(async () => {
  if (skip) return
  await origin!.query(`drop table if exists big; delete from gate; create table big (id serial, note text);
    insert into big (note) select repeat('x', 500) from generate_series(1, 3000)`)
  await assertAllEqual(cluster)
})
after(async () => {
  if (skip) return
  await using stopping = cluster
  await Promise.all([origin, other, watcher].map((client) => client!.end()))
  await assertAllEqual(stopping)
})

for (const [what, ddl] of Object.entries({
  'builds an index': 'create index made on big (gated(id))',
  'has locked the table on all nodes': 'alter table big add constraint made exclude (gated(id) with =)',
  'rewrites a table with a sequence': `begin; alter table big alter id type bigint; alter sequence big_id_seq as bigint;
    create index made on big (gated(id)); insert into big (note) values ('migrated'); commit`,
}))
  test(`a node commits other transactions while it replays DDL that ${what}`, { skip }, async () => {
    const running = origin!.query(ddl)
    await untilGated()
    await other!.query('insert into gate values (1)')
    await running
    await other!.query(`insert into big (note) values ('later')`)
    assert.equal(await value(other!, `select indisvalid from pg_index where indexrelid = 'made'::regclass`), true)
    assert.equal(await value(other!, 'select count(distinct id) = count(*) from big'), true)
    await assertAllEqual(cluster)
  })

test('a node replays an index build while it commits other DDL', { skip }, async () => {
  const running = origin!.query('create index made on big (gated(id))')
  await untilGated()
  await using second = await cluster
    .connect(1)
    .then((client) => ({ client, [Symbol.asyncDispose]: () => client.end() }))
  await second.client.query('create table beside (id int)')
  await other!.query('insert into beside values (1); insert into gate values (1)')
  await running
  await assertAllEqual(cluster)
})

test('DDL that is lost during its speculative apply leaves no trace and no lock', { skip }, async () => {
  const client = await cluster.connect(1)
  client.on('error', () => undefined)
  const pid = await value(client, 'select pg_backend_pid()')
  const outcome = outcomeOf(client.query('alter table big add constraint made exclude (gated(id) with =)'))
  await untilGated()
  await origin!.query('select pg_terminate_backend($1)', [pid])
  assert.notEqual(await outcome, 'ok')
  await other!.query(`insert into big (note) values ('later')`)
  assert.equal(await value(other!, `select to_regclass('made')`), null)
  await assertAllEqual(cluster)
})
