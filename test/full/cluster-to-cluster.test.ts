/** Runs the commands of docs/migrate.md, "Move to another cluster", while an application writes to the old cluster. */
import assert from 'node:assert/strict'
import { delimiter, dirname } from 'node:path'
import { test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import { checksums, waitForQuiescence } from '#testing/equality.ts'
import { describeErrors, loadTable, lostRows, startLoad } from '#testing/load.ts'
import { openTerminal } from '#testing/terminal.ts'
import { condaForgeBinDir } from '#testing/tools.ts'
import { until } from '#testing/wait.ts'

const conninfoOf = (url: string): string => {
  const { hostname, port, username, password } = new URL(url)
  return `host=${hostname} port=${port} user=${username} password=${password}`
}
const shopAt = (url: string): string => url.replace(/\/postgres$/, '/shop')
const run = (url: string, sql: string): Promise<unknown> =>
  withClient(url, async (client) => Object.values((await client.query(sql)).rows?.[0] ?? {})[0])

const schema = `${loadTable};
  create table "Order Items" (id serial primary key, note text, size int generated always as (length(note)) stored);
  insert into "Order Items" (note) select 'early' from generate_series(1, 100);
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
    const { type } = openTerminal({
      folder: dirname(fresh.dir),
      env: {
        PATH: [condaForgeBinDir(), process.env['PATH']].filter(Boolean).join(delimiter),
        OLD: conninfoOf(old.url),
        NEW: conninfoOf(fresh.url),
      },
      own: new Map(),
    })
    /** A pipeline exits with the code of its last command, so the output must be checked too. */
    const succeed = async (command: string): Promise<void> => assert.doesNotMatch(await type(command), /error/i)

    const load = startLoad([second], 1)
    try {
      await succeed(
        `pg_dumpall -d "$OLD" --roles-only | grep -Ev '^(CREATE|ALTER) ROLE (allwrite|allwrite_proxy|postgres|rds_iam)[ ;]' | psql "$NEW" -v ON_ERROR_STOP=1`,
      )
      await succeed(
        `psql "$OLD dbname=shop" -c 'CREATE TABLE cutover (id int PRIMARY KEY)' -c 'CREATE PUBLICATION move FOR ALL TABLES'`,
      )
      await succeed(
        `pg_dump "$OLD dbname=shop" --create --schema-only --no-subscriptions | psql "$NEW" -v ON_ERROR_STOP=1`,
      )
      await succeed(
        `psql "$NEW dbname=shop" -c "CREATE SUBSCRIPTION move_shop CONNECTION '$OLD dbname=shop' PUBLICATION move"`,
      )
      const progress = `psql "$NEW dbname=shop" -c 'SELECT tables_to_copy, last_error FROM allwrite.subscriptions'`
      await until('the tables are copied', async () => assert.match(await type(progress), /^ +0 \| *$/m) ?? true, {
        everyMs: 200,
      })
      // The sequence advances on a node other than the one that is dumped.
      await run(second, `insert into "Order Items" (note) select 'late' from generate_series(1, 100)`)
      await run(second, 'update keyless set price = 5 where price = 1')
    } finally {
      await load.stop()
    }
    await succeed(`psql "$OLD dbname=shop" -c 'INSERT INTO cutover VALUES (1)'`)
    const marker = `psql "$NEW dbname=shop" -c 'SELECT count(*) FROM cutover'`
    await until('the marker has arrived', async () => /^ +1$/m.test(await type(marker)), { everyMs: 200 })
    await succeed(
      `psql "$OLD dbname=shop" -At -c "SELECT format('exclude table_data %I.%I', schemaname, tablename) FROM pg_tables" > tables.filter`,
    )
    await succeed(
      `pg_dump "$OLD dbname=shop" --data-only --filter tables.filter | psql "$NEW dbname=shop" -v ON_ERROR_STOP=1`,
    )
    const moved = shopAt(fresh.url)
    assert.deepEqual(await withClient(moved, checksums), await withClient(first, checksums))
    await succeed(
      `psql "$NEW dbname=shop" -c 'DROP SUBSCRIPTION move_shop' -c 'DROP PUBLICATION move' -c 'DROP TABLE cutover' -c 'ANALYZE'`,
    )

    assert.deepEqual([load.acknowledged.length > 0, describeErrors(load)], [true, 'none'])
    assert.deepEqual(await withClient(moved, (client) => lostRows(load, client)), [])
    assert.equal(await run(moved, `select nextval('"Order Items_id_seq"') > max(id) from "Order Items"`), true)
    assert.equal(await run(moved, "select encode(lo_get(4242), 'escape')"), 'picture')
    assert.equal(await run(moved.replace(/\/\/.*@/, '//app:secret@'), 'select count(*)::int from "Order Items"'), 200)
    assert.equal(await run(first, "select count(*)::int from pg_replication_slots where slot_name like 'move%'"), 0)
  },
)
