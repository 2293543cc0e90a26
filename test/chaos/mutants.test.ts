/**
 * Mutants of the product that only a load on a whole cluster catches; the others: test/full/mutants.test.ts.
 *
 * One of them: `node --test --test-name-pattern='foreign key' dist/test/chaos/mutants.test.js`.
 */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { after, before, describe, test } from 'node:test'
import type { TestContext } from 'node:test'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import type { Cluster } from '#testing/cluster.ts'
import { whenQuiescent } from '#testing/equality.ts'
import { mutants } from '#testing/mutants/mutants.ts'
import type { CaughtByWorkload } from '#testing/mutants/mutants.ts'
import type { Workshop } from '#testing/mutants/workshop.ts'
import { createRandom, testSeed } from '#core/random-testing.ts'
import { sideBySide, useWorkshops } from './workshops.ts'

/** A mutant's load, s; one that lives is given more time, each time on a new cluster: a busy machine does little in the first. */
const loadSeconds = [2.5, 5, 10]
/** A broken cluster that isn't quiet after this is judged by what its clients saw, ms. */
const quietMsMax = 4_000

const withMutant = useWorkshops()

/** What nodes have said of themselves. */
const isInconsistent = (cluster: Cluster): boolean =>
  cluster.nodes.some(({ id }) => readFileSync(join(cluster.dir, id, 'agent.log'), 'utf8').includes('is inconsistent'))

/** What a load of some seconds finds on a fresh cluster of the mutant, by name. */
const hunt = async (
  context: TestContext,
  { workload: create }: CaughtByWorkload,
  { bin, fresh, seconds }: { readonly bin: string; readonly fresh: string; readonly seconds: number },
): Promise<Readonly<Record<string, number>>> => {
  const seed = testSeed()
  const workload = create()
  await using cluster = await startCluster({ nodes: 2, bin, from: { dir: fresh } })
  const client = await cluster.connect(1)
  await workload.setUp(client)
  await client.end()
  await whenQuiescent(cluster)
  const urls = cluster.nodes.map(({ url }) => url)
  await workload.run({ urls, random: createRandom(seed), signal: AbortSignal.timeout(seconds * 1000) })
  // A node that has taken itself out is made anew from its peer: what its clients saw is judged, nobody waits for that.
  const quiet =
    !isInconsistent(cluster) &&
    (await whenQuiescent(cluster, quietMsMax).then(
      () => true,
      () => false,
    ))
  const { transactions, anomalies } = await workload.judge(quiet ? urls : [])
  const found = { ...anomalies, ...(isInconsistent(cluster) ? { inconsistent: 1 } : {}) }
  context.diagnostic(
    `${workload.name}, seed ${seed}, ${seconds} s, ${transactions} transactions: found ${JSON.stringify(found)}`,
  )
  // Nobody needs an orderly end of what is broken.
  await cluster.killEverything()
  return found
}

const catchByWorkload = async (
  context: TestContext,
  { bin }: Workshop,
  caughtBy: CaughtByWorkload,
  fresh: string,
): Promise<void> => {
  for (const seconds of loadSeconds) {
    const found = await hunt(context, caughtBy, { bin, fresh, seconds })
    if (caughtBy.anomalies.some((name) => Object.hasOwn(found, name))) return
  }
  assert.fail(`it survived: none of ${caughtBy.anomalies.join(', ')}`)
}

describe('mutants are caught on servers', { skip: needsCluster, concurrency: sideBySide }, () => {
  /** The folder of a whole cluster of two that has just been made, and stopped. */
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
    test(name, (context) => withMutant(patch, (workshop) => catchByWorkload(context, workshop, caughtBy, fresh)))
  }
})
