/** Observes bulk loads (ADR 73) by the files that they leave on the first node until their transaction ends. */
import assert from 'node:assert/strict'
import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import type { Client } from 'pg'
import type { Cluster } from './cluster.ts'
import { servingPids } from './convergence.ts'
import { assertAllEqual } from './equality.ts'

export const bulkLoadFiles = ({ nodes }: Cluster): string[] =>
  readdirSync(join(nodes[0]?.dataDir ?? '', 'pg_stat_tmp')).filter((file) => file.startsWith('allwrite_rows'))

/**
 * Runs `work` in a transaction, and checks that the nodes are equal afterwards. Returns the number of its bulk loads.
 * @param client a session on the first node
 */
export async function countBulkLoads(cluster: Cluster, client: Client, work: () => Promise<unknown>): Promise<number> {
  const pids = await servingPids(cluster)
  const before = new Set(bulkLoadFiles(cluster))
  await client.query('begin')
  await work()
  const added = bulkLoadFiles(cluster).filter((file) => !before.has(file))
  assert.equal((await client.query('commit')).command, 'COMMIT')
  await assertAllEqual(cluster)
  assert.deepEqual(await servingPids(cluster), pids, 'no node was rebuilt')
  return added.length
}
