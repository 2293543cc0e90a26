/**
 * Derives the next change of etcd's membership from the registry and the machines' reports.
 *
 * @module
 */
import { isDeepStrictEqual } from 'node:util'
import { formatHostPort } from '../../etcd/command-line.ts'
import { planMemberChange, type EtcdMember, type MemberChange } from '../../etcd/index.ts'
import type { DisruptionLease } from '../disruption/lease.ts'
import { machineName } from '../members/credentials.ts'
import { holdersOf, type Registry } from '../model/registry.ts'

export interface MembershipView {
  readonly self: number
  /** As of a linearizable read that follows that of the members. */
  readonly registry: Registry
  readonly members: readonly EtcdMember[]
  readonly isLive: (machine: number) => boolean
  readonly lacksData: (machine: number) => boolean
}

/** Only the first live machine changes the membership. Several machines could each apply a part of a change. */
export const managesMembership = ({ self, registry, isLive }: MembershipView): boolean =>
  holdersOf(registry).find(({ machine }) => machine === self || isLive(machine))?.machine === self

/** Returns the address of the machine's member, or one that no member has. A member has no name until it has started. */
function peerOf(members: readonly EtcdMember[], name: string, address: string): string {
  // If a machine's address changes, etcd and the registry learn of it at different times.
  const own = members.find((member) => member.name === name)
  // The member of a lost machine may still have the address of its replacement.
  const isTaken = members.some((member) => member.peer === address && member.name !== '')
  return own?.peer ?? (isTaken ? name : address)
}

const nextMemberChange = ({ self, registry, members, isLive, lacksData }: MembershipView): MemberChange | undefined =>
  planMemberChange(
    members,
    holdersOf(registry).map(({ machine, host, etcd, leaving = false }) => ({
      peer: peerOf(members, machineName(machine), formatHostPort(host, etcd.peers)),
      isLive: machine === self || isLive(machine),
      isLeaving: leaving,
      lacksData: lacksData(machine),
    })),
  )

export type VoteChange = Exclude<MemberChange, { kind: 'join' }>

/**
 * Performs the change that is due. One that affects a running voter changes which machines the quorum can spare. It therefore holds
 * the disruption lease, and counts only on the machines that respond then.
 * @returns false if no change is due
 * @throws BusyError
 */
export async function changeMembership(
  view: MembershipView,
  lease: Pick<DisruptionLease, 'hold' | 'seemsHeld'>,
  perform: (change: VoteChange) => Promise<void>,
): Promise<boolean> {
  const change = nextMemberChange(view)
  if (change === undefined || change.kind === 'join') return change !== undefined
  const isRunning = holdersOf(view.registry).some(
    ({ machine }) => machineName(machine) === change.member.name && (machine === view.self || view.isLive(machine)),
  )
  if (change.kind === 'remove' && (change.member.isLearner || !isRunning)) await perform(change)
  else if (!lease.seemsHeld) {
    using held = await lease.hold('a change of the voting members')
    const { others } = await held.observe()
    const isLive = (machine: number): boolean =>
      others.some((one) => one.machine === machineName(machine) && one.state !== 'stopping' && !one.isAboutToStop)
    if (isDeepStrictEqual(nextMemberChange({ ...view, isLive }), change)) await perform(change)
  }
  return true
}
