#!/usr/bin/env node
/**
 * Measures one client's latency for everyday work, and the CPU time that all of a system's processes use for it. Compares
 * one PostgreSQL server with the cluster endpoint, in alternating rounds.
 *
 *   npm run build && node bench/everyday-costs.mjs [--rows select,truncate] [--rounds 3] [--nodes 2] [--fsync] [--bars]
 *   ALLWRITE_BASELINE=../other/bin/allwrite node bench/everyday-costs.mjs
 *   node bench/everyday-costs.mjs --systems plain,no-template,allwrite
 *
 * Without --fsync, only the journal syncs. With --bars, the exit code is 1 if a latency ratio is above its bar. The CPU
 * time includes the other nodes' replay, and the timers that fire during a round.
 */
import { readFileSync, readdirSync } from 'node:fs'
import { cpus, loadavg } from 'node:os'
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { withClient } from '../dist/testing/client.js'
import { connectTo } from '../dist/testing/cluster-client.js'
import { median } from './median.mjs'
import { systemNamed } from './systems.mjs'

const truncated = Array.from({ length: 10 }, (_, i) => `fixture${i}`)
const schema = ['item', 'parent', ...truncated].map((name) => `create table ${name} (id serial primary key, v int)`)
let serial = 0

/** Sends each SQL string in its own round trip. */
const send = async (client, ...texts) => {
  for (const text of texts) await client.query(text)
}
const repeat = (length, textsOf) => Array.from({ length }, textsOf).flat()

/** `count` is the number of operations in a round. `bar` is the highest acceptable ratio to PostgreSQL's latency. */
const rows = {
  select: {
    title: 'point SELECT',
    count: 600,
    bar: 3,
    run: (client) => client.query('select v from item where id = $1', [1]),
  },
  insert: {
    title: 'autocommit INSERT',
    count: 300,
    bar: 14,
    run: (client) => client.query('insert into item (v) values ($1)', [2]),
  },
  update: {
    title: 'BEGIN, SELECT FOR UPDATE, UPDATE, COMMIT',
    count: 150,
    bar: 8,
    run: (client) =>
      send(
        client,
        'begin',
        'select v from item where id = 1 for update',
        'update item set v = v + 1 where id = 1',
        'commit',
      ),
  },
  rollback: {
    title: 'a test that rolls back',
    count: 60,
    bar: 3.5,
    run(client) {
      const steps = repeat(3, () => ['savepoint s', 'insert into item (v) values (1) returning id', 'release s'])
      return send(client, 'begin', ...steps, 'rollback')
    },
  },
  advisory: {
    title: 'advisory lock on a new key',
    count: 30,
    bar: 10,
    async run(client) {
      const key = ++serial
      await client.query('select pg_try_advisory_lock($1)', [key])
      await client.query('select pg_advisory_unlock($1)', [key])
    },
  },
  table: {
    title: 'CREATE TABLE and CREATE INDEX',
    count: 10,
    bar: 12,
    run: (client) =>
      send(client, `create table t${++serial} (id serial primary key, v text)`, `create index on t${serial} (v)`),
  },
  migration: {
    title: 'a migration of ten tables',
    count: 2,
    bar: 5,
    run(client) {
      const steps = repeat(10, () => [
        `create table m${++serial} (id serial primary key, f int)`,
        `create index on m${serial} (f)`,
        `alter table m${serial} add foreign key (f) references parent`,
      ])
      return send(client, 'begin', ...steps, 'commit')
    },
  },
  truncate: {
    title: 'TRUNCATE of ten tables',
    count: 4,
    bar: 6,
    run: (client) => client.query(`truncate ${truncated.join()} restart identity`),
  },
  database: {
    title: 'CREATE DATABASE, use, DROP',
    count: 1,
    bar: 15,
    async run(client, url) {
      await client.query('create database scratch')
      await withClient(Object.assign(new URL(url), { pathname: 'scratch' }).href, (user) =>
        user.query('create table t ()'),
      )
      await client.query('drop database scratch with (force)')
    },
  },
}

const { values: options } = parseArgs({
  options: {
    rows: { type: 'string', default: Object.keys(rows).join() },
    systems: { type: 'string', default: process.env.ALLWRITE_BASELINE ? 'plain,baseline,allwrite' : 'plain,allwrite' },
    rounds: { type: 'string', default: '3' },
    nodes: { type: 'string', default: '2' },
    fsync: { type: 'boolean', default: false },
    bars: { type: 'boolean', default: false },
  },
})
const selected = options.rows.split(',').map((name) => {
  if (name in rows) return rows[name]
  throw new Error(`no such row: ${name}; available: ${Object.keys(rows).join(', ')}`)
})

const msPerTick = 10

/** Returns the CPU time of a process's threads and of its children that have exited, in ms (proc(5)). */
const cpuMsOf = ({ pid }) => {
  const read = (name) => readFileSync(`/proc/${pid}/${name}`, 'latin1')
  try {
    const [childUser, childSystem] = read('stat').split(') ').at(-1).split(' ').slice(13).map(Number)
    return readdirSync(`/proc/${pid}/task`).reduce(
      (ms, task) => ms + Number.parseInt(read(`task/${task}/schedstat`)) / 1e6,
      (childUser + childSystem) * msPerTick,
    )
  } catch {
    return 0 // the process exited during sampling
  }
}

const isBusy = ({ pid }) => {
  try {
    return /\) [RD] /.test(readFileSync(`/proc/${pid}/stat`, 'latin1'))
  } catch {
    return false
  }
}

/** Waits until no process has been busy in three consecutive samples, or for two seconds. */
const untilIdle = async (processes) => {
  const endMs = performance.now() + 2_000
  for (let idle = 0; idle < 3 && performance.now() < endMs;) {
    idle = processes.some(isBusy) ? 0 : idle + 1
    await delay(2)
  }
}

/** Runs one round, and returns the latency and the CPU time of an operation, in ms. */
const measure = async ({ client, url, processes }, { count, run }) => {
  const cpuMs = () => processes().reduce((sum, one) => sum + cpuMsOf(one), 0)
  const [cpuBefore, began] = [cpuMs(), performance.now()]
  for (let i = 0; i < count; i++) await run(client, url)
  const latency = (performance.now() - began) / count
  // Otherwise, the rest of the replay would slow down the next system's round.
  await untilIdle(processes())
  return { latency, cpu: (cpuMs() - cpuBefore) / count }
}

const printRow = (cells) => console.log(`| ${cells.join(' | ')} |`)
const compared = options.systems.split(',').map(systemNamed)
const sides = []
const stop = async () => {
  for (const side of sides.splice(0)) {
    await side.client?.end()
    await side.stop()
  }
}
for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => void stop().finally(() => process.exit(1)))
try {
  for (const system of compared) {
    const side = await system.start(Number(options.nodes), 'cluster', options.fsync)
    sides.push(side)
    side.client = await connectTo(side.url)
    await send(side.client, schema.join(';'), 'insert into item (v) values (1)')
  }
  const header = [
    '',
    ...compared.flatMap(({ title }, i) => [`${title}, ms`, 'CPU, ms', ...(i > 0 ? ['ratio'] : [])]),
    'bar',
  ]
  printRow(header)
  printRow(header.map(() => '---'))
  for (const row of selected) {
    const rounds = sides.map(() => [])
    const warmUpRounds = row.count >= 60 ? 5 : 1
    for (let round = 0; round < warmUpRounds + Number(options.rounds); round++)
      for (const [i, side] of sides.entries()) rounds[i].push(await measure(side, row))
    const of = (i, field) => median(rounds[i].slice(warmUpRounds).map((result) => result[field]))
    const ratioOf = (i) => of(i, 'latency') / of(0, 'latency')
    const cellsOf = (_, i) => [
      of(i, 'latency').toFixed(2),
      of(i, 'cpu').toFixed(2),
      ...(i > 0 ? [ratioOf(i).toFixed(1)] : []),
    ]
    printRow([row.title, ...sides.flatMap(cellsOf), row.bar])
    if (options.bars && ratioOf(sides.length - 1) > row.bar) process.exitCode = 1
  }
} finally {
  await stop()
}
console.log(
  `\nPer operation; ratios are of latencies; medians of ${options.rounds} rounds; ${options.nodes} nodes; fsync ${options.fsync ? 'on' : 'off'}; ${cpus().length} × ${cpus()[0]?.model.trim()}; load ${loadavg()[0].toFixed(1)}.`,
)
