/**
 * The steps that remove a lost machine from the cluster. Pure.
 *
 * Rules
 * 1. The registry first marks the machine as leaving. After a crash, any machine can therefore complete the removal.
 * 2. The machine stays in the registry until it can append nothing and has no vote. Each step can be repeated.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { machineName } from '../members/credentials.ts'
import { currentEpoch, regionOf } from '../model/epochs.ts'
import { holdersOf, type Registry } from '../model/registry.ts'

export type RemovalStep =
  /** Ends the machine's claim in etcd. */
  | { readonly kind: 'endAppends' }
  | { readonly kind: 'fence'; readonly node: number }
  /** Waits until the machine that manages etcd's membership has removed the member (membership.ts). */
  | { readonly kind: 'awaitMemberRemoval' }
  | { readonly kind: 'unregister' }

/** @throws AllwriteError configuration if the cluster cannot do without the machine */
export function markLeaving(registry: Registry, machine: number): Registry {
  const refusal = (reason: string, hint: string): AllwriteError =>
    new AllwriteError('configuration', `cannot remove ${machineName(machine)}: ${reason}`, { hint })
  const staying = registry.machines.filter((one) => one.machine !== machine)
  if (registry.holders?.every((holder) => holder === machine) === true)
    throw refusal('it holds the journal', 'If it is lost, run "allwrite region failover" first.')
  if (registry.rpoMs !== undefined && staying.every((one) => regionOf(one) === currentEpoch(registry).region))
    throw refusal('the RPO bound needs a secondary region', 'Run "allwrite region rpo off" first.')
  return {
    ...registry,
    machines: registry.machines.map((entry) => (entry.machine === machine ? { ...entry, leaving: true } : entry)),
  }
}

/** Returns the steps for a machine that is marked as leaving. A follower has neither a claim nor a member in etcd. */
export function removalSteps(registry: Registry, machine: number, isOwnEtcd: boolean): readonly RemovalStep[] {
  const isHolder = holdersOf(registry).some((entry) => entry.machine === machine)
  return [
    ...(isHolder ? [{ kind: 'endAppends' } as const] : []),
    ...registry.members.flatMap(({ node, ...at }) =>
      at.machine === machine ? ({ kind: 'fence', node } as const) : [],
    ),
    ...(isHolder && isOwnEtcd ? [{ kind: 'awaitMemberRemoval' } as const] : []),
    { kind: 'unregister' },
  ]
}
