/**
 * Identifies the release that other machines run, and rejects those that cannot run beside this one.
 * Releases before 0.4.0 do not state theirs, so they are recognized by the fields that they write.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { clusterVersions, newestClusterVersion, oldestClusterVersion } from '../../core/cluster-version.ts'
import { AllwriteError } from '../../core/errors.ts'

/** The release that a machine's supervisor runs. */
export interface Software {
  readonly release: string
  /** The highest cluster version that the release supports. */
  readonly versionMax: number
  /** True if the machine is up, its nodes are serving on the release, and it has no hold to pass on. */
  readonly isReady: boolean
}

/** Returns the release of the machine that sent a report. */
export const softwareOf = ({
  software,
  details,
}: {
  readonly software?: Software
  readonly details?: object
}): Software => {
  if (software !== undefined) return software
  return details === undefined
    ? { release: '0.2.0', versionMax: oldestClusterVersion - 1, isReady: false }
    : { release: '0.3.0', versionMax: clusterVersions['0.3.0'], isReady: false }
}

/** Another machine, with the release in its latest report if one has arrived. */
export interface Peer {
  readonly name: string
  readonly software: Software | undefined
}

/** How long a starting machine waits for the first report of each other machine, in ms. */
const reportWithinMsMax = 3_000
const pollEveryMs = 50

const fullStopHint =
  'Stop Allwrite on all machines, install the new release on each, and then start them. Or first upgrade all machines to release 0.3.0. If this machine has just joined, it stays a member until "allwrite remove".'

/** Returns a sentence that names the machines whose release is too old to run beside this one, if there are any. */
export function describeOutdatedPeers(peers: readonly Peer[]): string | undefined {
  const old = peers.flatMap(({ name, software }) =>
    software !== undefined && software.versionMax < oldestClusterVersion
      ? `${name} runs release ${software.release}`
      : [],
  )
  return old.length === 0 ? undefined : `${old.join(', ')}, which cannot run in one cluster with this release`
}

/**
 * Waits briefly for the other machines' reports, and checks their releases.
 * @throws AllwriteError configuration if one is too old
 */
export async function requireCompatiblePeers(peers: () => readonly Peer[], signal: AbortSignal): Promise<void> {
  const deadline = performance.now() + reportWithinMsMax
  for (;;) {
    const problem = describeOutdatedPeers(peers())
    if (problem !== undefined) throw new AllwriteError('configuration', problem, { hint: fullStopHint })
    if (peers().every(({ software }) => software !== undefined) || performance.now() > deadline) return
    await delay(pollEveryMs, undefined, { signal })
  }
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
 * @param versionMax from its request. Releases 0.2.0 and 0.3.0 send none, and their requests look the same.
 * @throws AllwriteError configuration unless it is known to support `required`
 */
export function requireJoinerVersion(versionMax: unknown, required: number): void {
  if (typeof versionMax === 'number' && versionMax >= required) return
  throw new AllwriteError(
    'configuration',
    'the release on this machine is too old to join through an upgraded machine',
    {
      detail: `The cluster version is ${required}.`,
      hint: 'Install the new release on this machine, and join again.',
    },
  )
}
