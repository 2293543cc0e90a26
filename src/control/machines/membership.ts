/**
 * Derives the next change of etcd's membership from the registry and the machines' reports. Pure.
 *
 * @module
 */
import { formatHostPort } from '../../etcd/command-line.ts'
import { planMemberChange, type EtcdMember, type MemberChange } from '../../etcd/index.ts'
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

export const nextMemberChange = ({
  self,
  registry,
  members,
  isLive,
  lacksData,
}: MembershipView): MemberChange | undefined =>
  planMemberChange(
    members,
    holdersOf(registry).map(({ machine, host, etcd, leaving = false }) => ({
      // If a machine's address changes, etcd and the registry learn of it at different times.
      peer: members.find(({ name }) => name === machineName(machine))?.peer ?? formatHostPort(host, etcd.peers),
      isLive: machine === self || isLive(machine),
      isLeaving: leaving,
      lacksData: lacksData(machine),
    })),
  )
