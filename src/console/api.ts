/**
 * The contract between the console's server (`server/`) and its browser application (`ui/`). Types only.
 *
 * Static files. The UI build writes `dist/console/web/index.html` and hashed files in `dist/console/web/assets/`. They are
 * served under `/console/`. The Content-Security-Policy allows scripts, styles, fonts and connections from the same origin
 * only, and images from the same origin or `data:` URLs. It allows no inline script, `<style>` element or `style`
 * attribute in HTML; setting `element.style` from a script works.
 *
 * Requests. The routes in {@link Queries} and {@link Commands} are under `/console/api/`. A query is a GET with its
 * parameters in the query string. A command is a POST with a JSON body and `Content-Type: application/json`. A successful
 * response has status 200; any other has an {@link ApiError} as its body.
 *
 * | status | meaning                                                            |
 * | ------ | ------------------------------------------------------------------ |
 * | 400    | The request is invalid, or PostgreSQL rejected it.                 |
 * | 401    | The login failed, or the session is missing, expired or revoked.   |
 * | 403    | The role, the origin or the transport is not allowed to do this.   |
 * | 404    | There is no such route.                                            |
 * | 429    | There were too many failed logins of this role from this address.  |
 * | 503    | No node can respond now. The request can be repeated.              |
 *
 * Live updates. `GET /console/api/stream` is a stream of server-sent events. Each unnamed event is an {@link Overview}. One
 * is sent at once, then on each state change, and at least once a second. The server closes the stream when the session
 * ends. Pages poll the other queries while they are visible, about every two seconds; viewers share the results.
 *
 * One-time links. `allwrite console` prints `/console/#/login?token=TOKEN`. The application sends the token to `login` and
 * removes it from the address bar.
 *
 * Conventions. Times are Unix times in ms. Nodes are named `n1`, machines `m1`. Table names, queries, role names, row values
 * and messages can contain any text, and must be rendered as text.
 *
 * @module
 */

/** The GET routes. All except `session` need a login. */
export interface Queries {
  readonly session: { readonly request: NoFields; readonly response: SessionInfo }
  readonly overview: { readonly request: NoFields; readonly response: Overview }
  /** `seconds` is the length of the period that ends now, 60 to 86400 (default 3600). */
  readonly history: { readonly request: { readonly seconds?: number }; readonly response: MetricHistory }
  /** The latest 500 events, newest first. */
  readonly events: { readonly request: NoFields; readonly response: { readonly events: readonly ClusterEvent[] } }
  /** `seconds` is as for `history`. */
  readonly conflicts: { readonly request: { readonly seconds?: number }; readonly response: Conflicts }
  readonly load: { readonly request: LoadRequest; readonly response: Load }
  readonly sizes: {
    readonly request: { readonly database: string; readonly search?: string }
    readonly response: Sizes
  }
  readonly sessions: { readonly request: SessionsRequest; readonly response: Sessions }
  readonly statements: { readonly request: StatementsRequest; readonly response: Statements }
  readonly timeline: { readonly request: NoFields; readonly response: Timeline }
  /** Up to 100 tables whose name contains `search`, for a table picker. */
  readonly tables: {
    readonly request: { readonly database: string; readonly search?: string }
    readonly response: { readonly tables: readonly TableInfo[]; readonly total: number }
  }
}

/** The POST routes. All except `login` and `logout` need `admin` access. */
export interface Commands {
  /** Sets the session cookie. A role that is neither a superuser nor a member of `pg_monitor` gets 403. */
  readonly login: { readonly request: LoginRequest; readonly response: SessionInfo }
  readonly logout: { readonly request: NoFields; readonly response: SessionInfo }
  /** Cancels a session's query or terminates the session. `signalled` is false if that query or session has ended. */
  readonly 'sessions/signal': { readonly request: SignalRequest; readonly response: { readonly signalled: boolean } }
  /** Changes nothing. */
  readonly 'backtrack/preview': { readonly request: PreviewRequest; readonly response: BacktrackPreview }
  /** Responds when the backtrack has committed. To undo it, send the same request with `position: undoPosition`. */
  readonly 'backtrack/run': { readonly request: BacktrackRequest; readonly response: BacktrackResult }
  /** Changes nothing. A node reads the journal of the whole period, so do not poll this route. */
  readonly 'undo/search': { readonly request: TransactionSearch; readonly response: FoundTransactions }
  /** Changes nothing. Of the constraints, it checks only primary keys. */
  readonly 'undo/preview': { readonly request: UndoSelection; readonly response: UndoReport }
  /** Responds when the undo has committed. */
  readonly 'undo/run': { readonly request: UndoRequest; readonly response: UndoReport }
  /** Exists only in demo mode. Overwrites the email address of every account. */
  readonly 'demo/mistake': { readonly request: NoFields; readonly response: { readonly updated: number } }
  /** Changes nothing. It is a POST because keys must stay out of URLs. */
  readonly 'row-history': { readonly request: RowHistoryRequest; readonly response: RowHistory }
  /** Responds at once. The progress and the result appear in {@link Overview.operations}. */
  readonly 'nodes/action': { readonly request: NodeActionRequest; readonly response: Operation }
}

export type NoFields = Readonly<Record<string, never>>

export interface ApiError {
  readonly message: string
  readonly detail?: string
  readonly hint?: string
  readonly sqlState?: string
}

// Login

export type LoginRequest =
  | { readonly token: string }
  /** `database` (default `postgres`) is the database that `pg_hba.conf` rules are matched against. */
  | { readonly user: string; readonly password: string; readonly database?: string }

/** `admin`: a superuser or a one-time link. `monitor`: a member of `pg_monitor`, who cannot act and sees no row values. */
export type Access = 'admin' | 'monitor'

export interface SessionInfo {
  /** Null if the browser is not logged in. `role` is null after a login by link. */
  readonly user: { readonly role: string | null; readonly access: Access } | null
  /** False if this connection is neither encrypted nor local. The login page must then not ask for a password. */
  readonly acceptsPasswords: boolean
}

// Overview

export interface Overview {
  /** The server's clock. Compute ages from this, not from the browser's clock. */
  readonly time: number
  readonly state: 'starting' | 'up' | 'stopping'
  readonly paused: boolean
  readonly clusterVersion: ClusterVersionInfo
  /** The end and the result of the latest verification. Absent if there has been none. */
  readonly verification?: { readonly time: number; readonly result: string }
  readonly endpoints: readonly EndpointInfo[]
  /** A single-machine cluster has one entry. */
  readonly machines: readonly MachineInfo[]
  /** Present only if the cluster has several regions. */
  readonly regions?: readonly RegionInfo[]
  readonly nodes: readonly NodeInfo[]
  readonly journal: JournalInfo
  readonly databases: readonly string[]
  /** The metrics of the last second. */
  readonly current: MetricSample
  /** Most severe first. */
  readonly warnings: readonly Warning[]
  /** The latest 20 events, newest first. */
  readonly events: readonly ClusterEvent[]
  /** The latest 10 node actions that were started from this machine's console, newest first. */
  readonly operations: readonly Operation[]
  /** Present only under `allwrite demo`. The `kill` action is then available. */
  readonly demo?: DemoFigures
}

export interface EndpointInfo {
  readonly name: string
  readonly kind: 'cluster' | 'reader' | 'pinned' | 'any'
  /** `host:port` on the machine that serves this console. */
  readonly address: string
  /** This and the following counts are summed over the proxies of all machines. */
  readonly clients: number
  /** Clients that are waiting for a node. */
  readonly waiting: number
  readonly connections: readonly { readonly node: string; readonly count: number }[]
}

export interface RegionInfo {
  readonly name: string
  readonly role: 'primary' | 'secondary'
  /** The age of the oldest journal entry that the region lacks, or null if it is unknown. */
  readonly lagMs: number | null
  /** The time since the last report from the region, or null if none has arrived. */
  readonly contactAgeMs: number | null
  /** True if commits are waiting because of the RPO bound. */
  readonly rpoBlocked: boolean
}

/** The cluster version, as `status`, the metrics and the console show it. */
export interface ClusterVersionInfo {
  readonly current: number
  /** The highest version that this machine's release supports. */
  readonly newest: number
  /** True if the operator keeps the version from rising. */
  readonly held: boolean
  /** The machines that must be started or upgraded before the version can rise to `newest`. */
  readonly waitingFor: readonly string[]
}

export interface MachineInfo {
  readonly id: string
  readonly address: string
  readonly zone: string | null
  /** Present only if the cluster has several regions. */
  readonly region?: string
  readonly state: 'up' | 'away' | 'leaving'
  /** Null until the machine has responded. */
  readonly release: string | null
  /** True for the machine that serves this console. */
  readonly isLocal: boolean
  /**
   * Null unless the machine is a member of the cluster's own etcd, and the machine that serves this console monitors it.
   * Both are then in the primary region. `voter` is null while there is no quorum.
   */
  readonly etcd: { readonly up: boolean; readonly voter: boolean | null; readonly leader: boolean } | null
  /** Absent if it is unknown, as is `disk`. */
  readonly cpu?: CpuInfo
  /** The file system with the least free space, among those of the journal and the nodes. */
  readonly disk?: { readonly path: string; readonly freeBytes: number; readonly totalBytes: number }
}

export interface CpuInfo {
  readonly cores: number
  /** The utilization of all cores by all processes, 0 to 100. */
  readonly percent: number
}

export type NodeState =
  | 'serving'
  | 'starting'
  | 'joining'
  | 'catching_up'
  | 'stopping'
  | 'down'
  /** Unresponsive for more than a second. */
  | 'silent'
  /** Unresponsive for more than five seconds. */
  | 'hung'
  /** The node's machine is without quorum. */
  | 'isolated'
  | 'inconsistent'

export interface NodeInfo {
  readonly id: string
  readonly machine: string
  readonly address: string
  readonly state: NodeState
  readonly draining: boolean
  /** True if a command stopped or killed the node. It stays down until it is started. */
  readonly stopped: boolean
  /** True if the node is the writer of the single-writer (`pinned`) endpoints. */
  readonly isWriter: boolean
  /** The databases whose write node this is. */
  readonly writesOf: readonly string[]
  /** The reason for the state, or the progress of a rebuild. */
  readonly note: string | null
  readonly position: number
  /** In journal entries. */
  readonly lag: number
  readonly lagBytes: number
  readonly sessions: number
  /** Such as `18.4`. Absent if the node has not reported it. */
  readonly postgresVersion?: string
  readonly commitsPerSecond: number
}

export interface JournalInfo {
  /** `etcd` is the cluster's own etcd. */
  readonly kind: 'file' | 'etcd' | 'external-etcd'
  readonly position: number
  /** The size on the machine that serves this console. */
  readonly bytes: number | null
  /** The machine of the etcd leader, if the cluster runs its own etcd and has a leader. */
  readonly leader: string | null
  readonly problem: string | null
}

export interface MetricSample {
  readonly time: number
  readonly commitsPerSecond: number
  /** Null if nothing was committed. */
  readonly latencyP50Ms: number | null
  readonly latencyP99Ms: number | null
  readonly conflictsPerSecond: number
  /** The largest lag of any running node, in journal entries. */
  readonly lag: number
  /** The CPU utilization of the busiest machine. Null if it is unknown. */
  readonly cpuPercent: number | null
  /** The least free disk space of any machine. Null if it is unknown. */
  readonly diskFreeBytes: number | null
}

/**
 * One array for each field of {@link MetricSample}, oldest first, with at most 360 points. The history begins when this
 * machine's supervisor started. A period of up to 360 seconds has one point per second.
 */
export type MetricHistory = { readonly stepMs: number } & {
  readonly [Field in keyof MetricSample]: readonly MetricSample[Field][]
}

export type Severity = 'info' | 'warning' | 'critical'

export interface ClusterEvent {
  /** Increases with each event. */
  readonly id: number
  readonly time: number
  readonly kind: 'cluster' | 'machine' | 'node' | 'failover' | 'rebuild' | 'backup' | 'backtrack' | 'action'
  readonly severity: Severity
  readonly node: string | null
  readonly text: string
}

export interface Warning {
  /** Stays the same for as long as the condition lasts. */
  readonly id: string
  readonly severity: Exclude<Severity, 'info'>
  readonly title: string
  readonly detail: string
  /** The shell command that fixes the condition, or that starts the diagnosis. */
  readonly command: string
}

// Node actions

export type NodeActionRequest =
  /** `kill` sends SIGKILL and exists only in demo mode. The node stays down until `start`. */
  | { readonly action: 'drain' | 'undrain' | 'restart' | 'start' | 'kill' | 'write-node'; readonly node: string }
  /** Adds one node on `machine` (default: the machine that serves this console). */
  | { readonly action: 'add'; readonly machine?: string }

export interface Operation {
  readonly id: number
  readonly action: NodeActionRequest['action']
  /** Null for `add`. */
  readonly node: string | null
  readonly state: 'running' | 'done' | 'failed'
  readonly startedAt: number
  readonly endedAt: number | null
  /** The latest 20 progress lines, oldest first. */
  readonly progress: readonly string[]
  readonly error: ApiError | null
}

// Demo

/**
 * `allwrite demo` runs the supervisor in its own process, and passes a function that returns these figures as the `demo`
 * member of `UpOptions`. The server calls it for each {@link Overview} and forwards the result unchanged. The demo gets a
 * one-time link from `supervisor.createConsoleLink()`.
 */
export interface DemoFigures {
  readonly clients: number
  readonly acknowledgedTransfers: number
  readonly clientErrors: number
  readonly lastError: string | null
  /** The longest time in which no client received an acknowledgement, including a pause that has not ended. */
  readonly longestPauseMs: number
  /** The longest time from the BEGIN of a transfer to its acknowledgement. */
  readonly slowestTransferMs: number
  /** The latest audit, or null before the first. */
  readonly audit: {
    readonly time: number
    /** The sum of all balances. */
    readonly total: number
    /** Transfers that were acknowledged before the audit began, but have no row. */
    readonly missingTransfers: number
    /** Accounts whose balance differs from the opening balance plus their recorded transfers. */
    readonly wrongBalances: number
    /** Accounts that no longer have their original email address. */
    readonly wrongEmails: number
  } | null
  readonly expectedTotal: number
}

// Conflicts

export interface Conflicts {
  readonly stepMs: number
  /** The start of each step, oldest first; at most 60. Each `series` has one count per step. */
  readonly time: readonly number[]
  readonly series: readonly number[]
  /** Conflicts in the period. */
  readonly total: number
  /** After how many of them a node or a pool ran the transaction again, without the client's involvement. */
  readonly retried: number
  readonly commits: number
  /** The 50 tables with the most conflicts, most first. */
  readonly tables: readonly TableConflicts[]
  /** The number of tables with conflicts, including those that `tables` omits. Rows that name no table do not count. */
  readonly tableCount: number
  /** Most conflicts first. */
  readonly pairs: readonly NodePairConflicts[]
  /** The latest 100 conflicts, newest first. Under load they are a sample. */
  readonly recent: readonly RecentConflict[]
}

export interface TableConflicts {
  readonly database: string
  /** Schema-qualified. Empty if the conflict was not about one table. */
  readonly table: string
  readonly count: number
  readonly series: readonly number[]
  readonly reasons: readonly { readonly reason: string; readonly count: number }[]
  /** The node to which writers of this table are currently routed. */
  readonly affinityNode: string | null
  readonly advice: string
}

export interface NodePairConflicts {
  /** The node whose transaction was aborted. */
  readonly loser: string
  /** The node whose transaction committed. Null if it is unknown. */
  readonly winner: string | null
  readonly count: number
  readonly series: readonly number[]
}

export interface RecentConflict {
  readonly time: number
  readonly database: string
  readonly table: string
  readonly reason: string
  readonly loser: string
  readonly winner: string | null
  /** Such as `(id)=(42)`. Null if the key is unknown, and always null with `monitor` access. */
  readonly key: string | null
}

// Load

export type LoadDimension = 'wait' | 'statement' | 'role' | 'database' | 'node'

/** A dimension that is given restricts the result to the sessions with that {@link LoadItem.name}. */
export interface LoadRequest extends Readonly<Partial<Record<LoadDimension, string>>> {
  /** The length of the period, 60 to 86400 (default 3600). */
  readonly seconds?: number
  /** The end of the period. Default: now. */
  readonly to?: number
  /** The dimension of {@link Load.series}. Default: `wait`. */
  readonly by?: LoadDimension
}

/** A load is an average number of active sessions. */
export interface Load {
  readonly stepMs: number
  /** The start of each step, oldest first; at most 120. */
  readonly time: readonly number[]
  /** The load in each step. Null if the step has no samples. */
  readonly total: readonly (number | null)[]
  /** The load over the sampled part of the period. */
  readonly average: number
  readonly by: LoadDimension
  /** The six named items of that dimension with the most load. */
  readonly series: readonly { readonly name: string; readonly values: readonly (number | null)[] }[]
  /** The 25 items of each dimension with the most load, most first. */
  readonly top: Readonly<Record<LoadDimension, readonly LoadItem[]>>
}

export interface LoadItem {
  /** Empty if it is unknown or was not kept. A statement has no constants. */
  readonly name: string
  readonly load: number
  /** Its three largest wait events, largest first. */
  readonly waits: readonly { readonly name: string; readonly load: number }[]
}

// Table sizes

/** The sizes on one node. */
export interface Sizes {
  readonly databaseBytes: number
  /** The 200 largest tables and materialized views whose name contains `search`, largest first. */
  readonly tables: readonly TableSize[]
  /** The number of those that match. */
  readonly total: number
}

export interface TableSize {
  readonly name: string
  /** Includes TOAST data. */
  readonly tableBytes: number
  readonly indexBytes: number
  /** The planner's estimate. Null if the table has not been analyzed. */
  readonly rows: number | null
}

// Sessions and statements

export interface SessionsRequest {
  /** `active` omits idle sessions. `blocking` shows only the sessions that block or are blocked. Default: `all`. */
  readonly show?: 'all' | 'active' | 'blocking'
  readonly node?: string
  /** Matches the PID, role, database, application name, client address or query. */
  readonly search?: string
  readonly offset?: number
  /** Default 100, at most 500. */
  readonly limit?: number
}

export interface Sessions {
  readonly time: number
  /** Blockers first, then blocked sessions, then the others by state and by the age of their transaction. */
  readonly sessions: readonly SessionRow[]
  /** The number of sessions that match the request. */
  readonly total: number
  /** Over all sessions, regardless of the request. */
  readonly counts: {
    readonly all: number
    readonly active: number
    readonly idleInTransaction: number
    readonly blocked: number
  }
}

export interface SessionRow {
  readonly node: string
  /** Unique in the cluster. */
  readonly pid: number
  readonly role: string | null
  readonly database: string | null
  readonly application: string
  readonly client: string | null
  /** The address and port of the client. A pool's connection keeps its PID when another client borrows it. */
  readonly clientId?: string
  /** As in `pg_stat_activity`. */
  readonly state: string | null
  /** Such as `Lock: transactionid`. */
  readonly wait: string | null
  /** Truncated to 1,024 characters. With `monitor` access, constants are replaced by `?`. */
  readonly query: string
  readonly backendStart: number
  readonly transactionStart: number | null
  readonly queryStart: number | null
  /** The sessions that this one waits for (at most 20). */
  readonly blockedBy: readonly { readonly pid: number; readonly node: string | null }[]
  /** The number of sessions that wait for this one. */
  readonly blocks: number
  /** Set for a pool's connection that no client is using. It has no `client` and no `query`. */
  readonly isUnused?: true
}

export interface SignalRequest {
  readonly signal: 'cancel' | 'terminate'
  readonly pid: number
  /** From the {@link SessionRow}, so that a later session with the same PID is not affected. */
  readonly backendStart: number
  /** From the {@link SessionRow}, so that the next client of a pool's connection is not affected. */
  readonly clientId?: string | undefined
  /** From the {@link SessionRow}, so that a later query is not cancelled. */
  readonly queryStart?: number | null | undefined
}

export interface StatementsRequest {
  /** Descending. Default: `totalMs`. */
  readonly sort?: 'totalMs' | 'meanMs' | 'calls' | 'rows'
  readonly search?: string
  readonly offset?: number
  /** Default 50, at most 200. */
  readonly limit?: number
}

export interface Statements {
  /** Null if `pg_stat_statements` is available. Otherwise the reason, with the steps that enable it as the hint. */
  readonly unavailable: ApiError | null
  readonly statements: readonly StatementRow[]
  /** The number of statements that match the request. */
  readonly total: number
  /** The execution time of all statements, for computing shares. */
  readonly totalMs: number
}

export interface StatementRow {
  readonly database: string
  /** Empty in each database's row for COMMIT, which the agents measure for all roles together. */
  readonly role: string
  /** Normalized by PostgreSQL, and truncated to 1,024 characters. */
  readonly query: string
  readonly calls: number
  readonly totalMs: number
  readonly meanMs: number
  readonly maxMs: number
  readonly rows: number
  /** The share of blocks found in shared buffers, 0 to 1. Null if no block was accessed. */
  readonly cacheHitRatio: number | null
  readonly callsByNode: readonly { readonly node: string; readonly calls: number }[]
}

// Time travel

export interface Point {
  readonly time: number
  readonly position: number
}

export interface Timeline {
  readonly now: Point
  /** The base backups that any machine has recorded, oldest first. */
  readonly backups: readonly (Point & { readonly machine: string })[]
  /** The periods to which a backup can be restored, oldest first. Without `backup --follow`, `from` equals `to`. */
  readonly restorable: readonly { readonly from: Point; readonly to: Point }[]
  /** Null if the cluster has no backtrack window. `earliest` is null until something is written. */
  readonly backtrack: { readonly windowMs: number; readonly earliest: Point | null } | null
  /** The latest 20 backtracks that were run from this machine's console, newest first. */
  readonly backtracks: readonly BacktrackResult[]
}

export interface TableInfo {
  /** Schema-qualified and quoted as in SQL. Send it unchanged as `table`. */
  readonly name: string
  /** The columns of the primary key, in the order that `row-history` expects. Empty if there is none. */
  readonly key: readonly string[]
}

export interface PreviewRequest {
  readonly database: string
  /** Default: all tables. */
  readonly table?: string
  /** The point to return to. To undo the transaction at position N and everything after it, send `position: N - 1`. */
  readonly target: { readonly time: number } | { readonly position: number }
}

export interface RowCounts {
  readonly table: string
  readonly inserted: number
  readonly updated: number
  readonly deleted: number
}

/** Values in PostgreSQL's text format, by column name. A long value is truncated and ends with `…`. */
export type RowValues = Readonly<Record<string, string | null>>

export interface BacktrackPreview {
  /** The resolved target. Send it to `backtrack/run`, which also undoes the commits made after this preview. */
  readonly position: number
  /** The newest 200 changes that would be undone, one for each transaction and table, newest first. */
  readonly transactions: readonly (RowCounts & Author)[]
  /** The number of such changes. Counting stops at 10,000. */
  readonly transactionCount: number
  /** The sums of those changes by table. */
  readonly tables: readonly RowCounts[]
  /** The first 100 rows that the backtrack would change. */
  readonly rows: readonly RowDifference[]
  readonly rowCount: number
}

export interface Author {
  readonly position: number
  readonly time: number | null
  readonly node: string
  readonly role: string | null
}

export interface RowDifference {
  readonly table: string
  /** The change that the backtrack or undo would make. */
  readonly action: 'insert' | 'update' | 'delete'
  /** Empty if the table has no primary key. */
  readonly key: RowValues
  /** Null for `insert`. For `update`, this and `restored` have only the columns that would change. */
  readonly current: RowValues | null
  /** Null for `delete`. */
  readonly restored: RowValues | null
}

export interface BacktrackRequest {
  readonly database: string
  readonly table?: string
  readonly position: number
}

export interface BacktrackResult extends BacktrackRequest {
  readonly time: number
  /** The changes that the backtrack made. */
  readonly tables: readonly RowCounts[]
  /** A backtrack to this position undoes this one. Null if there was nothing to undo. */
  readonly undoPosition: number | null
}

export type ChangeKind = 'insert' | 'update' | 'delete' | 'truncate' | 'ddl' | 'large object'

export interface TransactionSearch {
  readonly database: string
  /** Both ends are inclusive. The default is the whole backtrack window. */
  readonly since?: number | undefined
  readonly until?: number | undefined
  readonly table?: string | undefined
  readonly role?: string | undefined
  readonly kind?: ChangeKind | undefined
  /** `largest` orders by the number of changed rows. */
  readonly sort: 'newest' | 'oldest' | 'largest'
}

export interface FoundTransactions {
  /** The first 200 matches, in the requested order. */
  readonly transactions: readonly TransactionInfo[]
  readonly hasMore: boolean
  /** The 20 largest of all matches that changed at least 10 rows, largest first. */
  readonly largest: readonly TransactionInfo[]
}

export interface TransactionInfo extends Author, Omit<RowCounts, 'table'> {
  /** Such as `4711`, or `4711:2` if the position has several transactions. */
  readonly id: string
  /** Includes `undo` if the transaction has reversed others. */
  readonly kinds: readonly (ChangeKind | 'undo')[]
  readonly rowCount: number
  /** The first five tables that the transaction changed. */
  readonly tables: readonly string[]
  readonly tableCount: number
  /** The beginning of its first DDL statement. */
  readonly ddl: string | null
}

export interface UndoSelection {
  readonly database: string
  /** 1 to 500 values of {@link TransactionInfo.id}. */
  readonly ids: readonly string[]
}

export interface UndoRequest extends UndoSelection {
  /** If true, rows with a conflict are left as they are. By default, a conflict fails the whole undo with 55000. */
  readonly skipConflicts?: boolean
}

/** The changes that an undo would make, or has made. The counts of changes exclude the conflicts. */
export interface UndoReport extends Omit<RowCounts, 'table'> {
  readonly rowCount: number
  readonly conflicts: number
  /** The first 100 rows, beginning with the conflicts. */
  readonly rows: readonly UndoRow[]
}

export interface UndoRow extends Omit<RowDifference, 'current'> {
  /** The values that the transactions wrote. Null for `insert`. */
  readonly expected: RowValues | null
  /** The reason why the row cannot be restored. */
  readonly conflict: string | null
  /** The current values of the columns that differ from `expected`, if any do. */
  readonly current: RowValues | null
}

export interface RowHistoryRequest {
  readonly database: string
  readonly table: string
  /** One value for each column of {@link TableInfo.key}. */
  readonly key: readonly string[]
}

export interface RowHistory {
  /** The newest 200 changes, newest first. */
  readonly versions: readonly RowVersion[]
  readonly total: number
}

export interface RowVersion extends Author {
  readonly change: 'insert' | 'update' | 'delete'
  /** The replaced values: for an update, only the columns that changed. Null for an insert. */
  readonly before: RowValues | null
  /** The resulting row. Null for a delete. */
  readonly after: RowValues | null
}
