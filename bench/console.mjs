#!/usr/bin/env node
/**
 * Measures how much write throughput an open web console costs.
 *
 *   npm run build && node bench/console.mjs --rounds 10 --seconds 10
 *
 * pgbench's simple-update script runs through the cluster endpoint, in turn with a closed console and with each page open.
 * A viewer follows the event stream and polls its page every two seconds, as the browser application does. No browser
 * runs, because it would usually be on another machine. Each figure is the median over the rounds.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { ConsoleClient } from '../dist/test/full/console-client.js'
import { withClient } from '../dist/testing/client.js'
import { startCluster } from '../dist/testing/cluster.js'
import { run } from '../dist/testing/tools.js'
import { median } from './median.mjs'

const { values: options } = parseArgs({
  options: {
    rounds: { type: 'string', default: '10' },
    seconds: { type: 'string', default: '10' },
    clients: { type: 'string', default: '8' },
    nodes: { type: 'string', default: '3' },
    viewers: { type: 'string', default: '1' },
    pages: { type: 'string', default: 'history,conflicts,sessions,statements' },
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

const cluster = await startCluster({ nodes: Number(options.nodes), fsync: true })
try {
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
} finally {
  await cluster[Symbol.asyncDispose]()
}
