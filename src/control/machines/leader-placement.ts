/**
 * Chooses the machine that should host the etcd leader, to minimize commit latency. Pure.
 *
 * With a round-trip time of r between two zones, a commit takes r on the leader's machine and 2r elsewhere. The leader
 * should therefore be on a machine with nodes rather than on a witness, and in the user's preferred zone, where most
 * writes occur.
 *
 * @module
 */
import type { Registry } from '../model/registry.ts'

/**
 * @param candidates the live machines that have a voting member
 * @returns the machine that should become the leader, or undefined if none is better than the current leader
 */
export const findBetterLeader = (
  { machines, members, preferZone }: Pick<Registry, 'machines' | 'members' | 'preferZone'>,
  leader: number,
  candidates: ReadonlySet<number>,
): number | undefined => {
  const worth = (machine: number): number => {
    const zone = machines.find((entry) => entry.machine === machine)?.zone
    const isPreferred = preferZone !== undefined && zone === preferZone
    return (isPreferred ? 2 : 0) + (members.some((member) => member.machine === machine) ? 1 : 0)
  }
  const [best] = [...candidates].toSorted((one, other) => worth(other) - worth(one) || one - other)
  return best !== undefined && worth(best) > worth(leader) ? best : undefined
}
