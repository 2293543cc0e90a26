#!/usr/bin/env node
/**
 * Compares a cluster with one PostgreSQL server during a traffic spike (src/testing/overload/spike.ts).
 *
 *   npm run build && node bench/overload.mjs --reporters 80,800 [--machines]
 *
 * `--machines` runs three networked machines instead of three nodes on one, and requires what machines.mjs does.
 */
import { loadavg } from 'node:os'
import { parseArgs } from 'node:util'
import { startMachines } from '../dist/testing/chaos/machines.js'
import { startCluster } from '../dist/testing/cluster.js'
import { runSpike } from '../dist/testing/overload/spike.js'
import { startPlainServer } from '../dist/testing/plain-server.js'
import { enterTestBed } from '../dist/testing/test-bed/network-namespaces.js'
import { runFor } from '../dist/testing/wait.js'

const { values: options } = parseArgs({
  options: {
    reporters: { type: 'string', default: '80,800' },
    seconds: { type: 'string', default: '40' },
    'report-size': { type: 'string', default: '400' },
    systems: { type: 'string', default: 'plain,allwrite' },
    machines: { type: 'boolean', default: false },
  },
})
if (options.machines) enterTestBed()
const counts = options.reporters.split(',').map(Number)

const starters = {
  allwrite: () => (options.machines ? startMachines() : startCluster({ nodes: 3 })),
  plain: () => startPlainServer({ max_connections: String(Math.max(...counts) + 20) }),
}

console.log(`load average ${loadavg()[0].toFixed(1)}`)
// The cluster is first, because its test bed brings up the loopback interface.
for (const [system, start] of Object.entries(starters).filter(([name]) => options.systems.split(',').includes(name))) {
  const started = await start()
  const servers = started.machines?.map(({ cluster }) => cluster) ?? [started]
  try {
    for (const reporters of counts) {
      const beganMs = performance.now()
      const during = () => runFor(Number(options.seconds) * 1000)
      const result = await runSpike({
        urls: servers.map(({ url }) => url),
        reporters,
        reportSize: Number(options['report-size']),
        during,
      })
      const changes = servers.flatMap((server) => server.changes ?? [])
      const notServing = changes.filter(({ at, state }) => at > beganMs && state !== 'serving').length
      const seconds = Math.round((performance.now() - beganMs) / 1000)
      console.log(JSON.stringify({ system, reporters, ...result, notServing, seconds }))
    }
  } finally {
    await started[Symbol.asyncDispose]()
  }
}
