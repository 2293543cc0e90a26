#!/usr/bin/env node
/**
 * Measures how much write throughput an open web console costs, and how much CPU time load sampling costs.
 *
 *   npm run build && node bench/console.mjs --rounds 10 --seconds 10
 *   npm run build && node bench/console.mjs --sampling
 *
 * pgbench's simple-update script runs through the cluster endpoint, in turn with a closed console and with each page open.
 * A viewer follows the event stream and polls its page every two seconds, as the browser application does. No browser
 * runs, because it would usually be on another machine. Each figure is the median over the rounds.
 *
 * With --sampling, the clients alternate between being idle and sleeping, each in a different statement. Neither uses the
 * CPU, but only sleeping sessions make the agents query their servers and send samples. The difference in the CPU time
 * of all the cluster's processes is therefore the cost of sampling, without the noise of a workload.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { ConsoleClient } from '../dist/test/full/console-client.js'
import { withClient } from '../dist/testing/client.js'
import { startCluster } from '../dist/testing/cluster.js'
import { processesOf } from '../dist/testing/processes.js'
import { run } from '../dist/testing/tools.js'
import { median } from './median.mjs'

const { values: options } = parseArgs({
  options: {
    rounds: { type: 'string', default: '10' },
    seconds: { type: 'string', default: '10' },
    clients: { type: 'string', default: '8' },
    nodes: { type: 'string', default: '3' },
    viewers: { type: 'string', default: '1' },
    pages: { type: 'string', default: 'history,load,conflicts,sessions,statements' },
    sampling: { type: 'boolean', default: false },
  },
})
const pollMs = 2_000

const pgbench = async (cluster, ...words) => {
  const { code, stdout, stderr } = await run('pgbench', [...words, cluster.url], { msMax: 600_000 })
  if (code !== 0) throw new Error(stderr)
  return stdout
}

const throughput = async (cluster) => {
  const report = await pgbench(cluster, '-n', '-N', '-T', options.seconds, '-c', options.clients, '--max-tries', '100')
  return Number(/^tps = ([\d.]+)/m.exec(report)?.[1])
}

/** Keeps a page open until the signal aborts. */
const view = async (client, page, signal) => {
  const stream = await client.watch()
  try {
    while (!signal.aborted) {
      await client.get(page)
      await delay(pollMs, undefined, { signal }).catch(() => undefined)
    }
  } finally {
    stream[Symbol.dispose]()
  }
}

const measure = async (cluster, client, page) => {
  const end = new AbortController()
  const count = page === 'closed' ? 0 : Number(options.viewers)
  const viewers = Array.from({ length: count }, () => view(client, page, end.signal))
  const [rate] = await Promise.all([throughput(cluster).finally(() => end.abort()), ...viewers])
  return rate
}

/** Returns the user and system time of the cluster's processes and their exited children, in ms. See proc_pid_stat(5). */
const cpuMs = (cluster) =>
  processesOf(cluster.dir, [cluster.pid])
    .flatMap(({ pid }) => {
      try {
        return readFileSync(`/proc/${pid}/stat`, 'utf8').split(') ').at(-1).split(' ').slice(11, 15)
      } catch {
        return []
      }
    })
    .reduce((sum, ticks) => sum + 10 * Number(ticks), 0)

/** Returns the CPU time that the cluster uses in one second, in ms. */
const cpuRate = async (cluster) => {
  // Let the samples of the previous phase pass.
  await delay(2_000)
  const [before, start] = [cpuMs(cluster), performance.now()]
  await delay(1000 * Number(options.seconds))
  return (1000 * (cpuMs(cluster) - before)) / (performance.now() - start)
}

const measureSampling = async (cluster) => {
  const viewer = await ConsoleClient.byLink(cluster)
  const clients = []
  for (let index = 0; index < Number(options.clients); index++)
    clients.push(await cluster.connect(1 + (index % Number(options.nodes))))
  const rounds = []
  for (let round = 0; round < Number(options.rounds); round++) {
    const idle = await cpuRate(cluster)
    const sleeps = clients.map((client, index) =>
      client.query(`select pg_sleep(${Number(options.seconds) + 3}) as client_${index}`),
    )
    const [sampled] = await Promise.all([cpuRate(cluster), ...sleeps])
    rounds.push({ idle, cost: sampled - idle })
  }
  await Promise.all(clients.map((client) => client.end()))
  if ((await viewer.get('load')).average === 0) throw new Error('no session was sampled')
  const costs = rounds.map(({ cost }) => cost)
  const range = `${Math.min(...costs).toFixed(1)} to ${Math.max(...costs).toFixed(1)}`
  console.log(`idle      ${median(rounds.map(({ idle }) => idle)).toFixed(1)} ms of CPU time per second`)
  console.log(
    `sampling  ${median(costs).toFixed(1)} ms more (${range}): ${(median(costs) / 10).toFixed(2)} % of one core`,
  )
}

const measurePages = async (cluster) => {
  const pages = ['closed', ...options.pages.split(',')]
  if (pages.includes('statements')) {
    writeFileSync(join(cluster.dir, 'postgresql.conf'), "shared_preload_libraries = 'pg_stat_statements'\n")
    await cluster.command(['restart', '--all'])
    await withClient(cluster.url, (client) => client.query('create extension pg_stat_statements'))
  }
  await pgbench(cluster, '-i', '-q', '-s', '1')
  const client = await ConsoleClient.byLink(cluster)
  await throughput(cluster)
  const rounds = []
  for (let round = 0; round < Number(options.rounds); round++) {
    const rates = {}
    // Rotate the order, so that a drift in throughput does not count against one page.
    for (const [index] of pages.entries()) {
      const page = pages[(index + round) % pages.length]
      rates[page] = await measure(cluster, client, page)
    }
    rounds.push(rates)
  }
  for (const page of pages) {
    const costs = rounds.map((rates) => 100 * (1 - rates[page] / rates.closed))
    const cost = `cost ${median(costs).toFixed(1)} % (${Math.min(...costs).toFixed(1)} to ${Math.max(...costs).toFixed(1)})`
    console.log(
      `${page.padEnd(11)} ${median(rounds.map((rates) => rates[page])).toFixed(0)} tps  ${page === 'closed' ? '' : cost}`,
    )
  }
}

const cluster = await startCluster({ nodes: Number(options.nodes), fsync: true })
try {
  await (options.sampling ? measureSampling(cluster) : measurePages(cluster))
} finally {
  await cluster[Symbol.asyncDispose]()
}
