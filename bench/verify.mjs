#!/usr/bin/env node
/**
 * Measures the effect of `allwrite verify` on writers: their throughput, and the longest time that one of them waits.
 *
 *   npm run build && node bench/verify.mjs --mib 2048 --nodes 3 --rounds 1
 *
 * The writers update random rows of one of the verified tables. Each verification lies between two periods without one, so
 * that a drift of the machine's speed cancels out. Those periods also show the longest wait that has other causes.
 */
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { allwriteBin, startCluster } from '../dist/testing/cluster.js'
import { waitForQuiescence } from '../dist/testing/equality.js'
import { run } from '../dist/testing/tools.js'
import { median } from './median.mjs'

const { values: options } = parseArgs({
  options: {
    mib: { type: 'string', default: '2048' },
    nodes: { type: 'string', default: '3' },
    rounds: { type: 'string', default: '1' },
    /** The number of writers on each node. */
    clients: { type: 'string', default: '2' },
    /** The length of the warm-up, and of each period without a verification. */
    seconds: { type: 'string', default: '60' },
    fast: { type: 'boolean', default: false },
  },
})
const tables = 8
/** A row takes about 256 bytes. */
const rowsPerTable = Math.ceil((Number(options.mib) * 4096) / tables)
const rowsPerInsert = 65_536
const hourMs = 3_600_000

const fill = async (cluster) => {
  const client = await cluster.connect(1)
  for (let table = 0; table < tables; table++) {
    await client.query(`create table t${table} (id bigint primary key, balance numeric, at timestamptz, filler text)`)
    for (let first = 1; first <= rowsPerTable; first += rowsPerInsert) {
      const last = Math.min(rowsPerTable, first + rowsPerInsert - 1)
      await client.query(
        `insert into t${table} select n, n / 100.0, now(), repeat(md5(n::text), 6) from generate_series(${first}, ${last}) n`,
      )
    }
  }
  await client.end()
  await waitForQuiescence(cluster, hourMs)
  // Otherwise autovacuum and the first reader of each page would do this work during the measurement.
  for (let node = 1; node <= cluster.nodes.length; node++) {
    const maintainer = await cluster.connect(node)
    await maintainer.query('vacuum analyze')
    await maintainer.query('checkpoint')
    await maintainer.end()
  }
}

let period = { commits: 0, longestMs: 0 }
const stopping = new AbortController()

const write = async (client) => {
  while (!stopping.signal.aborted) {
    const begun = performance.now()
    const values = [1 + Math.floor(Math.random() * rowsPerTable)]
    await client.query({ name: 'update', text: 'update t0 set balance = balance + 1 where id = $1', values })
    period.commits += 1
    period.longestMs = Math.max(period.longestMs, performance.now() - begun)
  }
  await client.end()
}

const measure = async (work) => {
  period = { commits: 0, longestMs: 0 }
  const begun = performance.now()
  await work()
  const seconds = (performance.now() - begun) / 1000
  return { seconds, tps: period.commits / seconds, longestMs: period.longestMs }
}

const cluster = await startCluster({ nodes: Number(options.nodes), fsync: true })
try {
  await fill(cluster)
  const writers = []
  for (let node = 1; node <= cluster.nodes.length; node++)
    for (let client = 0; client < Number(options.clients); client++) writers.push(write(await cluster.connect(node)))
  const wait = () => delay(Number(options.seconds) * 1000)
  const verify = async () => {
    const words = ['verify', '--data', cluster.dir, ...(options.fast ? ['--fast'] : [])]
    const { code, stdout, stderr } = await run(allwriteBin, words, { msMax: 24 * hourMs })
    if (code !== 0) throw new Error(`allwrite verify exited with ${code}:\n${stdout}${stderr}`)
  }
  await wait()
  const [without, during] = [[await measure(wait)], []]
  for (let round = 0; round < Number(options.rounds); round++) {
    during.push(await measure(verify))
    without.push(await measure(wait))
  }
  stopping.abort()
  await Promise.all(writers)
  const ratios = during.map(({ tps }, round) => (2 * tps) / (without[round].tps + without[round + 1].tps))
  const medianOf = (periods, field) => median(periods.map((one) => one[field])).toFixed(0)
  const longest = (periods) => Math.max(...periods.map(({ longestMs }) => longestMs)).toFixed(0)
  console.log(`verification of ${options.mib} MiB on ${options.nodes} nodes: ${medianOf(during, 'seconds')} s`)
  const rates = (periods) => periods.map(({ tps }) => tps.toFixed(0)).join(', ')
  console.log(`throughput: ${rates(during)} tps during it, ${rates(without)} tps without: ${median(ratios).toFixed(2)}`)
  console.log(`longest wait of a writer: ${longest(during)} ms during it, ${longest(without)} ms without`)
} finally {
  stopping.abort()
  await cluster[Symbol.asyncDispose]()
}
