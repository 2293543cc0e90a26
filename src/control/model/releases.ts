/**
 * The checks that keep incompatible releases out of one cluster.
 *
 * @module
 */
import { newestClusterVersion, oldestClusterVersion } from '../../core/cluster-version.ts'
import { AllwriteError } from '../../core/errors.ts'

/** The release that a machine's supervisor runs. */
export interface Software {
  readonly release: string
  /** The highest cluster version that the release supports. */
  readonly versionMax: number
  /** True if the machine is up, its nodes are serving on the release, and it has no hold to pass on. */
  readonly isReady: boolean
}

/**
 * Rejects a running process that this release cannot work with. No release before 0.5.0 runs at the oldest supported version,
 * so that version proves that all processes are compatible.
 * @param where the place of the process, such as `m2`
 * @param version the cluster's, and the highest that the process supports, as far as they are known
 * @throws AllwriteError configuration
 */
export function requireCompatibleProcess(
  where: string,
  { current = 0, newest = 0 }: { readonly current?: number; readonly newest?: number | undefined } = {},
): void {
  if (current >= oldestClusterVersion || newest >= newestClusterVersion) return
  throw new AllwriteError('configuration', `${where} is running at a cluster version below ${oldestClusterVersion}`, {
    detail: `This release can run only beside release 0.5.0, at cluster version ${oldestClusterVersion}.`,
    hint: 'Run "allwrite stop --force" on all machines, install this release on each, and then start them. Or first upgrade all machines to release 0.5.0, and run "allwrite cluster-version raise".',
  })
}

/** @throws AllwriteError configuration if this release does not support the cluster's version */
export function requireSupportedVersion(version: number): void {
  if (version <= newestClusterVersion) return
  throw new AllwriteError(
    'configuration',
    `the cluster version is ${version}, but this release supports versions up to ${newestClusterVersion}`,
    { hint: 'Install the newer release again. After the cluster version has risen, a machine cannot be downgraded.' },
  )
}

/**
 * Checks the release of a machine that asks to join.
 * @param versionMax from its request
 * @throws AllwriteError configuration unless it is known to support `required`
 */
export function requireJoinerVersion(versionMax: unknown, required: number): void {
  if (typeof versionMax === 'number' && versionMax >= Math.max(required, oldestClusterVersion)) return
  throw new AllwriteError(
    'configuration',
    'the release on this machine is too old to join through an upgraded machine',
    {
      detail: `The cluster version is ${required}.`,
      hint: 'Install the new release on this machine, and join again.',
    },
  )
}
