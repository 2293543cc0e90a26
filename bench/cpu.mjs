#!/usr/bin/env node
/**
 * Measures the cost of a transaction by type of process (ledger.mjs), summed over all nodes and the load generators.
 *
 *   npm run build && node bench/cpu.mjs --systems baseline,allwrite --rate 100
 *
 * Without `--rate`, the systems take turns at full speed, and rounds differ by 10% or more. With it, they run at the same time and at that
 * many transactions a second, so that the host's noise affects them alike. That resolves about 2%.
 * `--ports remote-proxy`, `write-machine` and `other-machine` use three machines (three-machines.mjs).
 */
import { cpus, loadavg } from 'node:os'
import { parseArgs } from 'node:util'
import { enterTestBed } from '../dist/testing/test-bed/network-namespaces.js'
import { formatLedgers, measureCosts } from './ledger.mjs'
import { startWarm, systems } from './systems.mjs'
import { entries } from './three-machines.mjs'

const { values: options } = parseArgs({
  options: {
    systems: { type: 'string', default: 'baseline,allwrite' },
    scripts: { type: 'string', default: 'oltp_write_only,oltp_read_write' },
    clients: { type: 'string', default: '8' },
    rate: { type: 'string' },
    time: { type: 'string', default: '10' },
    rounds: { type: 'string', default: '3' },
    warmup: { type: 'string', default: '45' },
    nodes: { type: 'string', default: '4' },
    ports: { type: 'string', default: 'cluster' },
    tables: { type: 'string', default: '4' },
    'table-size': { type: 'string', default: '25000' },
  },
})
if (entries.includes(options.ports)) enterTestBed()

const [seconds, rounds] = [Number(options.time), Number(options.rounds)]
const size = { tables: Number(options.tables), tableSize: Number(options['table-size']) }
const scripts = options.scripts.split(',')
const { running, notes, stop } = await startWarm(options.systems.split(','), {
  nodes: Number(options.nodes),
  ports: options.ports,
  size,
  scripts,
  warmup: Number(options.warmup),
})
const titles = [...running.keys()].map((name) => systems[name].title)

const measureRound = async (script, clients) => {
  const run = (started, how) => measureCosts(started, script, clients, seconds, size, how)
  if (options.rate === undefined) return Array.fromAsync(running.values(), (started) => run(started))
  return Promise.all([...running.values()].map((started) => run(started, { rate: Number(options.rate) })))
}

try {
  for (const script of scripts) {
    for (const clients of options.clients.split(',')) {
      const measured = await Array.fromAsync({ length: rounds }, () => measureRound(script, Number(clients)))
      const ledgers = new Map(titles.map((title, at) => [title, measured.map((round) => round[at].ledger)]))
      const rates = titles.map((title, at) => `${title} ${measured.map((round) => round[at].tps.toFixed(0)).join(' ')}`)
      console.log(formatLedgers(script, ledgers))
      console.log(
        `\n${clients} clients; transactions per second: ${rates.join('; ')}; load ${loadavg()[0].toFixed(1)}\n`,
      )
    }
  }
} finally {
  await stop()
}
console.log(
  [
    `Per committed transaction; medians of ${rounds} rounds of ${seconds} s, after ${options.warmup} s of the same work; ${cpus().length} × ${cpus()[0]?.model.trim()}.`,
    ...notes,
  ].join('\n'),
)
