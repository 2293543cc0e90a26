/** Checks that row identifiers that applications keep (xmin and ctid) mean the same on every node. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { assertAllEqual } from '#testing/equality.ts'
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
