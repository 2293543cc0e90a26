/** `allwrite import` moves a database from another cluster, while an application writes to that one. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import { checksums, waitForQuiescence } from '#testing/equality.ts'
import { describeErrors, loadTable, lostRows, startLoad } from '#testing/load.ts'
import { until } from '#testing/wait.ts'

const shopAt = (url: string): string => url.replace(/\/postgres$/, '/shop')
const run = (url: string, sql: string): Promise<unknown> =>
  withClient(url, async (client) => Object.values((await client.query(sql)).rows?.[0] ?? {})[0])

const schema = `${loadTable};
  create table "Order Items" (id serial primary key, note text, size int generated always as (length(note)) stored);
  insert into "Order Items" (note) select 'early' from generate_series(1, 100);
  create table product (id int primary key, sku text unique, size int generated always as (length(sku)) stored);
  insert into product values (1, 'tea');
  create table keyless (price int);
  insert into keyless values (1), (2);
  create table parts (id int primary key) partition by range (id);
  create table parts_low partition of parts for values from (0) to (100);
  insert into parts values (1);
  grant select on "Order Items" to readers`

test(
  'a database moves to another cluster with its roles, rows, sequences and large objects',
  { skip: needsCluster },
  async () => {
    await using old = await startCluster({ nodes: 2 })
    await using fresh = await startCluster({ nodes: 1 })
    const [first, second] = [shopAt(old.urlOf(1)), shopAt(old.urlOf(2))]
    await run(old.urlOf(1), "create role readers; create role app login password 'secret' in role readers")
    await run(old.urlOf(1), 'create database shop')
    await run(first, schema)
    await run(first, "select lo_from_bytea(4242, 'picture')")
    await waitForQuiescence(old)

    const load = startLoad([second], 1)
    try {
      await fresh.command(['import', old.url], 240_000)
      // The sequence advances on a node other than the one that is dumped.
      await run(second, `insert into "Order Items" (note) select 'late' from generate_series(1, 100)`)
      await run(second, 'update keyless set price = 5 where price = 1; update product set sku = $$coffee$$')
    } finally {
      await load.stop()
    }
    await fresh.command(['import', old.url, '--cutover', '--way-back', new URL(fresh.url).host], 240_000)
    const moved = shopAt(fresh.url)
    assert.deepEqual(await withClient(moved, checksums), await withClient(first, checksums))
    assert.deepEqual([load.acknowledged.length > 0, describeErrors(load)], [true, 'none'])
    assert.deepEqual(await withClient(moved, (client) => lostRows(load, client)), [])
    assert.equal(await run(moved, `select nextval('"Order Items_id_seq"') > max(id) from "Order Items"`), true)
    assert.equal(await run(moved, "select encode(lo_get(4242), 'escape')"), 'picture')
    assert.equal(await run(moved.replace(/\/\/.*@/, '//app:secret@'), 'select count(*)::int from "Order Items"'), 200)
    assert.equal(await run(first, "select count(*)::int from pg_replication_slots where slot_name like '%import%'"), 0)
    await run(moved, 'insert into parts values (2)')
    await until('the way back carries the row', async () => (await run(first, 'select max(id) from parts')) === 2)
  },
)
