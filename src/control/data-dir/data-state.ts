/**
 * Tells from a machine's files whether a cluster could continue from it alone.
 *
 * @module
 */
import { hasCompleteData } from '../../backup/index.ts'
import { pathsOf, type ClusterDir } from './cluster-dir.ts'

export function ownDataState({ dir, file }: Pick<ClusterDir, 'dir' | 'file'>): 'complete' | 'incomplete' {
  const { node, pgData } = pathsOf(dir)
  return file.members.some((id) => hasCompleteData({ nodeDir: node(id), dataDir: pgData(id) }))
    ? 'complete'
    : 'incomplete'
}
