#!/usr/bin/env node
/**
 * Measures, over many trials, how the loss of a node affects the clients of an endpoint.
 *
 *   npm run build && node bench/failover.mjs --trials 30
 *
 * Clients continuously run an explicit transaction that reads an account, increments it, and inserts a ledger row with
 * a unique ID. In each trial, one node is killed (kill -9 of its agent), paused (SIGSTOP) until the others take over,
 * restarted or drained. It recovers fully before the next trial. The fault `none` is the control.
 *
 * The benchmark records every error that a client receives, and the longest latency of any transaction that was running
 * or began after the fault. At the end, it checks that every acknowledged transaction is in the ledger and that none is
 * there twice.
 */
import { cpus, loadavg } from 'node:os'
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import pg from 'pg'
import { percentile } from '../dist/testing/chaos/report.js'
import { startCluster } from '../dist/testing/cluster.js'
import { assertAllEqual } from '../dist/testing/equality.js'
import { waitForAllServing } from '../dist/testing/convergence.js'
import { signal } from '../dist/testing/processes.js'

const { values: options } = parseArgs({
  options: {
    trials: { type: 'string', default: '30' },
    faults: { type: 'string', default: 'kill,stop,restart,drain' },
    clients: { type: 'string', default: '32' },
    nodes: { type: 'string', default: '4' },
    endpoint: { type: 'string', default: 'cluster' },
    /** Space-separated options for `allwrite up`, such as `--no-pool`. */
    up: { type: 'string', default: '' },
  },
})
const trials = Number(options.trials)
/** The minimum time to observe a trial after its fault, in ms. */
const watchMs = 3_000
/**
 * The time that all nodes must serve before a fault, in ms. Sessions return to a recovered node within two or three
 * seconds (ADR 46).
 */
const calmMs = 4_000

const args = options.up.split(' ').filter((word) => word !== '')
const cluster = await startCluster({ nodes: Number(options.nodes), fsync: false, args })
const status = async () => JSON.parse(await cluster.command(['status', '--json']))
const url = options.endpoint === 'pinned' ? cluster.pinnedUrl : cluster.url

const errors = []
/** Starts a client. Its `longest` is the highest transaction latency since the last fault, in ms. */
const startClient = (worker) => {
  const client = { stop: false, acknowledged: [], unsure: new Set(), longest: 0, begun: undefined }
  const connect = async () => {
    const connection = new pg.Client({ connectionString: url, connectionTimeoutMillis: 30_000 })
    connection.on('error', () => undefined)
    await connection.connect()
    return connection
  }
  client.done = (async () => {
    let connection = await connect()
    for (let n = 0; !client.stop; n++) {
      const id = `${worker}-${n}`
      client.begun = performance.now()
      try {
        await connection.query('BEGIN')
        await connection.query('SELECT n FROM account WHERE worker = $1', [worker])
        await connection.query('UPDATE account SET n = n + 1 WHERE worker = $1', [worker])
        await connection.query('INSERT INTO ledger VALUES ($1)', [id])
        await connection.query('COMMIT')
        client.acknowledged.push(id)
      } catch ({ code, message }) {
        errors.push({ code, message })
        // The transaction either failed or has an unknown outcome.
        client.unsure.add(id)
        await connection.query('ROLLBACK').catch(async () => {
          await connection.end().catch(() => undefined)
          connection = await connect()
        })
      }
      client.longest = Math.max(client.longest, performance.now() - client.begun)
    }
    await connection.end().catch(() => undefined)
  })()
  return client
}

const strikes = {
  /** The control for `drain`. It starts the same number of command processes, but they change nothing. */
  none: async () => {
    await cluster.command(['status'])
    await cluster.command(['status'])
  },
  kill: async (node) => signal(node.agentPid, 'SIGKILL'),
  stop: async (node) => {
    signal(node.agentPid, 'SIGSTOP')
    await delay(watchMs + 5_000)
    signal(node.agentPid, 'SIGCONT')
  },
  restart: async (node) => cluster.command(['restart', node.id]),
  drain: async (node) => {
    await cluster.command(['drain', node.id])
    await cluster.command(['undrain', node.id])
  },
}

const results = []
try {
  const admin = await cluster.connect(1)
  await admin.query('CREATE TABLE account (worker int PRIMARY KEY, n int NOT NULL)')
  await admin.query('CREATE TABLE ledger (id text)')
  await admin.query('INSERT INTO account SELECT g, 0 FROM generate_series(0, 999) g')
  await admin.end()
  await assertAllEqual(cluster)
  const clients = Array.from({ length: Number(options.clients) }, (_, worker) => startClient(worker))
  await delay(2_000)
  for (const fault of options.faults.split(',')) {
    const gaps = []
    const usual = []
    const errorsBefore = errors.length
    for (let trial = 0; trial < trials; trial++) {
      await waitForAllServing(cluster)
      await delay(calmMs - 1_000)
      for (const client of clients) client.longest = 0
      await delay(1_000)
      usual.push(Math.max(...clients.map(({ longest }) => longest)))
      const { nodes, pinned, writeNodes } = await status()
      // Target the node that runs the sessions, or each node in turn if they are balanced.
      const id = options.endpoint === 'pinned' ? pinned.node : (writeNodes[0]?.node ?? nodes[trial % nodes.length].id)
      for (const client of clients) client.longest = 0
      await Promise.all([strikes[fault](nodes.find((node) => node.id === id)), delay(watchMs)])
      const now = performance.now()
      gaps.push(Math.max(...clients.map(({ longest, begun }) => Math.max(longest, now - begun))))
    }
    for (const times of [gaps, usual]) times.sort((a, b) => a - b)
    const ms = (times, share) => Math.round(percentile(times, share))
    results.push({
      fault,
      errors: errors.length - errorsBefore,
      p50: ms(gaps, 0.5),
      p95: ms(gaps, 0.95),
      max: ms(gaps, 1),
      usual: ms(usual, 0.5),
    })
    process.stderr.write(`${JSON.stringify(results.at(-1))}\n`)
  }
  for (const client of clients) client.stop = true
  await Promise.all(clients.map(({ done }) => done))
  await waitForAllServing(cluster)
  await assertAllEqual(cluster)
  const { rows } = await (await cluster.connect(1)).query('SELECT id, count(*)::int AS times FROM ledger GROUP BY id')
  const times = new Map(rows.map(({ id, times: count }) => [id, count]))
  const acknowledged = clients.flatMap((client) => client.acknowledged)
  const missing = acknowledged.filter((id) => !times.has(id)).length
  const twice = [...times.values()].filter((count) => count > 1).length
  process.stdout.write(
    [
      `${options.nodes} nodes, ${options.clients} clients at the ${options.endpoint} endpoint, ${trials} trials per fault; ${cpus().length} cores, load ${loadavg()[0].toFixed(1)} at the end.`,
      `${acknowledged.length} transactions acknowledged; of these ${missing} missing; ${twice} duplicated. Nodes equal.`,
      '',
      '| fault | errors | longest wait of any client, ms: p50 | p95 | max | without a fault, p50 |',
      '| ----- | --- | --- | --- | --- | --- |',
      ...results.map((r) => `| ${r.fault} | ${r.errors} | ${r.p50} | ${r.p95} | ${r.max} | ${r.usual} |`),
      '',
      ...new Set(errors.map(({ code, message }) => `${code}: ${message}`)),
      '',
    ].join('\n'),
  )
} finally {
  await cluster[Symbol.asyncDispose]()
}
