#!/usr/bin/env node
/**
 * Moves Debian's PostgreSQL 15 into a cluster with the manual's three commands. The source has Roundcube's schema, pgbench's tables
 * under load, and one big table. The write node is killed during the copy. The run fails unless the contents match afterwards, and the
 * way back carries a later write. It prints the duration of each command, and the peak resident memory of one process of each type.
 *
 *   npm run build && node bench/import-acceptance.mjs MIB [--nodes 2]
 *
 * MIB is the size of the big table. With two nodes, the temporary directory needs about eight times that space.
 */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { debianPackages } from '../dist/test/applications/packages.js'
import { startPostgres15 } from '../dist/test/full/postgres-15.js'
import { withClient } from '../dist/testing/client.js'
import { startCluster } from '../dist/testing/cluster.js'
import { waitForAllServing } from '../dist/testing/convergence.js'
import { signal } from '../dist/testing/processes.js'
import { libpqEnv } from '../dist/testing/tools.js'
import { until } from '../dist/testing/wait.js'
import { at, execute, msMax, programPath, secondsSince, sql, startImport } from './importing.mjs'
import { takePeakMiB } from './peak-memory.mjs'

const { values: options, positionals } = parseArgs({
  options: { nodes: { type: 'string', default: '2' } },
  allowPositionals: true,
})
const mebibytes = Number(positionals[0])
assert(
  mebibytes >= 100,
  'Specify the size of the big table in MiB. It must be at least 100, so that its copy has several parts.',
)
/** Five rows fill a page of 8 KiB, and are too short to be compressed. */
const bigRows = Math.ceil(mebibytes * 128 * 5)

async function createSource(url) {
  const roundcube = join(await debianPackages(['roundcube-core']), 'usr/share/roundcube/SQL/postgres.initial.sql')
  await execute(url, 'psql', '-qX', '-v', 'ON_ERROR_STOP=1', '-f', roundcube)
  await execute(url, 'pgbench', '--initialize', '--init-steps=dtGvp')
  await sql(
    url,
    `insert into users (username, mail_host) select 'user' || i, 'example.com' from generate_series(1, 1000) i`,
    `insert into contacts (user_id, name) select user_id, 'Émile' from users`,
    `create table big as select i as id, repeat(md5(i::text), 48) as body from generate_series(1, ${bigRows}) i`,
    'alter table big add primary key (id)',
    'analyze',
  )
}

/** Returns a checksum of each table, independently of the import's own. */
const checksumsOf = (url) =>
  withClient(url, async (client) => {
    const sums = {}
    for (const { name } of (await client.query(`select tablename as name from pg_tables where schemaname = 'public'`))
      .rows)
      sums[name] = (await client.query(`select count(*), sum(hashtext(t::text)) from "${name}" t`)).rows[0]
    return sums
  })

await using old = await startPostgres15('secret')
await sql(old.url, 'create database shop')
await createSource(at(old.url, 'shop'))
await using cluster = await startCluster({ nodes: Number(options.nodes) })
const [source, shop] = [at(old.url, 'shop'), at(cluster.url, 'shop')]
const results = []

/** Runs one command of the manual, and `meanwhile` beside it. Returns its output. */
async function step(name, args, meanwhile = async () => undefined) {
  const startMs = performance.now()
  const { child, ended } = startImport(cluster, old.url, ...args)
  const peaks = [0, 0, 0]
  const sample = async () => {
    const agents = (await cluster.status()).map(({ agentPid }) => agentPid)
    for (const [type, pids] of [[child.pid], agents, [cluster.journalPid()]].entries())
      for (const pid of pids)
        try {
          peaks[type] = Math.max(peaks[type], takePeakMiB([pid]))
        } catch {
          // The process has exited.
        }
  }
  const timer = setInterval(() => void sample().catch(() => undefined), 500)
  try {
    const [output] = await Promise.all([ended, meanwhile(() => child.exitCode !== null)])
    await sample()
    results.push(`| ${name} | ${secondsSince(startMs).toFixed(1)} | ${peaks.join(' | ')} |`)
    return output
  } finally {
    clearInterval(timer)
    child.kill()
  }
}

async function killWriteNode(hasEnded) {
  const partial = `select true from allwrite_import.ledger where key = 'table public.big' and not value ? 'lsn'`
  await until('a part of the big table is copied', () => hasEnded() || sql(shop, partial), { msMax, everyMs: 200 })
  assert(!hasEnded(), 'the copy ended before a node was killed')
  const writer = await sql(shop, `select 'n' || node from allwrite.node`)
  signal((await cluster.status()).find(({ id }) => id === writer).agentPid, 'SIGKILL')
  console.error(`killed ${writer}`)
}

const load = spawn(programPath('pgbench'), ['--no-vacuum', '--client=2', '--rate=50', `--time=${msMax / 1000}`], {
  env: { ...process.env, ...libpqEnv(source) },
  stdio: ['ignore', 'ignore', 'inherit'],
})
const loadEnded = once(load, 'exit')
try {
  await step('--check', ['--check'])
  await step('import', [], killWriteNode)
  assert.equal(load.exitCode, null, 'pgbench has failed')
} finally {
  load.kill()
  await loadEnded
}
await until('pgbench has disconnected', () =>
  sql(source, `select count(*) = 0 from pg_stat_activity where application_name = 'pgbench'`),
)
assert.match(await step('--cutover', ['--cutover', '--way-back', new URL(cluster.url).host]), /checksums match/)
console.log(
  ['| command | s | command, MiB | agent, MiB | journal, MiB |', '|---|---|---|---|---|', ...results].join('\n'),
)
await waitForAllServing(cluster)
const expected = await checksumsOf(source)
for (const { url } of cluster.nodes) assert.deepEqual(await checksumsOf(at(url, 'shop')), expected)

const id = await sql(shop, `insert into users (username, mail_host) values ('later', 'example.com') returning user_id`)
await until('the source has the write', () => sql(source, `select true from users where user_id = ${id}`))

const [size, transactions] = [
  await sql(source, `select pg_size_pretty(pg_table_size('big'))`),
  await sql(source, 'select count(*) from pgbench_history'),
]
console.log(
  `A table of ${size} and ${transactions} transactions of pgbench have moved. The checksums match, and the way back works.`,
)
