#!/usr/bin/env node
/**
 * Measures how soon throughput recovers after a failover to a node that has never had a client. Requires pgbench.
 *
 *   npm run build && node bench/warm-up.mjs --scripts tpcb,select
 *
 * Each round starts a cluster, runs a script of tpcb.mjs until the write node is warm, and then kills that node. The nodes share the
 * host's CPUs, so the survivors gain its share. The result is therefore also compared with their own final throughput. The CPU time of
 * the write node's agent for each transaction shows its warm-up even on a busy host.
 */
import { loadavg } from 'node:os'
import { parseArgs } from 'node:util'
import { processActivity } from '../dist/postgres/index.js'
import { serverLost } from '../dist/testing/agent-errors.js'
import { startCluster } from '../dist/testing/cluster.js'
import { signal, withDescendants } from '../dist/testing/processes.js'
import { median } from './median.mjs'
import { targetOf } from './sysbench.mjs'
import { measureTpcb, prepareTpcb } from './tpcb.mjs'

const { values: options } = parseArgs({
  options: {
    scripts: { type: 'string', default: 'tpcb,select' },
    rounds: { type: 'string', default: '1' },
    clients: { type: 'string', default: '16' },
    nodes: { type: 'string', default: '3' },
    /** The seconds before and after the failover. */
    before: { type: 'string', default: '40' },
    after: { type: 'string', default: '30' },
  },
})
const [before, after] = [Number(options.before), Number(options.after)]
/** The number of seconds over which a steady state is measured. */
const steady = 8
const tickMicros = 10_000

const sum = (numbers) => numbers.reduce((total, one) => total + one, 0)

/** Returns the transactions of each second, and the CPU ticks of the busiest agent in it. */
async function runRound(script) {
  await using cluster = await startCluster({ nodes: Number(options.nodes), fsync: false })
  cluster.expectErrors(serverLost)
  const target = targetOf(cluster.url)
  await prepareTpcb(target)
  const { nodes, writeNodes } = JSON.parse(await cluster.command(['status', '--json']))
  const writeNode = nodes.find(({ id }) => id === writeNodes[0].node)
  const readTicks = () => nodes.map(({ agentPid }) => processActivity(agentPid)?.ticks ?? 0)
  const ticks = []
  let last = readTicks()
  const { seconds } = await measureTpcb(target, script, Number(options.clients), before + after + 1, (second) => {
    const now = readTicks()
    ticks.push(Math.max(...now.map((one, at) => one - last[at])))
    last = now
    if (second !== before) return
    // The supervisor must not restart the node, which would use the CPUs too.
    for (const { pid } of withDescendants([writeNode.agentPid])) signal(pid, 'SIGKILL')
    void cluster.command(['kill', writeNode.id])
  })
  return { seconds, ticks }
}

function summarize({ seconds, ticks }) {
  const tps = (from, to) => sum(seconds.slice(from, to)) / (to - from)
  const micros = (from, to) => (sum(ticks.slice(from, to)) * tickMicros) / sum(seconds.slice(from, to))
  const [previous, fifth, final] = [
    [before - steady, before],
    [before + 4, before + 5],
    [before + after - steady, before + after],
  ]
  return {
    'tps before': tps(...previous),
    'fifth second, % of that': (100 * tps(...fifth)) / tps(...previous),
    '% of the final throughput': (100 * tps(...fifth)) / tps(...final),
    "agent's µs per transaction: before": micros(...previous),
    'fifth second': micros(...fifth),
    final: micros(...final),
  }
}

for (const script of options.scripts.split(',')) {
  const results = []
  for (let round = 1; round <= Number(options.rounds); round++) {
    const measured = await runRound(script)
    results.push(summarize(measured))
    const curve = measured.seconds.slice(before, before + after).map(Math.round)
    process.stderr.write(`${script} ${round}, tps in each second after the kill: ${curve.join(' ')}\n`)
  }
  const medians = Object.keys(results[0]).map((name) => `${name} ${median(results.map((one) => one[name])).toFixed(0)}`)
  console.log(`${script}: ${medians.join(', ')}; load ${loadavg()[0].toFixed(0)}`)
}
