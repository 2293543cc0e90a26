/**
 * A sequence reports exhaustion, or starts a new cycle, only when the cluster has allocated all of its values.
 */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type pg from 'pg'
import { needsCluster } from '#testing/cluster.ts'
import { fieldsOf } from '#testing/errors.ts'
import { signal } from '#testing/processes.ts'
import { useCluster } from '../system/rules-cluster.ts'

const skip = needsCluster
const bench = useCluster({ nodes: 3 })

const valueOf = async (client: pg.Client, sql: string): Promise<number> =>
  Number(Object.values((await client.query<Record<string, unknown>>(sql)).rows[0] ?? {})[0])

/** Repeats the statement until the sequence is exhausted, and returns the values and the error message. */
const useUp = async (client: pg.Client, sql: string): Promise<{ values: number[]; message: string }> => {
  const values: number[] = []
  for (;;) {
    try {
      values.push(await valueOf(client, sql))
    } catch (thrown) {
      const { code, message } = fieldsOf(thrown)
      assert.equal(code, '2200H', message)
      return { values, message }
    }
  }
}

const sorted = (values: readonly number[]): number[] => values.toSorted((a, b) => a - b)
const series = (first: number, count: number, step = 1): number[] =>
  sorted(Array.from({ length: count }, (_, i) => first + i * step))

/** Allocates a value on each node while the earlier ones keep their transactions open, so that each takes a range. */
const spread = async (sql: string, nodes = [1, 2, 3]): Promise<number[]> => {
  const values: number[] = []
  for (const node of nodes) {
    await (await bench.on(node)).query('begin')
    values.push(await valueOf(await bench.on(node), sql))
  }
  for (const node of nodes) await (await bench.on(node)).query('commit')
  return values
}

test('nodes that have never had a client return their shares', { skip }, async () => {
  const client = await bench.on(1)
  await client.query('create sequence shared maxvalue 1100')
  const { values } = await useUp(client, `select nextval('shared')`)
  assert.deepEqual(sorted(values), series(1, 1100))
})

test('one node gets every value that the others have not used, and then PostgreSQL’s error', { skip }, async () => {
  await bench.setUp('create sequence ticket maxvalue 999')
  const sql = `select nextval('ticket')`
  const first = await spread(sql)
  await (await bench.on(1)).query('begin')
  first.push(await valueOf(await bench.on(1), sql))
  const { values, message } = await useUp(await bench.on(2), sql)
  await (await bench.on(1)).query('commit')
  assert.deepEqual(sorted([...first, ...values]), series(1, 999))
  assert.equal(message, 'nextval: reached maximum value of sequence "ticket" (999)')
  await bench.setUp('alter sequence ticket restart')
  assert.equal(await valueOf(await bench.on(2), sql), 1)
})

const kinds: Readonly<Record<string, readonly [create: string, allocate: string, expected: number[]]>> = {
  'a descending sequence with a step': [
    'create sequence down increment -7 minvalue -2000',
    `select nextval('down')`,
    series(-1, 286, -7),
  ],
  'a smallserial column': [
    'create table small (id smallserial primary key); alter sequence small_id_seq restart 32468',
    'insert into small default values returning id',
    series(32468, 300),
  ],
  'an identity column': [
    'create table own (id int generated always as identity (maxvalue 600 increment 2) primary key)',
    'insert into own default values returning id',
    series(1, 300, 2),
  ],
}
for (const [name, [create, sql, expected]] of Object.entries(kinds)) {
  test(`nodes that compete for ${name} use each value exactly once`, { skip }, async () => {
    await bench.setUp(create)
    const results = await Promise.all([1, 2, 3].map(async (node) => useUp(await bench.on(node), sql)))
    assert.deepEqual(sorted(results.flatMap(({ values }) => values)), expected)
  })
}

test('with a cache, only values that a session has cached can be skipped', { skip }, async () => {
  await bench.setUp('create sequence cached maxvalue 200 cache 3')
  const sql = `select nextval('cached')`
  const values = [...(await spread(sql)), ...(await useUp(await bench.on(2), sql)).values]
  assert.equal(new Set(values).size, values.length)
  assert.ok(values.length >= 200 - 3 * 2, `${values.length} values`)
})

test('with a cache, explicit transactions get new ranges without a serialization failure', { skip }, async () => {
  await bench.setUp('create sequence batches maxvalue 200 cache 5')
  const values: number[] = []
  for (let round = 0; round < 40; round++) values.push(...(await spread(`select nextval('batches')`)))
  assert.equal(new Set(values).size, values.length)
})

test('one statement can insert a row for every value of a small sequence', { skip }, async () => {
  await bench.setUp('create table bulk (id int generated always as identity (maxvalue 999) primary key)')
  await (await bench.on(2)).query('insert into bulk select from generate_series(1, 999)')
})

test('a CYCLE sequence wraps around only after all its values', { skip }, async () => {
  await bench.setUp('create sequence lap maxvalue 200 cycle')
  const sql = `select nextval('lap')`
  const values = await spread(sql)
  for (let i = values.length; i < 600; i++) values.push(await valueOf(await bench.on(i % 50 < 45 ? 2 : 3), sql))
  for (const lap of [0, 1, 2]) assert.deepEqual(sorted(values.slice(lap * 200, lap * 200 + 200)), series(1, 200))
})

test('a paused node keeps its values, and they are available again when it resumes', { skip }, async () => {
  await bench.setUp('create sequence paused maxvalue 300')
  const sql = `select nextval('paused')`
  const values = await spread(sql)
  const agent = (await bench.cluster().status())[2]!.agentPid!
  signal(agent, 'SIGSTOP')
  const during = await useUp(await bench.on(1), sql).finally(() => signal(agent, 'SIGCONT'))
  assert.ok(values.length + during.values.length < 300)
  const after = await useUp(await bench.on(3), sql)
  assert.deepEqual(sorted([...values, ...during.values, ...after.values]), series(1, 300))
})

test('a node that has crashed loses its values and repeats none', { skip }, async () => {
  await bench.setUp('create sequence crashed maxvalue 300')
  const sql = `select nextval('crashed')`
  const values = await spread(sql)
  await bench.cluster().command(['kill', 'n3'])
  values.push(...(await useUp(await bench.on(1), sql)).values)
  await bench.cluster().command(['start', 'n3'])
  await bench.serving()
  values.push(...(await bench.withClient(3, (client) => useUp(client, sql))).values)
  assert.equal(new Set(values).size, values.length)
  assert.ok(values.length >= 300 - 32, `${values.length} values`)
})

test(
  'after a node has failed, no statement waits for its active range, and the other nodes still hand over theirs',
  { skip },
  async () => {
    await bench.setUp('create sequence orphaned; create sequence owned')
    const lost = await bench.withClient(3, (client) => valueOf(client, `select nextval('orphaned')`))
    const owned = await bench.withClient(2, (client) => valueOf(client, `select nextval('owned')`))
    await bench.cluster().command(['kill', 'n3'])
    const client = await bench.on(1)
    const requests = () =>
      valueOf(client, `select count(*) from allwrite.numbering where node = 1 and question::text ~ 'orphaned|owned'`)
    assert.ok((await valueOf(client, `select nextval('orphaned')`)) > lost)
    assert.equal(await requests(), 0)
    assert.ok((await valueOf(client, `select nextval('owned')`)) > owned)
    assert.equal(await requests(), 1)
    await bench.cluster().command(['start', 'n3'])
    await bench.serving()
  },
)
