#!/usr/bin/env node
/**
 * Runs three networked machines (src/testing/test-bed/network-namespaces.ts). Measures how long writes stall when one machine dies, and
 * compares commit throughput with a cluster on one machine. Requires root, iproute2, nftables and etcd.
 *
 *   npm run build && node bench/machines.mjs --trials 30
 *
 * A trial simulates a power failure: it disconnects a machine and kills all its processes. The fault `follower` kills
 * only an etcd member that is not the leader. The fault `none` is the control, and shows the gaps that the host itself
 * causes. The result is the longest time after the fault without an acknowledged write on any surviving machine's
 * endpoint.
 *
 * The faults `write-node` and `write-node-leader` power off the write node's machine, without and with the etcd leader. Their clients
 * use a remote proxy on a fourth host. They also report when each step of the failover was complete (timeline.mjs).
 */
import { loadavg } from 'node:os'
import { parseArgs } from 'node:util'
import {
  waitForEtcdLeader,
  waitForAllMachinesServing,
  waitForVotingMembers,
  assertWrittenExactlyOnce,
  leaderOf,
  makeEtcdLeader,
  startMachine,
  loadTableWithoutKey,
} from '../dist/testing/test-bed/machines.js'
import { enterTestBed, createTestBed, needsTestBed } from '../dist/testing/test-bed/network-namespaces.js'
import { percentile } from '../dist/testing/chaos/report.js'
import { withClient } from '../dist/testing/client.js'
import { startCluster } from '../dist/testing/cluster.js'
import { describeErrors, longestGap, startLoad } from '../dist/testing/load.js'
import { processesOf, signal } from '../dist/testing/processes.js'
import { createProxyArgs, startRemoteProxy } from '../dist/testing/remote-proxy.js'
import { runFor } from '../dist/testing/wait.js'
import { median } from './median.mjs'
import { startTimeline } from './timeline.mjs'
import { startWriters } from './writers.mjs'

const { values: options } = parseArgs({
  options: {
    trials: { type: 'string', default: '30' },
    strikes: { type: 'string', default: 'none,machine,leader,follower,write-node,write-node-leader' },
    /**
     * The time to observe a trial after its fault, in seconds. Longer gaps cannot be measured. Below 6, the machine's kernel delivers
     * old heartbeats when it is plugged in again. That counts as a second failure, and delays a later failover.
     */
    watch: { type: 'string', default: '6' },
    /** The number of throughput rounds, or 0 for none. */
    rounds: { type: 'string', default: '5' },
    clients: { type: 'string', default: '30' },
    /** Gives the table a serial column, whose sequence must fail over too. */
    sequence: { type: 'boolean', default: false },
  },
})
if (needsTestBed !== false) throw new Error(needsTestBed)
enterTestBed()

const watchMs = Number(options.watch) * 1000
/** The fault-free time before each fault. */
const calmMs = watchMs / 2
/** The duration of a throughput measurement, and (below) of its warm-up, in seconds. */
const seconds = 8
const warmup = 3

const load = () => `load ${loadavg()[0].toFixed(0)}`

const machines = []
const bed = createTestBed(4)
for (const host of bed.hosts.slice(0, 3)) machines.push(await startMachine(host, host.number, machines[0]))
await waitForAllMachinesServing(machines)
await waitForVotingMembers(machines)
await withClient(machines[0].cluster.url, (client) => client.query(loadTableWithoutKey))
if (options.sequence)
  await withClient(machines[0].cluster.url, (client) => client.query('alter table load add n bigserial'))

const powerOff = async ({ host, cluster }) => {
  bed.unplug(host)
  await cluster.killEverything()
}
const powerOn = async ({ cluster }) => {
  bed.heal()
  await cluster.restart()
}
const killEtcd = ({ cluster }) => {
  const member = processesOf(cluster.dir).find(({ command }) => /^\S*etcd /.test(command))
  signal(member.pid, 'SIGKILL')
}
/** Restarts the whole machine, because its supervisor would back off longer before each restart of the etcd member. */
const startAnew = async ({ cluster }) => {
  await cluster.killEverything()
  await cluster.restart()
}
const nothing = () => undefined
const strikes = {
  none: { strike: nothing, repair: nothing, isLeader: false, isLost: false },
  machine: { strike: powerOff, repair: powerOn, isLeader: false, isLost: true },
  leader: { strike: powerOff, repair: powerOn, isLeader: true, isLost: true },
  follower: { strike: killEtcd, repair: startAnew, isLeader: false, isLost: false },
  'write-node': { strike: powerOff, repair: powerOn, isLeader: false, isLost: true, isWriteNode: true },
  'write-node-leader': { strike: powerOff, repair: powerOn, isLeader: true, isLost: true, isWriteNode: true },
}

let proxy
let turn = 0
/** Takes the machines in turn. A supervisor that has seen two failovers within a minute would delay the third. */
const prepareWriteNode = async (isLeader) => {
  proxy ??= await startRemoteProxy(await createProxyArgs(machines[0].cluster, 'bench'), bed.hosts[3])
  await proxy.waitFor()
  const struck = machines[turn++ % machines.length]
  await struck.cluster.command(['write-node', `n${struck.node}`])
  await makeEtcdLeader(isLeader ? struck : machines[turn % machines.length])
  return struck
}

const trial = async ({ strike, repair, isLeader, isLost, isWriteNode = false }) => {
  await waitForEtcdLeader(machines)
  const leader = await leaderOf(machines)
  const struck = isWriteNode ? await prepareWriteNode(isLeader) : machines.find((one) => (one === leader) === isLeader)
  const survivors = machines.filter((machine) => !isLost || machine !== struck)
  const urls = isWriteNode ? [proxy.urlFor(struck.cluster)] : survivors.map(({ cluster }) => cluster.url)
  const writing = await startWriters(urls)
  const timeline = isWriteNode ? await startTimeline(survivors, struck.node) : undefined
  await runFor(calmMs)
  const from = performance.now()
  // Writes continue during the fault.
  await Promise.all([strike(struck), runFor(watchMs)])
  const steps = Object.entries((await timeline?.stop()) ?? {}).filter(([, at]) => at > from)
  const written = await writing.stop()
  await repair(struck)
  await waitForAllMachinesServing(machines)
  await assertWrittenExactlyOnce(machines, written)
  await withClient(machines[0].cluster.url, (client) => client.query('truncate load'))
  const endpoints = [...urls.keys()].map((at) => at + 1)
  return {
    gap: longestGap(written, endpoints, from, from + watchMs),
    steps: steps.map(([step, at]) => [step, at - from]),
    errors: describeErrors(written),
  }
}

const describeSteps = (steps) => steps.map(([step, ms]) => `, ${step} after ${ms.toFixed(0)} ms`).join('')

const medianSteps = (results) => {
  const all = results.flatMap(({ steps }) => steps)
  return [...Map.groupBy(all, ([step]) => step)].map(([step, times]) => [step, median(times.map(([, ms]) => ms))])
}

try {
  for (const name of options.strikes.split(',').filter(Boolean)) {
    const results = []
    for (let at = 0; at < Number(options.trials); at++) {
      const { gap, steps, errors } = await trial(strikes[name])
      results.push({ gap, steps })
      const text = `${gap.toFixed(0)} ms${describeSteps(steps)}, errors: ${errors}`
      process.stderr.write(`${name} ${at + 1}: ${text}, ${load()}\n`)
    }
    const sorted = results.map(({ gap }) => gap).toSorted((one, other) => one - other)
    const [p50, p95, max] = [0.5, 0.95, 1].map((share) => percentile(sorted, share).toFixed(0))
    const text = `p50 ${p50} ms, p95 ${p95} ms, max ${max} ms${describeSteps(medianSteps(results))}`
    console.log(`${name}: ${text}, ${sorted.length} trials, ${load()}`)
  }
  if (Number(options.rounds) > 0) {
    const one = await startCluster({ host: bed.hosts[3], nodes: 3, fsync: true })
    try {
      await compareRates(one)
    } finally {
      await one[Symbol.asyncDispose]()
    }
  }
} finally {
  await proxy?.[Symbol.asyncDispose]()
  for (const { cluster } of machines.toReversed()) await cluster[Symbol.asyncDispose]()
}

async function compareRates(one) {
  await withClient(one.url, (client) => client.query(loadTableWithoutKey))
  const rate = async (urls, forSeconds) => {
    const writing = startLoad(urls, Number(options.clients) / urls.length)
    await runFor(forSeconds * 1000)
    const count = writing.acknowledged.length
    await writing.stop()
    return count / forSeconds
  }
  const three = machines.map(({ cluster }) => cluster.url)
  for (const urls of [three, [one.url]]) await rate(urls, warmup)
  const pairs = []
  for (let round = 0; round < Number(options.rounds); round++) {
    pairs.push({ three: await rate(three, seconds), one: await rate([one.url], seconds) })
  }
  const of = (pick) => median(pairs.map(pick)).toFixed(0)
  const ratios = pairs.map((pair) => pair.three / pair.one)
  console.log(
    `commits per second: three machines ${of((pair) => pair.three)}, one with three nodes ${of((pair) => pair.one)}`,
  )
  console.log(`ratio ${median(ratios).toFixed(2)} (${ratios.map((ratio) => ratio.toFixed(2)).join(' ')}), ${load()}`)
}
