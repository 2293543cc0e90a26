/**
 * Tracks for which targets each node is quarantined, and keeps at least one node in service.
 *
 * @module
 */
import type { NodeId } from '../../../../core/ids.ts'
import type { NodeState } from '../messages.ts'
import type { Members } from './members.ts'

export interface Quarantines {
  /** Quarantines a node. Returns false if it has been dropped, or if it is the last one in service. */
  add(node: NodeId, label: string): Promise<boolean>
  /** Records that the node is correct for a target. It returns to service if no other target remains. */
  release(node: NodeId, label: string): Promise<void>
  labelsOf(node: NodeId): readonly string[]
}

export const trackQuarantines = (
  members: Pick<Members, 'active' | 'ask'>,
  run: number,
  states: ReadonlyMap<NodeId, Pick<NodeState, 'quarantinedFor'>>,
): Quarantines => {
  const known = new Map([...states].map(([node, { quarantinedFor }]) => [node, quarantinedFor]))
  const labelsOf = (node: NodeId): readonly string[] => known.get(node) ?? []
  const without = (node: NodeId, label: string): readonly string[] => labelsOf(node).filter((other) => other !== label)
  const set = async (node: NodeId, labels: readonly string[]): Promise<boolean> => {
    known.set(node, labels)
    return (await members.ask(node, 'quarantine', { run, labels })) !== undefined
  }
  return {
    labelsOf,
    async add(node, label) {
      const isAnotherServing = members.active.some((other) => other !== node && labelsOf(other).length === 0)
      return (isAnotherServing || labelsOf(node).length > 0) && set(node, [...without(node, label), label])
    },
    async release(node, label) {
      if (labelsOf(node).includes(label)) await set(node, without(node, label))
    },
  }
}
