#!/usr/bin/env node
/**
 * Compares `allwrite import` into two nodes with one PostgreSQL server. The source is Debian's PostgreSQL 15 with pgbench's tables.
 *
 * - The copy is the whole command, against `pg_restore -j` of a dump that already exists.
 * - The backlog consists of pgbench's transactions, which change four rows each, against PostgreSQL's subscriber.
 *
 *   npm run build && node bench/import.mjs [--scale 24] [--transactions 20000] [--jobs 4]
 */
import { mkdtempDisposableSync, readFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { startPostgres15 } from '../dist/test/full/postgres-15.js'
import { withClient } from '../dist/testing/client.js'
import { startCluster } from '../dist/testing/cluster.js'
import { startPlainServer } from '../dist/testing/plain-server.js'
import { withDescendants } from '../dist/testing/processes.js'
import { at, execute, secondsSince, sql, startImport } from './importing.mjs'

const { values: options } = parseArgs({
  options: {
    scale: { type: 'string', default: '24' },
    transactions: { type: 'string', default: '20000' },
    jobs: { type: 'string', default: '4' },
  },
})

/** Runs pgbench's transaction inside the server, which takes a fraction of pgbench's time. */
const backlogSql = `do $$ declare a int; t int; b int; change int; begin
  for i in 1..${options.transactions} loop
    select 1 + floor(random() * 100000 * s), 1 + floor(random() * 10 * s), 1 + floor(random() * s), random() * 10000 - 5000
      into a, t, b, change from (values (${options.scale})) scale (s);
    update pgbench_accounts set abalance = abalance + change where aid = a;
    update pgbench_tellers set tbalance = tbalance + change where tid = t;
    update pgbench_branches set bbalance = bbalance + change where bid = b;
    insert into pgbench_history values (t, b, a, change, now());
    commit;
  end loop; end $$`

/** Returns the CPU seconds of a process and of its children that have exited (proc(5)). */
function cpuOf(pid, fields = 4) {
  try {
    const stat = readFileSync(`/proc/${pid}/stat`, 'latin1').split(') ').at(-1).split(' ')
    return stat.slice(11, 11 + fields).reduce((sum, ticks) => sum + ticks / 100, 0)
  } catch {
    return 0
  }
}

/** Returns the CPU seconds of a server or a cluster by process type, and those of the finished commands. */
function sampleCpu(root) {
  const seconds = { command: cpuOf(process.pid) - cpuOf(process.pid, 2) }
  for (const { pid, command } of withDescendants([root])) {
    const type = /\/main\/(\w+)\.js /.exec(command)?.[1] ?? (command.includes('postgres') ? 'postgres' : 'others')
    seconds[type] = (seconds[type] ?? 0) + cpuOf(pid)
  }
  return seconds
}

async function measure(name, root, work) {
  const [before, startMs] = [sampleCpu(root), performance.now()]
  await work()
  const seconds = secondsSince(startMs)
  const cpu = Object.entries(sampleCpu(root)).map(
    ([type, used]) => `${type} ${(used - (before[type] ?? 0)).toFixed(1)}`,
  )
  console.error(`${name}: ${seconds.toFixed(1)} s; CPU seconds: ${cpu.join(', ')}`)
  return seconds
}

/** Enables a subscription, and waits for the backlog's last transaction. */
const applyBacklog = (url, subscription) =>
  withClient(url, async (client) => {
    await client.query(`alter subscription ${subscription} enable`)
    while ((await client.query('select from finished')).rowCount === 0) await delay(50)
  })

using dir = mkdtempDisposableSync(join(tmpdir(), 'allwrite-import-'))
await using old = await startPostgres15('secret')
await using server = await startPlainServer({ wal_retrieve_retry_interval: '100ms' })
await using cluster = await startCluster({ nodes: 2 })
const [source, plain, imported] = [old.url, server.url, cluster.url].map((url) => at(url, 'bank'))
const dump = join(dir.path, 'dump')

for (const url of [old.url, server.url]) await sql(url, 'create database bank')
await execute(source, 'pgbench', '--initialize', '--init-steps=dtGvp', `--scale=${options.scale}`)
await sql(source, 'create table finished (id int primary key)')
const size = await sql(source, `select pg_size_pretty(pg_database_size('bank'))`)
await execute(source, 'pg_dump', '--format=directory', '--compress=none', `--file=${dump}`)
const copy = [
  await measure('pg_restore', server.pid, () => execute(plain, 'pg_restore', '-d', 'bank', '-j', options.jobs, dump)),
  await measure(
    'import',
    cluster.pid,
    () => startImport(cluster, old.url, '--database=bank', `--jobs=${options.jobs}`).ended,
  ),
]

const feed = await sql(imported, 'select name from allwrite.subscriptions')
await sql(imported, `alter subscription ${feed} disable`)
await sql(
  plain,
  `create subscription plain connection '${source}' publication ${feed}, ${feed}_inserts with (copy_data = false, enabled = false)`,
)
while (await sql(source, 'select bool_or(active) from pg_replication_slots')) await delay(100)
await sql(source, backlogSql)
await sql(source, 'insert into finished values (1)')
const backlog = [
  await measure('subscriber', server.pid, () => applyBacklog(plain, 'plain')),
  await measure('subscription', cluster.pid, () => applyBacklog(imported, feed)),
]

console.log('| step | PostgreSQL, s | Allwrite, s | ratio |\n|---|---|---|---|')
const printRow = (step, [theirs, ours]) =>
  console.log(`| ${step} | ${[theirs, ours, ours / theirs].map((value) => value.toFixed(1)).join(' | ')} |`)
printRow(`copy of ${size}`, copy)
printRow(`backlog of ${Number(options.transactions).toLocaleString('en')} transactions`, backlog)
