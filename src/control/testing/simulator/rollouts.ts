/**
 * A simulated machine's part in the changes that all machines confirm: a rotation of the keys, and a rise of the cluster version.
 *
 * @module
 */
import assert from 'node:assert/strict'
import type { Controller } from '../../controller.ts'
import type { DisruptionLease } from '../../disruption/lease.ts'
import { machineNumbers, withRotation, type Registry } from '../../model/registry.ts'
import * as rotation from '../../model/rotation-phases.ts'
import { advance, nextVersionStep, recordOf, type VersionStep, type VersionView } from '../../model/version-record.ts'
import type { Data } from './world.ts'

export const firstVersion = 5
export const lastVersion = 6

interface Machine {
  readonly data: Data
  readonly isUp: boolean
  readonly lease: DisruptionLease
  readonly isLive: (machine: number) => boolean
  change(edit: (registry: Registry) => Registry): Promise<Registry>
}

/** See upgrade/cluster-version.ts. @param isUpgraded returns true once all hosts have the next release */
export function versionController(machine: Machine, isUpgraded: () => boolean): Controller<VersionStep> {
  const { data } = machine
  const viewOf = (registry: Registry): VersionView => ({
    self: data.machine,
    machines: machineNumbers(registry),
    offerOf: (one) => (machine.isUp && machine.isLive(one) && isUpgraded() ? lastVersion : 0),
    storedVersion: data.storedVersion,
  })
  return {
    everyMs: 2_000,
    next: () => nextVersionStep(recordOf(data.registry), viewOf(data.registry)),
    async perform(step) {
      if (step.kind === 'store') data.storedVersion = step.version
      else await machine.change((before) => ({ ...before, clusterVersion: advance(recordOf(before), viewOf(before)) }))
    },
  }
}

/** See rotation/participant.ts. */
export function rotationController(machine: Machine): Controller<rotation.Step | 'advance'> {
  const { data } = machine
  const record = (edit: (before: Registry) => rotation.RotationRecord | undefined): Promise<Registry> =>
    machine.change((before) => withRotation(before, edit(before)))
  return {
    everyMs: 2_000,
    next: () =>
      machine.isUp
        ? rotation.nextOwnStep(data.registry.rotation, machineNumbers(data.registry), data.machine)
        : undefined,
    async perform(step) {
      if (step === 'advance') return record((before) => rotation.advance(before.rotation, machineNumbers(before)))
      if (data.receivedKey !== step.id) return undefined
      using _ = step.phase === 'distribute' ? undefined : await machine.lease.hold('a key rotation')
      const previous =
        [data.keys.presented, data.keys.other].find((key) => key !== undefined && key !== step.id) ?? step.id
      data.keys = rotation.keysInPhase(step.phase, previous, step.id)
      return await record((before) => rotation.recordOutcome(before.rotation, step, machineNumbers(before)))
    },
  }
}

/** Checks that a machine can read what another one of its cluster sends and writes. */
export function assertCompatible(sender: Data, receiver: Data): void {
  const { registry } = sender.etcd
  if (![sender, receiver].every(({ machine }) => machineNumbers(registry).includes(machine))) return
  const { presented, other } = receiver.keys
  assert(
    [presented, other].includes(sender.keys.presented),
    `m${receiver.machine} rejects the keys of m${sender.machine}`,
  )
  assert(
    recordOf(registry).current <= receiver.storedVersion,
    `m${receiver.machine} could start a release that is too old`,
  )
}
