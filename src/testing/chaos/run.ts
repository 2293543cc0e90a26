/**
 * Runs a workload under faults, for tests and for the command line. The steps are: set up, run while injecting faults,
 * heal, compare the nodes, and check the results.
 *
 * Contract:
 * 1. Problems that the workload or the probe finds are returned in the result, never thrown. A divergence between nodes
 *     is returned as text.
 *  2. The endpoints are compared only after `heal` has resolved and nothing is in flight.
 *  3. The same seed produces the same transactions and faults, but not the same timing.
 *
 * Throws if the endpoints are unreachable during set-up, or do not heal within the caller's time limit.
 *
 * @module
 */
import type { Client } from 'pg'
import { timeLimit } from '../../journal/cancel.ts'
import type { Random } from '../../core/testing/random.ts'
import { withClient } from '../client.ts'
import { isControl } from '../cluster.ts'
import type { Cluster } from '../cluster.ts'
import { assertAllEqual, assertSameCatalogs } from '../equality.ts'
import type { Comparable } from '../equality.ts'
import { injectRandomFaults } from '../faults.ts'
import type { Fault, InjectedFault } from '../faults.ts'
import { waitForAllServing } from '../convergence.ts'
import type { WorkloadResult, Workload } from '../workloads/contract.ts'
import { connectTo } from '../workloads/sessions.ts'
import { gapsOf, startProbe } from './probe.ts'
import type { Gap, ProbeResult } from './probe.ts'

/** The time that killed nodes may take to restart and catch up, in ms. */
const healMsMax = 120_000

/** The system under test. */
export interface Target {
  /** The endpoints that clients connect to. */
  readonly urls: readonly string[]
  /** The number of sessions per endpoint. Defaults to the workload's choice. */
  readonly sessionsEach?: number
  /** The endpoints that the probe writes to, one per node. Defaults to `urls`. */
  readonly probed?: readonly string[]
  readonly compare: Comparable
  /** Resolves when all endpoints serve again. */
  heal(): Promise<void>
  /** Injects faults until the signal aborts. Absent if the target does not allow faults. */
  strike?(
    random: Random,
    signal: AbortSignal,
    everyMs: number | undefined,
    tell?: (what: string) => void,
  ): Promise<readonly InjectedFault[]>
}

export interface RunOptions {
  readonly random: Random
  /** The duration of the load, without its set-up. Transactions in flight are then completed. */
  readonly seconds: number
  /** Stops the load early. */
  readonly interrupted?: AbortSignal
  /** The interval between faults, in ms. `undefined` selects the default interval, and `false` disables faults. */
  readonly faultEveryMs: number | undefined | false
  /** The interval between probe writes on each endpoint, in ms. If absent, there is no probe. */
  readonly probeEveryMs?: number
  /** Called after each fault has ended. */
  readonly tell?: (what: string) => void
}

export interface RunResult {
  readonly verdict: WorkloadResult
  /** The duration of the load, in seconds. */
  readonly seconds: number
  readonly strikes: readonly InjectedFault[]
  /** How the endpoints differ after the run, or undefined if they are equal. */
  readonly divergence: string | undefined
  readonly probe: ProbeResult | undefined
  readonly gaps: readonly Gap[]
}

/** Returns a target for a test cluster with the given faults. A control run has no faults. */
export const targetOf = (cluster: Cluster, faults: readonly Fault[]): Target => ({
  urls: cluster.nodes.map(({ url }) => url),
  compare: cluster,
  heal: () => waitForAllServing(cluster),
  ...(isControl
    ? {}
    : {
        strike: (random, signal, everyMs, tell) => injectRandomFaults(cluster, random, signal, faults, everyMs, tell),
      }),
})

/** Returns a target for arbitrary PostgreSQL endpoints. It has no faults. */
export const targetOfEndpoints = (urls: readonly string[]): Target => {
  const nodes = urls.map((url, index) => ({
    id: `n${index + 1}`,
    url,
    state: 'serving',
    agentPid: 0,
    postgresPid: 0,
    dataDir: '',
  }))
  const connect = (number: number): Promise<Client> => connectTo(urls[number - 1]!)
  return {
    urls,
    heal: async () => {
      for (const url of urls) await (await connectTo(url)).end()
    },
    compare: {
      nodes,
      connect,
      // The positions of these endpoints are unknown. The comparison itself waits until they agree.
      status: () =>
        Promise.resolve(
          nodes.map(({ id }) => ({
            id,
            state: 'serving',
            position: 0,
            lag: 0,
            agentPid: null,
            postgresPid: null,
          })),
        ),
    },
  }
}

const firstLines = (thrown: unknown): string =>
  (thrown instanceof Error ? thrown.message : String(thrown)).split('\n').slice(0, 20).join('\n')

const compare = async (target: Target): Promise<string | undefined> => {
  try {
    await assertAllEqual(target.compare, healMsMax)
    await assertSameCatalogs(target.compare, healMsMax)
    return undefined
  } catch (thrown) {
    return firstLines(thrown)
  }
}

/** Sets up and runs one workload, heals the target, compares the nodes and checks the results. */
export const runWorkload = async (target: Target, workload: Workload, options: RunOptions): Promise<RunResult> => {
  const { urls, sessionsEach, probed = urls } = target
  const { random, seconds, interrupted, faultEveryMs, probeEveryMs, tell } = options
  const probe = await withClient(urls[0]!, async (client) => {
    await workload.setUp(client)
    return probeEveryMs === undefined ? undefined : startProbe(probed, client, probeEveryMs)
  })
  await assertAllEqual(target.compare)

  const begun = performance.now()
  using length = timeLimit(interrupted ?? new AbortController().signal, seconds * 1000)
  const { signal } = length
  const forLoad = random.fork()
  const forFaults = random.fork()
  const [, strikes] = await Promise.all([
    workload.run({ urls, random: forLoad, signal, ...(sessionsEach !== undefined && { sessionsEach }) }),
    faultEveryMs === false ? [] : (target.strike?.(forFaults, signal, faultEveryMs, tell) ?? []),
    probe?.run(signal),
  ])
  const ended = performance.now()
  await target.heal()
  const divergence = await compare(target)
  const result = await probe?.judge()
  return {
    verdict: await workload.judge(target.compare.nodes.map(({ url }) => url)),
    seconds: (ended - begun) / 1000,
    strikes,
    divergence,
    probe: result,
    gaps: result === undefined ? [] : gapsOf(result, strikes, begun, ended),
  }
}
