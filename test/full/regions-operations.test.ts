/**
 * Two regions with one machine each, 80 ms apart: DDL, large transactions, bulk loads, subscriptions and backups across
 * a switchover and a failover, and a primary that is restored from a snapshot.
 */
import assert from 'node:assert/strict'
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { chmodSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, afterEach, before, test, type TestContext } from 'node:test'
import type { Client } from 'pg'
import { withClient } from '#testing/client.ts'
import { connectTo } from '#testing/cluster-client.ts'
import { allwriteBin, needsCluster, startCluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { startPlainServer } from '#testing/plain-server.ts'
import { comparableCluster, type Machine } from '#testing/test-bed/machines.ts'
import { createTestBed, enterTestBed, needsTestBed, switchAddress } from '#testing/test-bed/network-namespaces.ts'
import type { TestBed } from '#testing/test-bed/network-namespaces.ts'
import { startRegions, type RegionsCluster } from '#testing/test-bed/regions.ts'
import { run } from '#testing/tools.ts'
import { until, untilSucceeds } from '#testing/wait.ts'
import { primaryOf, waitUntilSettled } from './regions-checks.ts'

const skip = needsCluster || needsTestBed
if (skip === false) enterTestBed()
const options = { skip, timeout: 600_000 }

let bed: TestBed
let regions: RegionsCluster
let us: Machine
let eu: Machine
let root: string

before(async () => {
  if (skip !== false) return
  root = mkdtempSync(join(tmpdir(), 'allwrite-regions-'))
  chmodSync(root, 0o755)
  bed = createTestBed(2)
  regions = await startRegions(bed, ['us', 'eu'])
  us = regions.machines[0]!
  eu = regions.machines[1]!
})
afterEach(() => bed?.heal())
after(async () => {
  await regions?.[Symbol.asyncDispose]()
  if (skip === false) rmSync(root, { recursive: true, force: true })
})

const query = (url: string, sql: string): Promise<unknown[][]> =>
  withClient(url, async (client) => (await client.query({ text: sql, rowMode: 'array' })).rows)
const countOf = async (url: string, from: string): Promise<unknown> =>
  (await query(url, `select count(*)::int from ${from}`))[0]?.[0]
const connect = async (t: TestContext, { cluster }: Machine): Promise<Client> => {
  const client = await connectTo(cluster.url)
  client.on('error', () => undefined)
  t.after(() => client.end())
  return client
}
const assertEqualNodes = () => assertAllEqual(comparableCluster(regions.machines), 120_000)
const nameOf = (machine: Machine): string => (machine === us ? 'us' : 'eu')
const roles = (): readonly [Machine, Machine] => (primaryOf(us) === 'us' ? [us, eu] : [eu, us])

const rowCount = 20_000
const rows = `select n, md5(n::text) || repeat('x', 200) from generate_series(1, ${rowCount}) n`
/** An INSERT that follows DDL in its transaction is a bulk load. */
const bulkLoad = (table: string): string =>
  `create table ${table} (id int primary key, v text); insert into ${table} ${rows}`

test('DDL, a large transaction, a bulk load and a backup continue across switchovers', options, async (t) => {
  const [archive, target] = [join(root, 'archive'), join(root, 'restored')]
  const [program, ...words] = [...eu.host.enter, allwriteBin, 'backup', '--follow', '--to', archive]
  const backup = spawn(program, [...words, '--data', eu.cluster.dir])
  t.after(() => backup.kill('SIGKILL'))
  let output = ''
  backup.stderr.setEncoding('utf8').on('data', (text: string) => (output += text))
  await until('the backup follows the journal', () => output.includes('following'), { msMax: 120_000 })

  const tables: string[] = []
  for (const round of [1, 2]) {
    const [from, to] = roles()
    const [large, bulk] = [`large_${round}`, `bulk_${round}`]
    tables.push(large, bulk)
    await query(to.cluster.url, `create table ${large} (id int primary key, v text)`)
    await untilSucceeds('the table is replicated', () => query(from.cluster.url, `table ${large}`))
    const clients = await Promise.all((round === 1 ? [from, to, to] : [to, from, from]).map((one) => connect(t, one)))
    await clients[0]!.query('begin')
    await clients[0]!.query(`insert into ${large} ${rows}`)
    await clients[1]!.query(`begin; ${bulkLoad(bulk)}`)

    let [isMoving, columns] = [true, 0]
    const changeSchema = async (): Promise<void> => {
      await clients[2]!.query(`create table wide_${round} ()`)
      while (isMoving) await clients[2]!.query(`alter table wide_${round} add column c${++columns} int`)
    }
    const switchOver = async (): Promise<void> => {
      await to.cluster.command(['region', 'switchover', nameOf(to)]).finally(() => (isMoving = false))
    }
    await Promise.all([changeSchema(), switchOver(), query(from.cluster.url, `create database db_${round}`)])
    await Promise.all([clients[0]!.query('commit'), clients[1]!.query('commit')])
    await assertEqualNodes()
    for (const table of [large, bulk]) assert.equal(await countOf(from.nodeUrl, table), rowCount)
    const attributes = `pg_attribute where attrelid = 'wide_${round}'::regclass and attnum > 0`
    assert.equal(await countOf(from.nodeUrl, attributes), columns)
  }

  const written = Date.now()
  const isArchived = async (): Promise<boolean> => {
    const { stdout } = await run(allwriteBin, ['backup', 'list', archive])
    return Date.parse(/\S+Z$/m.exec(stdout)?.[0] ?? '') > written
  }
  await until('the archive has all commits', isArchived, { everyMs: 500 })
  backup.kill('SIGTERM')
  await once(backup, 'exit')
  const { code, stderr } = await run(allwriteBin, ['restore', '--from', archive, '--to', target, '--nodes', '1'])
  assert.equal(code, 0, stderr)
  await using restored = await startCluster({ nodes: 1, from: { dir: target } })
  for (const table of tables) assert.equal(await countOf(restored.url, table), rowCount)
  assert.equal(await countOf(restored.url, `pg_database where datname like 'db\\_%'`), 2)
})

test(
  'a failover reports lost DDL and bulk loads, disables subscriptions and continues a backup destination',
  options,
  async (t) => {
    const [primary, target] = roles()
    const settings = { wal_level: 'logical', listen_addresses: `127.0.0.1,${switchAddress}` }
    await using publisher = await startPlainServer(settings, `${switchAddress}/24`)
    await query(publisher.url, 'create table feed (id int primary key); create publication pub for table feed')
    await query(publisher.url, 'insert into feed values (1)')
    await query(primary.cluster.url, 'create table feed (id int primary key); create table unfinished (id int, v text)')
    const conninfo = publisher.url.replace('127.0.0.1', switchAddress)
    await query(primary.cluster.url, `create subscription sub connection '${conninfo}' publication pub`)
    await until('the subscription runs', async () => (await countOf(target.nodeUrl, 'feed')) === 1)
    const archive = join(root, 'before-failover')
    await target.cluster.command(['backup', '--to', archive])
    const refused = await run(allwriteBin, ['restore', '--from', archive, '--to', join(root, 'refused')])
    assert.match(refused.stderr, /cannot tell whether .* has the surviving history/)

    // This transaction reserves its table, and the old primary cannot release that in the new history.
    const unfinished = await connect(t, primary)
    await unfinished.query('begin')
    await unfinished.query(`insert into unfinished ${rows}`)
    regions.cutOff(nameOf(primary))
    await query(primary.cluster.url, bulkLoad('lost'))
    await query(primary.cluster.url, 'create database lost')
    await target.cluster.command(['region', 'failover', nameOf(target), '--allow-data-loss'])
    await query(target.cluster.url, `insert into unfinished values (0, 'new'); create table lost (other int)`)
    assert.deepEqual(await query(target.cluster.url, 'select enabled from allwrite.subscriptions'), [[false]])
    await target.cluster.command(['backup', '--to', archive])

    // The pool would replay the transaction on the rebuilt node, where the first login to each other database waits for it.
    await unfinished.end()
    bed.heal()
    await waitUntilSettled(regions.machines)
    await assertEqualNodes()
    assert.equal(await countOf(primary.nodeUrl, 'unfinished'), 1)
    assert.equal(await countOf(primary.nodeUrl, `pg_database where datname = 'lost'`), 0)
    const report = await primary.cluster.command(['region', 'lost'])
    t.diagnostic(report)
    assert.match(
      report,
      new RegExp(`create table lost[^]*insert public.lost: ${rowCount} rows[^]*create database`, 'i'),
    )
    assert.doesNotMatch(report, /unfinished/)

    assert.equal(await countOf(publisher.url, 'pg_replication_slots where active'), 0)
    await query(publisher.url, 'insert into feed values (2)')
    await query(primary.cluster.url, 'alter subscription sub enable')
    await until('the subscription runs again', async () => (await countOf(primary.nodeUrl, 'feed')) === 2)
    assert.deepEqual(await query(target.cluster.url, 'select node from allwrite.subscriptions'), [[`n${target.node}`]])
    await query(target.cluster.url, 'drop subscription sub')
  },
)

test(
  'a secondary stops following a primary that was restored from a snapshot, and can replace it',
  options,
  async () => {
    const [primary, secondary] = roles()
    const [{ dir }, snapshot] = [primary.cluster, join(root, 'snapshot')]
    const insert = ({ cluster }: Machine, id: string) => query(cluster.url, `insert into load values ('${id}', 0)`)
    await primary.cluster.stop()
    execFileSync('cp', ['-a', dir, snapshot])
    await primary.cluster.restart()
    await waitUntilSettled(regions.machines)
    await insert(secondary, 'after the snapshot')
    await primary.cluster.stop()
    rmSync(dir, { recursive: true })
    execFileSync('cp', ['-a', snapshot, dir])

    await primary.cluster.restart()
    for (let row = 0; row < 50; row++) await insert(primary, 'after the restore')
    for (const { cluster } of regions.machines) {
      const isReported = async (): Promise<boolean> =>
        /has diverged[^]*different entry/.test(await cluster.command(['status']).catch(String))
      await until('the status reports the divergence', isReported, { everyMs: 500 })
    }
    await assert.rejects(primary.cluster.command(['region', 'switchover', nameOf(secondary)]), /not following/)

    await primary.cluster.stop()
    await secondary.cluster.command(['region', 'failover', nameOf(secondary), '--allow-data-loss'])
    await secondary.cluster.command(['remove', `m${primary.node}`, '--for-good'])
    await insert(secondary, 'after the failover')
    assert.deepEqual(await query(secondary.cluster.url, 'select id from load order by at'), [
      ['after the snapshot'],
      ['after the failover'],
    ])
  },
)
