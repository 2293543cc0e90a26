/**
 * Tests the mutants that only a workload on a whole cluster detects. test/full/mutants.test.ts tests the others.
 *
 * To run one: `node --test --test-name-pattern='foreign key' dist/test/chaos/mutants.test.js`.
 */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { after, before, describe, test } from 'node:test'
import type { TestContext } from 'node:test'
import { anyError } from '#testing/agent-errors.ts'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import type { Cluster } from '#testing/cluster.ts'
import { waitForQuiescence } from '#testing/equality.ts'
import { mutants } from '#testing/mutants/mutants.ts'
import type { CaughtByWorkload } from '#testing/mutants/mutants.ts'
import type { PatchedBuild } from '#testing/mutants/patched-build.ts'
import { createRandom, testSeed } from '#core/testing/random.ts'
import { mutantConcurrency, usePatchedBuilds } from './workshops.ts'

/**
 * The durations of successive attempts, in seconds. A surviving mutant gets a longer run on a new cluster, because a
 * busy machine may do little in the first.
 */
const loadSeconds = [2.5, 5, 10, 20, 40]
/** The time to wait for quiescence, in ms. After that, only the clients' observations are checked. */
const quietMsMax = 4_000

const withMutant = usePatchedBuilds()

/** Returns true if any node has logged that it is inconsistent. */
const isInconsistent = (cluster: Cluster): boolean =>
  cluster.nodes.some(({ id }) => readFileSync(join(cluster.dir, id, 'agent.log'), 'utf8').includes('is inconsistent'))

/** Runs the workload on a new cluster of the mutant, and returns the anomalies by name. */
const hunt = async (
  context: TestContext,
  { workload: create }: CaughtByWorkload,
  { bin, fresh, seconds }: { readonly bin: string; readonly fresh: string; readonly seconds: number },
): Promise<Readonly<Record<string, number>>> => {
  const seed = testSeed()
  const workload = create()
  await using cluster = await startCluster({ nodes: 2, bin, from: { dir: fresh }, expectedErrors: [anyError] })
  const client = await cluster.connect(1)
  await workload.setUp(client)
  await client.end()
  await waitForQuiescence(cluster)
  const urls = cluster.nodes.map(({ url }) => url)
  await workload.run({ urls, random: createRandom(seed), signal: AbortSignal.timeout(seconds * 1000) })
  // A node that has left service is rebuilt from its peer. Do not wait for that, and check only the clients'
  // observations.
  const quiet =
    !isInconsistent(cluster) &&
    (await waitForQuiescence(cluster, quietMsMax).then(
      () => true,
      () => false,
    ))
  const { transactions, anomalies } = await workload.judge(quiet ? urls : [])
  const found = { ...anomalies, ...(isInconsistent(cluster) ? { inconsistent: 1 } : {}) }
  context.diagnostic(
    `${workload.name}, seed ${seed}, ${seconds} s, ${transactions} transactions: found ${JSON.stringify(found)}`,
  )
  // A broken cluster does not need a clean shutdown.
  await cluster.killEverything()
  return found
}

const catchByWorkload = async (
  context: TestContext,
  { bin }: PatchedBuild,
  caughtBy: CaughtByWorkload,
  fresh: string,
): Promise<void> => {
  for (const seconds of loadSeconds) {
    const found = await hunt(context, caughtBy, { bin, fresh, seconds })
    if (caughtBy.anomalies.some((name) => Object.hasOwn(found, name))) return
  }
  assert.fail(`it survived: none of ${caughtBy.anomalies.join(', ')}`)
}

describe('mutants are detected on real servers', { skip: needsCluster, concurrency: mutantConcurrency }, () => {
  /** The directory of a new two-node cluster that has been stopped. */
  let fresh = ''
  let made: Cluster | undefined
  before(async () => {
    if (needsCluster !== false) return
    made = await startCluster({ nodes: 2 })
    await made.stop()
    fresh = made.dir
  })
  after(() => made?.[Symbol.asyncDispose]())

  for (const { name, caughtBy, ...patch } of mutants) {
    if (caughtBy.kind !== 'workload') continue
    test(name, (context) =>
      withMutant(patch, 'cluster', (workshop) => catchByWorkload(context, workshop, caughtBy, fresh)),
    )
  }
})
