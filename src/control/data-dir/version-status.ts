/**
 * The cluster version as `status`, the metrics and the console show it.
 *
 * @module
 */
import type { ClusterVersionInfo } from '../../console/api.ts'
import { newestClusterVersion } from '../../core/cluster-version.ts'
import { storedVersionOf, type ClusterDir } from './cluster-dir.ts'
import { isRegistryShared } from '../model/registry.ts'
import { readRegistry } from './registry-file.ts'
import { hasHoldFile } from './hold-file.ts'

/** Returns the version that a machine without a supervisor last knew. */
export function storedVersionStatus({ dir, file }: Pick<ClusterDir, 'dir' | 'file'>): ClusterVersionInfo {
  const registry = readRegistry(dir)
  const shared = isRegistryShared(file, registry) ? registry?.clusterVersion : undefined
  return {
    current: shared?.current ?? storedVersionOf(file),
    newest: newestClusterVersion,
    held: registry?.clusterVersion?.isHeld === true || hasHoldFile(dir),
    waitingFor: [],
  }
}

/** Returns one line for people, such as `cluster version 5, held`. */
export function describeVersion({ current, newest, held, waitingFor }: ClusterVersionInfo): string {
  const parts = [
    `cluster version ${current}`,
    ...(held ? ['held until "allwrite cluster-version raise"'] : []),
    ...(waitingFor.length > 0 ? [`version ${newest} is waiting for ${waitingFor.join(', ')}`] : []),
  ]
  return parts.join(', ')
}
