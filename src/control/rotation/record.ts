/**
 * Reads and changes the record of a rotation in the registry.
 *
 * @module
 */
import { machineNumbers, withRotation, type Registry } from '../model/registry.ts'
import type { RotationRecord } from '../model/rotation-phases.ts'
import type { RegistryCache } from '../registry/registry-cache.ts'

export interface RotationState {
  /** Undefined if no rotation is in progress. */
  readonly record: RotationRecord | undefined
  /** The numbers of the cluster's machines. */
  readonly machines: readonly number[]
}

export interface RecordStore {
  /** Returns this machine's copy, which can be a second or two old. */
  now(): RotationState
  /** Applies `edit` to the latest state, possibly several times. @throws as {@link RegistryCache.change} */
  change(edit: (state: RotationState) => RotationRecord | undefined): Promise<RotationState>
}

const stateOf = (registry: Registry): RotationState => ({
  record: registry.rotation,
  machines: machineNumbers(registry),
})

export const createRecordStore = (registry: Pick<RegistryCache, 'now' | 'change'>): RecordStore => ({
  now: () => stateOf(registry.now()),
  async change(edit) {
    const next = await registry.change((before) => {
      const rotation = edit(stateOf(before))
      return rotation === before.rotation ? before : withRotation(before, rotation)
    })
    return stateOf(next)
  },
})
