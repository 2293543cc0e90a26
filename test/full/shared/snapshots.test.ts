/** A transaction is visible in pg_current_snapshot() exactly if the statement can see its rows. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { Client } from 'pg'
import { until } from '#testing/wait.ts'
import { WireSession } from '#testing/wire-differential/client.ts'
import { execution, query, sync } from '#testing/wire-differential/script.ts'
import { useSharedCluster } from '../../system/rules-cluster.ts'

const bench = useSharedCluster()
const nodes = [1, 2, 3]

const valueOf = async (client: Client, text: string, values: unknown[] = []): Promise<string> =>
  String((await client.query<unknown[]>({ text, values, rowMode: 'array' })).rows[0]?.[0])

const createGrants = (): Promise<void> =>
  bench.setUp(
    'drop table if exists grants',
    'create table grants (name text primary key, created xid8 not null default pg_current_xact_id(), deleted xid8)',
  )

test('a grant and its revocation are in every node’s snapshot at once, while an older transaction is open', async () => {
  await createGrants()
  const granted = `select count(*) from grants where name = $1 and pg_visible_in_snapshot(created, pg_current_snapshot())
    and not coalesce(txid_visible_in_snapshot(deleted::text::bigint, txid_current_snapshot()), false)`
  await bench.withClient(1, async (held) => {
    await held.query('begin')
    const heldId = await valueOf(held, "insert into grants values ('held') returning created")
    const snapshots: string[] = []
    for (const number of nodes) {
      const [writer, name] = [await bench.on(number), `user ${number}`]
      await bench.withClient((number % nodes.length) + 1, async (reader) => {
        await reader.query("set allwrite.consistency = 'cluster'")
        await writer.query('insert into grants values ($1)', [name])
        for (const client of [writer, reader]) assert.equal(await valueOf(client, granted, [name]), '1')
        await writer.query('update grants set deleted = pg_current_xact_id() where name = $1', [name])
        for (const client of [writer, reader]) assert.equal(await valueOf(client, granted, [name]), '0')
        snapshots.push(await valueOf(reader, 'select pg_current_snapshot()'))
      })
    }
    const isVisible = 'select pg_visible_in_snapshot($1::xid8, coalesce($2::pg_snapshot, pg_current_snapshot()))'
    assert.equal(await valueOf(held, isVisible, [heldId, null]), 'false')
    await held.query('commit')
    assert.equal(await valueOf(held, isVisible, [heldId, null]), 'true')
    for (const snapshot of snapshots) assert.equal(await valueOf(held, isVisible, [heldId, snapshot]), 'false')
  })
})

test('under concurrent writers, each snapshot contains exactly the commits that its statement saw', async () => {
  await createGrants()
  const levels = ['read committed', 'repeatable read', 'serializable']
  let writing = true
  const write = (number: number, kind: number): Promise<void> =>
    bench.withClient(number, async (client) => {
      for (let round = 0; round < 20; round++) {
        await client.query(`begin isolation level ${levels[kind]}`)
        // This transaction has a local ID for several terms before it asks for a cluster-wide one.
        if (kind === 1) await client.query('select allwrite.raw_pg_current_xact_id(), pg_sleep(0.08)')
        await client.query('insert into grants values ($1)', [`${number} ${kind} ${round}`])
        await client.query(round % 5 === 4 ? 'rollback' : 'commit')
      }
    })
  const seen: { snapshot: string; names: string[] }[] = []
  const read = (number: number): Promise<void> =>
    bench.withClient(number, async (client) => {
      await client.query(`set default_transaction_isolation = '${levels[number - 1]}'`)
      const sql = 'select pg_current_snapshot()::text as snapshot, array(select name from grants order by 1) as names'
      await until(
        'the writers have finished',
        async () => {
          seen.push(...(await client.query<(typeof seen)[number]>(sql)).rows)
          return !writing
        },
        { msMax: 120_000 },
      )
    })
  const readers = Promise.all(nodes.map(read))
  await Promise.all(nodes.flatMap((number) => [0, 1, 2].map((kind) => write(number, kind)))).finally(() => {
    writing = false
  })
  await readers
  await bench.setUp()
  assert(new Set(seen.map(({ names }) => names.length)).size > 3)
  const client = await bench.on(1)
  for (const { snapshot, names } of seen) {
    const sql = 'select array(select name from grants where pg_visible_in_snapshot(created, $1) order by 1) as names'
    assert.deepEqual((await client.query(sql, [snapshot])).rows, [{ names }], snapshot)
  }
  const isIdle = 'select not exists (select from allwrite.transaction_commit)'
  await until('no row of a decided transaction is left', async () => (await valueOf(client, isIdle)) === 'true')
})

test('SERIALIZABLE transactions that store their ID and snapshot do not conflict', async () => {
  await bench.setUp(
    'drop table if exists revisions',
    'create table revisions (xid xid8 default pg_current_xact_id(), snapshot pg_snapshot default pg_current_snapshot())',
  )
  await bench.withClient(1, async (other) => {
    const clients = [await bench.on(1), other]
    for (let round = 0; round < 12; round++) {
      for (const sql of ['begin isolation level serializable', 'insert into revisions default values', 'commit'])
        for (const client of clients) await client.query(sql)
    }
    assert.equal(
      await valueOf(other, 'select count(*) from revisions where pg_visible_in_snapshot(xid, snapshot)'),
      '0',
    )
  })
})

test('errors in a savepoint take no snapshot, so a transaction that retries its LOCK TABLE sees the holder’s rows', async () => {
  await createGrants()
  const failing = ['lock table grants nowait', 'fetch 1 from missing', "set timezone = 'nowhere'"]
  for (const isPrepared of [false, true])
    await bench.withClient(1, async (reader) => {
      const send = (text: string) => reader.query(isPrepared ? { text, name: text } : text)
      const holder = await bench.on(1)
      await holder.query('begin')
      await holder.query(`insert into grants values ('${isPrepared}')`)
      await reader.query('begin isolation level repeatable read; savepoint s')
      for (const text of [...failing, ...failing]) {
        await assert.rejects(send(text))
        await send('rollback to s')
      }
      await holder.query('commit')
      await send('lock table grants')
      assert.equal(await valueOf(reader, 'select count(*) from grants where name = $1', [String(isPrepared)]), '1')
      await send('commit')
    })
})

test('an error in a savepoint takes no snapshot if an earlier transaction of its batch has run DDL', async () => {
  await createGrants()
  const reader = await WireSession.open(new URL(bench.cluster().urlOf(1)), 60_000)
  const batch =
    'begin isolation level repeatable read; create table earlier (); commit and chain; savepoint s; lock table missing'
  await reader.send([...batch.split('; ').flatMap((sql) => execution(sql)), sync])
  await reader.send([query('rollback to s'), query('show work_mem')])
  await (await bench.on(1)).query("insert into grants values ('later')")
  const responses = await reader.send([query('select name from grants')])
  await reader.end()
  assert(responses.flat().includes('D later'), responses.join())
})

test('LOCK TABLE takes no snapshot after its session has lost a conflict', async () => {
  await createGrants()
  await bench.setUp('create table guarded (id int primary key)')
  await bench.withClient(1, async (reader) => {
    await reader.query('begin; insert into guarded values (1)')
    await (await bench.on(2)).query('insert into guarded values (1)')
    await assert.rejects(reader.query('commit'), { code: '40001' })
    await reader.query('begin isolation level repeatable read')
    await reader.query('lock table guarded in share mode')
    await (await bench.on(1)).query("insert into grants values ('later')")
    assert.equal(await valueOf(reader, 'select count(*) from grants'), '1')
    await reader.query('commit')
  })
})

test('writes are replicated after a command that creates a table has failed in a savepoint', async () => {
  await createGrants()
  const rows = 'select 1 / (n - 1) as n from generate_series(1, 1) n'
  const failing = [
    `create table failed as ${rows}`,
    `create temp table failed as ${rows}`,
    `select * into temp failed from (${rows}) r`,
    `explain analyze create table failed as ${rows}`,
    "do $$ begin create table failed (n int default 'x'); end $$",
  ]
  const client = await bench.on(1)
  for (const text of failing) {
    await client.query('begin; savepoint s')
    await assert.rejects(client.query(text))
    await client.query('rollback to s')
    await client.query('insert into grants values ($1)', [text])
    await client.query('commit')
  }
  assert.equal(await bench.everywhere('select count(*) from grants'), String(failing.length))
})
