/**
 * Creates a cluster directory from a backup.
 *
 * @module
 */
import { join } from 'node:path'
import type { Archive, RestorePlan } from '../../backup/index.ts'
import { replaceFileSync } from '../../wire/durable-file.ts'
import { makeCluster, type NewClusterOptions } from './new-cluster.ts'

/** @throws AllwriteError configuration if the backup is damaged; any error from `makeCluster` */
export async function restoreClusterDir(
  options: NewClusterOptions,
  { place }: Archive,
  { copy, to }: RestorePlan,
): Promise<void> {
  const { readBackupFile, restoreNode } = await import('../../backup/index.ts')
  await makeCluster(options, {
    async bringFiles(directory) {
      for (const file of copy.files) {
        replaceFileSync(join(directory, file.name), await readBackupFile(place, copy, file), { durable: options.fsync })
      }
    },
    numbers: copy.nodes.map(([node]) => node),
    begin: (node) => restoreNode(node, { place, copy, to }),
  })
}
