/**
 * Nodes, endpoints and monitoring in two regions with one node each, and a round-trip time of 80 ms between them.
 */
import assert from 'node:assert/strict'
import { after, before, test, type TestContext } from 'node:test'
import type { Client } from 'pg'
import { withClient } from '#testing/client.ts'
import { connectTo } from '#testing/cluster-client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { errorOf, fieldsOf, outcomeOf } from '#testing/errors.ts'
import { comparableCluster, waitForAllMachinesServing, type Machine } from '#testing/test-bed/machines.ts'
import { createTestBed, enterTestBed, needsTestBed, type TestBed } from '#testing/test-bed/network-namespaces.ts'
import { readerUrlOf, startRegions, type RegionsCluster } from '#testing/test-bed/regions.ts'
import { until, untilSucceeds } from '#testing/wait.ts'

const skip = needsCluster || needsTestBed
if (skip === false) enterTestBed()
const options = { skip, timeout: 600_000 }

let bed: TestBed
let regions: RegionsCluster
let us: Machine
let eu: Machine

before(async () => {
  if (skip !== false) return
  bed = createTestBed(2)
  regions = await startRegions(bed, ['us', 'eu'], ['--reader-stale', '30s'])
  us = regions.machines[0]!
  eu = regions.machines[1]!
})
after(() => regions?.[Symbol.asyncDispose]())

const rowsOf = (url: string, sql: string): Promise<unknown[][]> =>
  withClient(url, async (client) => (await client.query({ text: sql, rowMode: 'array' })).rows)
const valueOf = async (url: string, sql: string): Promise<unknown> => (await rowsOf(url, sql))[0]?.[0]
const connect = async (t: TestContext, url: string): Promise<Client> => {
  const client = await connectTo(url)
  t.after(() => client.end())
  return client
}
const get = ({ cluster }: Machine, path: string): Promise<Response> => {
  const { hostname, port } = new URL(cluster.url)
  return fetch(`http://${hostname}:${Number(port) + 3}${path}`)
}
const nodeSql = `select node::text from allwrite.activity where pid = pg_backend_pid()`
const nodeOf = async (url: string): Promise<number> => Number(String(await valueOf(url, nodeSql)).replace('n', ''))

const assertRoles = async (primary: Machine, secondary: Machine): Promise<void> => {
  for (const machine of [primary, secondary]) {
    for (const url of [machine.cluster.url, readerUrlOf(machine)])
      for (let n = 0; n < 3; n++) assert.equal(await nodeOf(url), machine.node)
    assert.equal(await nodeOf(machine.cluster.pinnedUrl), primary.node)
    assert.equal((await get(machine, '/region/primary')).status, machine === primary ? 200 : 503)
  }
}

/** Runs DDL while a transaction in the other region has read the table. */
const alterBesideReader = async (t: TestContext, table: string, origin: Machine, other: Machine) => {
  await rowsOf(origin.cluster.url, `create table ${table} (id int primary key)`)
  await untilSucceeds('the table is replicated', () => rowsOf(other.cluster.url, `table ${table}`))
  const reader = await connect(t, other.nodeUrl)
  await reader.query(`begin; table ${table}`)
  const writer = await connect(t, origin.cluster.url)
  await writer.query(`set lock_timeout = '3s'`)
  return { reader, outcome: await outcomeOf(writer.query(`alter table ${table} add column n int`)) }
}

test('endpoints use the nodes of their region, and every pinned endpoint leads to the primary region', options, () =>
  assertRoles(us, eu),
)

test('DDL waits for a reader in the primary region, but not for one in a secondary region', options, async (t) => {
  const far = await alterBesideReader(t, 'read_far', us, eu)
  assert.equal(far.outcome, 'ok')
  await untilSucceeds('the DDL is applied', () => rowsOf(eu.cluster.url, 'select n from read_far'))
  const near = await alterBesideReader(t, 'read_near', eu, us)
  assert.equal(near.outcome, '55P03')
  await near.reader.query('commit')
})

test('a conflict in a secondary region names the pinned endpoint', options, async (t) => {
  await rowsOf(eu.cluster.url, 'create table counter (id int primary key, n int)')
  await rowsOf(eu.cluster.url, 'insert into counter values (1, 0)')
  const far = await connect(t, eu.cluster.url)
  await far.query('begin isolation level repeatable read')
  await far.query('update counter set n = n + 1 returning n')
  await until(
    'the row is replicated',
    async () => (await rowsOf(us.cluster.url, 'update counter set n = 10 returning n')).length > 0,
  )
  const { code, hint } = await errorOf(far.query('commit'))
  assert.equal(code, '40001')
  assert.match(hint, /pinned endpoint/)
})

test(
  'both regions update one row, allocate sequence values and read transaction IDs, and nothing is lost',
  options,
  async (t) => {
    await rowsOf(eu.cluster.url, 'create table hot as select 1 as id, 0 as n')
    await rowsOf(eu.cluster.url, 'alter table hot add primary key (id)')
    await rowsOf(
      eu.cluster.url,
      'create table outbox (id bigserial primary key, xid xid8 unique default pg_current_xact_id())',
    )
    await untilSucceeds('the tables are replicated', () => rowsOf(us.cluster.url, 'table outbox'))
    const statements = ['update hot set n = n + 1', 'insert into outbox default values']
    const committed = [0, 0]
    let farAttempts = 0
    const write = async (machine: Machine, index: number): Promise<void> => {
      const client = await connect(t, machine.cluster.url)
      while (farAttempts < 12) {
        const outcome = await outcomeOf(client.query(statements[index]!))
        assert.match(outcome, /^(ok|40001)$/)
        if (outcome === 'ok') committed[index]! += 1
        if (machine === eu) farAttempts++
      }
    }
    const pids = async () => (await us.cluster.status()).map(({ agentPid }) => agentPid)
    const before = await pids()
    await Promise.all([us, eu].flatMap((machine) => [write(machine, 0), write(machine, 1)]))
    await assertAllEqual(comparableCluster([us, eu]), 60_000)
    assert.deepEqual(await rowsOf(eu.cluster.url, 'select n, (select count(*)::int from outbox) from hot'), [committed])
    assert.deepEqual(await pids(), before)
    // Without competition, the secondary region gets a transaction ID.
    await untilSucceeds('the secondary region inserts', () => rowsOf(eu.cluster.url, statements[1]!))
  },
)

test('status, metrics and the Aurora functions show both regions to any role', options, async () => {
  await rowsOf(us.cluster.url, `create role watcher login password 'watcher'`)
  for (const machine of [us, eu]) {
    const url = Object.assign(new URL(machine.cluster.url), { username: 'watcher', password: 'watcher' }).href
    await untilSucceeds('the role is replicated', () => rowsOf(url, 'select'))
    assert.deepEqual(
      await rowsOf(
        url,
        `select aws_region, highest_lsn_written > 0, sign(durability_lag_in_msec + 0.5)::int, sign(rpo_lag_in_msec + 0.5)::int from aurora_global_db_status()`,
      ),
      [
        ['us', true, -1, -1],
        ['eu', true, 1, 1],
      ],
    )
    assert.deepEqual(
      await rowsOf(
        url,
        `select server_id, session_id, aws_region, durable_lsn > 0, visibility_lag_in_msec >= 0 from aurora_global_db_instance_status()`,
      ),
      [
        ['n1', 'MASTER_SESSION_ID', 'us', true, true],
        ['n2', null, 'eu', true, true],
      ],
    )
    assert.match(await machine.cluster.command(['status']), /^us +primary +1 +\d+ .*\neu +secondary +1 +\d+ +\d+ ms/m)
    const metrics = await (await get(machine, '/metrics')).text()
    assert.match(metrics, /^allwrite_region_primary\{region="us"\} 1$/m)
    assert.match(metrics, /^allwrite_region_lag_seconds\{region="eu"\} [\d.]+$/m)
  }
})

test(
  'the last node of a region cannot be drained, and that of the primary region cannot be removed',
  options,
  async () => {
    await assert.rejects(eu.cluster.command(['drain', 'n2']), /no other node of region "eu" is serving/)
    await assert.rejects(us.cluster.command(['remove', 'n1', '--for-good']), /no other node of region "us" is serving/)
  },
)

test(
  'a region that is cut off serves only readers, until its data is too old, and the primary region continues',
  options,
  async (t) => {
    const reader = await connect(t, readerUrlOf(eu))
    const refusalOf = (url: string): Promise<string> =>
      rowsOf(url, 'select').then(
        () => '',
        (error: unknown) => fieldsOf(error).message,
      )
    bed.partition(eu.host)
    try {
      await until('the cluster endpoint closes', async () => {
        await reader.query('table counter')
        return /cannot reach the primary region/.test(await refusalOf(eu.cluster.url))
      })
      assert.match(await refusalOf(eu.cluster.pinnedUrl), /cannot reach the primary region/)
      assert.equal(await valueOf(readerUrlOf(eu), 'select n from counter'), 10)
      await withClient(us.cluster.url, (client) =>
        client.query('begin; truncate counter; insert into counter values (1, 11); commit'),
      )
      await reader.query(`set allwrite.consistency = 'cluster'`)
      assert.equal(await outcomeOf(reader.query('table counter')), '40001')
      assert.equal(await valueOf(readerUrlOf(eu), 'select n from counter'), 10, 'another session is not affected')
      await reader.query({ name: 'extended', text: `set allwrite.consistency = 'session'` })
      assert.equal(await outcomeOf(reader.query('table counter')), 'ok')
      await until(
        'the reader endpoint closes',
        async () => /older than its limit/.test(await refusalOf(readerUrlOf(eu))),
        { everyMs: 500 },
      )
      assert.ok(
        Number(
          await valueOf(
            us.cluster.url,
            `select rpo_lag_in_msec from aurora_global_db_status() where aws_region = 'eu'`,
          ),
        ) > 20_000,
      )
    } finally {
      bed.heal()
    }
    await until('the region catches up', async () => (await valueOf(readerUrlOf(eu), 'select n from counter')) === 11)
    await waitForAllMachinesServing([us, eu])
  },
)

test('after a switchover, routing and table locks follow the new primary region', options, async (t) => {
  await eu.cluster.command(['region', 'switchover', 'eu'])
  await until('the roles have changed', () => assertRoles(eu, us).then(() => true))
  assert.equal((await alterBesideReader(t, 'read_old_primary', eu, us)).outcome, 'ok')
  const near = await alterBesideReader(t, 'read_new_primary', us, eu)
  assert.equal(near.outcome, '55P03')
  await near.reader.query('commit')
  await assertAllEqual(comparableCluster([us, eu]), 60_000)
})

test('only the primary region runs scheduled jobs', options, async () => {
  await rowsOf(us.cluster.url, 'create extension pg_cron')
  await rowsOf(us.cluster.url, `select cron.schedule('1 seconds', 'select')`)
  for (const [name, { cluster, node }] of Object.entries({ eu, us })) {
    if ((await valueOf(cluster.pinnedUrl, nodeSql)) !== `n${node}`)
      await cluster.command(['region', 'switchover', name])
    const nodes = new Set<unknown>()
    const since = await valueOf(cluster.url, 'select coalesce(max(runid), 0) from cron.job_run_details')
    await until(`${name} has run the job repeatedly`, async () => {
      const runs = `select count(*) from cron.job_run_details where runid > ${String(since)} and status = 'succeeded'`
      const count = Number(await valueOf(cluster.url, runs))
      if (count > 1) nodes.add(await valueOf(cluster.url, 'select node from allwrite.cron_state'))
      return count > 5
    })
    assert.deepEqual([...nodes], [node])
  }
})
