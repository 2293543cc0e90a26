/**
 * Runs a workload on a cluster as a test, which fails on any problem that the run finds.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, before } from 'node:test'
import type { TestContext } from 'node:test'
import { runWorkload as run, targetOf } from '#testing/chaos/run.ts'
import type { RunOptions, Target } from '#testing/chaos/run.ts'
import { startCluster } from '#testing/cluster.ts'
import type { Cluster } from '#testing/cluster.ts'
import { kills } from '#testing/faults.ts'
import { createRandom, testSeed } from '#core/testing/random.ts'
import { testSeconds } from '#testing/wait.ts'
import type { WorkloadResult, Workload } from '#testing/workloads/contract.ts'

/** The duration of a smoke run in seconds, with and without faults. Set ALLWRITE_TEST_SECONDS for longer runs. */
const smokeSeconds = { kill: 8, calm: 5 }

export interface ChaosOptions {
  /**
   * Kill agents and servers while the workload runs. Ignored in a control run. For all kinds of fault, use `npm run
   * chaos`.
   */
  readonly kill?: boolean
}

/** Registers a cluster of four nodes for all tests of the calling file. */
export const useCluster = (): (() => Cluster) => {
  let cluster: Cluster | undefined
  before(async () => {
    cluster = await startCluster({ nodes: 4 })
  })
  after(() => cluster?.[Symbol.asyncDispose]())
  return () => {
    assert(cluster, 'the cluster runs')
    return cluster
  }
}

/** Calls `runOn` for a few seconds with a single-machine cluster. */
export const runWorkload = (
  context: TestContext,
  cluster: Cluster,
  workload: Workload,
  { kill = false }: ChaosOptions = {},
): Promise<WorkloadResult> =>
  runOn(context, targetOf(cluster, kills), workload, {
    seconds: testSeconds(kill ? smokeSeconds.kill : smokeSeconds.calm),
    faultEveryMs: kill ? undefined : false,
  })

/**
 * Sets up and runs a workload, heals the target, compares the nodes and checks the results.
 * @throws AssertionError with the seed and a witness, if a forbidden anomaly occurred. The history is then saved to a
 * file.
 */
export const runOn = async (
  context: TestContext,
  target: Target,
  workload: Workload,
  { seconds, faultEveryMs }: Pick<RunOptions, 'seconds' | 'faultEveryMs'>,
): Promise<WorkloadResult> => {
  const seed = testSeed()
  context.diagnostic(`${workload.name}: ALLWRITE_TEST_SEED=${seed}, ${seconds} s`)
  const { verdict, strikes, divergence } = await run(target, workload, {
    random: createRandom(seed),
    seconds,
    faultEveryMs,
  })
  for (const { at, what } of strikes) context.diagnostic(`${at} ms: ${what}`)
  const { witness, ...numbers } = verdict
  context.diagnostic(JSON.stringify(numbers))
  const hint = `seed ${seed}${Object.keys(verdict.anomalies).length === 0 ? '' : keepHistory(workload, seed)}\n${witness}`
  assert.deepEqual(verdict.anomalies, {}, hint)
  assert.equal(divergence, undefined, `seed ${seed}`)
  assert(verdict.transactions > 0, `nothing was acknowledged: ${JSON.stringify(verdict)}`)
  return verdict
}

/** Writes the history to a file and returns a message that names the file. */
const keepHistory = (workload: Workload, seed: number): string => {
  if (workload.history === undefined) return ''
  const file = join(tmpdir(), `allwrite-${workload.name}-${seed}.jsonl`)
  writeFileSync(file, [...workload.history()].join('\n'))
  return `, history in ${file}`
}
