#!/usr/bin/env node
/**
 * Measures latency, throughput and the cost of a transaction on three machines (three-machines.mjs), by where the client enters. Requires root,
 * iproute2, nftables, etcd and sysbench.
 *
 *   npm run build && node bench/production-path.mjs --systems baseline,allwrite
 *
 * The system `standbys` is a primary with two standbys behind PgBouncer. Every server syncs its WAL, and one standby must confirm each commit.
 * `--chart FILE` draws the throughput at the last entry.
 */
import { writeFileSync } from 'node:fs'
import { cpus } from 'node:os'
import { parseArgs } from 'node:util'
import { enterTestBed, needsTestBed } from '../dist/testing/test-bed/network-namespaces.js'
import { barChart } from './chart.mjs'
import { formatLedgers, measureCosts, tableOf } from './ledger.mjs'
import { median } from './median.mjs'
import { measure } from './sysbench.mjs'
import { startWarm, systems, warmUp } from './systems.mjs'
import { entries } from './three-machines.mjs'

const { values: options } = parseArgs({
  options: {
    systems: { type: 'string', default: 'baseline,allwrite' },
    scripts: { type: 'string', default: 'oltp_point_select,oltp_write_only,oltp_read_write' },
    entries: { type: 'string', default: entries.join() },
    clients: { type: 'string', default: '32' },
    time: { type: 'string', default: '24' },
    rounds: { type: 'string', default: '3' },
    chart: { type: 'string' },
    warmup: { type: 'string', default: '20' },
  },
})
if (needsTestBed !== false) throw new Error(needsTestBed)
enterTestBed()

const [clients, seconds] = [Number(options.clients), Number(options.time)]
const size = { tables: 4, tableSize: 25_000 }
const scripts = options.scripts.split(',')
const layout = { nodes: 3, ports: 'remote-proxy', size, scripts, warmup: 0 }
const { running, notes, stop } = await startWarm(options.systems.split(','), layout)
const titles = [...running.keys()].map((name) => systems[name].title)

/** Returns the rounds of each system. They alternate, so that a slow minute of the host affects all systems. */
const measureEntry = async (script, entry) => {
  const entered = [...running.values()].map((one) => ({ ...one, targets: one.targetsAt?.(entry) ?? one.targets }))
  await warmUp(entered, script, Number(options.warmup), size)
  const results = entered.map(() => [])
  for (let round = 0; round < Number(options.rounds); round++) {
    for (const [at, system] of entered.entries()) {
      const loaded = await measureCosts(system, script, clients, seconds, size)
      const alone = await measure(system.targets, script, 1, Math.ceil(seconds / 4), size)
      results[at].push({ ms: 1000 / alone.tps, ...loaded })
    }
  }
  return results
}

const ownIndex = [...running.keys()].indexOf('allwrite')
const cellOf = (results, at, field, digits) => {
  const value = median(results[at].map((round) => round[field])).toFixed(digits)
  if (at === ownIndex || ownIndex < 0) return value
  return `${value} (${median(results[ownIndex].map((round, n) => round[field] / results[at][n][field])).toFixed(2)})`
}

const rows = []
/** By script. */
const bars = new Map()
try {
  for (const script of scripts) {
    for (const entry of options.entries.split(',')) {
      const results = await measureEntry(script, entry)
      const cells = (field, digits) => titles.map((_, at) => cellOf(results, at, field, digits))
      rows.push([script, entry, ...cells('ms', 2), ...cells('tps', 0)])
      bars.set(
        script,
        titles.map((label, at) => ({ label, value: median(results[at].map(({ tps }) => tps)) })),
      )
      const ledgers = new Map(titles.map((title, at) => [title, results[at].map(({ ledger }) => ledger)]))
      console.log(`${formatLedgers(`${script}, ${entry}`, ledgers)}\n`)
    }
  }
} finally {
  await stop()
}
const header = ['workload', 'entry', ...['ms', 'tps'].flatMap((unit) => titles.map((title) => `${title}, ${unit}`))]
console.log(tableOf(header, rows))
console.log(
  `\nLatency of one client and throughput of ${clients}. In parentheses: Allwrite ÷ that system. Medians of ${options.rounds} rounds; ${cpus().length} × ${cpus()[0]?.model.trim()}.`,
  ...notes,
)
if (options.chart !== undefined) {
  const groups = [...bars].map(([script, ofSystems]) => ({ title: `${script}, ${clients} clients`, bars: ofSystems }))
  writeFileSync(
    options.chart,
    barChart(`Transactions per second: three simulated machines that share ${cpus().length} cores`, groups),
  )
}
