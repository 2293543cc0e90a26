#!/usr/bin/env node
/**
 * Measures, over many trials, how long writes stall after a node dies or hangs.
 *
 *   npm run build && node bench/gaps.mjs --trials 30 --write
 *
 * An open-loop probe schedules a write on every node every 20 ms, regardless of earlier writes. Each trial injects a
 * fault into one node and then lets it recover. The fault "none" is the control, and shows the gaps that the machine
 * itself causes. The measurements are:
 * - For each other node, the longest time without an acknowledged write after the fault.
 * - For a client that reached the failed node through the cluster endpoint, the time from the fault to its next
 *   acknowledged write. It reconnects to the same endpoint as often as necessary.
 *
 * All nodes, the load and the restart of killed processes share one machine, which affects the results.
 */
import { cpus } from 'node:os'
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import pg from 'pg'
import { serverHung, serverLost } from '../dist/testing/agent-errors.js'
import { startProbe } from '../dist/testing/chaos/probe.js'
import { percentile } from '../dist/testing/chaos/report.js'
import { startCluster } from '../dist/testing/cluster.js'
import { assertAllEqual } from '../dist/testing/equality.js'
import { waitForAllServing } from '../dist/testing/convergence.js'
import { withDescendants, signal as sendSignal } from '../dist/testing/processes.js'
import { writeSection } from './manual.mjs'

const { values: options } = parseArgs({
  options: {
    trials: { type: 'string', default: '30' },
    faults: { type: 'string', default: 'none,kill agent,kill postgres,stop agent,stop postgres' },
    'watch-ms': { type: 'string', default: '2500' },
    'every-ms': { type: 'string', default: '20' },
    write: { type: 'boolean', default: false },
  },
})
const trials = Number(options.trials)
const watchMs = Number(options['watch-ms'])

/** Each function returns the PIDs to signal, given a node's status. */
const targets = {
  agent: ({ agentPid }) => [agentPid],
  postgres: ({ postgresPid }) => withDescendants([postgresPid]).map(({ pid }) => pid),
}

const cluster = await startCluster({ nodes: 4, fsync: false })
const urls = cluster.nodes.map(({ url }) => url)

const connect = async () => {
  const client = new pg.Client({ connectionString: cluster.url, connectionTimeoutMillis: 5_000 })
  client.on('error', () => undefined)
  await client.connect()
  return client
}

/** Returns a client whose writes the cluster endpoint routes to node `id`. */
const clientAt = async (id) => {
  // Releases before 0.4.0 have no write node.
  await cluster.command(['write-node', id]).catch(() => undefined)
  const others = []
  try {
    for (;;) {
      const client = await connect()
      const { rows } = await client.query('show data_directory')
      if (rows[0].data_directory.includes(`/${id}/`)) return client
      others.push(client)
    }
  } finally {
    for (const client of others) await client.end()
  }
}

let written = 0
/** Writes continuously. Resolves to the time at which the first write sent after the fault is acknowledged. */
const writer = (first, strike) => {
  const run = async () => {
    let client = first
    for (;;) {
      try {
        client ??= await connect()
        const sent = performance.now()
        await client.query('insert into gaps_client values ($1)', [(written += 1)])
        // Ignore a write that was in flight, because the killed node may have answered it. A node that only hung
        // resumes later.
        if (strike.at !== undefined && sent > strike.at) return performance.now()
        if (client === first) await delay(5)
      } catch {
        client?.end().catch(() => undefined)
        client = undefined
      }
    }
  }
  return run()
}

const results = []
try {
  const maker = await cluster.connect(1)
  await maker.query('create table gaps_client (id int primary key)')
  await maker.end()
  for (const fault of options.faults.split(',')) {
    cluster.expectErrors(serverLost, serverHung)
    const [act, what = 'agent'] = fault.split(' ')
    const admin = await cluster.connect(1)
    const probe = await startProbe(urls, admin, Number(options['every-ms']))
    const over = new AbortController()
    await admin.end()
    const running = probe.run(over.signal)
    await delay(3_000)
    const strikes = []
    for (let trial = 0; trial < trials; trial++) {
      const victim = (trial % urls.length) + 1
      const client = await clientAt(`n${victim}`)
      const strike = {}
      const served = act === 'none' ? undefined : writer(client, strike)
      await delay(300)
      const status = (await cluster.status()).find(({ id }) => id === `n${victim}`)
      const pids = targets[what](status)
      strike.at = performance.now()
      if (act !== 'none') for (const pid of pids) sendSignal(pid, act === 'kill' ? 'SIGKILL' : 'SIGSTOP')
      await delay(watchMs)
      if (act === 'stop') for (const pid of pids) sendSignal(pid, 'SIGCONT')
      const servedMs = served === undefined ? undefined : (await served) - strike.at
      if (served === undefined) await client.end()
      strikes.push({ victim, at: strike.at, servedMs })
      await waitForAllServing(cluster)
      // Give the recovered node time to catch up and complete its first writes.
      await delay(700)
      console.error(
        `${fault} ${trial + 1}/${trials}: n${victim}, its client was served after ${servedMs?.toFixed(0) ?? '–'} ms`,
      )
    }
    over.abort()
    await running
    const { acknowledged, lost } = await probe.judge()
    const gaps = strikes.flatMap(({ victim, at }) =>
      acknowledged.flatMap((times, index) => {
        if (index + 1 === victim) return []
        let longest = 0
        let last = at
        for (const time of times) {
          if (time < at || time > at + watchMs) continue
          longest = Math.max(longest, time - last)
          last = time
        }
        return [Math.max(longest, at + watchMs - last)]
      }),
    )
    results.push({ fault, gaps, served: strikes.flatMap(({ servedMs }) => servedMs ?? []), lost })
    console.error(
      fault,
      'gaps',
      gaps
        .map(Math.round)
        .toSorted((a, b) => a - b)
        .join(' '),
    )
  }
  await assertAllEqual(cluster)
} finally {
  await cluster[Symbol.asyncDispose]()
}

const figures = (values) => {
  if (values.length === 0) return ['–', '–', '–']
  const sorted = values.toSorted((a, b) => a - b)
  return [0.5, 0.95, 1].map((share) => `${percentile(sorted, share).toFixed(0)} ms`)
}
const line = (cells) => `| ${cells.join(' | ')} |`
const header = ['fault', 'trials', 'p50', 'p95', 'max', 'p50', 'p95', 'max', 'lost']
const report = `## Gaps when a node fails

\`node bench/gaps.mjs ${process.argv.slice(2).join(' ')}\`:

${[
  line(['', '', 'survivors’ gap', '', '', 'client of the failed node', '', '', '']),
  line(header.map(() => '---')),
  line(header),
  ...results.map(({ fault, gaps, served, lost }) => line([fault, trials, ...figures(gaps), ...figures(served), lost])),
].join('\n')}

Survivors' gap: the longest time without an acknowledged write on each of the three other nodes within ${watchMs} ms of the fault; a write is scheduled on
each node every ${options['every-ms']} ms. Client of the failed node: the time from the fault until a write that it sent afterwards was acknowledged, through the
cluster endpoint; a stopped node resumes after ${watchMs} ms, and its clients wait for that. Lost: acknowledged writes that a node lacks at the end.

Measured ${new Date().toISOString().slice(0, 10)} on ${cpus().length} × ${cpus()[0]?.model.trim()}, Node ${process.version}; four nodes, the probe and the
client on the same machine.
`
console.log(report)
if (options.write) writeSection(report)
