/**
 * One short test for the guarantee of each operation and fault that needs a private cluster. No test here measures a
 * latency. test/full has the variants under load.
 */
import assert from 'node:assert/strict'
import { existsSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import type pg from 'pg'
import { nodeDiverged } from '#testing/agent-errors.ts'
import { withClient } from '#testing/client.ts'
import { allwriteBin, needsCluster as skip } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { changeSilently } from '#testing/private-server.ts'
import { signal } from '#testing/processes.ts'
import { slowTest } from '#testing/slow-test.ts'
import { run } from '#testing/tools.ts'
import { runFor, until } from '#testing/wait.ts'
import { backendOf, commitOutcome, useCluster, whileStopped } from './rules-cluster.ts'

const bench = useCluster({ nodes: 3, room: 1 })

const status = async (): Promise<{ readonly http: string; readonly reader: string }> =>
  JSON.parse(await bench.cluster().command(['status', '--json']))

/** Waits until all nodes have applied all commits, and returns the IDs in a table, on which they must agree. */
const idsIn = async (table: string): Promise<string> => {
  await assertAllEqual(bench.cluster())
  return bench.everywhere(`select array_agg(id order by id) from ${table}`)
}

/** The time for a COMMIT's append to reach the journal's socket, ms. */
const appendedMs = 400

test(
  'a commit waits for the journal, and succeeds on all nodes if its backend is terminated after the append (RULES 2)',
  { skip },
  async () => {
    await bench.setUp('create table decided (id int primary key)')
    const operator = await bench.on(2)
    const commitAndTerminate = async (client: pg.Client): Promise<string> => {
      const pid = await backendOf(client)
      await client.query('begin; insert into decided values (1)')
      const { outcome } = await whileStopped(bench.cluster().journalPid(), async () => {
        const outcome = commitOutcome(client)
        assert.equal(await Promise.race([outcome, runFor(appendedMs)]), undefined, 'the commit waits')
        await operator.query('select pg_terminate_backend($1, 5000)', [pid])
        return { outcome }
      })
      return outcome
    }
    let outcome = await bench.withClient(2, commitAndTerminate)
    // If the machine stalls, the backend is terminated before the append, and the transaction must have no effect.
    for (let retries = 0; outcome !== 'commit' && retries < 2; retries++) {
      assert.equal(await idsIn('decided'), 'null', `the client got ${outcome}`)
      outcome = await bench.withClient(2, commitAndTerminate)
    }
    assert.deepEqual([outcome, await idsIn('decided')], ['commit', '{1}'])
  },
)

test(
  'the nodes of a new cluster get the schema allwrite from the template, and do not install it again',
  { skip },
  async () => {
    const path = await bench.everywhere(`select pg_relation_filepath('allwrite.installed')`)
    assert(existsSync(join(bench.cluster().dir, 'template', path)))
    // Each installation writes a new row.
    assert.equal(await bench.everywhere(`select (ctid = '(0,1)')::text from allwrite.installed`), 'true')
  },
)

slowTest('a tid column of an earlier release can be read and converted, but gets no new value', { skip }, async () => {
  // Until it is renamed back, the check that rejects such a column finds none.
  await changeSilently(
    bench.cluster(),
    1,
    `alter function allwrite.unreadable_column rename to suspended;
     create function allwrite.unreadable_column(oid[]) returns text return null`,
  )
  await bench.setUp('create domain spot as tid', 'create table stored (id int primary key, place tid, spots spot[])')
  await changeSilently(
    bench.cluster(),
    1,
    `drop function allwrite.unreadable_column; alter function allwrite.suspended rename to unreadable_column;
     select allwrite.use_ctid_marks()`,
  )
  await bench.setUp('insert into stored values (1, null)')
  const [here, there] = [await bench.on(1), await bench.on(2)]
  for (const assignment of ['place = ctid', 'spots = array[ctid]'])
    assert.equal(await outcomeOf(here.query(`update stored set ${assignment}`)), '0A000')
  const [{ ctid }] = (await here.query('select ctid, place from stored')).rows
  assert.equal(await outcomeOf(there.query('delete from stored where ctid = $1', [ctid])), '55000')
  await bench.setUp('alter table stored alter place type text', 'update stored set place = ctid')
})

slowTest('a ctid from before a crash is rejected on the same node, which gets an unused mark', { skip }, async () => {
  await bench.setUp('create table placed as select 1 as n')
  const read = (node: number): Promise<string> =>
    bench.withClient(node, async (client) => (await client.query('select ctid from placed')).rows[0].ctid)
  const before = [await read(1), await read(2), await read(3)]
  for (const command of ['kill', 'start']) await bench.cluster().command([command, 'n3'])
  await bench.serving()
  assert.equal(new Set([...before, await read(3)]).size, 4)
  const find = (client: pg.Client) => outcomeOf(client.query('select from placed where ctid = $1', [before[2]]))
  assert.equal(await bench.withClient(3, find), '55000')
})

test('a session on the reader endpoint commits no write, whatever it sets or calls', { skip }, async () => {
  await bench.setUp(
    'create table guarded (id int)',
    `create function sneak() returns void language sql as 'insert into guarded values (1)'`,
  )
  await withClient((await status()).reader, async (client) => {
    await client.query('set default_transaction_read_only = off')
    await client.query(`select set_config('default_transaction_read_only', 'off', false)`)
    for (const sql of ['insert into guarded values (1)', 'select sneak()', 'begin read write', 'create table more ()'])
      assert.equal(await outcomeOf(client.query(sql)), '25006', sql)
    await assert.rejects(
      client.query(`do $$ begin perform set_config('transaction_read_only', 'off', true), sneak(); end $$`),
    )
  })
  assert.equal(await idsIn('guarded'), 'null')
})

test('a node that is drained rejects new sessions and lets an open transaction commit', { skip }, async () => {
  await bench.setUp('create table drained (id int)')
  const logIn = () => outcomeOf(bench.withClient(3, (client) => client.query('select')))
  await bench.withClient(3, async (client) => {
    await client.query('begin; insert into drained values (1)')
    const draining = bench.cluster().command(['drain', 'n3'])
    await until('n3 is draining', async () => {
      const { port } = new URL(bench.cluster().urlOf(3))
      const response = await fetch(`http://127.0.0.1:${port}/primary`)
      await response.arrayBuffer()
      return response.status === 503
    })
    assert.equal(await commitOutcome(client), 'commit')
    await draining
  })
  await until('n3 rejects new sessions', async () => (await logIn()) === '57P03')
  await bench.cluster().command(['undrain', 'n3'])
  await until('n3 accepts new sessions', async () => (await logIn()) === 'ok')
  assert.equal(await idsIn('drained'), '{1}')
})

test(
  'a session survives kill -9 of the supervisor, and the next supervisor adopts all processes',
  { skip },
  async () => {
    const cluster = bench.cluster()
    await bench.setUp('create table adopted (id int)')
    const pids = async () => (await cluster.status()).map(({ agentPid, postgresPid }) => [agentPid, postgresPid])
    const before = await pids()
    await withClient(cluster.url, async (client) => {
      await client.query('begin; insert into adopted values (1)')
      signal(cluster.pid, 'SIGKILL')
      await until('the cluster has no supervisor', async () =>
        (await cluster.command(['status', '--json'])).includes('"unattended"'),
      )
      await client.query('commit')
      await cluster.restart()
      await client.query('insert into adopted values (2)')
    })
    assert.deepEqual(await pids(), before)
    assert.equal(await idsIn('adopted'), '{1,2}')
  },
)

test('autocommit statements that compete for one row through all node ports all succeed', { skip }, async () => {
  await bench.setUp('create table hot (id int primary key, n int not null)', 'insert into hot values (1, 0)')
  const each = 15
  const write = (node: number): Promise<void> =>
    bench.withClient(node, async (client) => {
      for (let i = 0; i < each; i++) await client.query('update hot set n = n + 1 where id = $1', [1])
    })
  const ports = [1, 1, 2, 2, 3, 3]
  await Promise.all(ports.map(write))
  await assertAllEqual(bench.cluster())
  assert.equal(await bench.everywhere('select n from hot'), String(each * ports.length))
})

test(
  'a node that has lost its data directory is rebuilt, and repeats no sequence value (RULES 14)',
  { skip },
  async () => {
    const cluster = bench.cluster()
    await bench.setUp('create table numbered (id serial)')
    const insertOnAllNodes = async (): Promise<void> => {
      for (const node of [1, 2, 3])
        await bench.withClient(node, (client) => client.query('insert into numbered select from generate_series(1, 5)'))
    }
    await insertOnAllNodes()
    await cluster.command(['kill', 'n2'])
    rmSync(join(cluster.dir, 'n2'), { recursive: true })
    await cluster.command(['start', 'n2'])
    await bench.serving()
    await insertOnAllNodes()
    await assertAllEqual(cluster)
    assert.equal(await bench.everywhere('select count(distinct id) from numbered'), '30')
  },
)

test('verify finds a value that was changed on one node, and repairs it online', { skip }, async () => {
  const cluster = bench.cluster()
  await bench.setUp(
    'create table verified (id int primary key, v text)',
    `insert into verified values (1, 'a'), (2, 'b')`,
  )
  cluster.expectErrors(nodeDiverged)
  await changeSilently(cluster, 3, `update verified set v = 'wrong' where id = 2`)
  const { code, stdout, stderr } = await run(allwriteBin, ['verify', '--fast', '--data', cluster.dir])
  assert.equal(code, 4, stdout + stderr)
  assert.match(
    stdout,
    /^table public.verified differs .*\n.*: n1, n2 \| n3\n {2}\(id\)=\(2\)\n {2}n3 was repaired online\n/,
  )
  assert.match(stdout, /^found 1 difference /m)
  await bench.serving()
  assert.equal(await bench.everywhere('select v from verified where id = 2'), 'b')
})

test('a transaction on one node stays open while other nodes are added and removed', { skip }, async () => {
  const cluster = bench.cluster()
  await bench.setUp('create table members (id int primary key)')
  await bench.withClient(1, async (client) => {
    await client.query('begin; insert into members values (1)')
    await cluster.command(['add'])
    await cluster.reload()
    await bench.withClient(4, (added) => added.query('insert into members values (4)'))
    await cluster.command(['remove', 'n4', '--for-good'])
    await cluster.reload()
    assert.equal(await commitOutcome(client), 'commit')
  })
  assert.deepEqual(
    cluster.nodes.map(({ id }) => id),
    ['n1', 'n2', 'n3'],
  )
  assert.equal(await idsIn('members'), '{1,4}')
})
