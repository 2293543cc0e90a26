/**
 * The known state of a node, whether it runs on this machine or another.
 *
 * @module
 */
import type { CpuInfo } from '../../console/api.ts'
import type { MachineFiles } from '../../console/server/cluster.ts'
import { mergeSlotReports } from '../../core/slot-status.ts'
import { newestSummary } from '../../core/verification.ts'
import type { ProxyStatus } from '../../proxy/index.ts'
import type { BackupReport } from './backup-election.ts'
import type { AgentStatus } from '../ipc/messages.ts'
import type { RegionReport } from './region-protocol.ts'
import type { SettingsReport } from './settings.ts'
import type { ClusterStatus, Disruption, MachineStatus, NodeState, NodeStatus } from './status.ts'
import type { Software } from './releases.ts'

export interface NodeReport {
  readonly id: number
  /** The node's name, such as `n1`. */
  readonly name: string
  readonly state: NodeState
  /** How long the node has not responded, by the measure of liveness/silence.ts. */
  readonly silentMs: number
  /** True if the node was told to drain or is stopping. */
  readonly draining: boolean
  /** The agent's latest status report, or undefined if it has sent none since it started. */
  readonly agentStatus: AgentStatus | undefined
  /** True if the node is on another machine in a different zone. */
  readonly isFar: boolean
  status(journalPosition: number): NodeStatus
}

/** The state of a machine that the consoles of the other machines show. */
export interface MachineDetails {
  readonly files: MachineFiles
  readonly cpu?: CpuInfo | undefined
  readonly proxy: ProxyStatus | undefined
  /** Absent if the machine has no backup schedule. */
  readonly backups?: BackupReport | undefined
}

/** The report that a machine sends to the other machines every 250 ms. */
export interface MachineReport {
  readonly nodes: readonly {
    readonly id: number
    readonly state: NodeState
    readonly silentMs: number
    readonly draining: boolean
    /** The agent's latest status. Release 0.5.0 reads this name. */
    readonly word: AgentStatus | null
    readonly status: Omit<NodeStatus, 'url'>
  }[]
  readonly data: MachineStatus['data']
  readonly isStopping: boolean
  /** Release 0.5.0 omits it. */
  readonly disruptions?: readonly Disruption[]
  readonly details: MachineDetails
  readonly software: Software
  /** By machine, how long its kernel has not answered this one, in ms (machines/reachability.ts). Release 0.5.0 omits it. */
  readonly unanswered?: Readonly<Record<number, number>>
  /** The IDs of its own proxy and of the remote proxies that are connected to it. Release 0.5.0 omits them. */
  readonly proxies?: readonly string[]
  /** Absent unless the machine runs with a peer list. */
  readonly peers?: readonly string[] | undefined
  /** Absent if the machine is waiting for its journal. */
  readonly settings?: SettingsReport | undefined
  /** Absent if the cluster has no regions. */
  readonly region?: (RegionReport & { readonly isJournalUp: boolean }) | undefined
}

/** Returns true if a node in this state accepts clients now or soon, unless something else is wrong. */
export const wouldServe = (state: NodeState): boolean => state === 'serving' || state === 'catching_up'

/** Returns the earliest backtrack point that every serving node can reach. */
export const backtrackOf = (nodes: readonly NodeReport[]): Pick<ClusterStatus, 'backtrack'> => {
  const reaches = nodes.flatMap(({ state, agentStatus }) =>
    state === 'serving' && agentStatus?.earliest ? [agentStatus.earliest] : [],
  )
  const [latest] = reaches.toSorted((one, other) => other.position - one.position)
  if (latest === undefined) return {}
  return { backtrack: { earliestPosition: latest.position, earliestTime: new Date(latest.ms).toISOString() } }
}

export function slotsOf(nodes: readonly NodeReport[]): Pick<ClusterStatus, 'slots'> {
  const slots = mergeSlotReports(
    nodes.flatMap(({ state, agentStatus }) => (state === 'serving' && agentStatus?.slots) || []),
  )
  return slots.length === 0 ? {} : { slots }
}

/** Returns the result of the latest verification that any of the nodes knows of. */
export const verificationOf = (nodes: readonly NodeReport[]): Pick<ClusterStatus, 'verification'> => {
  const verification = newestSummary(nodes.map(({ agentStatus }) => agentStatus?.verification))
  return verification === undefined ? {} : { verification }
}

/** Returns the highest journal position that any of the nodes knows of. */
export const lastPosition = (nodes: readonly NodeReport[]): number =>
  Math.max(0, ...nodes.map(({ agentStatus }) => agentStatus?.journalPosition ?? 0))

/** Returns true if a node other than `id` is serving and not draining, so that it can take over the sessions. */
export const isAnotherNodeServing = (nodes: readonly NodeReport[], id: number): boolean =>
  nodes.some((node) => node.id !== id && node.state === 'serving' && !node.draining)
