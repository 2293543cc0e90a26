/**
 * What is known of a node, whichever machine it is on.
 *
 * @module
 */
import type { AgentStatus } from './ipc.ts'
import type { ClusterStatus, NodeState, NodeStatus } from './status.ts'

export interface NodeReport {
  readonly id: number
  /** `n1`. */
  readonly name: string
  readonly state: NodeState
  /** To be left: asked to be, or it stops. */
  readonly draining: boolean
  /** What its agent has said last; undefined: nothing since it began. */
  readonly word: AgentStatus | undefined
  /** On another machine, and in another zone. */
  readonly isFar: boolean
  status(journalPosition: number): NodeStatus
}

/** What a machine tells the others, each quarter of a second. */
export interface MachineReport {
  readonly nodes: readonly {
    readonly id: number
    readonly state: NodeState
    readonly draining: boolean
    readonly word: AgentStatus | null
    readonly status: Omit<NodeStatus, 'url'>
  }[]
}

/** Whether a node takes clients, now or soon, if nothing is wrong besides. */
export const wouldServe = (state: NodeState): boolean => state === 'serving' || state === 'catching_up'

/** How far back one can go, whichever of them is asked. */
export const backtrackOf = (nodes: readonly NodeReport[]): Pick<ClusterStatus, 'backtrack'> => {
  const reaches = nodes.flatMap(({ state, word }) => (state === 'serving' && word?.earliest ? [word.earliest] : []))
  const [latest] = reaches.toSorted((one, other) => other.position - one.position)
  if (latest === undefined) return {}
  return { backtrack: { earliestPosition: latest.position, earliestTime: new Date(latest.ms).toISOString() } }
}

/** The last position that any of them knows of. */
export const lastPosition = (nodes: readonly NodeReport[]): number =>
  Math.max(0, ...nodes.map(({ word }) => word?.journalPosition ?? 0))

/** Some other node takes the sessions of this one. */
export const othersServe = (nodes: readonly NodeReport[], id: number): boolean =>
  nodes.some((node) => node.id !== id && node.state === 'serving' && !node.draining)
