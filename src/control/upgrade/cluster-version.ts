/**
 * This supervisor's part in holding and raising the cluster version (ADR 84).
 *
 * The registry records the version and the hold (version-record.ts). `cluster.json` states the version that a release must support to
 * open the directory.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import type { ClusterVersionInfo } from '../../console/api.ts'
import { newestClusterVersion } from '../../core/cluster-version.ts'
import { AllwriteError } from '../../core/errors.ts'
import { storedVersionOf, type OpenClusterDir } from '../data-dir/cluster-dir.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import { machineName } from '../members/credentials.ts'
import type { RegistryCache } from '../registry/registry-cache.ts'
import { machineNumbers, type Registry } from '../model/registry.ts'
import { readRegistry } from '../data-dir/registry-file.ts'
import type { RemoteMachine } from '../members/remote-machine.ts'
import { requireUpgradedPeers, riseToOldestVersion } from '../migrations/cluster-version.ts'
import { hasHoldFile, removeHoldFile, writeHoldFile } from '../data-dir/hold-file.ts'
import { requireSupportedVersion, type Software } from '../model/releases.ts'
import { advance, hold, nextVersionStep, recordOf, requiredVersion, unhold } from '../model/version-record.ts'
import type { VersionRecord, VersionStep, VersionView } from '../model/version-record.ts'
import { pauseUntil, runController, type Controller } from '../controller.ts'

export interface ClusterVersionOptions {
  readonly cluster: OpenClusterDir
  readonly registry: RegistryCache
  /** This supervisor's release, such as `0.6.0`. */
  readonly release: string
  readonly others: () => readonly RemoteMachine[]
  /** Returns true if this machine is up, none of its processes is waiting to be replaced, and its nodes are serving. */
  readonly isUpToDate: () => boolean
  /** Called when the cluster version has changed. */
  readonly onVersion: () => void
  readonly onProgress: ProgressCallback
  /** Aborts when the supervisor stops. */
  readonly signal: AbortSignal
}

export interface ClusterVersion {
  /** The version whose formats this machine may write. */
  readonly current: number
  /** This machine's release, for its report. */
  readonly software: Software
  readonly status: ClusterVersionInfo
  /** @throws AllwriteError configuration if this release cannot run in the cluster or beside another machine */
  requireCompatible(): Promise<void>
  /** Resolves when the cluster has a version at which this release can start nodes. */
  migrate(): Promise<void>
  /** Starts raising the version whenever all machines are ready for it. */
  watch(): void
  /** @throws AllwriteError if the version is already rising, or the registry cannot be changed */
  hold(): Promise<void>
  /**
   * Ends the hold, and resolves when the cluster has this release's version.
   * @throws AllwriteError if a machine is not ready, in which case the hold stays, or does not finish in time
   */
  raise(): Promise<void>
}

/** The interval between checks whether the version can rise, in ms. */
const pollEveryMs = 500
/** How long `raise` waits for the other machines, in ms. Each of the protocol's steps takes about a second. */
const raiseWithinMsMax = 60_000

export function createClusterVersion(options: ClusterVersionOptions): ClusterVersion {
  const { cluster, registry, release, signal, onProgress } = options
  const { dir } = cluster
  // `recover` leaves a registry that is no longer shared. Its hold must stay in effect.
  if (!registry.isShared && readRegistry(dir)?.clusterVersion?.isHeld) writeHoldFile(dir)
  const self = (): number => cluster.file.machine ?? 1
  const record = (): VersionRecord => recordOf(registry.now())
  const software = (): Software => ({
    release,
    versionMax: newestClusterVersion,
    isReady: options.isUpToDate() && !hasHoldFile(dir),
  })

  const offerOf = (machine: number): number => {
    const other = options.others().find(({ entry, isLive }) => entry.machine === machine && isLive)
    const offered = machine === self() ? software() : other?.software
    return offered?.isReady === true ? offered.versionMax : 0
  }
  const viewOf = (before: Registry): VersionView => ({
    self: self(),
    machines: machineNumbers(before),
    offerOf,
    storedVersion: storedVersionOf(cluster.file),
  })
  const change = async (edit: (before: Registry) => VersionRecord): Promise<void> =>
    void (await registry.change((before) => ({ ...before, clusterVersion: edit(before) })))
  /** Moves a hold from this machine's file to the registry, so that it survives the loss of the machine. */
  const shareHold = async (): Promise<void> => {
    await change((before) => (recordOf(before).rising ? recordOf(before) : hold(recordOf(before))))
    removeHoldFile(dir)
    if (record().isHeld !== true) onProgress('could not hold the cluster version, because it is already rising')
  }

  let announced = record().current
  const controller: Controller<VersionStep | { readonly kind: 'shareHold' | 'announce' }> = {
    everyMs: pollEveryMs,
    next() {
      if (registry.isShared && hasHoldFile(dir)) return { kind: 'shareHold' }
      const step = nextVersionStep(record(), viewOf(registry.now()))
      return step ?? (record().current === announced ? undefined : { kind: 'announce' })
    },
    async perform(step) {
      if (step.kind === 'shareHold') return shareHold()
      if (step.kind === 'advance') return change((before) => advance(recordOf(before), viewOf(before)))
      if (step.kind === 'store') {
        requireSupportedVersion(step.version)
        return cluster.change({ clusterVersion: step.version })
      }
      options.onVersion()
      announced = record().current
      onProgress(`the cluster version is now ${announced}`)
    },
    onFailure: (message) => onProgress(`could not update the cluster version: ${message}`),
  }

  /** Returns the names of the machines that keep the version from rising to this release's, apart from a hold. */
  const waitingFor = (): readonly string[] => {
    const { current, rising } = record()
    if (current >= newestClusterVersion) return []
    const isWaitedFor = (machine: number): boolean => {
      if (rising !== undefined) return !rising.prepared.includes(machine)
      return machine === self() ? !options.isUpToDate() : offerOf(machine) < newestClusterVersion
    }
    const machines = [self(), ...options.others().map(({ entry }) => entry.machine)]
    return machines
      .filter(isWaitedFor)
      .toSorted((one, other) => one - other)
      .map(machineName)
  }
  const notReadyError = (): AllwriteError =>
    new AllwriteError('unavailable', `the cluster version cannot rise to ${newestClusterVersion} yet`, {
      detail: `These machines are down, are not upgraded to release ${release}, or have a node that is not serving: ${waitingFor().join(', ')}.`,
      hint: 'Start or upgrade them. If a machine is lost, remove it with "allwrite remove".',
    })

  return {
    get current() {
      return record().current
    },
    get software() {
      return software()
    },
    get status() {
      const { current, isHeld = false } = record()
      return {
        current,
        newest: newestClusterVersion,
        held: isHeld || hasHoldFile(dir),
        waitingFor: waitingFor(),
      }
    },
    async requireCompatible() {
      requireSupportedVersion(requiredVersion(record()))
      await requireUpgradedPeers(options)
    },
    migrate: () => riseToOldestVersion(options),
    watch: () => void runController(controller, pauseUntil(signal)),
    hold: () => change((before) => hold(recordOf(before))),
    async raise() {
      if (record().rising === undefined && waitingFor().length > 0) throw notReadyError()
      removeHoldFile(dir)
      await change((before) => unhold(recordOf(before)))
      const deadline = performance.now() + raiseWithinMsMax
      while (announced < newestClusterVersion) {
        if (performance.now() > deadline) throw notReadyError()
        await delay(pollEveryMs / 5, undefined, { signal })
      }
    },
  }
}
