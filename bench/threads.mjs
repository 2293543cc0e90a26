#!/usr/bin/env node
/**
 * Measures how throughput grows with `--threads`, on simulated slow cores (slow-cores.mjs).
 *
 *   npm run build && node bench/threads.mjs --threads 1,4 --percent 8
 *
 * The limit applies to each thread of the agents, the proxy, the journal, the decoders and the apply workers. A result
 * is valid only while the machine stays below 80 % busy. For each kind of thread, the output shows the busiest one: its
 * CPU time per transaction, and how much of its limit it used. With `--percent 100`, the cores are the real ones.
 */
import { readFileSync, readdirSync } from 'node:fs'
import { cpus } from 'node:os'
import { parseArgs } from 'node:util'
import { startCluster } from '../dist/testing/cluster.js'
import { processesOf } from '../dist/testing/processes.js'
import { median } from './median.mjs'
import { slowCoresMissing, slowDown } from './slow-cores.mjs'
import { targetOf } from './sysbench.mjs'
import { measureWorkload, prepareWorkloads } from './workloads.mjs'

const { values: options } = parseArgs({
  options: {
    threads: { type: 'string', default: '1,4' },
    percent: { type: 'string', default: '8' },
    scripts: { type: 'string', default: 'oltp_point_select,oltp_read_write,oltp_write_only,tpcb' },
    clients: { type: 'string', default: '32' },
    nodes: { type: 'string', default: '2' },
    time: { type: 'string', default: '12' },
    rounds: { type: 'string', default: '3' },
    warmup: { type: 'string', default: '20' },
  },
})
const [percent, clients, seconds] = [options.percent, options.clients, options.time].map(Number)
if (percent < 100 && slowCoresMissing()) throw new Error(`--percent ${slowCoresMissing()}`)
const size = { tables: 4, tableSize: 25_000 }

/** The command line of a process, the name of its main thread, and that of its other threads. */
const kinds = [
  [/\/main\/proxy\.js /, 'proxy', 'proxy worker'],
  [/\/main\/agent\.js /, 'agent', 'agent worker'],
  [/\/main\/journal\.js /, 'journal'],
  [/^postgres: .*walsender /, 'decoder'],
  [/^postgres: .*logical replication .*worker/, 'apply worker'],
]
const columns = kinds.flatMap(([, ...names]) => names)

const limitedProcesses = (cluster) =>
  processesOf(cluster.dir, [cluster.pid]).flatMap(({ pid, command }) =>
    kinds.filter(([pattern]) => pattern.test(command)).map(([, main, other]) => ({ pid, main, other })),
  )

const sample = (processes) => ({
  ms: performance.now(),
  idleMs: cpus().reduce((sum, { times }) => sum + times.idle, 0),
  threads: new Map(
    processes.flatMap(({ pid, main, other }) =>
      readdirSync(`/proc/${pid}/task`).map((thread) => {
        const us = parseInt(readFileSync(`/proc/${pid}/task/${thread}/schedstat`, 'latin1')) / 1000
        return [thread, { kind: Number(thread) === pid ? main : other, us }]
      }),
    ),
  ),
})

const load = ({ url }, script, duration, onSecond) =>
  measureWorkload([targetOf(url)], script, clients, duration, size, onSecond)

/** The limits begin after the logins, and the measurement one second later. */
const measureRound = async (cluster, script) => {
  const [first, last] = [3, seconds - 1]
  const processes = limitedProcesses(cluster)
  const pids = processes.map(({ pid }) => pid)
  let before, after, restore
  const result = await load(cluster, script, seconds, (second) => {
    if (second === first - 1 && percent < 100) restore = slowDown(pids, percent)
    if (second === first) before = sample(processes)
    if (second === last) after = sample(processes)
  }).finally(() => restore?.())
  const ms = after.ms - before.ms
  const tps = result.seconds.slice(first, last).reduce((sum, count) => sum + count) / (last - first)
  const cores = Object.fromEntries(columns.map((kind) => [kind, 0]))
  for (const [thread, { kind, us }] of after.threads) {
    if (kind) cores[kind] = Math.max(cores[kind], (us - (before.threads.get(thread)?.us ?? 0)) / 1000 / ms)
  }
  return { tps, cores, busy: 1 - (after.idleMs - before.idleMs) / ms / cpus().length }
}

const printLine = (cells) => console.log(`| ${cells.join(' | ')} |`)

const printRow = (script, threads, rounds, baseline) => {
  const of = (figure, digits = 0) => median(rounds.map(figure)).toFixed(digits)
  const cost = (kind) =>
    `${of(({ cores, tps }) => (cores[kind] * 1e6) / tps)} µs, ${of(({ cores }) => (cores[kind] * 1e4) / percent)} %`
  const ratio = of(({ tps }, round) => tps / baseline[round].tps, 2)
  printLine([script, threads, of(({ tps }) => tps), ratio, `${of(({ busy }) => busy * 100)} %`, ...columns.map(cost)])
}

const counts = options.threads.split(',')
const scripts = options.scripts.split(',')
const clusters = []
try {
  for (const threads of counts) {
    const cluster = await startCluster({ nodes: Number(options.nodes), args: ['--threads', threads] })
    clusters.push(cluster)
    await prepareWorkloads([targetOf(cluster.url)], scripts, size)
  }
  const header = ['workload', 'threads', 'tps', 'ratio', 'machine busy', ...columns]
  printLine(header)
  printLine(header.map(() => '---'))
  for (const script of scripts) {
    for (const cluster of clusters) await load(cluster, script, Number(options.warmup))
    const results = clusters.map(() => [])
    for (let round = 0; round < Number(options.rounds); round++) {
      for (const [index, cluster] of clusters.entries()) results[index].push(await measureRound(cluster, script))
    }
    for (const [index, threads] of counts.entries()) printRow(script, threads, results[index], results[0])
  }
} finally {
  for (const cluster of clusters) await cluster[Symbol.asyncDispose]()
}
console.log(
  `\n${percent} % of a core for each thread, ${options.nodes} nodes, ${clients} clients; medians of ${options.rounds} rounds.`,
)
