#!/usr/bin/env node
/**
 * Compares the pool with PgBouncer. Both connect to the same node and are measured alternately.
 *
 *   npm run build && node bench/pgbouncer.mjs --seconds 20 --rounds 5
 *
 * The cases are the combinations of workload (pgbench's `-S` and its TPC-B-like script), protocol (`-M simple`, `-M
 * prepared`) and client count. For each, the output shows throughput, latency, the per-round throughput ratio, and the
 * proxy process's CPU time per transaction. Only the CPU time remains comparable on a shared machine. `relay` is
 * Allwrite's unpooled endpoint, which forwards bytes over one connection per client.
 *
 * Both pools have the same number of connections. PgBouncer runs in transaction mode, where it supports prepared
 * statements only from version 1.21 (Debian 12 has 1.18). With an older version, `-M prepared` uses session mode with
 * one connection per client, and only for up to `--connections` clients.
 */
import { chmodSync, mkdtempSync, readFileSync, readdirSync, rmSync } from 'node:fs'
import { cpus, loadavg, tmpdir } from 'node:os'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { percentile } from '../dist/testing/chaos/report.js'
import { startCluster } from '../dist/testing/cluster.js'
import { startProxy } from '../dist/testing/proxy.js'
import { libpqEnv, missing, run } from '../dist/testing/tools.js'
import { median } from './median.mjs'
import { startPgBouncer } from './start-pgbouncer.mjs'

const { values: options } = parseArgs({
  options: {
    seconds: { type: 'string', default: '10' },
    rounds: { type: 'string', default: '3' },
    clients: { type: 'string', default: '1,32,500' },
    connections: { type: 'string', default: '32' },
    systems: { type: 'string', default: 'pgbouncer,pool' },
    workloads: { type: 'string', default: 'select,tpcb' },
    modes: { type: 'string', default: 'simple,prepared' },
    scale: { type: 'string', default: '10' },
  },
})
const seconds = Number(options.seconds)
const rounds = Number(options.rounds)
const connections = Number(options.connections)
const list = (text) => text.split(',')

for (const tool of ['pgbouncer', 'pgbench']) {
  const why = missing(tool)
  if (why !== false) throw new Error(`${why}: apt-get install pgbouncer postgresql-contrib`)
}
const folder = mkdtempSync(join(tmpdir(), 'bench-pgbouncer-'))
chmodSync(folder, 0o755)

const version = (await run('pgbouncer', ['--version'])).stdout.split('\n')[0] ?? ''
const [, major, minor] = /(\d+)\.(\d+)/.exec(version) ?? []
const preparesInTransactions = Number(major) > 1 || Number(minor) >= 21

/** Returns the CPU time that a process and its threads have used, in µs. A tick is 10 ms. */
const cpuUs = (pid) => {
  const stat = readFileSync(`/proc/${pid}/stat`, 'latin1')
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ')
  return (Number(fields[11]) + Number(fields[12])) * 10_000
}

const workloads = { select: ['-S'], tpcb: ['-b', 'tpcb-like'] }

/** Runs pgbench once. */
const measure = async ({ url, pid }, { workload, mode, clients }) => {
  const prefix = join(folder, 'log')
  const before = cpuUs(pid)
  const { code, stdout, stderr } = await run(
    'pgbench',
    // Use one thread per client. While a thread waits in PQprepare for a pooled connection, its other clients cannot
    // release theirs.
    ['-n', '-M', mode, '-c', String(clients), '-j', String(clients), '-T', String(seconds), '--max-tries=0'].concat(
      ['-l', '--log-prefix', prefix],
      workloads[workload],
    ),
    { env: libpqEnv(url), cwd: folder },
  )
  const used = cpuUs(pid) - before
  const times = []
  for (const name of readdirSync(folder).filter((one) => one.startsWith('log.'))) {
    for (const line of readFileSync(join(folder, name), 'latin1').split('\n')) {
      const time = Number(line.split(' ')[2])
      if (line !== '' && Number.isFinite(time)) times.push(time / 1000)
    }
    rmSync(join(folder, name))
  }
  if (code !== 0 || times.length === 0) throw new Error(`pgbench: exit ${code}\n${stdout}\n${stderr}`)
  times.sort((a, b) => a - b)
  return {
    tps: Number(/tps = ([\d.]+)/.exec(stdout)?.[1]),
    p50: percentile(times, 0.5),
    p99: percentile(times, 0.99),
    cpuUs: used / times.length,
  }
}

const column = (results, name, digits) => median(results.map((result) => result[name])).toFixed(digits)

const cluster = await startCluster({ nodes: 1, fsync: false })
const stops = []
const rows = []
try {
  const node = cluster.urlOf(1)
  const made = await run('pgbench', ['-i', '-q', '-s', options.scale], { env: libpqEnv(node) })
  if (made.code !== 0) throw new Error(made.stderr)
  const settings = [`nodeConnectionsMax=${connections}`, 'MaxIdleConnectionsPercent=100']
  const pool = await startProxy(cluster, 'cluster', ['--pool', ...settings])
  const relay = await startProxy(cluster, 'cluster', ['--no-pool'])
  stops.push(
    () => pool[Symbol.asyncDispose](),
    () => relay[Symbol.asyncDispose](),
  )
  const transaction = await startPgBouncer(node, {
    folder,
    connections,
    mode: 'transaction',
    prepares: preparesInTransactions,
  })
  const session = await startPgBouncer(node, { folder, connections, mode: 'session' })
  stops.push(transaction.stop, session.stop)
  /** Each function returns the endpoint to measure for a case, or undefined if the system does not support the case. */
  const systems = {
    pool: () => pool,
    pgbouncer: ({ mode, clients }) =>
      mode === 'simple' || preparesInTransactions ? transaction : clients <= connections ? session : undefined,
    relay: ({ clients }) => (clients <= connections ? relay : undefined),
  }
  // Warm up the JIT for a fair comparison with PgBouncer's native code.
  for (const mode of list(options.modes))
    for (const name of list(options.systems)) {
      const one = { workload: 'select', mode, clients: Math.min(8, connections) }
      const system = systems[name](one)
      if (system) await measure(system, one)
    }
  for (const workload of list(options.workloads))
    for (const mode of list(options.modes))
      for (const clients of list(options.clients).map(Number)) {
        const one = { workload, mode, clients }
        const measured = list(options.systems).filter((name) => systems[name](one) !== undefined)
        const results = Object.fromEntries(measured.map((name) => [name, []]))
        for (let round = 0; round < rounds; round++)
          for (const name of measured) results[name].push(await measure(systems[name](one), one))
        for (const name of measured) {
          const other = results.pgbouncer
          const ratios =
            other && name !== 'pgbouncer' ? results[name].map(({ tps }, round) => tps / other[round].tps) : []
          rows.push([
            workload,
            mode,
            clients,
            name === 'pgbouncer' && systems.pgbouncer(one) === session ? 'pgbouncer, session mode' : name,
            column(results[name], 'tps', 0),
            column(results[name], 'p50', 2),
            column(results[name], 'p99', 2),
            column(results[name], 'cpuUs', 0),
            ratios.length === 0
              ? ''
              : `${median(ratios).toFixed(2)} (${Math.min(...ratios).toFixed(2)}–${Math.max(...ratios).toFixed(2)})`,
          ])
          process.stderr.write(`${rows.at(-1).join(' | ')}\n`)
        }
      }
} finally {
  for (const stop of stops) await stop()
  await cluster[Symbol.asyncDispose]()
  rmSync(folder, { recursive: true, force: true })
}

process.stdout.write(
  [
    `${version}; ${connections} connections; ${rounds} alternating rounds of ${seconds} s; ${cpus().length} cores, load ${loadavg()[0].toFixed(1)} at the end. Medians; the ratio's minimum and maximum in brackets.`,
    '',
    '| workload | protocol | clients | through | tps | p50, ms | p99, ms | its own CPU, µs | to PgBouncer |',
    '| --- | --- | --- | --- | --- | --- | --- | --- | --- |',
    ...rows.map((row) => `| ${row.join(' | ')} |`),
    '',
  ].join('\n'),
)
