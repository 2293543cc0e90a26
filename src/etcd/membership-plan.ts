/**
 * Decides which machines have a voting member in etcd. Pure: every caller gets the same result from the same inputs,
 * one change at a time.
 *
 * Rules
 * 1. There are 1, 3 or 5 voters. Two would be worse than one, because the failure of either would stop the cluster. An
 *    even number is only transitional.
 * 2. One additional machine has a learner, which can replace a voter immediately. etcd allows only one learner, so the
 *    third machine can join only after the second has been promoted.
 * 3. Voters are added when enough machines are live, and removed when enough machines have left permanently. A
 *    temporary outage does not remove any voter.
 * 4. No change leaves the live voters without a quorum, and none is attempted without one.
 * 5. A machine gets its vote only once it has its data. Operators take the votes as the sign that they may replace the
 *    next machine.
 *
 * @module
 */
import type { EtcdMember } from './messages.ts'

export interface Machine {
  /** The peer address of the machine's etcd member, as `HOST:PORT`. */
  readonly peer: string
  readonly isLive: boolean
  /** True if the machine is being removed. The removal can finish once no member has its address. */
  readonly isLeaving: boolean
  /** True if the machine has nodes, but none with complete data. */
  readonly lacksData?: boolean
}

export type MemberChange =
  /** The machine itself must perform this change, by calling `join` on its member. */
  | { readonly kind: 'join'; readonly peer: string }
  | { readonly kind: 'promote' | 'remove'; readonly member: EtcdMember }

/** Returns the number of voters for a given number of machines. */
export const voterCountFor = (machines: number): number => (machines >= 5 ? 5 : machines >= 3 ? 3 : 1)

/** @param machines the machines in the order in which they joined. The earliest ones remain voters. */
export const planMemberChange = (
  members: readonly EtcdMember[],
  machines: readonly Machine[],
): MemberChange | undefined => {
  const staying = machines.filter(({ isLeaving }) => !isLeaving)
  const isAt = (member: EtcdMember, among: readonly Machine[]): boolean =>
    among.some(({ peer }) => peer === member.peer)
  const isLive = (member: EtcdMember): boolean => isAt(member, liveOf(machines))
  const voters = members.filter(({ isLearner }) => !isLearner)
  const learner = members.find(({ isLearner }) => isLearner)
  const live = voters.filter(isLive).length
  const hasMajority = (liveVoters: number, allVoters: number): boolean => liveVoters > allVoters / 2
  if (!hasMajority(live, voters.length)) return undefined

  const waiting = liveOf(staying).find(({ peer }) => !members.some((member) => member.peer === peer))
  const lasting = voters.filter((voter) => isAt(voter, staying))
  const eligible = liveOf(staying).filter(
    ({ peer, lacksData }) => !lacksData || voters.some((one) => one.peer === peer),
  )
  const areTooFew = lasting.length < voterCountFor(eligible.length)
  if (learner !== undefined) {
    if (!isAt(learner, staying)) return { kind: 'remove', member: learner }
    if (areTooFew && isAt(learner, eligible) && hasMajority(live + 1, voters.length + 1)) {
      return { kind: 'promote', member: learner }
    }
    // The learner cannot vote, and occupies the only slot while another machine is ready to join.
    if (areTooFew && !isAt(learner, eligible) && waiting !== undefined) return { kind: 'remove', member: learner }
  }
  // Remove leaving machines first, then those that are down, then those that joined last.
  const [surplus] = [
    ...voters.filter((voter) => !isAt(voter, staying)),
    ...(lasting.length > voterCountFor(staying.length) ? inOrderToGo(lasting, staying) : []),
  ]
  if (surplus !== undefined && hasMajority(live - (isLive(surplus) ? 1 : 0), voters.length - 1)) {
    return { kind: 'remove', member: surplus }
  }
  // etcd accepts no new member while a voter is down.
  if (waiting === undefined || learner !== undefined || live < voters.length) return undefined
  return { kind: 'join', peer: waiting.peer }
}

const liveOf = (machines: readonly Machine[]): readonly Machine[] => machines.filter(({ isLive }) => isLive)

const inOrderToGo = (voters: readonly EtcdMember[], machines: readonly Machine[]): readonly EtcdMember[] =>
  [...machines.filter(({ isLive }) => !isLive), ...liveOf(machines).toReversed()].flatMap(({ peer }) =>
    voters.filter((voter) => voter.peer === peer),
  )
