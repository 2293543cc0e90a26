/**
 * The promise of the overload tests: without a kill, no client gets an error, no node leaves service, and no write node moves.
 *
 * @module
 */
import assert from 'node:assert/strict'
import type { TestContext } from 'node:test'
import { withClient } from '../client.ts'
import type { Cluster } from '../cluster.ts'
import { runSpike, type SpikeOptions } from './spike.ts'

/** @param machines the supervisors of one cluster */
export async function assertOnlySlow(
  context: TestContext,
  machines: readonly Cluster[],
  options: Pick<SpikeOptions, 'during'> & Partial<SpikeOptions>,
): Promise<void> {
  const urls = machines.map(({ url }) => url)
  const writeNodes = (): Promise<unknown> =>
    withClient(urls[0] ?? '', async (client) => (await client.query('SELECT * FROM allwrite.write_nodes')).rows)
  const before = await writeNodes()
  const beganMs = performance.now()
  const { violations, ...counts } = await runSpike({ urls, reporters: 2, reportSize: 40, ...options })
  context.diagnostic(JSON.stringify(counts))
  const changes = machines.flatMap((one) => one.changes.filter(({ at }) => at > beganMs))
  assert.deepEqual(
    { violations, changes, writeNodes: await writeNodes() },
    { violations: [], changes: [], writeNodes: before },
  )
  assert(counts.orders > 0 && counts.reports > 0, 'both kinds of client were served')
}
