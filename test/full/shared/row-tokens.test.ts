/** Checks that row identifiers that applications keep (xmin and ctid) mean the same on every node. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { startPlainServer } from '#testing/plain-server.ts'
import { useSharedCluster } from '../../system/rules-cluster.ts'

const bench = useSharedCluster()

test('optimistic locking with an xmin read on another node succeeds until the row changes', async () => {
  await bench.setUp(
    'drop table if exists doc',
    'create table doc (id int primary key, body text, at timestamptz default now())',
    `insert into doc values (1, 'a')`,
  )
  const [here, there] = [await bench.on(1), await bench.on(2)]
  const read = async () => (await here.query<{ xmin: string }>('select body, xmin from doc where id = 1')).rows[0]?.xmin
  const save = { text: 'update doc set body = $1 where id = 1 and xmin = $2::xid returning xmin' }
  await there.query(`set timezone = 'Asia/Kolkata'; set datestyle = 'SQL, DMY'`)
  const first = await read()
  const saved = await there.query<{ xmin: string }>({ ...save, values: ['b', first] })
  assert.equal(saved.rowCount, 1)
  await assertAllEqual(bench.cluster())
  assert.equal(await read(), saved.rows[0]?.xmin)
  assert.equal((await there.query({ ...save, values: ['c', first] })).rowCount, 0)
  await here.query(`begin; update doc set body = 'd' where xmin = '${await read()}'; commit`)
  assert.deepEqual((await here.query('select body from doc')).rows, [{ body: 'd' }])
})

test('identical rows without a key are each deleted once, by ctids read on another node', async () => {
  await bench.setUp(
    'drop table if exists note',
    'create table note (t text)',
    `insert into note values ('a'), ('b'), ('b'), ('b'), ('c')`,
  )
  const [here, there] = [await bench.on(1), await bench.on(2)]
  await here.query('begin')
  await here.query(`insert into note select 'never' from generate_series(1, 9)`)
  await here.query('rollback')
  await here.query(`insert into note values ('late')`)
  await assertAllEqual(bench.cluster())
  const { rows } = await here.query<{ ctid: string; t: string }>('select ctid, t from note order by t')
  const places = rows.map(({ ctid }) => ctid)
  const gone = async (sql: string, value: unknown) =>
    (await there.query<{ t: string }>(sql, [value])).rows.map(({ t }) => t)
  assert.deepEqual(await gone('delete from note where ctid = $1::tid returning t', places[1]), ['b'])
  assert.deepEqual(await gone('delete from note where ctid = any ($1::tid[]) returning t', [places[0], places[2]]), [
    'a',
    'b',
  ])
  assert.deepEqual((await there.query('select t from note order by t')).rows, [{ t: 'b' }, { t: 'c' }, { t: 'late' }])
  assert.deepEqual((await there.query(`delete from note where ctid = '${places[4]}' returning t`)).rows, [{ t: 'c' }])
  assert.deepEqual(await gone('delete from note where ctid = any ($1) returning t', [places[5]]), ['late'])
})

/** Combines each way to read the ctid of a row with each way to compare it, and returns the rows that match. */
const matchesOn = (url: string, columns: string) =>
  withClient(url, async (client) => {
    const ask = async (text: string, ...values: unknown[]) =>
      [await client.query({ text, values, rowMode: 'array' })].flat().flatMap(({ rows }) => rows.map((row) => row[0]))
    await ask(
      `drop table if exists twin; create table twin (${columns}); insert into twin values ('a'), ('a'), ('b'), ('c')`,
    )
    const matches: unknown[] = []
    for (const read of [
      `select ctid from twin where v = 'a'`,
      'select ctid from twin order by ctid desc',
      'select min(ctid) from twin union all select max(ctid) from twin',
      'begin; declare c cursor for select ctid from twin; fetch 2 c; commit',
      'with n as (select ctid from twin) table n',
    ]) {
      const [first, second] = await ask(read)
      matches.push(
        await ask('select v from twin order by ctid = $1 desc, v', first),
        await ask('select distinct ctid = $1 from twin order by ctid = $1', first),
        await ask(`begin; delete from twin using (select) s where ctid <> '${first}' returning v; rollback`),
      )
      for (const condition of [
        'ctid = $1',
        '$1 = twin.ctid',
        'ctid <> $1',
        'ctid != cast($1 as tid)',
        'ctid is distinct from ($1)',
        'ctid::text = $1',
        'ctid = $1::text::tid',
        `ctid in ($1, '${second}')`,
        'ctid not in ($1)',
        'ctid not in ($1, null)',
        "ctid::text in ($1, '', '(0,03)')",
        "ctid::text <> '' and ctid <= '(2147483647,32767)' and ctid = $1",
        `ctid = any (array[$1, '${second}']::tid[])`,
        'ctid <> all (array[$1::tid])',
        `ctid = $1 or ctid = tid '${first}'`,
        `ctid between '(0,0)' and '(9,65535)' and ctid <> $1`,
      ]) {
        const sql = `select v from twin where ${condition} order by v`
        matches.push([
          read,
          await ask(sql, first),
          await ask(sql.replace('$1', `'${first}'`)),
          await ask(`prepare p as ${sql}; execute p ('${first}'); deallocate p`),
        ])
      }
    }
    return matches
  })

test('a ctid matches the same rows as in PostgreSQL, however it is read and compared', async () => {
  await using plain = await startPlainServer()
  for (const columns of ['v text, id serial primary key', 'v text'])
    assert.deepEqual(await matchesOn(bench.cluster().url, columns), await matchesOn(plain.url, columns))
})

test('a range of ctids rejects a locator, and accepts the values that another range has returned', async () => {
  await bench.setUp('create table paged as select generate_series(1, 3) as n')
  const client = await bench.on(1)
  const page = async (after: string) =>
    (await client.query('select ctid, n from paged where ctid > $1 order by ctid limit 1', [after])).rows[0]
  await assert.rejects(page((await client.query('select ctid from paged')).rows[0].ctid), { code: '0A000' })
  assert.equal((await page((await page('(0,0)')).ctid)).n, 2)
})
