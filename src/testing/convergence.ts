/**
 * Waits and assertions for the state after a fault has ended, or after one node's change has reached all nodes.
 *
 * @module
 */
import assert from 'node:assert/strict'
import type { Cluster } from './cluster.ts'
import { assertAllEqual } from './equality.ts'
import { lostRows } from './load.ts'
import type { Load } from './load.ts'
import { until } from './wait.ts'

/** The time allowed for killed nodes to restart and catch up, ms. */
const healMsMax = 120_000

/** Resolves when every node is serving. */
export const waitForAllServing = async (cluster: Pick<Cluster, 'status'>): Promise<void> => {
  let hasDiverged = false
  await until(
    'all nodes are serving',
    async () => {
      const others = (await cluster.status()).filter(({ state }) => state !== 'serving')
      hasDiverged ||= others.some(({ state }) => state === 'inconsistent')
      // The timeout error quotes the last failure. The cluster's logs are gone by the time anyone reads it.
      assert(others.length === 0, JSON.stringify(others))
      return true
    },
    { msMax: healMsMax, everyMs: 100, isOnlySlow: () => !hasDiverged },
  )
}

/**
 * Waits until all nodes are serving, and returns their PIDs. A node that detects an internal fault is restarted, so an
 * identical result later proves that no node did.
 */
export const servingPids = async (cluster: Pick<Cluster, 'status'>): Promise<readonly string[]> => {
  await waitForAllServing(cluster)
  return (await cluster.status()).map(({ id, agentPid, postgresPid }) => `${id}: ${agentPid}, ${postgresPid}`)
}

/** Asserts that all nodes are equal, and that each has every acknowledged row of the load. */
export const assertNothingLost = async (cluster: Cluster, load: Load): Promise<void> => {
  await assertAllEqual(cluster, healMsMax)
  for (const { id } of cluster.nodes) {
    const client = await cluster.connect(Number(id.slice(1)))
    assert.deepEqual(await lostRows(load, client), [], `acknowledged rows missing at ${id}`)
    await client.end()
  }
}

/** Waits until every node answers the query with a row. */
export const waitForRowOnAllNodes = async (cluster: Pick<Cluster, 'nodes' | 'connect'>, sql: string): Promise<void> => {
  for (const { id } of cluster.nodes) {
    const client = await cluster.connect(Number(id.slice(1)))
    await until(`${id} has it`, async () => ((await client.query(sql)).rowCount ?? 0) > 0)
    await client.end()
  }
}
