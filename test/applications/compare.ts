/**
 * Runs a real, unmodified application on a bare PostgreSQL and through the cluster endpoint. Its users must see the
 * same results, even though the write node is killed while the application's two processes use it.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { needsCluster, type Cluster } from '#testing/cluster.ts'
import { withClient } from '#testing/client.ts'
import { assertAllEqual, assertSameCatalogs, catalogs } from '#testing/equality.ts'
import { waitForAllServing } from '#testing/convergence.ts'
import { startPair } from '#testing/pair.ts'
import type { Application } from './application.ts'
import { killNode } from './strike.ts'
import { databaseOf, exerciseApplication } from './usage.ts'

/** Returns the catalog definitions, except for databases, whose OIDs the cluster chooses. */
const definitions = (url: string, database: string): Promise<unknown> =>
  withClient(Object.assign(new URL(url), { pathname: database }).href, async (client) => {
    const { databases: _databases, ...kinds } = await catalogs(client)
    return kinds
  })

/**
 * Counts the transactions that could not fail over, because the replay did not reproduce results already sent to the
 * client, such as a new ID.
 */
const toldToRepeat = async (cluster: Cluster): Promise<number> => {
  const { http }: { http: string } = JSON.parse(await cluster.command(['status', '--json']))
  const metrics = await (await fetch(`${http}/metrics`)).text()
  return Number(/^allwrite_proxy_replays_total{endpoint="cluster",outcome="differed"} (\d+)$/m.exec(metrics)?.[1])
}

/** Registers the test of an application. Each has its own file, so that two can run at a time. */
export const testApplication = (application: Application): void => {
  const { name, missing } = application
  const skip = needsCluster === false ? (missing?.() ?? false) : needsCluster
  test(
    `${name}: installs, survives a node failure and restarts, with the same results as on a bare server`,
    { skip },
    async (context) => {
      await using pair = await startPair({ nodes: 3 })
      const { bare, cluster } = pair
      await waitForAllServing(cluster)
      const baseline = exerciseApplication(application, bare.url)
      // Each run takes minutes. The subtest prints a result between them, so the runner does not take them for a hang.
      await context.test('no request fails on the bare server', async () => assert.equal((await baseline).again, 0))
      const expected = await baseline
      const strike = killNode(cluster)
      const toldBefore = await toldToRepeat(cluster)
      const seen = await exerciseApplication(application, cluster.url, strike)

      const seconds = (of: 'installMs' | 'useMs'): string =>
        `${(seen[of] / 1000).toFixed(1)} s, ${(seen[of] / expected[of]).toFixed(1)} times a bare server's`
      context.diagnostic(`first start with its migrations: ${seconds('installMs')}; main work: ${seconds('useMs')}`)
      context.diagnostic(strike.told())
      const told = (await toldToRepeat(cluster)) - toldBefore
      context.diagnostic(
        `requests sent again: ${seen.again}, for ${told} transactions that the pool could not go on with`,
      )
      assert(seen.again <= told, 'nothing fails but what the pool can not hide')
      assert.deepEqual(seen.lines, expected.lines)
      await waitForAllServing(cluster)
      await assertAllEqual(cluster)
      await assertSameCatalogs(cluster)
      assert.deepEqual(
        await definitions(cluster.urlOf(2), databaseOf(application)),
        await definitions(bare.url, databaseOf(application)),
      )
    },
  )
}
