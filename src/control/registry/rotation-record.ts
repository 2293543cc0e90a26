/**
 * Stores the record of a rotation: in the registry, or in `DIR/rotation.json` if the cluster had no registry when it began.
 *
 * @module
 */
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import * as v from 'valibot'
import { AllwriteError } from '../../core/errors.ts'
import { listOf, text, wholeNumber } from '../../core/json-schema.ts'
import type { ClusterDir } from '../data-dir/cluster-dir.ts'
import { readJsonAs, writeJson } from '../json.ts'
import type { RegistryCache } from './registry-cache.ts'
import type { Registry } from '../model/registry.ts'
import { phases, type RotationRecord } from '../model/rotation-phases.ts'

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

const recordSchema = v.object({
  id: text,
  phase: v.picklist(phases),
  confirmed: listOf(wholeNumber),
  recipients: listOf(wholeNumber),
  problem: v.exactOptional(v.object({ machine: wholeNumber, message: v.string() })),
})

const pathOf = (dir: string): string => join(dir, 'rotation.json')

const stateOf = ({ rotation, machines }: Registry): RotationState => ({
  record: rotation,
  machines: machines.map(({ machine }) => machine),
})

export const withoutRotation = ({ rotation: _rotation, ...rest }: Registry): Registry => rest

export function createRecordStore(cluster: ClusterDir, registry: Pick<RegistryCache, 'now' | 'change'>): RecordStore {
  const path = pathOf(cluster.dir)
  let local: RotationRecord | undefined = readJsonAs(recordSchema, path)
  const isLocal = (): boolean => local !== undefined || cluster.file.machine === undefined
  const now = (): RotationState => (isLocal() ? { record: local, machines: [1] } : stateOf(registry.now()))
  const editRegistry = (before: Registry, edit: Parameters<RecordStore['change']>[0]): Registry => {
    const rotation = edit(stateOf(before))
    if (rotation === before.rotation) return before
    return rotation === undefined ? withoutRotation(before) : { ...before, rotation }
  }
  return {
    now,
    async change(edit) {
      if (!isLocal()) return stateOf(await registry.change((before) => editRegistry(before, edit)))
      const next = edit(now())
      if (next === undefined) rmSync(path, { force: true })
      else writeJson(path, next)
      local = next
      return now()
    },
  }
}

/**
 * A machine that joined during a rotation would lack one generation of keys.
 * @throws AllwriteError unavailable if a rotation is in progress
 */
export function requireNoRotation(dir: string, registry: Registry | undefined): void {
  if (registry?.rotation === undefined && readJsonAs(recordSchema, pathOf(dir)) === undefined) return
  throw new AllwriteError('unavailable', "cannot add a machine while the cluster's keys are being rotated", {
    hint: 'Wait until "allwrite rotate" has completed, and then create a new token with "allwrite token".',
  })
}
