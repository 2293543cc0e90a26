/**
 * The protocol by which several machines raise the cluster version (ADR 84). Pure.
 *
 * The record is part of the registry, so each step is a compare-and-swap:
 * 1. If the version is not held and every machine offers a higher one, any machine records it as the target. From then on,
 *    the version can no longer be held.
 * 2. Each machine writes the target to its `cluster.json`, which earlier releases then reject, and lists itself as prepared.
 * 3. When all machines are prepared, the target becomes the cluster version.
 *
 * An offer can be outdated, because its machine may just have been downgraded to the previous release. That machine is then never
 * prepared. So no machine writes a new format while another can run a release that does not understand it.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'

export interface VersionRecord {
  readonly current: number
  /** If set, the version does not rise. */
  readonly isHeld?: true
  /** Set while the version is rising. */
  readonly rising?: { readonly target: number; readonly prepared: readonly number[] }
}

/** What one machine knows about the others and itself. */
export interface VersionView {
  readonly self: number
  /** The numbers of all machines, from the same version of the registry as the record. */
  readonly machines: readonly number[]
  /** Returns the version to which a machine agrees to rise, or 0 if it agrees to none or does not respond. */
  readonly offerOf: (machine: number) => number
  /** The version in this machine's `cluster.json`. */
  readonly storedVersion: number
}

/** The version of a cluster whose files record none. */
export const unrecordedVersion = 3

/** Returns the record in a registry. */
export const recordOf = (registry: { readonly clusterVersion?: VersionRecord }): VersionRecord =>
  registry.clusterVersion ?? { current: unrecordedVersion }

/** Returns the version that every machine must support, including one that joins. */
export const requiredVersion = ({ current, rising }: VersionRecord): number => rising?.target ?? current

/** Takes this machine's next step. Returns the same object if there is none. */
export function advance(record: VersionRecord, { self, machines, offerOf, storedVersion }: VersionView): VersionRecord {
  const { current, isHeld, rising } = record
  if (rising === undefined) {
    const target = Math.min(...machines.map(offerOf))
    return isHeld || target <= current ? record : { current, rising: { target, prepared: [] } }
  }
  const { target } = rising
  const isNewlyPrepared = storedVersion >= target && !rising.prepared.includes(self)
  const prepared = isNewlyPrepared ? [...rising.prepared, self] : rising.prepared
  if (machines.every((machine) => prepared.includes(machine))) return { current: target }
  return isNewlyPrepared ? { current, rising: { target, prepared } } : record
}

export type VersionStep =
  /** Writes the version to this machine's `cluster.json`. */
  | { readonly kind: 'store'; readonly version: number }
  /** Applies {@link advance} to the latest record. */
  | { readonly kind: 'advance'; readonly from: VersionRecord }

export function nextVersionStep(record: VersionRecord, view: VersionView): VersionStep | undefined {
  const version = requiredVersion(record)
  if (version > view.storedVersion) return { kind: 'store', version }
  return advance(record, view) === record ? undefined : { kind: 'advance', from: record }
}

/** @throws AllwriteError configuration if the version is already rising */
export function hold(record: VersionRecord): VersionRecord {
  if (record.rising === undefined) return { ...record, isHeld: true }
  throw new AllwriteError('configuration', `the cluster version is already rising to ${record.rising.target}`, {
    detail: 'Some machines may no longer open with the previous release.',
    hint: 'Finish the upgrade on all machines.',
  })
}

export const unhold = ({ isHeld: _isHeld, ...record }: VersionRecord): VersionRecord => record
