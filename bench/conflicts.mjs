#!/usr/bin/env node
/**
 * Measures `balanced` routing at the cluster endpoint when all clients increment ten counters (ADR 44).
 *
 *   npm run build && node bench/conflicts.mjs [--clients 16] [--nodes 3] [--seconds 3] [--rounds 3] [--warmup 6]
 *   ALLWRITE_BASELINE=../other/bin/allwrite node bench/conflicts.mjs
 *
 * Each workload has its own table and new sessions, which stay connected through the warm-up and the alternating rounds. After a
 * serialization failure (40001), a client runs another transaction. At the end, the counters must add up.
 */
import { equal } from 'node:assert/strict'
import { cpus, loadavg } from 'node:os'
import { parseArgs } from 'node:util'
import pg from 'pg'
import { median } from './median.mjs'
import { startWarm, systems } from './systems.mjs'

const { values: options } = parseArgs({
  options: {
    systems: { type: 'string', default: process.env.ALLWRITE_BASELINE ? 'baseline,allwrite' : 'plain,allwrite' },
    clients: { type: 'string', default: '16' },
    nodes: { type: 'string', default: '3' },
    seconds: { type: 'string', default: '3' },
    rounds: { type: 'string', default: '3' },
    warmup: { type: 'string', default: '6' },
  },
})
const counters = 10

/** Each function increments one counter in the table that has its name. */
const workloads = {
  /** The agent retries these conflicts. */
  autocommit: (client, id) => client.query('UPDATE autocommit SET n = n + 1 WHERE id = $1', [id]),
  /** The pool replays these. */
  async explicit(client, id) {
    await client.query('BEGIN')
    await client.query('UPDATE explicit SET n = n + 1 WHERE id = $1', [id])
    await client.query('COMMIT')
  },
  /** A replay reads another value, so the client receives these. */
  async locking(client, id) {
    await client.query('BEGIN')
    const { rows } = await client.query('SELECT n FROM locking WHERE id = $1 FOR UPDATE', [id])
    await client.query('UPDATE locking SET n = $2 WHERE id = $1', [id, rows[0].n + 1])
    await client.query('COMMIT')
  },
}

const prepare = async ({ host, port, user, password, database }, table) => {
  const config = { host, port: Number(port), user, password, database, options: '-c allwrite.routing=balanced' }
  const clients = Array.from({ length: Number(options.clients) }, () => new pg.Client(config))
  for (const client of clients) await client.connect()
  await clients[0].query(`CREATE TABLE ${table} (id int PRIMARY KEY, n int NOT NULL)`)
  await clients[0].query(`INSERT INTO ${table} SELECT generate_series(1, ${counters}), 0`)
  return clients
}

const measure = async (clients, increment, seconds) => {
  const beganMs = performance.now()
  let [commits, errors] = [0, 0]
  const work = async (client) => {
    while (performance.now() - beganMs < seconds * 1000) {
      try {
        await increment(client, 1 + Math.floor(Math.random() * counters))
        commits++
      } catch (thrown) {
        if (thrown.code !== '40001') throw thrown
        await client.query('ROLLBACK')
        errors++
      }
    }
  }
  await Promise.all(clients.map(work))
  return { commits, errors, rate: (1000 * commits) / (performance.now() - beganMs) }
}

const sum = (results, field) => results.reduce((total, result) => total + result[field], 0)
const printRow = (cells) => console.log(`| ${cells.join(' | ')} |`)

const { running, notes, stop } = await startWarm(options.systems.split(','), {
  ports: 'cluster',
  nodes: Number(options.nodes),
  size: { tables: 1, tableSize: 1 },
  scripts: [],
  warmup: 0,
})
try {
  const header = ['workload', 'system', 'transactions/s', 'ratio', '40001 in the warm-up', '40001 in the rounds']
  for (const cells of [header, header.map(() => '---')]) printRow(cells)
  for (const [table, increment] of Object.entries(workloads)) {
    const runs = []
    for (const [name, { targets }] of running) {
      const clients = await prepare(targets[0], table)
      runs.push({ name, clients, warmup: await measure(clients, increment, Number(options.warmup)), rounds: [] })
    }
    for (let round = 0; round < Number(options.rounds); round++)
      for (const { clients, rounds } of runs) rounds.push(await measure(clients, increment, Number(options.seconds)))
    for (const { name, clients, warmup, rounds } of runs) {
      const { rows } = await clients[0].query(`SELECT sum(n)::int AS n FROM ${table}`)
      equal(rows[0].n, sum([warmup, ...rounds], 'commits'))
      for (const client of clients) await client.end()
      const rate = median(rounds.map((one) => one.rate))
      const ratio = median(rounds.map((one, round) => one.rate / runs[0].rounds[round].rate))
      printRow([table, systems[name].title, Math.round(rate), ratio.toFixed(2), warmup.errors, sum(rounds, 'errors')])
    }
  }
} finally {
  await stop()
}
const setup = `${options.clients} clients, ${options.nodes} nodes; medians of ${options.rounds} alternating rounds`
console.log([`\n${setup}; ${cpus().length} cores, load ${loadavg()[0].toFixed(1)} at the end.`, ...notes].join('\n'))
