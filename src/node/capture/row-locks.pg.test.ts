/**
 * Tests that capture finds the locks that a transaction holds without writing: by row if they can be identified, and
 * otherwise by table (ADR 13).
 */
import { deepEqual, equal, ok } from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type pg from 'pg'
import { LockMode } from '../../core/writeset.ts'
import { startTestServer, type TestServer } from '../server/testing/server.ts'
import type { Capture } from './capture.ts'
import { parseLocks } from './dependencies.ts'

let server: TestServer
let capture: Capture
let client: pg.Client
let other: pg.Client
before(async () => {
  server = await startTestServer()
  client = await server.connect()
  other = await server.connect()
  capture = await server.capture()
  await client.query(`
    CREATE TABLE t (id int PRIMARY KEY, v int, body text, twice int GENERATED ALWAYS AS (v * 2) STORED);
    INSERT INTO t SELECT i, 0, 'body' FROM generate_series(1, 100) i;
    CREATE TABLE child (id int PRIMARY KEY, t int REFERENCES t);
    CREATE TABLE bag (x int, "at" timestamptz); ALTER TABLE bag REPLICA IDENTITY FULL;
    INSERT INTO bag VALUES (1, '2026-01-02 03:04:05+00'), (2, NULL);
    CREATE TABLE root (id int PRIMARY KEY) PARTITION BY RANGE (id);
    CREATE TABLE "Leaf" PARTITION OF root FOR VALUES FROM (0) TO (100);
    INSERT INTO root VALUES (7)`)
})
after(() => server[Symbol.asyncDispose]())

const modeNames = Object.fromEntries(Object.entries(LockMode).map(([name, mode]) => [mode, name]))

/**
 * Formats locks as text: `update t 1,-,-` is row 1 of t, and `all of t` is the whole table. Returns undefined if there
 * is nothing to capture.
 */
const told = (answer: string | null): string[] | undefined => {
  if (answer === null) return undefined
  const { lockedRows, lockedTables } = parseLocks(answer.split(' ')[1] ?? '')
  const rows = lockedRows.map(({ relation, values, mode }) => {
    const shown = values.map((value) =>
      value === undefined ? '-' : value === null ? 'NULL' : Buffer.from(value).toString(),
    )
    return `${modeNames[mode]} ${relation.name} ${shown.join(',')}`
  })
  return [...rows, ...lockedTables.map(({ name }) => `all of ${name}`)].sort()
}

const capturedLocks = async (since: string): Promise<string[] | undefined> => {
  const nonce = capture.nonce()
  const { rows } = await client.query<{ locks: string | null }>(
    'SELECT allwrite.capture_locking($1, $2, $3) AS locks',
    ['sesame', nonce, since],
  )
  capture.discard(nonce)
  return told(rows[0]?.locks ?? null)
}

const here = async (): Promise<string> => {
  const { rows } = await client.query<{ lsn: string }>('SELECT pg_current_wal_insert_lsn() AS lsn')
  return rows[0]?.lsn ?? ''
}

/** Runs statements in one transaction, returns its locks, and rolls it back. */
const locksOf = async (...statements: (string | (() => Promise<unknown>))[]): Promise<string[] | undefined> => {
  const since = await here()
  await client.query('BEGIN')
  try {
    for (const statement of statements) {
      await (typeof statement === 'string' ? client.query(statement) : statement())
    }
    return await capturedLocks(since)
  } finally {
    await client.query('ROLLBACK')
  }
}

const lock = (id: number, strength = 'UPDATE'): string => `SELECT FROM t WHERE id = ${id} FOR ${strength}`

test('each of the four row-lock modes is found, with the values that identify the row', async () => {
  deepEqual(
    await locksOf(
      lock(1),
      lock(2, 'NO KEY UPDATE'),
      lock(3, 'SHARE'),
      lock(4, 'KEY SHARE'),
      lock(5, 'KEY SHARE'),
      lock(5),
    ),
    ['keyShare t 4,-,-', 'noKeyUpdate t 2,-,-', 'share t 3,-,-', 'update t 1,-,-', 'update t 5,-,-'],
  )
})

test('no locks are reported if none were taken, and nothing is captured if nothing was written either', async () => {
  deepEqual(await locksOf('UPDATE t SET v = 1 WHERE id = 1'), [])
  equal(await locksOf('SELECT * FROM t'), undefined)
  deepEqual(await locksOf('CREATE TEMP TABLE mine AS SELECT 1 AS i', 'SELECT * FROM mine FOR UPDATE'), [])
})

test('a locked row that is updated and then deleted does not lock its table', async () => {
  const upsert = 'INSERT INTO t VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET v = 1'
  deepEqual(await locksOf(upsert, 'DELETE FROM t WHERE id = 1'), [])
  deepEqual(
    await locksOf(lock(1, 'SHARE'), lock(2), 'UPDATE t SET id = -1 WHERE id = 1', 'DELETE FROM t WHERE id = -1'),
    ['update t 2,-,-'],
  )
})

test('locks from released savepoints count, and locks from rolled-back ones do not', async () => {
  deepEqual(
    await locksOf(
      'SAVEPOINT a',
      lock(1),
      'SAVEPOINT b',
      lock(2),
      'RELEASE b',
      'RELEASE a',
      'SAVEPOINT c',
      lock(3),
      'ROLLBACK TO c',
    ),
    ['update t 1,-,-', 'update t 2,-,-'],
  )
})

test('locks taken in the subtransactions of a PL/pgSQL EXCEPTION block are found', async () => {
  const block = `DO $$ BEGIN
    FOR i IN 1..3 LOOP
      BEGIN
        PERFORM FROM t WHERE id = 10 + i FOR UPDATE;
        IF i = 2 THEN RAISE EXCEPTION 'no'; END IF;
      EXCEPTION WHEN OTHERS THEN NULL; END;
    END LOOP; END $$`
  deepEqual(await locksOf(block), ['update t 11,-,-', 'update t 13,-,-'])
})

test('a lock is found if other sessions lock the same row before or after it (a multixact)', async () => {
  const third = await server.connect()
  await third.query(`BEGIN; ${lock(20, 'KEY SHARE')}`)
  const others = async (): Promise<void> => {
    await other.query(`BEGIN; ${lock(20, 'SHARE')}`)
  }
  deepEqual(await locksOf(lock(20, 'SHARE'), others), ['share t 20,-,-'])
  await other.query('ROLLBACK')
  deepEqual(await locksOf(lock(20, 'KEY SHARE')), ['keyShare t 20,-,-'])
  await third.query('ROLLBACK')
  await third.end()
})

test('locks of other sessions are not reported, including those taken in their savepoints', async () => {
  const others = async (): Promise<void> => {
    await other.query(`BEGIN; ${lock(31)}; SAVEPOINT a; ${lock(32)}`)
  }
  deepEqual(await locksOf(lock(30), others), ['update t 30,-,-'])
  await other.query('ROLLBACK')
  const ended = async (): Promise<void> => {
    await other.query(`BEGIN; SAVEPOINT a; ${lock(31)}; RELEASE a; COMMIT`)
  }
  deepEqual(await locksOf(lock(30), ended), ['update t 30,-,-'])
})

test('a locked row is tracked through updates, even to another page or key, and a deleted row needs no lock', async () => {
  deepEqual(await locksOf(lock(40), 'UPDATE t SET v = v + 1 WHERE id = 40', 'UPDATE t SET v = v + 1 WHERE id = 40'), [
    'update t 40,-,-',
  ])
  deepEqual(await locksOf(lock(41), `UPDATE t SET body = repeat('x', 7000) WHERE id = 41`), ['update t 41,-,-'])
  deepEqual(await locksOf(lock(42, 'SHARE'), 'UPDATE t SET id = 1042 WHERE id = 42'), ['share t 1042,-,-'])
  deepEqual(await locksOf(lock(43), 'DELETE FROM t WHERE id = 43'), [])
})

test('locks are found on rows that the transaction itself inserted or updated', async () => {
  deepEqual(await locksOf('INSERT INTO t VALUES (200, 0)', 'INSERT INTO child VALUES (1, 200)'), ['keyShare t 200,-,-'])
  deepEqual(await locksOf('UPDATE t SET v = 1 WHERE id = 45', lock(45)), ['update t 45,-,-'])
})

test('FOR KEY SHARE is found on a row that another session updates concurrently', async () => {
  const others = async (): Promise<void> => {
    await other.query('UPDATE t SET v = v + 1 WHERE id = 50')
    await other.query('UPDATE t SET v = v + 1 WHERE id = 50')
  }
  deepEqual(await locksOf(lock(50, 'KEY SHARE'), others), ['keyShare t 50,-,-'])
  deepEqual(await locksOf('SET TRANSACTION ISOLATION LEVEL REPEATABLE READ', lock(50, 'KEY SHARE'), others), [
    'keyShare t 50,-,-',
  ])
})

test('a session’s own lock mode is reported for a row that several sessions lock or update', async () => {
  const third = await server.connect()
  await other.query(`BEGIN; UPDATE t SET v = v + 1 WHERE id = 51; SELECT FROM t WHERE id = 52 FOR SHARE`)
  await third.query(`BEGIN; ${lock(53, 'KEY SHARE')}`)
  const others = async (): Promise<void> => {
    await other.query('UPDATE t SET v = v + 1 WHERE id = 51; COMMIT')
  }
  deepEqual(
    await locksOf(lock(51, 'KEY SHARE'), lock(52, 'KEY SHARE'), lock(53, 'SHARE'), lock(53, 'KEY SHARE'), others),
    ['keyShare t 51,-,-', 'keyShare t 52,-,-', 'share t 53,-,-'],
  )
  await third.query('ROLLBACK')
  await third.end()
})

test('a partition is named as in the stream, and a row without a key by all its values in the stream’s format', async () => {
  deepEqual(await locksOf('SELECT FROM root WHERE id = 7 FOR UPDATE'), ['update Leaf 7'])
  deepEqual(
    await locksOf(`SET LOCAL datestyle = 'German'`, `SET LOCAL timezone = 'Asia/Tokyo'`, 'SELECT FROM bag FOR SHARE'),
    ['share bag 1,2026-01-02 03:04:05+00', 'share bag 2,NULL'],
  )
})

test('LOCK TABLE in SHARE mode or stronger is found, even if the transaction does nothing else', async () => {
  equal(await locksOf('LOCK TABLE t IN ROW EXCLUSIVE MODE'), undefined)
  equal(await locksOf('LOCK TABLE t IN SHARE UPDATE EXCLUSIVE MODE'), undefined)
  for (const mode of ['SHARE', 'SHARE ROW EXCLUSIVE', 'EXCLUSIVE', 'ACCESS EXCLUSIVE']) {
    deepEqual(await locksOf(`LOCK TABLE t IN ${mode} MODE`), ['all of t'], mode)
  }
  equal(await locksOf('SAVEPOINT a', 'LOCK TABLE t IN SHARE MODE', 'ROLLBACK TO a'), undefined)
})

test('whole tables are reported if there is too much WAL to read or the start LSN is unknown', async () => {
  const bulk = `INSERT INTO bag SELECT i, now() FROM generate_series(1, 80000) i`
  deepEqual(await locksOf(lock(60), bulk), ['all of t'])
  await client.query(`BEGIN; ${lock(60)}`)
  deepEqual(await capturedLocks('0/0'), ['all of t'])
  await client.query('ROLLBACK')
})

test('the whole table is reported if more rows are locked than a record can list', async () => {
  await client.query('CREATE TABLE many (id int PRIMARY KEY); INSERT INTO many SELECT generate_series(1, 4097)')
  deepEqual(await locksOf('SELECT FROM many FOR UPDATE'), ['all of many'])
  equal((await locksOf('SELECT FROM many WHERE id <= 2000 FOR UPDATE'))?.length, 2000)
})

test('the whole table is reported if it was truncated after the row lock', async () => {
  deepEqual(await locksOf('SELECT FROM many WHERE id = 1 FOR UPDATE', 'TRUNCATE many'), ['all of many'])
})

test('locks on system catalogs and on Allwrite’s own tables are not reported', async () => {
  deepEqual(await locksOf('SELECT FROM allwrite.heartbeat FOR UPDATE', 'SELECT FROM pg_class LIMIT 1 FOR UPDATE'), [])
})

test('only the agent may call locks_held', async () => {
  await client.query(`BEGIN; ${lock(1)}`)
  const refused = client.query(`SELECT allwrite.locks_held('open', '0/0')`)
  ok(
    await refused.then(
      () => false,
      (error: { code?: string }) => error.code === '42501',
    ),
  )
  await client.query('ROLLBACK')
})

test('the stream’s LSN is a lower bound for the WAL of later transactions', async () => {
  const passed = capture.passed
  const { rows } = await client.query<{ behind: boolean }>(
    `SELECT $1::pg_lsn <= pg_current_wal_insert_lsn() AND $1::pg_lsn > '0/0' AS behind`,
    [`${(passed >> 32n).toString(16)}/${(passed & 0xffff_ffffn).toString(16)}`],
  )
  deepEqual(rows, [{ behind: true }])
})
