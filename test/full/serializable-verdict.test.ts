/**
 * Checks that the server decides on a SERIALIZABLE transaction with an outdated read, and that its verdict is final (ADR 95).
 * In each test, the _pivot_ has read `source` before another transaction changed it, and has written `target`.
 */
import assert from 'node:assert/strict'
import { after, afterEach, before, beforeEach, describe, test } from 'node:test'
import type { Client } from 'pg'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { waitForAllServing, waitForRowOnAllNodes } from '#testing/convergence.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { errorOf, outcomeOf } from '#testing/errors.ts'
import { signal } from '#testing/processes.ts'
import { until } from '#testing/wait.ts'

const begin = 'begin isolation level serializable'
const tables = 'create table source (n int); create table target (n int); create table report (n int)'
let cluster: Cluster
const opened: Client[] = []

const open = async (node = 1, database?: string): Promise<Client> => {
  const client = await cluster.connect(node, database)
  opened.push(client)
  return client
}
const value = async (client: Client, text: string): Promise<unknown> =>
  (await client.query({ text, rowMode: 'array' })).rows[0]?.[0]

const openPivot = async (sql = '', database?: string): Promise<Client> => {
  const [pivot, writer] = [await open(1, database), await open(1, database)]
  await pivot.query(`${begin}; table source; insert into target values (1); ${sql}`)
  await writer.query(`${begin}; insert into source values (1); commit`)
  return pivot
}

const isPrepared = 'select exists (select from pg_prepared_xacts)'
const isLocked = `select exists (select from pg_lock_status()
  where relation = 'target'::regclass and mode = 'AccessExclusiveLock')`

/** Sends the pivot's COMMIT, and runs `work` between the verdict and the outcome, which it returns. */
const whileAppending = async (pivot: Client, hasVerdict: string, work: () => Promise<unknown>): Promise<string> => {
  const watcher = await open()
  signal(cluster.journalPid(), 'SIGSTOP')
  const outcome = outcomeOf(pivot.query('commit'))
  try {
    await until('the server has decided', async () => (await value(watcher, hasVerdict)) === true)
    await work()
  } finally {
    signal(cluster.journalPid(), 'SIGCONT')
  }
  return outcome
}

describe('a SERIALIZABLE transaction with an outdated read', { skip: needsCluster }, () => {
  before(async () => {
    cluster = await startCluster({ nodes: 2 })
    await (await open()).query(`${tables}; create role clerk; create sequence number`)
  })
  beforeEach(async () => {
    await (await open()).query('delete from source; delete from target')
    await assertAllEqual(cluster)
  })
  afterEach(() => Promise.all(opened.splice(0).map((client) => client.end())))
  after(async () => {
    await using stopping = cluster
    await assertAllEqual(stopping)
  })

  test('a COMMIT that pauses fails only if a SERIALIZABLE transaction has outdated its read', async () => {
    const [pivot, other] = [await open(), await open()]
    await other.query(`create table booked (n int);
      create function book() returns trigger language plpgsql as 'begin insert into report values (1); return null; end';
      create constraint trigger book after insert on booked initially deferred for each row execute function book()`)
    const blocks = [
      (sql: string) => `${begin}; do $$ begin ${sql}; end $$; insert into booked values (1); commit`,
      (sql: string) =>
        `${begin}; close all; do $$ begin ${sql}; end $$; declare c cursor with hold for select 1; commit`,
      (sql: string) => `do $$ begin commit; set transaction isolation level serializable; ${sql}; commit; end $$`,
    ]
    const work = `insert into target select count(*) from source; perform pg_advisory_xact_lock(5)`
    for (const block of blocks) {
      for (const [concurrent, expected] of [
        ['insert into report values (1)', 'ok'],
        ['insert into source select count(*) from target', '40001'],
      ] as const) {
        await other.query('select pg_advisory_lock(5)')
        const outcome = outcomeOf(pivot.query(block(work)))
        await until(
          'the pivot has read',
          async () =>
            (await value(other, `select count(*) > 0 from pg_locks where not granted and objid = 5`)) === true,
        )
        await other.query('insert into source values (1)')
        await other.query(block(concurrent))
        await other.query('select pg_advisory_unlock(5)')
        assert.equal(await outcome, expected, block(concurrent))
        await pivot.query('rollback')
      }
    }
    await other.query('delete from report')
  })

  for (const [name, reads] of [
    ['unrelated procedures never fail each other', 0],
    ['a procedure in a cycle fails only if it has not committed', 1],
  ] as const) {
    test(name, async () => {
      const clients = [await open(), await open(), await open()]
      for (const [i, client] of clients.entries())
        await client.query(`drop table if exists ring${i}; create table ring${i} as select 0 as n;
          set default_transaction_isolation = serializable; set random_page_cost = 1000`)
      for (let round = 1; round <= 15; round++) {
        const run = async (client: Client, i: number): Promise<void> => {
          const outcome = await outcomeOf(
            client.query(`do $$ begin
            perform from ring${(i + reads) % 3}; update ring${i} set n = ${round}; commit; end $$`),
          )
          const hasCommitted = (await value(client, `table ring${i}`)) === round
          assert.equal(outcome, hasCommitted || reads === 0 ? 'ok' : '40001')
        }
        await Promise.all(clients.map(run))
      }
    })
  }

  for (const [sql, afterwards] of [
    [`set app.kept = 'yes'`, `select current_setting('app.kept') = 'yes'`],
    ['set local role clerk', 'select current_user = session_user'],
    ['select pg_advisory_xact_lock(1), pg_current_xact_id()', 'select pg_try_advisory_xact_lock(1)'],
    [`select nextval('number')`, `select currval('number') > 0`],
    ['create table added (id int primary key)', 'insert into added values (1) returning true'],
    ['insert into target select generate_series(2, 50000)', 'select count(*) = 50000 from target'],
    ['create temp table staged as select 1', 'select count(*) = 1 from staged'],
    ['notify jobs', 'select count(*) = 1 from target'],
  ] as const)
    test(`commits after ${sql}`, async () => {
      const pivot = await openPivot(sql)
      await pivot.query('commit and chain')
      assert.equal(await value(pivot, 'show transaction_isolation'), 'serializable')
      assert.equal(await value(pivot, afterwards), true)
      await pivot.query('commit')
      await waitForRowOnAllNodes(cluster, 'select from target limit 1')
    })

  for (const sql of ['', 'notify jobs'])
    test(`fails if a reader has seen only the later transaction${sql && ', also with NOTIFY'}`, async () => {
      const pivot = await openPivot(sql)
      await (await open()).query(`${begin} read only; table source; table target; commit`)
      const { code, detail } = await errorOf(pivot.query('commit'))
      assert.equal(code, '40001')
      assert.match(detail, /identification as a pivot/)
      assert.equal(await value(pivot, 'select count(*)::int from target'), 0)
    })

  for (const [sql, hasVerdict] of [
    ['', isPrepared],
    ['notify jobs', isLocked],
  ] as const)
    test(`commits if that reader comes during the append, and the reader fails${sql && ', also with NOTIFY'}`, async () => {
      const [pivot, reader] = [await openPivot(sql), await open()]
      await reader.query(`${begin} read only; table source`)
      let read: Promise<string> | undefined
      const outcome = await whileAppending(pivot, hasVerdict, async () => {
        read = outcomeOf(reader.query('table target'))
        if (hasVerdict === isPrepared) await read
      })
      assert.deepEqual([outcome, await read], ['ok', '40001'])
    })

  test('fails with the reason if it can neither be prepared nor exclude readers', async () => {
    const pivot = await openPivot('notify jobs')
    await (await open()).query('begin; table target')
    const { code, detail } = await errorOf(pivot.query('commit'))
    assert.equal(code, '40001')
    assert.match(detail, /cannot PREPARE .* NOTIFY/)
    assert.equal(await value(pivot, 'select count(*)::int from target'), 0)
  })

  test('commits if another node has written only Allwrite’s own tables', async () => {
    const pivot = await openPivot()
    await (await open(2)).query('select pg_advisory_xact_lock(2)')
    assert.equal(await outcomeOf(pivot.query('commit')), 'ok')
  })

  test('commits after an unrelated migration on its node', async () => {
    const pivot = await openPivot()
    await (await open()).query('create table migrated (n int); insert into report values (1)')
    assert.equal(await outcomeOf(pivot.query('commit')), 'ok')
  })

  for (const sql of [`set app.kept = 'no'`, ''])
    test(`loses to a writer on another node that is appended just before it${sql && ', and keeps no setting'}`, async () => {
      const [pivot, remote] = [await openPivot(sql), await open(2)]
      await waitForRowOnAllNodes(cluster, 'select from source')
      await remote.query(`${begin}; table source; table target; insert into report values (1)`)
      // The pivot's node must have tested for a second writer before that one commits, and must prepare afterwards.
      const [blocker, watcher] = [await open(), await open()]
      await blocker.query('begin; lock table allwrite.agent_secret')
      const outcome = outcomeOf(pivot.query('commit'))
      await until(
        'the pivot waits',
        async () => (await value(watcher, 'select exists (select from pg_locks where not granted)')) === true,
      )
      await remote.query('commit')
      await blocker.query('rollback')
      assert.equal(await outcome, '40001')
      assert.equal((await outcomeOf(pivot.query('select'))) === 'ok', sql === '')
      assert.equal(await value(watcher, isPrepared), false)
    })

  for (const write of ['insert into report values (1)', 'truncate report'])
    test(`fails if another node completes a cycle with ${write}`, async () => {
      const pivot = await openPivot()
      await waitForRowOnAllNodes(cluster, 'select from source')
      await (await open(2)).query(`${begin}; table source; table target; ${write}; commit`)
      assert.equal(await outcomeOf(pivot.query('commit')), '40001')
    })

  test('has the same outcome on all nodes if its node is killed while it is prepared', async () => {
    await (await open()).query('create database second')
    await (await open(1, 'second')).query(tables)
    const { agentPid } = cluster.nodes[0]!
    await whileAppending(await openPivot('', 'second'), isPrepared, async () => signal(agentPid, 'SIGKILL'))
    await until('it has restarted', async () => ![agentPid, null].includes((await cluster.status())[0]!.agentPid))
    await waitForAllServing(cluster)
    assert.equal(await value(await open(), isPrepared), false)
    const counts = []
    for (const node of [1, 2]) {
      const client = await open(node, 'second')
      await client.query(`set allwrite.consistency = 'cluster'`)
      counts.push(await value(client, 'select count(*) from target'))
    }
    assert.equal(counts[0], counts[1])
  })
})
