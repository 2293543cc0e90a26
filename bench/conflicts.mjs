#!/usr/bin/env node
/**
 * Measures the benefit of conflict-aware load balancing, by running the same load against cluster endpoints with
 * different settings.
 *
 *   npm run build && node bench/conflicts.mjs [--clients 32] [--nodes 4] [--seconds 10] [--rounds 2] [--hot 100]
 *
 * Each explicit transaction reads a row and inserts a row. In between, `--hot` percent of them increment one of ten
 * counters. After a serialization failure (40001), the client runs another transaction. Each configuration has its own
 * pool, and a warm-up during which tables are assigned to affinity nodes.
 *
 * The output shows transactions per second, conflicts on the nodes (including those that a node resolved itself) and
 * conflicts reported to clients, both per thousand transactions, and the busiest node's share of the transactions. At
 * the end, the counters must add up and all nodes must be equal.
 */
import { cpus, loadavg } from 'node:os'
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import pg from 'pg'
import { startCluster } from '../dist/testing/cluster.js'
import { assertAllEqual } from '../dist/testing/equality.js'
import { startProxy } from '../dist/testing/proxy.js'

const { values } = parseArgs({
  options: {
    clients: { type: 'string', default: '32' },
    nodes: { type: 'string', default: '4' },
    seconds: { type: 'string', default: '10' },
    rounds: { type: 'string', default: '2' },
    hot: { type: 'string', default: '100' },
  },
})
const clients = Number(values.clients)
const counters = 10
/** The warm-up covers five seconds of observing the tables, and the time for the nodes' shares to settle. */
const warmUpMs = 20_000

const systems = {
  off: ['--pool', 'conflictBalancing=off'],
  'on, excess 100': ['--pool', 'conflictBalancing=on'],
  'on, excess 300': ['--pool', 'conflictBalancing=on', '--pool', 'conflictBalancingExcess=300'],
}

const cluster = await startCluster({ nodes: Number(values.nodes) })
const { http } = JSON.parse(await cluster.command(['status', '--json']))

/** Returns the total number of conflicts and each node's number of commits, from the metrics. */
const nodeCounts = async () => {
  const text = await (await fetch(`${http}/metrics`)).text()
  const sum = (name) =>
    [...text.matchAll(new RegExp(`^${name}\\{.*\\} (\\d+)$`, 'gm'))].reduce((total, [, n]) => total + Number(n), 0)
  const byNode = [...text.matchAll(/^allwrite_transactions_committed_total\{node="(n\d+)".*\} (\d+)$/gm)]
  return { conflicts: sum('allwrite_conflicts_total'), byNode: byNode.map(([, , n]) => Number(n)) }
}

let raised = 0
let over = false
const tally = { done: 0, told: 0 }

const transaction = async (client, isHot) => {
  await client.query('BEGIN')
  try {
    await client.query('SELECT filler FROM cold WHERE id = $1', [1 + Math.floor(Math.random() * 1000)])
    if (isHot) await client.query(`UPDATE hot SET n = n + 1 WHERE id = ${1 + Math.floor(Math.random() * counters)}`)
    await client.query('INSERT INTO log (what) VALUES ($1)', ['x'])
    await client.query('COMMIT')
    if (isHot) raised++
    tally.done++
  } catch (thrown) {
    await client.query('ROLLBACK')
    if (thrown.code !== '40001') throw thrown
    tally.told++
  }
}

const work = async (url) => {
  const client = new pg.Client({ connectionString: url })
  await client.connect()
  while (!over) await transaction(client, Math.random() * 100 < Number(values.hot))
  await client.end()
}

const measure = async (name, args) => {
  const proxy = await startProxy(cluster, 'cluster', ['--pool', 'routing=balanced', ...args])
  over = false
  const running = Promise.all(Array.from({ length: clients }, () => work(proxy.url)))
  await delay(warmUpMs)
  Object.assign(tally, { done: 0, told: 0 })
  const before = await nodeCounts()
  const began = performance.now()
  await delay(Number(values.seconds) * 1000)
  const { done, told } = tally
  const seconds = (performance.now() - began) / 1000
  const after = await nodeCounts()
  over = true
  await running
  await proxy[Symbol.asyncDispose]()
  const shares = after.byNode.map((n, index) => n - before.byNode[index])
  const all = shares.reduce((sum, n) => sum + n, 0)
  const perThousand = (n) => (1000 * n) / done
  const result = {
    name,
    tps: done / seconds,
    conflicts: perThousand(after.conflicts - before.conflicts),
    told: perThousand(told),
    largest: Math.max(...shares) / all,
  }
  process.stderr.write(`${JSON.stringify(result)}\n`)
  return result
}

const results = []
try {
  const setUp = new pg.Client({ connectionString: cluster.urlOf(1) })
  await setUp.connect()
  await setUp.query('CREATE TABLE hot (id int PRIMARY KEY, n bigint NOT NULL)')
  await setUp.query(`INSERT INTO hot SELECT g, 0 FROM generate_series(1, ${counters}) g`)
  await setUp.query('CREATE TABLE cold (id int PRIMARY KEY, filler text)')
  await setUp.query("INSERT INTO cold SELECT g, 'filler ' || g FROM generate_series(1, 1000) g")
  await setUp.query('CREATE TABLE log (id bigserial PRIMARY KEY, what text)')
  await setUp.end()
  await assertAllEqual(cluster)

  for (let round = 0; round < Number(values.rounds); round++)
    for (const [name, args] of Object.entries(systems)) results.push(await measure(name, args))

  await assertAllEqual(cluster)
  const reader = new pg.Client({ connectionString: cluster.urlOf(2) })
  await reader.connect()
  const { rows } = await reader.query('SELECT sum(n)::int AS n FROM hot')
  await reader.end()
  if (rows[0].n !== raised) throw new Error(`the counters sum to ${rows[0].n}, expected ${raised}`)
} finally {
  await cluster[Symbol.asyncDispose]()
}

const mean = (name, field) => {
  const of = results.filter((result) => result.name === name).map((result) => result[field])
  return of.reduce((sum, n) => sum + n, 0) / of.length
}
process.stdout.write(
  [
    `${clients} clients, ${values.nodes} nodes, ${values.hot} % of the transactions increment one of ${counters} counters; means of ${values.rounds} rounds of ${values.seconds} s;`,
    `${cpus().length} cores, load ${loadavg()[0].toFixed(1)} at the end. ${raised} increments, none lost.`,
    '',
    '| conflictBalancing | transactions/s | conflicts per 1,000 | 40001 errors per 1,000 | largest share of a node |',
    '| ----------------- | -------------- | ------------------- | -------------------- | ----------------------- |',
    ...Object.keys(systems).map(
      (name) =>
        `| ${name} | ${mean(name, 'tps').toFixed(0)} | ${mean(name, 'conflicts').toFixed(0)} | ${mean(name, 'told').toFixed(0)} | ${(100 * mean(name, 'largest')).toFixed(0)} % |`,
    ),
    '',
  ].join('\n'),
)
