/**
 * The cluster version, which determines the formats that every machine may write: journal entries, replicated tables, peer
 * messages and files (ADR 84). A release reads all versions up to its newest, and writes only the cluster's.
 *
 * To add a format, give it the newest version, and check the cluster's version before writing it. If the newest version
 * has been released, add the next one first.
 *
 * @module
 */
import { AllwriteError } from './errors.ts'

/** Each cluster version, by the first release that supports it. */
export const clusterVersions = { '0.3.0': 3, '0.4.0': 4, '0.5.0': 5, '0.6.0': 6 } as const

/** The version of a cluster that has none recorded. Release 0.3.0 and earlier ones record none. */
export const oldestClusterVersion = clusterVersions['0.3.0']

/** The version of a new cluster, and the highest that this release supports. */
export const newestClusterVersion = clusterVersions['0.6.0']

/**
 * Rejects a statement or command that would write a format that some machine may not understand.
 * @param feature what the user asked for, as the subject of the error message
 * @throws AllwriteError unsupported if `current` is lower than `needed`
 */
export function requireClusterVersion(current: number, needed: number, feature: string): void {
  if (current >= needed) return
  throw new AllwriteError('unsupported', `${feature} requires cluster version ${needed}`, {
    detail: `The cluster version is ${current}, so that machines can still run the previous release.`,
    hint: 'Upgrade all machines. If the version is held, also run "allwrite cluster-version raise".',
  })
}
