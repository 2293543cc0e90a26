/**
 * Fault injection for a running cluster. Faults can be injected individually, or at random from a seed.
 *
 * Contract
 * - A fault is over when its promise resolves: stopped processes have been resumed, and filled disks have been freed.
 *   The product itself must recover anything that the fault killed or removed.
 * - A fault touches only the processes and files of the given cluster.
 * - A fault declares the ERROR entries that it may cause in the agents' logs.
 *
 * @module
 */
import { rmSync } from 'node:fs'
import { setTimeout as delay } from 'node:timers/promises'
import type { Random } from '../core/testing/random.ts'
import { applyWorkerLost, serverHung, serverLost } from './agent-errors.ts'
import { connectTo, type NodeStatus } from './cluster-client.ts'
import type { Cluster } from './cluster.ts'
import { tearJournal } from './journal-damage.ts'
import { withDescendants, signal as sendSignal } from './processes.ts'
import type { ProcessInfo } from './processes.ts'
import { until } from './wait.ts'

export interface InjectedFault {
  /** Time since the start of the run, ms. */
  readonly at: number
  /** Such as `SIGKILL n3 agent`. */
  readonly what: string
}

/** @typeParam Struck the target: a single-machine cluster, or a multi-machine one (machine-faults.ts) */
export interface FaultContext<Struck = Cluster> {
  readonly cluster: Struck
  readonly random: Random
  /** The duration of a fault that is not instantaneous, ms. */
  readonly holdMs: number
  /** Ends a lasting fault early. */
  readonly stop: AbortSignal
}

export interface Fault<Struck = Cluster> {
  readonly name: string
  /** True if the fault affects all nodes at once. No other fault runs concurrently with it. */
  readonly whole?: boolean
  /** Injects the fault. Returns a description of it, or undefined if there was no target. */
  run(context: FaultContext<Struck>): Promise<string | undefined>
}

/** The largest clock offset in either direction, s (two days). */
const clockSecondsMax = 172_800

/** Picks a random process of a node's server, other than the postmaster. */
const childOf = (random: Random, postgresPid: number): ProcessInfo | undefined => {
  const children = withDescendants([postgresPid]).filter(({ pid }) => pid !== postgresPid)
  return children.length === 0 ? undefined : random.pick(children)
}

/** Waits for `ms`, or until the signal aborts. */
export const pause = (ms: number, signal: AbortSignal): Promise<void> =>
  delay(ms, undefined, { signal }).catch(() => undefined)

const kill = (pids: readonly number[]): void => pids.forEach((pid) => sendSignal(pid, 'SIGKILL'))

/** Sends SIGSTOP, and then SIGCONT after `holdMs`. */
export const suspend = async (pids: readonly number[], { holdMs, stop }: FaultContext<unknown>): Promise<void> => {
  for (const pid of pids) sendSignal(pid, 'SIGSTOP')
  await pause(holdMs, stop)
  for (const pid of pids) sendSignal(pid, 'SIGCONT')
}

type Pick = (
  node: NodeStatus,
  random: Random,
) => { readonly what: string; readonly pids: readonly number[] } | undefined

const agent: Pick = ({ agentPid }) => (agentPid === null ? undefined : { what: 'agent', pids: [agentPid] })
const postmaster: Pick = ({ postgresPid }) =>
  postgresPid === null ? undefined : { what: 'postgres', pids: [postgresPid] }
const server: Pick = ({ postgresPid }) =>
  postgresPid === null
    ? undefined
    : { what: 'postgres, all of it', pids: withDescendants([postgresPid]).map(({ pid }) => pid) }
const backend: Pick = ({ postgresPid }, random) => {
  const found = postgresPid === null ? undefined : childOf(random, postgresPid)
  return found && { what: found.command, pids: [found.pid] }
}

/** Builds a fault that signals processes of one random node. */
const ofNode = (name: string, pick: Pick, act: 'SIGKILL' | 'SIGSTOP', ...errors: readonly RegExp[]): Fault => ({
  name: `${act} ${name}`,
  async run(context) {
    const node = context.random.pick(await context.cluster.status())
    const found = pick(node, context.random)
    if (found === undefined) return undefined
    context.cluster.expectErrors(...errors)
    if (act === 'SIGKILL') kill(found.pids)
    else await suspend(found.pids, context)
    return `${act} ${node.id} ${found.what}`
  },
})

export const killAgent = ofNode('agent', agent, 'SIGKILL')
export const killPostgres = ofNode('postgres', postmaster, 'SIGKILL', serverLost)
export const killBackend = ofNode('backend', backend, 'SIGKILL', serverLost)
export const stopAgent = ofNode('agent', agent, 'SIGSTOP')
export const stopPostgres = ofNode('postgres', server, 'SIGSTOP', serverHung)
export const stopPostmaster = ofNode('postmaster', postmaster, 'SIGSTOP', serverHung)
export const stopBackend = ofNode('backend', backend, 'SIGSTOP', serverHung)

/** Affects only the clients of the cluster endpoint. */
export const moveWriteNode: Fault = {
  name: 'move of the write node',
  async run({ cluster, random }) {
    const { id } = random.pick(await cluster.status())
    // The command fails if another fault has struck the node.
    return cluster.command(['write-node', id]).then(
      () => `write node moves to ${id}`,
      () => undefined,
    )
  },
}

/** Kills the agent that runs the transactions of the cluster endpoint, unless another node is still down. */
export const killWriteNode: Fault = {
  name: 'SIGKILL agent of the write node',
  whole: true,
  async run({ cluster }) {
    const nodes = await cluster.status()
    if (nodes.some(({ state }) => state !== 'serving')) return undefined
    const client = await connectTo(cluster.url)
    const { rows } = await client.query<{ node: number }>('select node from allwrite.node')
    await client.end()
    const node = nodes.find(({ id }) => id === `n${rows[0]?.node}`)
    if (node?.agentPid == null) return undefined
    kill([node.agentPid])
    return `SIGKILL ${node.id} agent, the write node`
  },
}

/** Makes every node apply the others' commits late, but not so late that it stops serving. */
export const delayApply: Fault = {
  name: 'SIGSTOP apply workers',
  whole: true,
  async run(context) {
    const servers = (await context.cluster.status()).flatMap(({ postgresPid }) => postgresPid ?? [])
    const pids = withDescendants(servers).flatMap(({ pid, command }) => (command.includes('apply worker') ? pid : []))
    await suspend(pids, { ...context, holdMs: 400 })
    return pids.length === 0 ? undefined : 'SIGSTOP apply workers'
  },
}

export const killJournal: Fault = {
  name: 'SIGKILL journal',
  run({ cluster }) {
    kill([cluster.journalPid()])
    return Promise.resolve('SIGKILL journal')
  },
}

export const stopJournal: Fault = {
  name: 'SIGSTOP journal',
  async run(context) {
    await suspend([context.cluster.journalPid()], context)
    return `SIGSTOP journal, ${context.holdMs} ms`
  },
}

/** Kills every process at once, may leave a torn write in the journal, and restarts the cluster. */
export const killEverything: Fault = {
  name: 'SIGKILL of everything',
  whole: true,
  async run({ cluster, random }) {
    await cluster.killEverything()
    const torn = random.chance(0.5)
    if (torn) await tearJournal(cluster.dir)
    await cluster.restart()
    return `SIGKILL of everything${torn ? ', with a torn journal' : ''}`
  },
}

/** Removes a node's data directory while its server is running. */
export const removeDataWhileRunning: Fault = {
  name: 'data removed, running',
  async run({ cluster, random }) {
    const { id, dataDir } = random.pick(cluster.nodes)
    cluster.expectErrors(serverLost)
    // The server keeps creating files during the removal.
    rmSync(dataDir, { recursive: true, force: true, maxRetries: 20 })
    return `data of ${id} removed while it ran`
  },
}

/** Removes a node's whole directory while the node is down. */
export const removeDataWhileDown: Fault = {
  name: 'folder removed, down',
  async run({ cluster, random }) {
    const { id } = random.pick(cluster.nodes)
    await cluster.command(['kill', id])
    if (cluster.disks.has(id)) rmSync(`${cluster.dir}/${id}/pgdata`, { recursive: true, force: true })
    else rmSync(`${cluster.dir}/${id}`, { recursive: true, force: true })
    // Another fault may hit the node while it starts, which aborts that start.
    await until(`${id} starts`, () => cluster.command(['start', id]).then(() => true), { msMax: 120_000, everyMs: 500 })
    return `folder of ${id} removed while it was down`
  },
}

/** Fills one of the cluster's small disks: the journal's, or a node's, which holds its data, log and spool. */
export const fillDisk: Fault = {
  name: 'disk full',
  async run({ cluster, random, holdMs, stop }) {
    if (cluster.disks.size === 0) return undefined
    const [folder, disk] = random.pick([...cluster.disks])
    cluster.expectErrors(serverLost)
    disk.fill()
    try {
      await pause(holdMs, stop)
    } finally {
      disk.free()
    }
    return `disk of ${folder} full, ${holdMs} ms`
  },
}

/** Makes the wall clock of all processes jump, and does not reset it. */
const jumpClock: Fault = {
  name: 'clock jump',
  run({ cluster, random }) {
    const seconds = random.int(2 * clockSecondsMax) - clockSecondsMax
    cluster.expectErrors(applyWorkerLost)
    cluster.clock?.set(seconds)
    return Promise.resolve(cluster.clock && `the clock jumps to ${seconds} s`)
  },
}

/** The faults used in each workload's smoke test. */
export const kills: readonly Fault[] = [killAgent, killPostgres]

export const allFaults: readonly Fault[] = [
  ...kills,
  killBackend,
  killJournal,
  killEverything,
  stopAgent,
  stopPostgres,
  stopPostmaster,
  stopBackend,
  stopJournal,
  removeDataWhileRunning,
  removeDataWhileDown,
  fillDisk,
  jumpClock,
]

/**
 * The interval between two faults, ms. A node often recovers faster, so sometimes one node is down and sometimes two.
 */
const faultIntervalMs = 5_000
/** The maximum number of concurrent faults. */
const togetherMax = 2
/**
 * The durations of a lasting fault, ms. They make a node go unnoticed, be removed from the endpoints, or have its lease
 * expire.
 */
const holdsMs = [500, 3_500, 8_000] as const

/**
 * Injects random faults until `stop` aborts. The first comes after half an interval, and at most two run concurrently.
 * Resolves when the last one is over.
 *
 * @param tell receives the description of each fault when it is over
 * @returns the injected faults
 * @throws any error that a fault throws
 */
export const injectRandomFaults = async <Struck>(
  cluster: Struck,
  random: Random,
  stop: AbortSignal,
  faults: readonly Fault<Struck>[],
  everyMs = faultIntervalMs,
  tell?: (what: string) => void,
): Promise<readonly InjectedFault[]> => {
  const begun = performance.now()
  const strikes: InjectedFault[] = []
  const running = new Set<Promise<void>>()
  for (await pause(everyMs / 2, stop); !stop.aborted; await pause(everyMs, stop)) {
    const fault = random.pick(faults)
    const context = { cluster, random: random.fork(), holdMs: random.pick(holdsMs), stop }
    if (fault.whole === true) await Promise.all(running)
    else if (running.size >= togetherMax) await Promise.race(running)
    const at = Math.round(performance.now() - begun)
    const struck = fault.run(context).then((what) => {
      if (what === undefined) return
      strikes.push({ at, what })
      tell?.(what)
    })
    running.add(struck)
    if (fault.whole === true) await struck
    void struck.finally(() => running.delete(struck)).catch(() => undefined)
  }
  await Promise.all(running)
  return strikes.toSorted((a, b) => a.at - b.at)
}
