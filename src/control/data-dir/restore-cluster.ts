/**
 * Creates a cluster directory from a backup.
 *
 * @module
 */
import { join } from 'node:path'
import type { Archive, RestorePlan } from '../../backup/index.ts'
import { replaceFileSync } from '../../wire/durable-file.ts'
import { makeCluster, type NewClusterOptions } from './new-cluster.ts'

/**
 * @param command the command that restores from this archive, without a recovery target. Hints quote it.
 * @throws AllwriteError configuration if the backup is damaged; any error from `restoreNode` and `makeCluster`
 */
export async function restoreClusterDir(
  options: NewClusterOptions,
  archive: Archive,
  { copy, to }: Pick<RestorePlan, 'copy' | 'to'>,
  command: string,
): Promise<void> {
  const { readBackupFile, restoreNode, withCancellableReads } = await import('../../backup/index.ts')
  const destination = withCancellableReads(archive.destination, options.signal)
  await makeCluster(options, {
    async bringFiles(directory) {
      for (const file of copy.files) {
        replaceFileSync(join(directory, file.name), await readBackupFile(destination, copy, file), {
          durable: options.fsync,
        })
      }
    },
    numbers: copy.nodes.map(([node]) => node),
    begin: (node) => restoreNode(node, { archive: { ...archive, destination }, copy, to, command }),
  })
}
