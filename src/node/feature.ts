/**
 * The contract between the node's core and its features. The core calls these hooks and imports no feature;
 * features.ts lists the features in the order in which their hooks are called. Features import only feature-api.ts.
 *
 * A feature takes part in as many of these scopes as it needs, each nested in the one before:
 *
 *     Feature          SQL and statement rules; the same on every node
 *     DatabaseHooks    one database on this node, from the moment the agent opens it; takes part in the apply
 *     ServingHooks     that database, once it has had a client
 *     ThreadHooks      that database in one session thread
 *     SessionHooks     one client session (session/hooks.ts)
 *
 * The last two may run in another thread than the others. They reach the rest of their feature only through its service
 * ({@link ServiceKey}), and must not call it for an ordinary statement.
 *
 * @module
 */
import type pg from 'pg'
import type { AwsConfig } from '../aws/config.ts'
import type { Remote } from '../threads/link.ts'
import type { AllwriteError } from '../core/errors.ts'
import type { EventQueueCounts } from '../core/event-queue.ts'
import type { DatabaseId, Incarnation, NodeId, Position } from '../core/ids.ts'
import type { Topology } from '../core/topology.ts'
import type { WritesetRecord } from '../core/writeset.ts'
import type { ClusterSecrets } from '../core/secrets.ts'
import type { Journal } from '../journal/contract.ts'
import type { NodeAddress } from '../login/node-login.ts'
import type { SqlApplier } from './apply/sql-applier/sql-applier.ts'
import type { Capture, CaptureOptions } from './capture/capture.ts'
import type { FeatureSql } from './catalog/install.ts'
import type { Helper, HelperConnections } from './coordination/helper-connections.ts'
import type { LeaseServices } from './coordination/lease.ts'
import type { LockReporter } from './util/lock-reports.ts'
import type { RemoteWritesSettled } from './coordination/remote-writes.ts'
import type { PeerRequests } from './coordination/peer-requests.ts'
import type { InternalTransactions } from './coordination/internal-transaction.ts'
import type { Quarantine } from './join/quarantine.ts'
import type { SchemaCache } from './schema/schema-cache.ts'
import type { ReplicationHandler, ReplicationSession } from './replication/contract.ts'
import type { Peer } from './join/donor.ts'
import type { KeyChanges } from './order/key-changes.ts'
import type { Order } from './order/order.ts'
import type { Submissions, SubmissionsOptions } from './order/submissions.ts'
import type { Inspector } from './server/inspector.ts'
import type { LocalServer } from './server/server.ts'
import type { ClientDescription, NodeApi, NodeProgress, Participant, TableReservation } from './contract.ts'
import type { SharedStatus } from './session/core/shared-status.ts'
import type { BuildResult, SessionUpcalls } from './session/core/session-options.ts'
import type { SessionHandle } from './session/core/handle.ts'
import type { SessionHooks } from './session/core/hooks.ts'
import type { StatementRule } from './statement/rules.ts'
import type { NodeLog, NodeStatus } from './status.ts'
import type { ProcessIds } from './util/process-ids.ts'
import type { Query } from './util/query.ts'

export interface Feature extends FeatureSql {
  readonly statements?: StatementRule
  /** The control files and scripts of the extensions that the feature provides, by file name. */
  readonly extensionFiles?: Readonly<Record<string, string>>
  /** The defaults of the feature's custom settings. Without one, SHOW fails until the session has set a value. */
  readonly settings?: Readonly<Record<string, string>>
  /** Starts the feature's periodic work for the whole node. */
  readonly monitor?: (node: NodeServices) => NodeMonitor
  /** For a feature whose state spans databases. Runs once, before any database opens, and returns the hooks that share that state. */
  readonly start?: (node: NodeServices) => Pick<Feature, 'monitor' | 'open' | 'serve'>
  readonly open?: (host: DatabaseHost) => DatabaseHooks
  /** For a feature that needs no `open`. See {@link DatabaseHooks.serve}. */
  readonly serve?: DatabaseHooks['serve']
  /** Runs in a session thread, before that thread's first session in a database. */
  readonly inThread?: (host: ThreadHost) => ThreadHooks
}

/** Names the object that a feature serves to its own code in the session threads. */
export interface ServiceKey<Service> {
  readonly name: string
  readonly provide: (methods: Service) => NonNullable<ServingHooks['service']>
}

export const serviceKey = <Service extends object>(name: string): ServiceKey<Service> => ({
  name,
  provide: (methods) => ({ name, methods }),
})

/** A session or a replication connection whose client is connected. */
export interface SessionClient {
  readonly status: Pick<SharedStatus, 'isTerminated' | 'isEvicted'>
  /** True if the client has connected through an endpoint with a pool. */
  readonly isPooled: boolean
  readonly describe: () => Promise<ClientDescription>
  /** Cancels a request that began before this Unix time in ms, if it is waiting in the agent. */
  readonly cancelWait: (beforeMs: number) => void
}

/** A session that has a backend, as the main thread sees it. */
export interface LocalSession {
  readonly status: Readonly<SharedStatus>
  /** Reserves tables until its transaction ends. */
  readonly reserve: TableReservation['acquire']
}

/** The services that all databases of a node share. */
export interface NodeServices {
  readonly node: NodeId
  readonly incarnation: Incarnation
  /** The directory that contains the server's data directory. */
  readonly nodeDir: string
  readonly server: LocalServer
  /** The secret with which the node was started, and which its server accepts. */
  readonly agentSecret: string
  /** Returns the cluster's current secrets, for communication with other nodes. */
  readonly secrets: () => ClusterSecrets
  /** Runs a query in the first database. */
  readonly query: Query
  readonly inspector: Inspector
  readonly order: Order
  readonly journal: Journal
  /** Returns the other current members and their regions. */
  readonly topology: () => Topology<NodeId>
  /** Returns the cluster version. Check it before writing a format that the previous release lacks (core/cluster-version.ts). */
  readonly clusterVersion: () => number
  readonly remoteWritesSettled: RemoteWritesSettled
  readonly peers: PeerRequests
  /** Returns the locations of the other nodes' servers. */
  readonly peerServers: () => readonly Peer[]
  /** Returns the number of the journal's history. A regional failover, a recovery and a restore increase it. */
  readonly history: () => number
  /** The maximum WAL that a user's replication slot may retain, in bytes. */
  readonly slotWalBytesMax: number
  /** Returns true if the supervisor reports another node as down or unresponsive. It may still run, so skip only optional waits. */
  readonly hasFailed: (node: NodeId) => boolean
  /** Returns true if the supervisors report that the proxy of a pooled connection is no longer running. */
  readonly hasProxyExited: (connection: string) => boolean
  /** Each is called several times a second while machines are gone (ADR 121). A feature adds its own, and removes it when its database closes. */
  readonly goneMachineListeners: Set<(machines: readonly number[]) => void>
  /** Returns the rows of the global database functions (features/activity/global-database.sql). */
  readonly readGlobalDatabase: () => Promise<object>
  /** Returns the current contents of aws.json, or undefined if the cluster has none. */
  readonly awsConfig: () => AwsConfig | undefined
  readonly pids: ProcessIds
  /** The client of each session, by the backend's PID. The server itself sees the agent as every session's client. */
  readonly clients: ReadonlyMap<number, SessionClient>
  /** The sources of lock reports. A feature adds its own, and removes it when its database closes. */
  readonly lockReporters: Set<LockReporter>
  /** Functions that close a feature's idle sessions in a database. They are called while a command waits for that database. */
  readonly vacaters: Set<(database: string) => void>
  /** Returns the address of this node's port for clients. */
  readonly ownAddress: () => NodeAddress
  /** Returns true if the node has caught up and accepts clients. */
  readonly serving: () => boolean
  /** Returns true if the node is serving and its server responds. */
  readonly listening: () => boolean
  readonly quarantine: Quarantine
  /** The number of nodes on this machine. */
  readonly nodesHere: number
  /** The interval between scheduled verifications, in ms. Undefined if this node starts none. */
  readonly verifyEveryMs: number | undefined
  /** Reports that the commit order is waiting for a backend, so that its blockers are found. */
  readonly onBusy: (busy: boolean) => void
  /** Unix time, ms. */
  readonly wallClock: () => number
  /** Monotonic, ms. */
  readonly now: () => number
  readonly closing: AbortSignal
  readonly log: NodeLog
}

export interface NodeMonitor {
  poll?(): Promise<void>
  status(): Partial<NodeStatus>
}

export interface DatabaseHost extends NodeServices {
  readonly database: DatabaseId
  /** The database's OID on this server. */
  readonly oid: number
  readonly name: string
  /** Runs a query in this database. */
  readonly query: Query
  readonly schema: SchemaCache
  readonly applier: SqlApplier
  readonly helpers: HelperConnections
  /** The sessions of this database, by the backend's PID. */
  readonly localSessions: ReadonlyMap<number, LocalSession>
  /** Takes over the helper connection that holds locks for another node's transaction. The caller must release it. */
  readonly takeOverLocks: (origin: NodeId, xid: string) => Helper | undefined
  /** Returns the catalog version, which increases with each change. */
  readonly catalogState: () => number
  /** Reports a catalog change that no record describes. @param table its OID, if only this table and its indexes have changed */
  readonly onCatalogChanged: (table?: number) => void
  /** Opens a connection that is closed with the database. */
  readonly connect: (purpose: string) => Promise<pg.Client>
  /** Called when a connection that the node depends on is lost. */
  readonly onLost: (error: Error) => void
  /** Sets whether the statements of several clients may share a transaction. */
  readonly allowBatching: (isAllowed: boolean) => void
  /** Returns the submissions of the database's clients, or undefined if it has had no client yet. */
  readonly submissions: () => Submissions | undefined
  /** Starts the database's session services if necessary, and returns their node API. */
  readonly openNodeApi: () => Promise<NodeApi>
  /** Registers a function to call when the database closes. */
  readonly onClose: (close: () => void) => void
}

export interface DatabaseHooks {
  /** Returns true if the feature has prepared for this record, which must be applied in its own transaction. */
  readonly claims?: (record: WritesetRecord) => boolean
  /** Commits a claimed record whose rows are already applied. Resolves to false if they still have to be applied. */
  readonly commitPrepared?: (position: Position, record: WritesetRecord) => Promise<boolean>
  readonly beforeSqlApply?: (records: readonly WritesetRecord[]) => Promise<void>
  /** Applies claimed records on the feature's own backend. */
  readonly applyBySql?: (
    position: Position,
    records: readonly WritesetRecord[],
  ) => { readonly pid: number; readonly done: Promise<void> } | undefined
  readonly afterSqlApply?: () => void
  /** Starts the commands that DDL has journaled. @param resumed true if they may have begun before a restart */
  readonly startCommands?: (resumed: boolean) => Promise<void>
  /** Returns the feature's backend that the commit order is waiting for. */
  readonly applyingPid?: () => number | undefined
  /** Releases the locks of one of the feature's backends. Returns undefined for any other backend. */
  readonly releaseLocks?: (pid: number) => Promise<void> | undefined
  /** Gives up the helper connection that holds locks for another node's transaction, and returns its PID. */
  readonly yieldLocks?: (origin: NodeId, xid: string) => number | undefined
  /** Runs before a local writeset is appended, and may delay it. */
  readonly requestSpeculativeApply?: SubmissionsOptions['requestSpeculativeApply']
  /** Returns true if a local backend has requested table locks on other nodes. */
  readonly holdsRemoteLocks?: (pid: number) => boolean
  /** Observes the capture stream. @param connect opens a dedicated connection */
  readonly watchCapture?: (capture: Capture, connect: (purpose: string) => Promise<Query>) => CaptureWatch
  /** Runs periodically while the node is serving. */
  readonly poll?: () => void
  /** Starts the feature's session services, before the database's first client. */
  readonly serve?: (host: ServingHost) => ServingHooks | Promise<ServingHooks>
}

export interface CaptureWatch {
  /** Many more rows of a running transaction were decoded. */
  grown: NonNullable<CaptureOptions['onGrown']>
  close(): void
}

export interface ServingHost extends NodeServices {
  readonly database: DatabaseId
  /** The database's OID on this server. */
  readonly oid: number
  readonly name: string
  readonly schema: SchemaCache
  readonly nodeApi: NodeApi
  readonly submissions: Submissions
  /** Runs on a shared connection with a lock timeout. */
  readonly query: Query
  /** Runs on the database's control connection. */
  readonly controlQuery: Query
  /** Short replicated transactions on a shared connection. */
  readonly internal: InternalTransactions
  readonly connect: (purpose: string, setup: string) => Promise<pg.Client>
  /** Opens a dedicated connection for replicated transactions, which may wait for locks. */
  readonly connectInternal: (purpose: string) => Promise<InternalTransactions>
  /** Opens the connection that holds the responses to upcalls. */
  readonly openAnswers: () => Promise<Query>
  readonly watchTable: (name: string) => KeyChanges
  /** Returns the services for one kind of lease. `kind` is part of the fence key, so it must never change. */
  readonly leases: (kind: string, table: string) => LeaseServices
  readonly catchUp: () => Promise<void>
  /** Resolves when the journal has decided all submissions that have conditions. */
  readonly conditionsSettled: () => Promise<unknown>
  /** Aborts when the database closes. */
  readonly signal: AbortSignal
  readonly onLost: (error: unknown) => void
  /** Registers a function to call when the database closes. */
  readonly onClose: (close: () => void) => void
}

export interface ServingHooks {
  /** Returns the handlers for one backend's upcalls. */
  readonly upcalls?: (backend: UpcallSource) => readonly SessionUpcalls[]
  readonly service?: { readonly name: string; readonly methods: object }
  /** Returns the size of the database's queue of Lambda events, or undefined if the cluster has no aws.json. */
  readonly eventQueue?: () => EventQueueCounts | undefined
}

export interface UpcallSource {
  readonly pid: number
  /** Ends the session. */
  readonly end: () => void
  /** The ID of a pool's connection whose commits are counted (ADR 29). */
  readonly connection: string | undefined
  /** Returns true if the session may outlive its backend. That is known before the server releases the backend's locks. */
  readonly isInterrupted: () => boolean
  /** Records a call to an external service, or resolves to the error that forbids it (session/transaction/external-calls.ts). */
  readonly admitExternalCall: (call: string, repeatable: boolean) => Promise<AllwriteError | undefined>
}

/** The node's services that span databases and sessions. */
export interface SessionHost {
  /** Returns this node's result for the database command with this id. Call it before the command is journaled. */
  readonly databaseResult: (id: string, signal: AbortSignal) => Promise<BuildResult>
  /** Makes pools close their idle connections to a database, until the returned function is called. */
  readonly clearPools: (database: string) => () => void
}

export interface ThreadHost
  extends SessionHost, Pick<ServingHost, 'node' | 'name' | 'secrets' | 'query' | 'controlQuery' | 'onClose'> {
  readonly nodeApi: NodeProgress
  readonly walPassed: NodeApi['walPassed']
  /** Returns the version of the catalog in this thread, which increases with each change. */
  readonly catalogState: () => number
  readonly remote: <Service>(key: ServiceKey<Service>) => Remote<Service>
}

export interface ThreadHooks {
  readonly session?: (session: SessionHandle) => SessionHooks
  /** Handles the commands of a replication connection that has come through an endpoint. */
  readonly replication?: (session: ReplicationSession) => ReplicationHandler
  readonly writeWatch?: WriteWatch
}

export interface WriteWatch {
  /** A session has started a statement that may write. */
  began(session: Participant): void
  /** The session's client has its response or has disconnected. */
  ended(session: Participant): void
}
