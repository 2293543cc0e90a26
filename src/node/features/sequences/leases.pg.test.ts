// test:full only: too slow for every commit.
import assert from 'node:assert/strict'
import { after, before, beforeEach, describe, test } from 'node:test'
import {
  replicateTransaction,
  createLeasers,
  startPair,
  transact,
  type TestNode,
  type TestPair,
} from '../../catalog/testing/server-pair.ts'
import { queryOf } from '../../server/server.ts'
import { RangeSwitches } from './range-switches.ts'
import { createSequenceLeaser, exhaustedSequence, type SequenceLeaser } from './leases.ts'

let pair: TestPair
let leasers: SequenceLeaser[]
let nowMs = 0
/** The number of leases taken. */
let leases = 0

before(async () => {
  pair = await startPair()
})
after(() => pair.close())
beforeEach(async () => {
  const [origin, other] = pair.nodes
  await replicateTransaction(
    origin,
    await transact(origin.user, [
      'DROP SCHEMA IF EXISTS app CASCADE',
      'CREATE SCHEMA app',
      'SET search_path = app, public',
    ]),
    other,
  )
  await other.user.query('SET search_path = app, public')
  for (const [index, node] of pair.nodes.entries()) await node.agent.query(`SELECT allwrite.set_node(${index + 1}, 2)`)
  leases = 0
  leasers = createLeasers(
    pair,
    () => {
      leases += 1
    },
    () => nowMs,
  )
})

const [first, second] = [0, 1] as const
const nodeAt = (index: 0 | 1): TestNode => pair.nodes[index]
const leaserAt = (index: 0 | 1): SequenceLeaser => {
  const leaser = leasers[index]
  assert.ok(leaser)
  return leaser
}

/** Calls nextval as a session does: on 2200H, it leases a range and retries. */
const draw = async (index: 0 | 1, sequence: string): Promise<number> => {
  for (;;) {
    try {
      const { rows } = await nodeAt(index).user.query<{ value: string }>(`SELECT nextval('${sequence}') AS value`)
      return Number(rows[0]?.value)
    } catch (thrown) {
      if (!(thrown instanceof Error) || !('code' in thrown) || thrown.code !== '2200H') throw thrown
      await leaserAt(index).exhausted(exhaustedSequence(thrown.message) ?? '')
    }
  }
}

const drawMany = async (index: 0 | 1, sequence: string, count: number): Promise<number[]> => {
  const values = []
  for (let i = 0; i < count; i++) values.push(await draw(index, sequence))
  return values
}

/** Runs DDL on one node and applies it on the other. */
const change = async (index: 0 | 1, statements: string[]): Promise<void> => {
  const xid = await transact(nodeAt(index).user, statements)
  await replicateTransaction(nodeAt(index), xid, nodeAt(index === 0 ? 1 : 0))
}

const assertDistinct = (values: number[]): void => assert.equal(new Set(values).size, values.length)

describe('two nodes never allocate the same value', () => {
  const cases: Record<string, string> = {
    'plain sequence': 'CREATE SEQUENCE s',
    'increment 50 with start': 'CREATE SEQUENCE s INCREMENT 50 START 7',
    descending: 'CREATE SEQUENCE s INCREMENT -3',
    cached: 'CREATE SEQUENCE s CACHE 20',
    smallint: 'CREATE SEQUENCE s AS smallint',
    'negative start': 'CREATE SEQUENCE s MINVALUE -1000 START -1000',
  }
  for (const [name, create] of Object.entries(cases)) {
    test(name, async () => {
      await change(first, [create])
      const [a, b] = await Promise.all([drawMany(first, 's', 300), drawMany(second, 's', 300)])
      assertDistinct([...a, ...b])
      const step = Number(/INCREMENT (-?\d+)/.exec(create)?.[1] ?? 1)
      const all = [...a, ...b]
      for (const value of all) assert.equal(Math.abs((value - (all[0] ?? 0)) % step), 0)
    })
  }

  test('when both nodes allocate and poll concurrently', async () => {
    await change(first, ['CREATE TABLE t(id bigserial PRIMARY KEY)'])
    const values: number[] = []
    for (let round = 0; round < 8; round++) {
      const drawn = await Promise.all([drawMany(first, 't_id_seq', 40), drawMany(second, 't_id_seq', 40)])
      values.push(...drawn.flat())
      await Promise.all([leaserAt(first).poll(), leaserAt(second).poll()])
    }
    assertDistinct(values)
  })
})

/** Calls nextval without the leaser's help. */
const next = async (index: 0 | 1, sequence: string): Promise<number> => {
  const { rows } = await nodeAt(index).user.query<{ value: string }>(`SELECT nextval('${sequence}') AS value`)
  return Number(rows[0]?.value)
}

describe('every node can allocate from its initial share without a lease', () => {
  const cases: Record<string, { statements: string[]; origin: number; other: number }> = {
    int4: { statements: ['CREATE SEQUENCE s AS integer'], origin: 1, other: 65537 },
    int8: { statements: ['CREATE SEQUENCE s'], origin: 1, other: 65537 },
    'smallint: a 64th': { statements: ['CREATE SEQUENCE s AS smallint'], origin: 1, other: 512 },
    'INCREMENT 50': { statements: ['CREATE SEQUENCE s INCREMENT 50'], origin: 1, other: 1 + 65536 * 50 },
    descending: { statements: ['CREATE SEQUENCE s INCREMENT -1'], origin: -1, other: -65537 },
    'values that the transaction itself allocated come first': {
      statements: ['CREATE SEQUENCE s AS integer', `SELECT nextval('s') FROM generate_series(1, 5000)`],
      origin: 5001,
      other: 70537,
    },
    'RESTART WITH': {
      statements: ['CREATE SEQUENCE s AS integer', 'ALTER SEQUENCE s RESTART WITH 77'],
      origin: 77,
      other: 65613,
    },
  }
  for (const [name, { statements, origin, other }] of Object.entries(cases)) {
    test(name, async () => {
      await change(first, statements)
      assert.deepEqual([await next(first, 's'), await next(second, 's')], [origin, other])
      assert.equal(leases, 0)
    })
  }

  test('the creating node gets the first share, whatever its node number', async () => {
    await change(second, ['CREATE TABLE t(id serial)'])
    assert.deepEqual([await next(second, 't_id_seq'), await next(first, 't_id_seq')], [1, 65537])
  })

  test('nodes get new shares after RESTART, ALTER and TRUNCATE RESTART IDENTITY on either node', async () => {
    await change(first, ['CREATE TABLE t(id serial)'])
    assert.deepEqual([await next(first, 't_id_seq'), await next(second, 't_id_seq')], [1, 65537])
    await change(second, ['ALTER SEQUENCE t_id_seq RESTART'])
    assert.deepEqual([await next(first, 't_id_seq'), await next(second, 't_id_seq')], [65537, 1])
    await change(first, ['TRUNCATE t RESTART IDENTITY', 'INSERT INTO t DEFAULT VALUES'])
    assert.deepEqual([await next(first, 't_id_seq'), await next(second, 't_id_seq')], [2, 65538])
    await change(second, ['ALTER SEQUENCE t_id_seq INCREMENT 2'])
    const [a, b] = [await next(first, 't_id_seq'), await next(second, 't_id_seq')]
    // The new values come after both nodes' previous shares.
    assert.ok(a >= 66_562 && b >= 66_562 && a !== b, `${a} ${b}`)
    await change(second, ['ALTER TABLE t RENAME TO u', 'ALTER SEQUENCE t_id_seq RENAME TO r'])
    assert.deepEqual([await next(first, 'r'), await next(second, 'r')], [a + 2, b + 2])
    assert.equal(leases, 0)
  })

  test('a PL/pgSQL loop that catches every error can call nextval 200 times', async () => {
    await change(first, ['CREATE TABLE t(id serial)'])
    const swallowing = `DO $$ BEGIN FOR i IN 1..200 LOOP BEGIN PERFORM nextval('app.t_id_seq'); EXCEPTION WHEN OTHERS THEN RAISE 'swallowed %', SQLERRM; END; END LOOP; END $$`
    for (const node of pair.nodes) await node.user.query(swallowing)
  })
})

describe('a share is taken only once', () => {
  /** What a server draws after the DDL was applied there as if it were applied again. */
  const assertVoid = async (): Promise<void> => {
    await assert.rejects(next(second, 's'), { code: '2200H' })
    assertDistinct([await draw(first, 's'), await draw(second, 's')])
  }

  test('an agent takes no share from a record before its fence', async () => {
    await nodeAt(second).agent.query('SELECT allwrite.forget_node()')
    await change(first, ['CREATE SEQUENCE s'])
    await assertVoid()
  })

  test('a share is not taken again after a crash, even if another node alters the sequence', async () => {
    await change(first, ['CREATE SEQUENCE s'])
    const drawn = await next(second, 's')
    await nodeAt(second).agent.query('TRUNCATE allwrite.range, allwrite.node; SELECT allwrite.settle()')
    await nodeAt(second).agent.query('SELECT allwrite.set_node(2, 2)')
    await change(first, ['CREATE TABLE other(id serial)', 'ALTER SEQUENCE s OWNED BY other.id'])
    await change(first, ['ALTER SEQUENCE s RENAME TO r', 'ALTER SEQUENCE r RENAME TO s'])
    await assert.rejects(next(second, 's'), { code: '2200H' })
    assert.notEqual(await draw(second, 's'), drawn)
  })

  test('a node that the creating node did not know has to lease', async () => {
    await nodeAt(second).agent.query('SELECT allwrite.set_node(3, 3)')
    await change(first, ['CREATE SEQUENCE s'])
    await assertVoid()
  })

  test('a sequence too small to be divided is leased', async () => {
    await change(first, ['CREATE SEQUENCE s MAXVALUE 1000'])
    await assertVoid()
  })
})

test('one poll refills many empty ranges with one lease, and a poll of an idle server reads no ranges', async () => {
  const names = Array.from({ length: 40 }, (_, i) => `s${i}`)
  await change(
    first,
    names.map((name) => `CREATE SEQUENCE ${name}`),
  )
  const before = await Promise.all(names.map(async (name) => next(second, name)))
  await nodeAt(second).agent.query('TRUNCATE allwrite.range; SELECT allwrite.settle()')
  await leaserAt(second).poll()
  assert.equal(leases, 1)
  for (const [i, name] of names.entries()) assert.ok((await next(second, name)) > (before[i] ?? 0))
  const asked: string[] = []
  const idleLeaser = createSequenceLeaser({
    leaseTransaction: () => assert.fail('nothing to lease'),
    query: (sql) => {
      asked.push(sql)
      return queryOf(nodeAt(first).agent)(sql)
    },
    rangeSwitches: new RangeSwitches(() => assert.fail('nothing to grant')),
    now: () => nowMs,
  })
  // Background activity may write WAL between two polls.
  for (let tries = 0; tries < 50 && asked.length !== 1; tries++) {
    asked.length = 0
    await idleLeaser.poll()
  }
  assert.equal(asked.length, 1, asked.join('; '))
})

test('the transaction that creates a sequence can allocate any number of values', async () => {
  await change(first, [
    'CREATE TABLE t(id serial PRIMARY KEY)',
    'INSERT INTO t SELECT FROM generate_series(1, 500)',
    'ALTER SEQUENCE t_id_seq INCREMENT 2',
    'INSERT INTO t SELECT FROM generate_series(1, 100)',
  ])
  const { rows } = await nodeAt(first).user.query<{ max: number }>('SELECT max(id) FROM t')
  assert.equal(rows[0]?.max, 700)
  const values = [...(await drawMany(second, 't_id_seq', 40)), ...(await drawMany(first, 't_id_seq', 40))]
  assertDistinct(values)
  assert.ok(Math.min(...values) > 700)
})

/** Retries a statement with new ranges until it succeeds. */
const retried = async (statement: string): Promise<{ readonly tries: number; readonly rows: readonly unknown[] }> => {
  for (let tries = 0; ;) {
    try {
      const { rows } = await nodeAt(first).user.query(statement)
      return { tries, rows }
    } catch (thrown) {
      assert.ok(thrown instanceof Error && ++tries < 10, String(thrown))
      await leaserAt(first).exhausted(exhaustedSequence(thrown.message) ?? '')
    }
  }
}

test('a statement that needs many values succeeds after a few retries', async () => {
  await change(first, ['CREATE TABLE t(id serial PRIMARY KEY)', 'CREATE TABLE small(id smallserial PRIMARY KEY)'])
  const { tries } = await retried('INSERT INTO t SELECT FROM generate_series(1, 100000)')
  assert.ok(tries <= 5, `${tries} tries`)
  await retried('INSERT INTO small SELECT FROM generate_series(1, 20000)')
})

test('one statement can allocate more values than a CYCLE sequence has', async () => {
  await change(first, ['CREATE SEQUENCE s INCREMENT -5 MINVALUE -10 MAXVALUE 4 CYCLE'])
  const { rows } = await retried(`SELECT array_agg(nextval('s')::int) AS values FROM generate_series(1, 7)`)
  assert.deepEqual(rows, [{ values: [4, -1, -6, 4, -1, -6, 4] }])
})

test('leases grow with use and are taken in advance', async () => {
  await change(first, ['CREATE SEQUENCE s CACHE 20'])
  nowMs = 100_000
  let errors = 0
  for (let i = 0; i < 10_000; i++) {
    try {
      await nodeAt(first).user.query(`SELECT nextval('s')`)
    } catch {
      errors += 1
      await leaserAt(first).exhausted('s')
    }
    if (i % 100 === 0) await leaserAt(first).poll()
  }
  assert.equal(errors, 0)
  assert.ok(leases <= 8, `${leases} leases`)
})

test('the nodes together reach the declared bound, after which nextval fails with 2200H', async () => {
  await change(first, ['CREATE SEQUENCE s MAXVALUE 100'])
  const values: number[] = []
  for (let index: 0 | 1 = 0, failed = 0; failed < 2; index = index === 0 ? 1 : 0) {
    try {
      values.push(await draw(index, 's'))
      failed = 0
    } catch (thrown) {
      assert.ok(thrown instanceof Error && 'sqlState' in thrown && thrown.sqlState === '2200H', String(thrown))
      failed += 1
    }
  }
  assertDistinct(values)
  assert.deepEqual([values.length, Math.max(...values)], [100, 100])
})

test('CYCLE wraps around cluster-wide', async () => {
  await change(first, ['CREATE SEQUENCE s MAXVALUE 100 CYCLE'])
  const values = await drawMany(first, 's', 250)
  assert.deepEqual([Math.min(...values), Math.max(...values)], [1, 100])
})

describe('a sequence restart takes effect on every node', () => {
  const restarts: Record<string, string[]> = {
    'ALTER SEQUENCE RESTART': ['ALTER SEQUENCE s RESTART WITH 10000'],
    setval: [`SELECT setval('s', 9999)`],
    'setval, not called': [`SELECT setval('s', 10000, false)`],
    'setval in a function': [`DO $$ BEGIN PERFORM setval('app.s', 9999); END $$`],
    'setval in a savepoint': ['SAVEPOINT a', `SELECT setval('s', 5)`, 'ROLLBACK TO a', `SELECT setval('s', 9999)`],
  }
  for (const [name, statements] of Object.entries(restarts)) {
    test(name, async () => {
      await change(first, ['CREATE SEQUENCE s'])
      await Promise.all([drawMany(first, 's', 50), drawMany(second, 's', 50)])
      await change(second, statements)
      assert.equal(await draw(second, 's'), 10000)
      const [a, b] = await Promise.all([drawMany(first, 's', 50), drawMany(second, 's', 50)])
      assertDistinct([...a, ...b])
      assert.ok(Math.min(...a, ...b) > 10000)
    })
  }

  for (const inFunction of [false, true]) {
    test(`TRUNCATE RESTART IDENTITY${inFunction ? ' inside a function' : ''}`, async () => {
      await change(first, ['CREATE TABLE t(id int GENERATED ALWAYS AS IDENTITY, x int)', 'CREATE SEQUENCE apart'])
      await Promise.all([drawMany(first, 't_id_seq', 50), drawMany(second, 't_id_seq', 50)])
      const truncate = 'TRUNCATE app.t RESTART IDENTITY'
      await change(second, [
        inFunction ? `DO $$ BEGIN ${truncate}; END $$` : truncate,
        'INSERT INTO t(x) VALUES (1), (2)',
      ])
      const { rows } = await nodeAt(second).user.query<{ ids: number[] }>('SELECT array_agg(id) AS ids FROM t')
      assert.deepEqual(rows[0]?.ids, [1, 2])
      const [a, b] = await Promise.all([drawMany(first, 't_id_seq', 50), drawMany(second, 't_id_seq', 50)])
      assertDistinct([1, 2, ...a, ...b])
      assert.equal(Math.min(...a, ...b), 3)
    })
  }
})

test('a lease from before a restart is void', async () => {
  await change(first, ['CREATE SEQUENCE s'])
  const stale = await nodeAt(second).agent.query<{ epoch: number }>(
    `SELECT epoch FROM allwrite.sequence WHERE name = 'app.s'`,
  )
  await change(first, ['ALTER SEQUENCE s RESTART'])
  const { rows } = await nodeAt(second).agent.query(
    `SELECT allwrite.grant_range('app.s', ${stale.rows[0]?.epoch}, 33, 64) AS granted`,
  )
  assert.deepEqual(rows, [{ granted: false }])
})

test('changing the increment, bounds or cache never reuses values that another node has leased', async () => {
  await change(first, ['CREATE SEQUENCE s'])
  const before = (await Promise.all([drawMany(first, 's', 50), drawMany(second, 's', 50)])).flat()
  await change(second, ['ALTER SEQUENCE s INCREMENT 10 MAXVALUE 1000000 CACHE 5 OWNED BY NONE'])
  const later = (await Promise.all([drawMany(first, 's', 50), drawMany(second, 's', 50)])).flat()
  assertDistinct([...before, ...later])
  await assert.rejects(change(first, ['ALTER SEQUENCE s MAXVALUE 5 START 7']), { code: '22023' })
  await change(first, ['ALTER SEQUENCE s MINVALUE 1 MAXVALUE 200000', 'ALTER SEQUENCE s OWNED BY NONE'])
  assertDistinct([
    ...before,
    ...later,
    ...(await Promise.all([drawMany(first, 's', 50), drawMany(second, 's', 50)])).flat(),
  ])
})

// If the range of an unused sequence is empty, both bounds are equal, which PostgreSQL rejects.
test('OWNED BY and a change of column type see the declared bounds', async () => {
  await nodeAt(second).agent.query('SELECT allwrite.forget_node()')
  await change(first, ['CREATE TABLE t(id int GENERATED ALWAYS AS IDENTITY, v int)', 'CREATE SEQUENCE s'])
  await change(first, ['ALTER SEQUENCE s OWNED BY t.v', 'ALTER TABLE t ALTER id TYPE bigint'])
  await change(first, ['ALTER SEQUENCE s OWNED BY NONE', 'ALTER TABLE t ALTER id SET DATA TYPE smallint'])
  for (const node of pair.nodes) {
    const { rows } = await node.agent.query(
      `SELECT name, user_max, (SELECT seqtypid::regtype::text FROM pg_sequence WHERE seqrelid = name::regclass) AS type
         FROM allwrite.sequence ORDER BY name`,
    )
    assert.deepEqual(rows, [
      { name: 'app.s', user_max: '9223372036854775807', type: 'bigint' },
      { name: 'app.t_id_seq', user_max: '32767', type: 'smallint' },
    ])
  }
  assertDistinct((await Promise.all([drawMany(first, 't_id_seq', 40), drawMany(second, 't_id_seq', 40)])).flat())
})

test('new bounds apply on every node, whatever its position in its own share', async () => {
  await change(first, ['CREATE SEQUENCE s', 'CREATE TABLE t (id int GENERATED ALWAYS AS IDENTITY)'])
  await change(first, ['ALTER SEQUENCE s MAXVALUE 10'])
  await change(first, ['ALTER SEQUENCE s MINVALUE -20 START -15 MAXVALUE 300'])
  await change(first, ['ALTER TABLE t ALTER id SET MAXVALUE 50'])
  await change(first, ['ALTER TABLE t ALTER id TYPE smallint', 'ALTER SEQUENCE s RESTART'])
  for (const node of pair.nodes) {
    const { rows } = await node.user.query(
      `SELECT sequencename::text AS name, start_value::int AS start, min_value::int AS min, max_value::int AS max FROM pg_sequences WHERE schemaname = 'app' ORDER BY 1`,
    )
    assert.deepEqual(rows, [
      { name: 's', start: -15, min: -20, max: 300 },
      { name: 't_id_seq', start: 1, min: 1, max: 50 },
    ])
  }
  assertDistinct([...(await drawMany(first, 's', 20)), ...(await drawMany(second, 's', 20))])
})

test('renamed and moved sequences keep working, and dropped ones are removed', async () => {
  await change(first, ['CREATE TABLE t(id serial)', 'CREATE SEQUENCE gone'])
  const before = (await Promise.all([drawMany(first, 't_id_seq', 40), drawMany(second, 't_id_seq', 40)])).flat()
  await change(second, [
    'ALTER TABLE t RENAME TO u',
    'ALTER SEQUENCE t_id_seq RENAME TO "Odd ""name"',
    'DROP SEQUENCE gone',
  ])
  await change(first, ['CREATE SCHEMA moved', 'ALTER TABLE u SET SCHEMA moved'])
  const name = 'moved."Odd ""name"'
  const later = (await Promise.all([drawMany(first, name, 40), drawMany(second, name, 40)])).flat()
  assertDistinct([...before, ...later])
  for (const node of pair.nodes) {
    const { rows } = await node.agent.query(`SELECT string_agg(name, ',') AS names FROM allwrite.sequence`)
    assert.deepEqual(rows, [{ names: name }])
  }
  await change(first, ['DROP SCHEMA moved CASCADE'])
})

test('a failed ALTER leaves the range unchanged', async () => {
  await change(first, ['CREATE SEQUENCE s'])
  await draw(first, 's')
  const ranges = async () => (await nodeAt(first).agent.query('SELECT * FROM allwrite.range ORDER BY name')).rows
  const before = await ranges()
  await assert.rejects(change(first, ['ALTER SEQUENCE s MAXVALUE -5']))
  await assert.rejects(change(first, ['CREATE TABLE t(i serial)', 'ALTER TABLE t ALTER i RESTART WITH 5']))
  assert.deepEqual(await ranges(), before)
})

test('a server that lost its ranges in a crash or copy allocates nothing until it leases', async () => {
  await change(first, ['CREATE SEQUENCE s'])
  const before = (await Promise.all([drawMany(first, 's', 40), drawMany(second, 's', 40)])).flat()
  // A crash or a base backup empties an unlogged table.
  await nodeAt(second).agent.query('TRUNCATE allwrite.range; SELECT allwrite.settle()')
  await assert.rejects(next(second, 's'), { code: '2200H' })
  const later = (await Promise.all([drawMany(first, 's', 40), drawMany(second, 's', 40)])).flat()
  assertDistinct([...before, ...later])
})

test('a poll leaves a range alone that a transaction has replaced since the poll found it empty', async () => {
  await change(first, ['CREATE SEQUENCE s'])
  const { agent } = nodeAt(second)
  await agent.query('TRUNCATE allwrite.range; SELECT allwrite.settle()')
  const leaser = createSequenceLeaser({
    async leaseTransaction(sql) {
      await change(second, ['ALTER SEQUENCE s RESTART WITH 5000000'])
      return (await agent.query<Record<string, unknown>>(sql)).rows
    },
    query: queryOf(agent),
    rangeSwitches: new RangeSwitches(queryOf(agent)),
    now: () => nowMs,
  })
  await leaser.poll()
  assert.equal(await next(second, 's'), 5_000_000)
})

test('a poll does not wait for an open transaction that alters a sequence', async () => {
  await change(first, ['CREATE TABLE t(id serial)', 'CREATE SEQUENCE s', 'CREATE SEQUENCE other'])
  for (const name of ['t_id_seq', 's', 'other']) {
    await nodeAt(first).user.query(`SELECT nextval('${name}') FROM generate_series(1, 500)`)
  }
  await nodeAt(first).agent.query(`UPDATE allwrite.range SET high = 500 WHERE name = 'app.other'`)
  await nodeAt(first).user.query('BEGIN; TRUNCATE t RESTART IDENTITY; ALTER SEQUENCE s RESTART')
  try {
    await leaserAt(first).poll()
    assert.equal(leases, 1, 'the other sequence has its range')
  } finally {
    await nodeAt(first).user.query('ROLLBACK')
  }
})

test('granting a range does not wait for an open transaction that has used the sequence', async () => {
  await change(first, ['CREATE SEQUENCE s'])
  await nodeAt(first).user.query('BEGIN')
  await nodeAt(first).user.query(`SELECT nextval('s') FROM generate_series(1, 65536)`)
  await leaserAt(first).exhausted('s')
  const { rows } = await nodeAt(first).agent.query(`SELECT nextval('app.s')::int AS value`)
  await nodeAt(first).user.query('ROLLBACK')
  // The other node's share starts at 65,537.
  assert.deepEqual(rows, [{ value: 69633 }])
})

describe('a sequence continues without a gap on the node that alters it', () => {
  const cases: Record<string, string> = {
    'another type': 'ALTER SEQUENCE s AS bigint',
    'of an identity column': 'ALTER TABLE t ALTER id TYPE bigint',
    'bounds below the leased values': 'ALTER SEQUENCE s MAXVALUE 20000; ALTER TABLE t ALTER id SET MAXVALUE 20000',
    'twice in one transaction':
      'ALTER SEQUENCE s CACHE 1; ALTER SEQUENCE s AS bigint; ALTER TABLE t ALTER id SET CACHE 1',
  }
  for (const [name, statements] of Object.entries(cases)) {
    test(name, async () => {
      await change(first, ['CREATE SEQUENCE s AS integer', 'CREATE TABLE t(id int GENERATED ALWAYS AS IDENTITY)'])
      const before = [...(await drawMany(first, 's', 5)), ...(await drawMany(second, 's', 5))]
      await drawMany(first, 't_id_seq', 5)
      await change(first, statements.split('; '))
      assert.deepEqual([await next(first, 's'), await next(first, 't_id_seq')], [6, 6])
      const later = await Promise.all([drawMany(first, 's', 300), drawMany(second, 's', 300)])
      assertDistinct([...before, 6, ...later.flat()])
    })
  }
})
