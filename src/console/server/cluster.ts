/**
 * The interface between the console's server and the supervisor that hosts it.
 *
 * @module
 */
import type { LoadRow } from '../../core/activity/load.ts'
import type { LatencyHistogram } from '../../core/latency.ts'
import type { VerificationSummary } from '../../core/verification.ts'
import type { ClusterSecrets } from '../../core/secrets.ts'
import type { AuditLog } from '../../login/audit.ts'
import type { HbaRule } from '../../wire/hba/rules.ts'
import type {
  DemoFigures,
  EndpointInfo,
  JournalInfo,
  MachineInfo,
  NodeActionRequest,
  NodeInfo,
  Overview,
  Point,
  RegionInfo,
  Timeline,
} from '../api.ts'

export interface Cluster {
  /** Returns the current state of all machines. It is called once a second and on each state change. */
  snapshot(): ClusterSnapshot
  /** Runs a node action to its end. @throws AllwriteError */
  act(request: NodeActionRequest, onProgress: (progress: string) => void): Promise<void>
  /** Returns the journal's last position. Every acknowledged commit is at or before it. */
  journalEnd(signal: AbortSignal): Promise<number>
  /** Returns the pg_hba.conf rules as of the last reload. */
  rules(): readonly HbaRule[]
  /** Logs the logins and logouts. */
  readonly auditLog: AuditLog
  /** The superuser that the agents connect as. Its password is the cluster's secret. */
  readonly agent: { readonly user: string; readonly secrets: () => ClusterSecrets }
  /** Returns the role under which a session from a one-time link runs SQL, and that role's stored password. */
  owner(): { readonly user: string; readonly password: string }
  /** The database that every cluster has. */
  readonly database: string
  readonly backtrackWindowMs: number | undefined
  /** Set in demo mode. */
  readonly demo: (() => DemoFigures) | undefined
}

export interface ClusterSnapshot {
  readonly state: Overview['state']
  readonly paused: boolean
  readonly clusterVersion: Overview['clusterVersion']
  readonly verification?: VerificationSummary
  /** The data directory on this machine. */
  readonly dir: string
  readonly endpoints: readonly EndpointInfo[]
  readonly machines: readonly MachineSnapshot[]
  readonly regions?: readonly RegionInfo[]
  readonly nodes: readonly NodeSnapshot[]
  readonly journal: JournalInfo
  readonly quorumWarnings: readonly string[]
  readonly earliestBacktrackPoint: Point | undefined
}

export interface NodeSnapshot {
  readonly info: Omit<NodeInfo, 'commitsPerSecond'>
  /** The node's port for clients. It is on this machine, wherever the node runs. */
  readonly client: { readonly node: number; readonly host: string; readonly port: number }
  /** The socket directory and port of the node's PostgreSQL server. They too are on this machine. */
  readonly server: { readonly host: string; readonly port: number }
  /** Undefined if no agent is reporting. */
  readonly counters: AgentCounters | undefined
}

/** An agent's counters. They start again from zero when the agent restarts. */
export interface AgentCounters {
  readonly pid: number | null
  /** The age of the agent when it reported these counters. */
  readonly uptimeMs: number
  readonly databases: readonly DatabaseCounters[]
  /** The latest sample of the active sessions. */
  readonly load: readonly LoadRow[]
}

/** See node/order/outcome-counters.ts. */
export interface DatabaseCounters {
  readonly database: string
  readonly committed: number
  readonly conflicts: readonly { readonly table: string; readonly reason: string; readonly count: number }[]
  readonly latency: LatencyHistogram
  readonly winners: readonly { readonly node: number; readonly count: number }[]
  readonly retried: number
  readonly recent: readonly {
    readonly number: number
    readonly table: string
    readonly reason: string
    readonly winner: number
    readonly key: string | null
  }[]
}

export interface MachineSnapshot {
  readonly info: MachineInfo
  /** Undefined if the machine has not reported them. */
  readonly files: MachineFiles | undefined
  readonly pools: PoolCounters | undefined
}

/** The state of a machine's files. */
export interface MachineFiles {
  readonly dir: string
  readonly backups: readonly Point[]
  readonly restorable: Timeline['restorable']
  /** The time by which `backup --follow` has archived every commit. */
  readonly archivedTime: number | null
  /** The file system with the least free space, among those of the journal and the nodes. */
  readonly disk: { readonly path: string; readonly freeBytes: number; readonly totalBytes: number } | null
  readonly journalBytes: number | null
  readonly journalCapBytes: number
  /** `expiry` is 0 if the file is unreadable. */
  readonly certificates: readonly { readonly name: string; readonly path: string; readonly expiry: number }[]
}

/** The counters of a machine's connection pools. They start again from zero when its proxy restarts. */
export interface PoolCounters {
  /** Transactions that were replayed after a conflict. */
  readonly retried: number
  /** How many of those replays returned different results, so that the client got the error. */
  readonly failedReplays: number
  /** The clients that are waiting for a connection. */
  readonly load: readonly LoadRow[]
  /** The `host:port` of each client that keeps its connection. */
  readonly pinnedClients: readonly string[]
  /** Connections to nodes that were lost while a session was using them. */
  readonly lost: number
  /** The tables, by unqualified name, whose writers the pools route to one node. */
  readonly affinities: readonly { readonly database: string; readonly table: string; readonly node: number }[]
}
