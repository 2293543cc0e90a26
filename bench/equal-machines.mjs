#!/usr/bin/env node
/**
 * Compares the throughput of one database on four equal machines: Allwrite, a primary with synchronous standbys, and Galera.
 *
 *   npm run build && node bench/equal-machines.mjs --percent 35
 *
 * A machine is a cgroup with that share of one core. The load generators run outside them, so only a system's busiest machine limits it.
 * Each of Allwrite's machines has a node and a proxy, and the first also has the journal. PgBouncer runs beside a standby.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { parseArgs } from 'node:util'
import { withClient } from '../dist/testing/client.js'
import { allwriteBin, startCluster } from '../dist/testing/cluster.js'
import { freePorts } from '../dist/testing/ports.js'
import { processesOf } from '../dist/testing/processes.js'
import { until } from '../dist/testing/wait.js'
import { galeraMissing, startGalera } from './galera.mjs'
import { tableOf } from './ledger.mjs'
import { median } from './median.mjs'
import { limitMachines, slowCoresMissing } from './slow-cores.mjs'
import { startStandbys } from './standbys.mjs'
import { measure, prepare, targetOf } from './sysbench.mjs'

const { values: options } = parseArgs({
  options: {
    setups: { type: 'string', default: 'standbys,galera,default,spread,node-ports' },
    scripts: { type: 'string', default: 'oltp_read_write,oltp_write_only' },
    percent: { type: 'string', default: '35' },
    clients: { type: 'string', default: '32' },
    time: { type: 'string', default: '20' },
    rounds: { type: 'string', default: '3' },
    warmup: { type: 'string', default: '90' },
  },
})
if (slowCoresMissing()) throw new Error(slowCoresMissing())
const [clients, seconds] = [Number(options.clients), Number(options.time)]
const size = { tables: 4, tableSize: 25_000 }
const count = 4
await using stack = new AsyncDisposableStack()

const startProxy = async (cluster) => {
  const port = await freePorts(4)
  const ports = ['port', 'reader-port', 'pinned-port', 'http-port'].map((name, at) => `--${name}=${port + at}`)
  const child = spawn(allwriteBin, ['proxy', '--data', cluster.dir, ...ports], { stdio: 'ignore' })
  stack.defer(() => (child.kill(), once(child, 'exit')))
  const url = Object.assign(new URL(cluster.url), { port }).href
  await until('the proxy accepts clients', () => withClient(url, (client) => client.query('select')))
  return { url, pid: child.pid }
}

const startAllwrite = async () => {
  const cluster = stack.use(await startCluster({ nodes: count }))
  const proxies = await Array.fromAsync({ length: count }, () => startProxy(cluster))
  const machines = cluster.nodes.map(({ agentPid, postgresPid }, at) => [agentPid, postgresPid, proxies[at].pid])
  machines[0].push(processesOf(cluster.dir).find(({ command }) => command.includes('/main/journal.js ')).pid)
  const targets = proxies.map(({ url }) => targetOf(url))
  await prepare(targets[0], size)
  return {
    default: { machines, targets },
    spread: { machines, targets: targets.map((target) => ({ ...target, options: '-c allwrite.routing=balanced' })) },
    'node-ports': { machines, targets: cluster.nodes.map(({ url }) => targetOf(url)) },
  }
}

const startPeer = async (start) => {
  const peer = await start(count)
  stack.defer(peer.stop)
  await prepare(peer.targets[0], size)
  return peer
}

/** Only the second half of a round counts, because new backends are slow at first. */
const measureRound = async ({ machines, targets }, script) => {
  using _ = limitMachines(machines, Number(options.percent))
  const steady = (await measure(targets, script, clients, seconds, size)).seconds.slice(seconds >> 1)
  return steady.reduce((sum, tps) => sum + tps) / steady.length
}

const names = options.setups.split(',').filter((name) => name !== 'galera' || !galeraMissing())
const setups = { ...(await startAllwrite()), standbys: await startPeer(startStandbys) }
if (names.includes('galera')) setups.galera = await startPeer(startGalera)
const rows = []
for (const script of options.scripts.split(',')) {
  await measure(setups.spread.targets, script, clients, Number(options.warmup), size)
  const rounds = await Array.fromAsync({ length: Number(options.rounds) }, () =>
    Array.fromAsync(names, (name) => measureRound(setups[name], script)),
  )
  const cellOf = (_, at) =>
    `${median(rounds.map((round) => round[at])).toFixed(0)} (${median(rounds.map((round) => round[at] / round[0])).toFixed(2)})`
  rows.push([script, ...names.map(cellOf)])
}
console.log(tableOf(['workload', ...names], rows))
console.log(`\nTransactions per second, and the ratio to ${names[0]}. Medians of ${options.rounds} rounds.`)
