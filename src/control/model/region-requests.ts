/**
 * The region commands that a supervisor accepts. Send one with `requestSupervisor(dir, { command: 'region', change })`, or
 * call `ControlTarget.changeRegions`. Any machine accepts them.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { fieldsOf } from '../json.ts'

export type RegionChange =
  /** Makes `region` the primary region without losing a commit. */
  | { readonly action: 'switchover'; readonly region: string }
  /**
   * Makes `region` the primary region while the current one cannot commit. Without `allowDataLoss`, it fails with a
   * description of what may be lost. Unless `allowSplitBrain` is set, it waits until the RPO bound, if there is one, has
   * stopped the old primary, and fails if it cannot be sure of that.
   */
  | {
      readonly action: 'failover'
      readonly region: string
      readonly allowDataLoss: boolean
      readonly allowSplitBrain?: boolean
      /** Reports that description as progress, and succeeds without a change. */
      readonly isPreview?: boolean
    }
  /** Sets the RPO bound, or removes it if `ms` is null. */
  | { readonly action: 'rpo'; readonly ms: number | null }

/** @throws AllwriteError protocol */
export const parseRegionChange = (value: unknown): RegionChange => {
  const { action, region, allowDataLoss, allowSplitBrain, isPreview, ms } = fieldsOf(value)
  if (action === 'switchover' && typeof region === 'string') return { action, region }
  if (action === 'failover' && typeof region === 'string')
    return {
      action,
      region,
      allowDataLoss: allowDataLoss === true,
      allowSplitBrain: allowSplitBrain === true,
      isPreview: isPreview === true,
    }
  if (action === 'rpo' && (ms === null || (typeof ms === 'number' && Number.isSafeInteger(ms)))) return { action, ms }
  throw new AllwriteError('protocol', 'invalid region command')
}
