#!/usr/bin/env node
/**
 * Loads one large table with TRUNCATE and COPY in one transaction, as `pg_restore --jobs` does, while another client
 * commits a row every 20 ms. Reports the elapsed time, that client's longest commit, and the CPU time and peak memory of each type
 * of process. The machines are directories on this host. Each needs up to three times the table's size on disk, and the first four
 * times.
 *
 *   npm run build && node bench/large-table.mjs --mib 6144 --machines 3
 *   node bench/large-table.mjs --mib 6144 --compressible    # PostgreSQL stores little, but the journal holds every byte
 */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { copyIn } from '../dist/node/util/copy-in.js'
import { withClient } from '../dist/testing/client.js'
import { startCluster } from '../dist/testing/cluster.js'
import { servingPids } from '../dist/testing/convergence.js'
import { processesOf } from '../dist/testing/processes.js'
import { until } from '../dist/testing/wait.js'
import { takePeakMiB } from './peak-memory.mjs'

const { values: options } = parseArgs({
  options: {
    mib: { type: 'string', default: '512' },
    machines: { type: 'string', default: '3' },
    compressible: { type: 'boolean', default: false },
  },
})
const body = options.compressible ? randomBytes(16).toString('hex').repeat(3200) : randomBytes(750).toString('hex')
const rowsPerPiece = Math.ceil(2 ** 18 / body.length)
const pieces = Math.ceil((Number(options.mib) * 2 ** 20) / (rowsPerPiece * body.length))

async function* copyData() {
  for (let piece = 0; piece < pieces; piece++)
    yield Buffer.from(
      Array.from({ length: rowsPerPiece }, (_, row) => `${piece * rowsPerPiece + row}\t${body}\n`).join(''),
      'latin1',
    )
}

/** Process types. The first pattern that matches the command line applies. */
const kinds = [
  ['agents', /\/main\/agent\.js /],
  ['proxies', /\/main\/proxy\.js /],
  ['journals', /\/main\/journal\.js /],
  ['etcd', /etcd --name/],
  ['PostgreSQL', /^postgres: |\/postgres /],
]
const kindOf = ({ command }) => kinds.find(([, pattern]) => pattern.test(command))?.[0]

/** Returns the CPU seconds of a process and its exited children (proc(5)), or 0 if it has exited itself. */
const cpuSeconds = (pid) => {
  try {
    const stat = readFileSync(`/proc/${pid}/stat`, 'latin1')
    const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ')
    return fields.slice(11, 15).reduce((sum, ticks) => sum + Number(ticks) / 100, 0)
  } catch {
    return 0
  }
}

/** Commits rows until the signal aborts, and returns the duration of each commit in ms. */
const writeRows = (url, signal) =>
  withClient(url, async (client) => {
    const durations = []
    while (!signal.aborted) {
      const began = performance.now()
      await client.query('INSERT INTO small VALUES ($1)', [durations.length])
      durations.push(performance.now() - began)
      await delay(20)
    }
    return durations
  })

await using stack = new AsyncDisposableStack()
const machines = []
for (let count = 0; count < Number(options.machines); count++)
  machines.push(
    stack.use(await startCluster({ nodes: 1, room: 2, fsync: true, ...(count > 0 && { joins: machines[0] }) })),
  )
const [first] = machines
await until('all nodes serve', async () => (await first.status()).every(({ state }) => state === 'serving'))
await first.reload()
const servers = first.nodes.map(({ url }) => url)
const pids = await servingPids(first)
await withClient(first.url, async (client) => {
  await client.query('CREATE TABLE small (id int PRIMARY KEY)')
  await client.query('CREATE TABLE large (id int, body text COMPRESSION lz4)')
})

const pidsOf = (kind) =>
  machines
    .flatMap(({ dir }) =>
      processesOf(
        dir,
        first.nodes.map(({ agentPid }) => agentPid),
      ),
    )
    .filter((one) => kindOf(one) === kind)
    .map(({ pid }) => pid)
const cpuOf = (kind) => [...new Set(pidsOf(kind))].reduce((sum, pid) => sum + cpuSeconds(pid), 0)
const before = kinds.map(([kind]) => cpuOf(kind))
const loaded = new AbortController()
const writing = writeRows(first.url, loaded.signal)
const began = performance.now()
await withClient(first.url, async (client) => {
  await client.query('BEGIN; TRUNCATE large')
  await copyIn(client, 'COPY large FROM STDIN', copyData())
  await client.query('COMMIT')
}).finally(() => loaded.abort())
const seconds = (performance.now() - began) / 1000
const durations = (await writing).sort((a, b) => a - b)

console.log(`${options.mib} MiB on ${machines.length} machines: ${seconds.toFixed(0)} s`)
const [median, longest] = [durations[durations.length >> 1], durations.at(-1)].map(Math.round)
console.log(`The other client's ${durations.length} commits: median ${median} ms, longest ${longest} ms`)
for (const [at, [kind]] of kinds.entries()) {
  const peak =
    kind === 'PostgreSQL' || pidsOf(kind).length === 0 ? '' : `, at most ${takePeakMiB(pidsOf(kind))} MiB each`
  console.log(`${kind}: ${(cpuOf(kind) - before[at]).toFixed(1)} s of CPU time${peak}`)
}
for (const server of servers) {
  const { rows } = await withClient(server, (client) => client.query('SELECT count(*)::int AS count FROM large'))
  assert.equal(rows[0].count, pieces * rowsPerPiece)
}
assert.deepEqual(await servingPids(first), pids, 'no node was restarted')
