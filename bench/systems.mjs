/**
 * The systems that the benchmarks compare. All run at the same time and are measured alternately. An idle system uses a
 * few per cent of a core.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { createServer } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import { allwriteBin, startCluster } from '../dist/testing/cluster.js'
import { startPlainServer } from '../dist/testing/plain-server.js'
import { withDescendants, processesOf } from '../dist/testing/processes.js'
import { buildRelease, needsRelease } from '../dist/testing/releases.js'
import { missing } from '../dist/testing/tools.js'
import { galeraMissing, startGalera } from './galera.mjs'
import { startStandbys } from './standbys.mjs'
import { targetOf } from './sysbench.mjs'
import { entries, startThreeMachines } from './three-machines.mjs'
import { buildWithout, optimizations } from './variants.mjs'
import { measureWorkload, prepareWorkloads, supports } from './workloads.mjs'

const warmupClients = 8
/** Release 0.5.0. It is the baseline, unless ALLWRITE_BASELINE names the `bin/allwrite` of another checkout. */
const baselineCommit = 'eebf6355'
/** A script that forwards TCP connections, run as `node SCRIPT LISTEN_PORT TARGET_PORT`. It shows the least cost of a proxy. */
const relayScript = process.env.ALLWRITE_RELAY

/** @typedef {import('../dist/testing/processes.js').ProcessInfo} ProcessInfo */
/** @typedef {{ targets: import('./sysbench.mjs').Target[], processes: () => ProcessInfo[], stop: () => Promise<void> }} Started */
/** @typedef {Started & { url: string }} StartedWithUrl */

/** @returns {Promise<StartedWithUrl>} */
const plain = async (nodes, _ports, fsync = false) => {
  const server = await startPlainServer({ fsync: fsync ? 'on' : 'off' })
  return {
    url: server.url,
    targets: Array.from({ length: nodes }, () => targetOf(server.url)),
    processes: () => withDescendants([server.pid]),
    stop: () => server[Symbol.asyncDispose](),
  }
}

/** @returns {Promise<Started>} */
const relay = async (nodes) => {
  const server = await plain(nodes)
  const probe = createServer().listen(0, '127.0.0.1')
  await once(probe, 'listening')
  const port = String(probe.address().port)
  await once(probe.close(), 'close')
  const child = spawn(process.execPath, ['--title=relay', relayScript, port, server.targets[0].port], {
    stdio: 'inherit',
  })
  // The script does not report when it listens.
  await delay(2_000)
  return {
    targets: server.targets.map((target) => ({ ...target, port })),
    processes: () => [...server.processes(), ...withDescendants([child.pid])],
    stop: () => (child.kill(), server.stop()),
  }
}

/** @returns {(nodes: number, ports: string, fsync?: boolean) => Promise<StartedWithUrl>} */
const allwrite =
  (bin) =>
  async (nodes, ports, fsync = false) => {
    if (entries.includes(ports)) return startThreeMachines(bin, ports)
    const cluster = await startCluster({ nodes, fsync, bin })
    return {
      url: cluster.url,
      targets: cluster.nodes.map(({ url }) => targetOf(ports === 'nodes' ? url : cluster.url)),
      processes: () => processesOf(cluster.dir, [cluster.pid]),
      stop: () => cluster[Symbol.asyncDispose](),
    }
  }

const without = (optimization) => ({
  title: `no ${optimization}`,
  start: (...args) => allwrite(buildWithout(optimization))(...args),
  missing: () => false,
})

/**
 * The systems by name. `missing` returns the reason why a system cannot be measured on this machine, or false if it
 * can.
 */
export const systems = {
  plain: { title: 'PostgreSQL', start: plain, missing: () => false },
  relay: {
    title: 'relay',
    start: relay,
    missing: () => (existsSync(relayScript ?? '') ? false : 'ALLWRITE_RELAY does not name a script'),
  },
  allwrite: { title: 'Allwrite', start: allwrite(allwriteBin), missing: () => false },
  baseline: {
    title: 'baseline',
    start: async (...args) => allwrite(process.env.ALLWRITE_BASELINE ?? (await buildRelease(baselineCommit)))(...args),
    missing: () => process.env.ALLWRITE_BASELINE === undefined && needsRelease(baselineCommit),
  },
  ...Object.fromEntries(Object.keys(optimizations).map((name) => [`no-${name}`, without(name)])),
  standbys: { title: 'Standbys', start: startStandbys, missing: () => missing('pgbouncer') },
  galera: { title: 'Galera', start: startGalera, missing: galeraMissing },
}

export const systemNamed = (name) => {
  if (name in systems) return systems[name]
  throw new Error(`no such system: ${name}; available: ${Object.keys(systems).join(', ')}`)
}

/**
 * Runs all systems at the same time. In turns, the first would be idle for longest. V8 would discard its optimized code meanwhile, and its
 * agents would use a fifth more CPU time in the measurement.
 * @param {readonly Started[]} started
 * @param {number} seconds for each system
 */
export const warmUp = (started, script, seconds, size) => {
  const able = started.filter(({ targets }) => supports(targets, script))
  return Promise.all(
    able.map(({ targets }) => measureWorkload(targets, script, warmupClients, seconds * able.length, size)),
  )
}

/**
 * Starts the named systems that are available, and warms up their caches and JIT.
 * @param {readonly string[]} names
 * @param {{ nodes: number, ports: string, size: { tables: number, tableSize: number }, scripts: readonly string[], warmup: number }}
 * how `warmup` is in seconds per system; `ports` is `cluster` for Allwrite's cluster endpoint, `nodes`, or an entry of three-machines.mjs
 * @returns {Promise<{ running: Map<string, Started>, notes: string[], stop: () => Promise<void> }>}
 */
export const startWarm = async (names, { nodes, ports, size, scripts, warmup }) => {
  const choices = ['cluster', 'nodes', ...entries]
  if (!choices.includes(ports)) throw new Error(`--ports must be one of ${choices.join(', ')}`)
  const running = new Map()
  const notes = []
  const stopAll = async () => {
    for (const started of running.values()) await started.stop()
  }
  let stopping
  const stop = () => (stopping ??= stopAll())
  // Stop the systems if the benchmark is interrupted, for example by `timeout`.
  for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => void stop().finally(() => process.exit(1)))
  try {
    for (const name of names) {
      const system = systemNamed(name)
      const reason = system.missing()
      if (reason !== false) {
        notes.push(`${system.title} skipped: ${reason}.`)
        continue
      }
      console.error(`${system.title}: starting`)
      const started = await system.start(nodes, ports, entries.includes(ports))
      running.set(name, started)
      await prepareWorkloads(started.targets, scripts, size)
    }
    for (const script of warmup > 0 ? scripts : [])
      await warmUp([...running.values()], script, Math.ceil(warmup / scripts.length), size)
    return { running, notes, stop }
  } catch (error) {
    await stop()
    throw error
  }
}
