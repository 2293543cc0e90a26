/** On every node, a large transaction blocks only the transactions that need its rows. */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type { Client } from 'pg'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { waitForAllServing } from '#testing/convergence.ts'
import { until } from '#testing/wait.ts'

const skip = needsCluster
const rows = 20_000

let cluster: Cluster
before(async () => {
  if (skip !== false) return
  cluster = await startCluster({ nodes: 3 })
})
after(() => cluster?.[Symbol.asyncDispose]())

/**
 * Creates a large `log` table without indexes, and a `till` table for other clients. Waits until all nodes have them.
 */
const fill = async (client: Client): Promise<void> => {
  await client.query(`drop table if exists log, till; create table log (seen timestamptz, tag uuid, note text)`)
  await client.query(
    'create table till (id int primary key, n int); insert into till select g, 0 from generate_series(1, 3) g',
  )
  // Some rows are duplicates, so a change may be applied to any one of them.
  await client.query(
    `insert into log select now(), null, repeat(md5((g / 2)::text), 2) from generate_series(1, ${rows}) g`,
  )
  await assertAllEqual(cluster)
}

const countOf = async (client: Client): Promise<number> =>
  (await client.query<{ count: number }>('select count(*)::int from log')).rows[0]!.count

/** Returns true if a transaction has started to modify the table on this node. */
const begun = async (client: Client, table = 'log'): Promise<boolean> =>
  (
    await client.query(
      `select from pg_lock_status() where relation = '${table}'::regclass and mode = 'RowExclusiveLock'`,
    )
  ).rowCount! > 0

test('other transactions commit on a node while it applies a large remote transaction', { skip }, async () => {
  const [home, other] = [await cluster.connect(1), await cluster.connect(2)]
  await fill(home)
  // Above a certain size, even changes that the apply worker would handle as quickly are applied speculatively.
  await home.query(`create table stock (id int primary key, log int default 0, note text)`)
  await home.query(`insert into stock (id, note) select g, repeat('x', 90) from generate_series(1, ${rows}) g`)
  await assertAllEqual(cluster)
  for (const [statement, table, done] of [
    ['delete from log', 'log', 'select count(*) = 0 as done from log'],
    ['update stock set log = 1', 'stock', 'select log = 1 as done from stock where id = 1'],
  ] as const) {
    const large = home.query(statement)
    await until(`its rows are being changed: ${statement}`, () => begun(other, table), { everyMs: 1 })
    let commits = 0
    for (;;) {
      await other.query('update till set n = n + 1 where id = 2')
      if ((await other.query<{ done: boolean }>(done)).rows[0]?.done === true) break
      commits += 1
    }
    assert.equal((await large).rowCount, rows)
    assert(commits > 0, `a commit was acknowledged before all rows were changed: ${statement}`)
    await assertAllEqual(cluster)
  }
  await Promise.all([home.end(), other.end()])
})

// The index is slow to fill, so that the load lasts long enough to be observed.
const create = (more = ''): string =>
  `create table loaded (id int, words text[]${more}); create index on loaded using gin (words) with (fastupdate = off)`
const load = `insert into loaded (id, words)
  select g, regexp_split_to_array(md5(g::text) || md5((-g)::text), '[a-c]') from generate_series(1, ${rows}) g`
for (const [what, setUp, transaction] of [
  ['a table that it has truncated', create(), `truncate loaded; ${load}`],
  ['a table that it has altered', create(), `alter table loaded add note text; ${load}`],
  ['a table with a generated column', create(', twice int generated always as (id * 2) stored'), load],
] as const)
  test(`other transactions commit on a node while it applies one that loads ${what}`, { skip }, async () => {
    const [home, other] = [await cluster.connect(1), await cluster.connect(2)]
    await home.query(`drop table if exists loaded, sales; create table sales (id int); ${setUp}`)
    await assertAllEqual(cluster)
    const loading = home.query(transaction)
    await until('its rows are being loaded', () => begun(other, 'loaded'), { everyMs: 1 })
    await other.query('insert into sales values (1)')
    assert(await begun(other, 'loaded'), 'the commit was acknowledged before the load was committed')
    await loading
    await other.query(`set allwrite.consistency = 'cluster'`)
    await other.query('insert into loaded (id) values (0)')
    assert.deepEqual((await other.query('select count(*)::int from loaded')).rows, [{ count: rows + 1 }])
    await assertAllEqual(cluster)
    await Promise.all([home.end(), other.end()])
  })

test(
  'a node that is killed while applying a large transaction has that transaction after it restarts',
  { skip },
  async () => {
    const [home, other, third] = [await cluster.connect(1), await cluster.connect(2), await cluster.connect(3)]
    for (const client of [other, third]) client.on('error', () => undefined)
    await fill(home)
    const deleted = home.query(`delete from log where note < '8'`)
    await until('its rows are being deleted', () => begun(other), { everyMs: 1 })
    await cluster.command(['kill', 'n2'])
    await third.query('update till set n = n + 1 where id = 3')
    const { rowCount } = await deleted
    await cluster.command(['start', 'n2'])
    await waitForAllServing(cluster)
    assert.equal(await countOf(home), rows - rowCount!)
    await assertAllEqual(cluster)
    await Promise.all([home.end(), third.end()])
  },
)

test(
  'a large transaction that aborts on its origin node leaves nothing on the nodes that were applying it',
  { skip },
  async () => {
    const [home, other] = [await cluster.connect(1), await cluster.connect(2)]
    home.on('error', () => undefined)
    await fill(home)
    const lost = assert.rejects(home.query('delete from log'))
    await until('its rows are being deleted', () => begun(other), { everyMs: 1 })
    const killer = await cluster.connect(1)
    await killer.query(`select pg_terminate_backend(pid) from pg_stat_activity where query = 'delete from log'`)
    await lost
    await until('nobody has a lock on its rows', async () => !(await begun(other)))
    assert.equal(await countOf(other), rows)
    await other.query(`delete from log where note < '8'`)
    await assertAllEqual(cluster)
    await Promise.all([other.end(), killer.end()])
  },
)
