#!/usr/bin/env node
/**
 * Measures the first start and a restart of a cluster: the time until it is ready, and the CPU time by process type.
 *
 *   npm run build && node bench/start.mjs --nodes 4 --rounds 5
 *   ALLWRITE_BASELINE=../other/bin/allwrite node bench/start.mjs
 *
 * A process's CPU time includes that of its children that have exited. The supervisor's therefore includes initdb.
 */
import { readFileSync } from 'node:fs'
import { cpus } from 'node:os'
import { parseArgs } from 'node:util'
import { allwriteBin, startCluster } from '../dist/testing/cluster.js'
import { processesOf } from '../dist/testing/processes.js'
import { median } from './median.mjs'

const { values: options } = parseArgs({
  options: {
    nodes: { type: 'string', default: '4' },
    rounds: { type: 'string', default: '5' },
    fsync: { type: 'string', default: 'on' },
  },
})
const builds = Object.entries({ baseline: process.env.ALLWRITE_BASELINE, allwrite: allwriteBin }).filter(
  ([, bin]) => bin !== undefined,
)

/** Process types. The first pattern that matches the command line applies. */
const kinds = [
  ['agents', /\/main\/agent\.js /],
  ['journal and proxy', /\/main\/(?:journal|proxy)\.js /],
  ['PostgreSQL', /^postgres: |\/postgres /],
  ['supervisor and template', /(?:)/],
]

/** Linux reports CPU time in units of 10 ms (USER_HZ). */
const ticksPerSecond = 100

/** Sums utime, stime, cutime and cstime (proc(5)). */
const cpuSecondsOf = (pid) => {
  try {
    const stat = readFileSync(`/proc/${pid}/stat`, 'latin1')
    const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ')
    return fields.slice(11, 15).reduce((sum, ticks) => sum + Number(ticks), 0) / ticksPerSecond
  } catch {
    return 0 // the process exited during sampling
  }
}

/** Returns the seconds that a cluster has used since `begun`, by table row. */
const sample = (cluster, begun) => {
  const ready = (performance.now() - begun) / 1000
  const used = new Map(kinds.map(([kind]) => [kind, 0]))
  for (const { pid, command } of processesOf(cluster.dir, [cluster.pid])) {
    const [kind] = kinds.find(([, pattern]) => pattern.test(command))
    used.set(kind, used.get(kind) + cpuSecondsOf(pid))
  }
  const all = [...used.values()].reduce((a, b) => a + b)
  return used.set('all CPU time', all).set('time until ready', ready)
}

const measure = async (bin) => {
  let begun = performance.now()
  const cluster = await startCluster({ bin, nodes: Number(options.nodes), fsync: options.fsync === 'on' })
  try {
    const first = sample(cluster, begun)
    await cluster.stop()
    begun = performance.now()
    await cluster.restart()
    return { 'first start': first, restart: sample(cluster, begun) }
  } finally {
    await cluster[Symbol.asyncDispose]()
  }
}

const rounds = []
for (let round = 0; round < Number(options.rounds); round++) {
  const results = []
  for (const [, bin] of builds) results.push(await measure(bin))
  rounds.push(results)
}

const line = (cells) => `| ${cells.join(' | ')} |`
const ratios = builds.length === 2 ? ['allwrite ÷ baseline'] : []
for (const [start, rows] of Object.entries(rounds[0][0])) {
  const header = [start, ...builds.map(([name]) => `${name}, s`), ...ratios]
  console.log(`${line(header)}\n${line(header.map(() => '---'))}`)
  for (const row of rows.keys()) {
    const seconds = rounds.map((results) => results.map((result) => result[start].get(row)))
    const figures = [
      ...builds.map((_, index) => median(seconds.map((round) => round[index]))),
      ...ratios.map(() => median(seconds.map(([before, after]) => after / before))),
    ]
    console.log(line([row, ...figures.map((figure) => figure.toFixed(2))]))
  }
  console.log()
}
console.log(
  `${options.nodes} nodes, fsync ${options.fsync}; medians of ${options.rounds} alternating rounds; ${cpus().length} × ${cpus()[0]?.model.trim()}.`,
)
