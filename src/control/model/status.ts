/**
 * The cluster status that `allwrite status` and the `ready` event report.
 *
 * @module
 */
import type { ClusterVersionInfo } from '../../console/api.ts'
import type { SlotStatus } from '../../core/slot-status.ts'
import type { VerificationSummary } from '../../core/verification.ts'
import type { EndpointKind } from '../../proxy/index.ts'
import type { BackupStatus } from './backup-status.ts'
import type { AgentState } from '../ipc/messages.ts'
import type { RegionStatus } from './regions.ts'
import type { RemoteProxyStatus } from './remote-proxies.ts'
import type { ConfigurationStatus } from './settings.ts'
import type { RotationStatus } from './rotation-phases.ts'
import { clusterIdOf, generationOf, type Lineage } from './lineage.ts'

/**
 * The state that the agent reports, or one of these:
 * - `down`: the agent is not running.
 * - `joining`: the node is copying a donor or applying a long part of the journal before it can serve.
 * - `silent`, and later `hung`: the agent is running, but it or its server is unresponsive.
 * - `isolated`: the node's machine is without quorum, or the RPO bound has stopped its region.
 */
export type NodeState = AgentState | 'down' | 'joining' | 'silent' | 'hung' | 'isolated'

export interface NodeStatus {
  readonly id: string
  readonly url: string
  readonly state: NodeState
  readonly position: number
  /** The node's lag in journal entries. */
  readonly lag: number
  /** The number of journal bytes that the node has read but not applied. */
  readonly lagBytes: number
  /** The age of the oldest entry that the node has not applied, in ms. Absent if `lag` is 0 or the age is unknown. */
  readonly lagMs?: number
  /** The node's identifier in the RDS API. Absent unless the API has created or changed the node. */
  readonly instance?: string
  readonly agentPid: number | null
  readonly postgresPid: number | null
  /** The version of the node's server, such as `18.6`. Absent until the node has reported it. */
  readonly postgresVersion?: string
  readonly sessions: number
  /** If true, new sessions go to other nodes, and each existing session closes when its transaction ends. */
  readonly draining: boolean
  readonly dataDir: string
  /** The node's machine, such as `m2`. Set only in a multi-machine cluster. */
  readonly machine?: string
  /** The node's region. Set only if the cluster has several regions, as is `staleMs`. */
  readonly region?: string
  /** The time since the node's data was last known to be current, in ms, on this machine's clock. */
  readonly staleMs?: number
  /** Set if a command stopped or killed the node. It stays down until it is started. */
  readonly stopped?: true
  /** Set while an inconsistent node waits for its rebuild: the time at which that starts, in ISO 8601. */
  readonly rebuildAt?: string
  readonly note?: string
}

/** Returns the state in human-readable form. */
export const formatNodeState = ({ state, stopped }: Pick<NodeStatus, 'state' | 'stopped'>): string =>
  stopped ? 'stopped' : state.replace('_', ' ')

/** Returns the URL of the web console, given that of the HTTP API. */
export const consoleUrl = (http: string, tls: boolean): string =>
  `${tls ? http.replace(/^http:/, 'https:') : http}/console/`

/** An announcement of the disruption lease (disruption/lease.ts). */
export interface Disruption {
  readonly id: string
  readonly machine: string
  readonly action: string
  /** False while the action competes for the lease. */
  readonly isHeld: boolean
}

export interface ClusterStatus {
  /** `unattended` means that the cluster is serving but its supervisor has died. */
  readonly state: 'down' | 'starting' | 'up' | 'stopping' | 'unattended'
  /** The planned actions that have announced the disruption lease. Absent if there are none. */
  readonly disruptions?: readonly Disruption[]
  /** Set while `allwrite stop --wait` checks whether this machine can stop, and after that check has passed. */
  readonly isAboutToStop?: true
  /** Set for the whole duration of `allwrite stop --wait`. */
  readonly isWaitingToStop?: true
  readonly dir: string
  /** The supervisor's process ID. */
  readonly pid: number | null
  /** The supervisor's release, such as `0.6.0`. Absent if no supervisor is running. */
  readonly release?: string
  readonly clusterVersion: ClusterVersionInfo
  /** URL of the cluster endpoint. */
  readonly cluster: string
  /** URL of the reader endpoint. */
  readonly reader: string
  /** URL of the single-writer endpoint. */
  readonly proxy: string
  /** URL of the HTTP API. */
  readonly http: string
  /** The user's custom endpoints. */
  readonly endpoints: readonly { readonly name: string; readonly kind: EndpointKind; readonly url: string }[]
  /** True if the proxies are holding back new work. */
  readonly paused: boolean
  /** The writer of the single-writer endpoints, or null if there has been none or it is unknown. */
  readonly pinned: { readonly epoch: number; readonly node: string } | null
  /** The write node of each database that has one. `region` is set only if the cluster has several regions. */
  readonly writeNodes?: readonly { readonly database: string; readonly node: string; readonly region?: string }[]
  readonly journalPosition: number
  /**
   * The earliest backtrack point that every node on this machine can reach. Set only if a backtrack window is
   * configured.
   */
  readonly backtrack?: { readonly earliestPosition: number; readonly earliestTime: string }
  /** The result of the latest verification. Absent if there has been none, or no running node knows of it. */
  readonly verification?: VerificationSummary
  /** The cluster slots. Absent if there are none. */
  readonly slots?: readonly SlotStatus[]
  /** The state of postgresql.conf and pg_hba.conf on all machines. Absent unless the supervisor has started its journal. */
  readonly configuration?: ConfigurationStatus | undefined
  /** Absent if no machine has a backup schedule. */
  readonly backups?: BackupStatus
  readonly nodes: readonly NodeStatus[]
  /** The current problem with the journal, if any. */
  readonly trouble?: string
  /** Set while the cluster's keys are being rotated. */
  readonly rotation?: RotationStatus
  /** Absent until the machine's journal has started. Each recovery raises the generation. */
  readonly clusterId?: string
  readonly generation?: number
  /** This machine's name, and the number of responding machines with complete data. Set only together with `machines`. */
  readonly machine?: string
  readonly completeCopies?: number
  /** Set only in a multi-machine cluster. */
  readonly machines?: readonly MachineStatus[]
  /** The names of the valid proxy tokens. Absent if there are none, as is `remoteProxies`. */
  readonly proxyTokens?: readonly string[]
  /** The remote proxies that are connected to this machine. */
  readonly remoteProxies?: readonly RemoteProxyStatus[]
  /** This machine's region. Set only if the cluster has several regions, as is `regions`. */
  readonly region?: string
  readonly regions?: readonly RegionStatus[]
  /** The RPO bound in ms, if one is set. */
  readonly rpoMs?: number
  /** Set after a failover, while that bound does not apply. */
  readonly rpoSuspended?: true
}

export interface MachineStatus {
  /** The machine's name, such as `m1`. */
  readonly id: string
  /** The address at which the other machines reach it. */
  readonly address: string
  readonly zone?: string
  /** Set only if the cluster has several regions. */
  readonly region?: string
  /** `away` means that the machine does not respond. */
  readonly state: 'up' | 'away' | 'leaving'
  /** The release that it runs, or ran when it last responded. Absent if it has not responded yet. */
  readonly release?: string
  /** Whether etcd lists it as a voting member. Absent if the etcd is external or has no quorum. */
  readonly vote?: boolean
  /** Whether its etcd member responds and knows a leader. Absent if the etcd is external or has not been polled yet. */
  readonly etcd?: 'up' | 'down'
  /** `complete` if one of its nodes has all the data, and `none` for a witness. Otherwise absent while it does not respond. */
  readonly data?: 'complete' | 'incomplete' | 'none'
  /** Set while another machine is shutting down. */
  readonly stopping?: true
}

export const lineageStatus = (lineage: Lineage | undefined): Pick<ClusterStatus, 'clusterId' | 'generation'> =>
  lineage === undefined ? {} : { clusterId: clusterIdOf(lineage), generation: generationOf(lineage) }
