/**
 * Raises a stopped cluster of a release before 0.5.0 to the oldest supported version, before its nodes start (ADR 84).
 *
 * Several machines use the usual protocol (model/version-record.ts), so none that could still start its old release is left
 * behind. They offer the version as soon as their supervisors run, and a hold applies only to the versions above it.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { oldestClusterVersion } from '../../core/cluster-version.ts'
import { AllwriteError } from '../../core/errors.ts'
import { storedVersionOf, type OpenClusterDir } from '../data-dir/cluster-dir.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import { machineName } from '../members/credentials.ts'
import type { RegistryCache } from '../registry/registry-cache.ts'
import type { Registry } from '../model/registry.ts'
import type { RemoteMachine } from '../members/remote-machine.ts'
import { writeHoldFile } from '../data-dir/hold-file.ts'
import { requireCompatibleProcess, requireSupportedVersion } from '../model/releases.ts'
import { advance, recordOf, requiredVersion, unhold, type VersionRecord } from '../model/version-record.ts'

export interface VersionMigration {
  readonly cluster: OpenClusterDir
  readonly registry: RegistryCache
  readonly others: () => readonly RemoteMachine[]
  readonly onProgress: ProgressCallback
  readonly signal: AbortSignal
}

/** How long a starting machine waits for the first report of each other machine, in ms. */
const reportWithinMsMax = 3_000
const pollEveryMs = 100

function checkPeers({ registry, others }: VersionMigration): void {
  const current = requiredVersion(recordOf(registry.now()))
  for (const { entry, software } of others())
    if (software) requireCompatibleProcess(machineName(entry.machine), { current, newest: software.versionMax })
}

/**
 * If the cluster must still rise, waits briefly for the other machines' reports. Call it before the journal starts.
 * @throws AllwriteError configuration if one of them runs an earlier release
 */
export async function requireUpgradedPeers(migration: VersionMigration): Promise<void> {
  const { registry, others, signal } = migration
  const deadline = performance.now() + reportWithinMsMax
  while (registry.isShared && recordOf(registry.now()).current < oldestClusterVersion) {
    checkPeers(migration)
    if (others().every(({ software }) => software !== undefined) || performance.now() > deadline) return
    await delay(pollEveryMs, undefined, { signal })
  }
}

const storeVersion = (cluster: OpenClusterDir, clusterVersion: number): void => {
  requireSupportedVersion(clusterVersion)
  if (clusterVersion > storedVersionOf(cluster.file)) cluster.change({ clusterVersion })
}

/** Returns the record after this machine's next step, or undefined if it has none. */
function nextRecord({ cluster, others }: VersionMigration, registry: Registry): VersionRecord | undefined {
  const [record, self] = [unhold(recordOf(registry)), cluster.file.machine ?? 1]
  const isRunning = (machine: number): boolean =>
    machine === self || others().some(({ entry, isLive }) => entry.machine === machine && isLive)
  const next = advance(record, {
    self,
    machines: registry.machines.map(({ machine }) => machine),
    offerOf: (machine) => (isRunning(machine) ? oldestClusterVersion : 0),
    storedVersion: storedVersionOf(cluster.file),
  })
  return next === record || record.current >= oldestClusterVersion ? undefined : next
}

/** Takes this machine's next step. Returns the reason if the version cannot rise now. */
async function step(migration: VersionMigration): Promise<string | undefined> {
  const { cluster, registry, others } = migration
  const record = recordOf(registry.now())
  // A rising version has no hold, so the file keeps it until the supervisor moves it back.
  if (record.isHeld) writeHoldFile(cluster.dir)
  storeVersion(cluster, requiredVersion(record))
  if (nextRecord(migration, registry.now()) === undefined) {
    const away = others().flatMap(({ entry, isLive }) => (isLive ? [] : machineName(entry.machine)))
    if (away.length === 0) return undefined
    return `start this release on ${away.join(', ')}. If a machine is lost, remove it with "allwrite remove".`
  }
  return await registry
    .change((before) => ({ ...before, clusterVersion: nextRecord(migration, before) ?? recordOf(before) }))
    .then(
      () => undefined,
      (thrown: unknown) => AllwriteError.from(thrown).message,
    )
}

/**
 * Resolves when the cluster has at least the oldest supported version. That needs all of its machines.
 * @throws AllwriteError configuration if a machine runs an earlier release
 */
export async function riseToOldestVersion(migration: VersionMigration): Promise<void> {
  const { cluster, registry, onProgress, signal } = migration
  let reported: string | undefined
  while (registry.isShared && recordOf(registry.now()).current < oldestClusterVersion) {
    checkPeers(migration)
    const reason = await step(migration)
    if (reason !== undefined && reason !== reported)
      onProgress(`waiting for cluster version ${oldestClusterVersion}: ${reason}`)
    reported = reason
    await delay(pollEveryMs, undefined, { signal })
  }
  storeVersion(cluster, oldestClusterVersion)
}
