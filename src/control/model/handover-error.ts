/**
 * The error for a command that finds a switchover in progress.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import type { Registry } from './registry.ts'
import { currentEpoch } from './epochs.ts'

export const handoverError = (registry: Registry): AllwriteError => {
  const { region: primary, machine } = currentEpoch(registry)
  const { handover } = registry
  if (handover === undefined)
    return new AllwriteError('unavailable', `m${machine} has taken over the journal, but is not available yet`)
  return new AllwriteError('unavailable', `the switchover to region "${handover.region}" has not finished`, {
    detail: `Commits wait until m${handover.machine} has the end of the sealed journal.`,
    hint: `The switchover finishes when both regions are up. If m${handover.machine} is lost, run "allwrite region failover ${primary} --allow-data-loss".`,
  })
}
