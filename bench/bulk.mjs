#!/usr/bin/env node
/**
 * Measures bulk loads through the cluster endpoint, until every node has applied them, alternately with one plain server.
 * Also reports the CPU time by process type, and the peak memory of the agents, which must not depend on the scale.
 *
 *   npm run build && node bench/bulk.mjs --scale 20 --rounds 3
 *   node bench/bulk.mjs --loads generate,parallel,single --rounds 1
 */
import assert from 'node:assert/strict'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { withClient } from '../dist/testing/client.js'
import { startCluster } from '../dist/testing/cluster.js'
import { servingPids } from '../dist/testing/convergence.js'
import { waitForQuiescence } from '../dist/testing/equality.js'
import { startPlainServer } from '../dist/testing/plain-server.js'
import { processesOf } from '../dist/testing/processes.js'
import { condaForgeBinDir, libpqEnv, run } from '../dist/testing/tools.js'
import { until } from '../dist/testing/wait.js'
import { median } from './median.mjs'
import { takePeakMiB } from './peak-memory.mjs'

const { values: options } = parseArgs({
  options: {
    nodes: { type: 'string', default: '4' },
    scale: { type: 'string', default: '20' },
    rounds: { type: 'string', default: '3' },
    loads: { type: 'string', default: 'init,restore' },
  },
})
const msMax = 1_200_000

const dir = mkdtempSync(join(tmpdir(), 'bulk-'))
const dump = join(dir, 'dump')
const init = ['pgbench', '-i', '-q', '-s', options.scale]
const restore = ['pg_restore', '-d', 'postgres', '--no-owner', '--exit-on-error', dump]
const loads = {
  init: ['pgbench -i', init],
  generate: ['pgbench -i -I dtGvp', [...init, '-I', 'dtGvp']],
  restore: ['pg_restore', restore],
  parallel: ['pg_restore -j 2', [...restore, '-j', '2']],
  single: ['pg_restore --single-transaction', [...restore, '--single-transaction']],
}
const chosen = options.loads.split(',').map((name) => loads[name] ?? assert.fail(`unknown load "${name}"`))

/** Process types. The first pattern that matches the command line applies. */
const kinds = [
  ['agents', /\/main\/agent\.js /],
  ['proxy', /\/main\/proxy\.js /],
  ['journal', /\/main\/journal\.js /],
  ['logical decoding', /^postgres: .*walsender /],
  ['rest of PostgreSQL', /^postgres: |\/postgres /],
]

/** Returns the CPU seconds used so far by each process type, including children that have exited (proc(5)). */
const cpuSeconds = (processes) => {
  const ticksPerSecond = 100
  const used = kinds.map(() => 0)
  for (const { pid, command } of processes) {
    const kind = kinds.findIndex(([, pattern]) => pattern.test(command))
    if (kind < 0) continue
    try {
      const stat = readFileSync(`/proc/${pid}/stat`, 'latin1')
      const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ')
      for (const ticks of fields.slice(11, 15)) used[kind] += Number(ticks) / ticksPerSecond
    } catch {
      // The process exited during sampling.
    }
  }
  return used
}

const execute = async (url, [tool, ...args]) => {
  const { code, stderr } = await run(join(condaForgeBinDir() ?? '', tool), args, { env: libpqEnv(url), msMax })
  assert.equal(code, 0, stderr)
}

const valueOf = async (client, sql) => (await client.query(sql)).rows[0].value

/** Every load ends by adding the primary keys, and a node applies commits in order. */
const keysSql = `SELECT count(*)::int AS value FROM pg_constraint WHERE conname ~ '^pgbench_.*_pkey$'`

/** Returns the seconds from the start of the command until all servers have its result, and the CPU time in between. */
const measure = async ({ url, servers, settle, processes }, command) => {
  await execute(url, ['pgbench', '-i', '-I', 'd'])
  await settle()
  for (const server of servers) await withClient(server, (client) => client.query('CHECKPOINT'))
  const before = cpuSeconds(processes())
  const began = performance.now()
  await execute(url, command)
  for (const server of servers)
    await withClient(server, (client) =>
      until('the load is applied', async () => (await valueOf(client, keysSql)) === 3, { msMax, everyMs: 100 }),
    )
  const seconds = (performance.now() - began) / 1000
  const cpu = cpuSeconds(processes()).map((used, kind) => used - before[kind])
  for (const server of servers)
    assert.equal(
      await withClient(server, (client) => valueOf(client, 'SELECT count(*)::int AS value FROM pgbench_accounts')),
      Number(options.scale) * 1e5,
    )
  return { seconds, cpu }
}

const server = await startPlainServer()
let cluster
try {
  await execute(server.url, init)
  await execute(server.url, ['pg_dump', '-Fc', '-t', 'pgbench_*', '-f', dump])
  cluster = await startCluster({ nodes: Number(options.nodes) })
  const pids = await servingPids(cluster)
  const agents = cluster.nodes.map(({ agentPid }) => agentPid)
  const plain = { url: server.url, servers: [server.url], settle: () => undefined, processes: () => [] }
  const nodes = cluster.nodes.map(({ url }) => url)
  const allwrite = {
    url: cluster.url,
    servers: nodes,
    settle: () => waitForQuiescence(cluster, msMax),
    processes: () => processesOf(cluster.dir, agents),
  }
  await execute(cluster.url, ['pgbench', '-i', '-q'])
  console.log(`Scale ${options.scale}, ${nodes.length} nodes, medians of ${options.rounds} rounds.`)
  console.log(`The largest agent had ${takePeakMiB(agents)} MiB after the warm-up at scale 1.\n`)
  const header = [
    'load',
    'plain PostgreSQL',
    'Allwrite',
    'ratio',
    'peak memory of an agent',
    ...kinds.map(([kind]) => `CPU: ${kind}`),
  ]
  console.log(`| ${header.join(' | ')} |\n|${'---|'.repeat(header.length)}`)
  for (const [name, command] of chosen) {
    const [plainRounds, clusterRounds] = [[], []]
    for (let round = 0; round < Number(options.rounds); round++) {
      plainRounds.push(await measure(plain, command))
      clusterRounds.push(await measure(allwrite, command))
    }
    const [one, all] = [plainRounds, clusterRounds].map((rounds) => median(rounds.map(({ seconds }) => seconds)))
    const cells = [
      `${one.toFixed(1)} s`,
      `${all.toFixed(1)} s`,
      `${(all / one).toFixed(1)}×`,
      `${takePeakMiB(agents)} MiB`,
    ]
    const cpu = kinds.map((_, kind) => `${median(clusterRounds.map((round) => round.cpu[kind])).toFixed(1)} s`)
    console.log(`| \`${name}\` | ${[...cells, ...cpu].join(' | ')} |`)
  }
  assert.deepEqual(await servingPids(cluster), pids, 'no node was restarted')
} finally {
  await cluster?.[Symbol.asyncDispose]()
  await server[Symbol.asyncDispose]()
  rmSync(dir, { recursive: true })
}
