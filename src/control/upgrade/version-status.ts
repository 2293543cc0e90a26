/**
 * The cluster version as `status`, the metrics and the console show it.
 *
 * @module
 */
import { newestClusterVersion } from '../../core/cluster-version.ts'
import { storedVersionOf, type ClusterDir } from '../data-dir/cluster-dir.ts'
import { readRegistry } from '../machines/registry.ts'
import { hasHoldFile } from './hold-file.ts'

export interface VersionStatus {
  /** The cluster version. */
  readonly current: number
  /** The highest version that this machine's release supports. */
  readonly newest: number
  /** True if the operator keeps the version from rising. */
  readonly held: boolean
  /** The machines that must be started or upgraded before the version can rise to `newest`. */
  readonly waitingFor: readonly string[]
  /** Set if a machine runs a release that is too old for the cluster. */
  readonly problem?: string
}

/** Returns the version that a machine without a supervisor last knew. */
export function storedVersionStatus({ dir, file }: ClusterDir): VersionStatus {
  const registry = readRegistry(dir)
  const shared = file.journal !== undefined || registry?.epochs !== undefined ? registry?.clusterVersion : undefined
  return {
    current: shared?.current ?? storedVersionOf(file),
    newest: newestClusterVersion,
    held: registry?.clusterVersion?.isHeld === true || hasHoldFile(dir),
    waitingFor: [],
  }
}

/** Returns one line for people, such as `cluster version 3, held`. */
export function describeVersion({ current, newest, held, waitingFor }: VersionStatus): string {
  const parts = [
    `cluster version ${current}`,
    ...(held ? ['held until "allwrite cluster-version raise"'] : []),
    ...(waitingFor.length > 0 ? [`version ${newest} is waiting for ${waitingFor.join(', ')}`] : []),
  ]
  return parts.join(', ')
}
