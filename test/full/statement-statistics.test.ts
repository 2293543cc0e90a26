/** pg_stat_statements shows the clients' statements of all nodes. */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { needsCluster as skip, startCluster, type Cluster } from '#testing/cluster.ts'
import { waitForAllServing } from '#testing/convergence.ts'
import { assertAllEqual } from '#testing/equality.ts'

let cluster: Cluster

/** Runs the statements one by one, and returns the rows of the last with `|` between their values. */
const sql = (url: string, ...statements: string[]): Promise<string[]> =>
  withClient(url, async (client) => {
    let rows: unknown[][] = []
    for (const text of statements) ({ rows } = await client.query<unknown[]>({ text, rowMode: 'array' }))
    return rows.map((row) => row.join('|'))
  })
const count = 'select count(*) from items'
const callsOn = async (node: number): Promise<string[]> =>
  sql(cluster.urlOf(node), `select calls from pg_stat_statements where query = '${count}'`)

before(async () => {
  if (skip) return
  cluster = await startCluster({ nodes: 2 })
  await sql(cluster.url, 'create extension pg_stat_statements')
  await assert.rejects(sql(cluster.url, 'table pg_stat_statements'), /must be loaded via "shared_preload_libraries"/)
  await cluster.command(['config', 'set', 'shared_preload_libraries=pg_stat_statements'])
  await waitForAllServing(cluster)
})
after(() => cluster?.[Symbol.asyncDispose]())

test('the view has the statements of clients, and none of Allwrite’s own', { skip }, async () => {
  const statements = [
    'create table items (id serial primary key, n int)',
    'insert into items default values',
    'select from items for update',
    'update items set n = id',
    'alter table items add note text',
    'create index on items (n)',
    'delete from items',
  ]
  await sql(cluster.url, 'select pg_stat_statements_reset()')
  await sql(
    cluster.url,
    ...statements.slice(0, 2),
    'begin',
    ...statements.slice(2, 4),
    'commit',
    ...statements.slice(4),
  )
  const shown = await sql(cluster.urlOf(2), 'select query from pg_stat_statements')
  assert.deepEqual(shown.toSorted(), [...statements, 'select pg_stat_statements_reset()'].toSorted())
})

test('times are combined over the nodes', { skip }, async () => {
  await sql(cluster.urlOf(1), 'select pg_sleep(0.01)', 'select pg_sleep(0.01)')
  await sql(cluster.urlOf(2), 'select pg_sleep(0.6)')
  const checks = `select calls, rows, min_exec_time < 600 and max_exec_time >= 600, abs(mean_exec_time * 3 - total_exec_time) < 0.001,
      abs(stddev_exec_time - (select stddev_pop(t) from unnest(array[min_exec_time, max_exec_time, total_exec_time - min_exec_time - max_exec_time]) t)) < 0.001
    from pg_stat_statements where query = 'select pg_sleep($1)'`
  assert.deepEqual(await sql(cluster.url, checks), ['3|3|true|true|true'])
})

test('a role sees only its own texts, and resets only with the privilege', { skip }, async () => {
  await sql(cluster.url, 'create role clerk')
  const asClerk = (...statements: string[]): Promise<string[]> => sql(cluster.urlOf(1), 'set role clerk', ...statements)
  assert.deepEqual(
    await asClerk('select now()', 'select distinct query, queryid is null from pg_stat_statements order by 2'),
    ['select now()|false', '<insufficient privilege>|true'],
  )
  await assert.rejects(asClerk('select pg_stat_statements_reset()'), { code: '42501' })
  await assert.rejects(asClerk('select allwrite.reset_statements(0, 0, 0, false)'))
  await sql(cluster.url, 'grant execute on function pg_stat_statements_reset to clerk')
  await asClerk(`select pg_stat_statements_reset('clerk'::regrole)`)
  const left = `select query from pg_stat_statements where query in ('select now()', 'delete from items')`
  assert.deepEqual(await sql(cluster.urlOf(2), left), ['delete from items'])
})

test('totals survive the crash of each node, and a reset reaches a node that was down', { skip }, async () => {
  await sql(cluster.urlOf(1), count, count)
  await sql(cluster.urlOf(2), count)
  for (const [lost, other, calls] of [
    [1, 2, 3],
    [2, 1, 4],
  ] as const) {
    assert.deepEqual(await callsOn(other), [`${calls}`])
    await cluster.command(['kill', `n${lost}`])
    assert.deepEqual(await callsOn(other), [`${calls}`])
    await cluster.command(['start', `n${lost}`])
    await waitForAllServing(cluster)
    await sql(cluster.urlOf(lost), count)
  }
  assert.deepEqual([await callsOn(1), await callsOn(2)], [['5'], ['5']])

  // After a clean stop, the server still has its entries.
  await cluster.command(['stop', 'n2'])
  await sql(cluster.urlOf(1), 'select pg_stat_statements_reset()', count)
  await cluster.command(['start', 'n2'])
  await waitForAllServing(cluster)
  assert.deepEqual([await callsOn(2), await callsOn(1)], [['1'], ['1']])
  await assertAllEqual(cluster)
})
