/**
 * The inputs of a session: its two logged-in sockets and the services of its node.
 *
 * @module
 */
import type { Position } from '../../../core/ids.ts'
import type { Socket } from 'node:net'
import type { AllwriteError } from '../../../core/errors.ts'
import type { ClientAddress } from '../../../wire/pgwire/client-address.ts'
import type { ErrorFields } from '../../../wire/pgwire/errors.ts'
import type { Pins } from '../../../wire/pgwire/placement.ts'
import type { Binding } from '../../../core/preamble.ts'
import type { ClientDescription, Condition, SessionNodeApi, TableReservation } from '../../contract.ts'
import type { SharedStatus } from './shared-status.ts'
import type { CatalogFacts, ClassifiedQuery, SessionFacts } from '../../statement/contract.ts'
import type { FunctionOids } from '../backend/functions.ts'

/** Two logged-in connections; the client has had its first ReadyForQuery. Sockets are paused and have no listeners. */
export interface SessionInit {
  readonly client: Socket
  /** Bytes that the client sent after its login. */
  readonly clientLeftover: Buffer
  readonly backend: Socket
  /** Bytes that the backend sent after its first ReadyForQuery. */
  readonly backendLeftover: Buffer
  readonly backendPid: number
  readonly user: string
  readonly database: string
  /** True if one of the cluster's own processes has opened the connection. */
  readonly vouched?: boolean
  /** The parameters that the backend reported at login, by name. */
  readonly parameters: ReadonlyMap<string, string>
  /** The value of `default_transaction_read_only` that the client requested at login. */
  readonly requestedReadOnly: boolean
  /** The client is a pool; its transactions are counted under this name, if it is not empty. @default undefined */
  readonly pooled?: string | undefined
  /** True if the client set `session_replication_role` at login. @default false */
  readonly replicaRole?: boolean
  /** True if the role, database or connection may have set `allwrite.consistency`. @default false */
  readonly consistencyUnknown?: boolean
}

/** The result of an index or database command on this node. */
export interface BuildResult {
  /** Set if the command did not need to be journaled. */
  readonly isSkipped?: true
  readonly notices: readonly { readonly message: string; readonly sqlState: string }[]
  readonly error?: AllwriteError
  /** The quoted name of the invalid index that a failed build left behind. */
  readonly left?: string
}

/**
 * Handles upcalls from the session's SQL functions to the node (coordination), for advisory locks and
 * cluster-wide process ids.
 */
export interface SessionUpcalls {
  /** Receives each notice from the backend. Returns false if the notice is for the client. */
  handleNotice(notice: ErrorFields): boolean
  /** Called when the backend is idle after an upcall, which has been answered or cancelled. With conditions, called whenever it is idle. */
  idle(): void
  closed(): void
  /** Called when a transaction has ended or failed after an upcall. */
  transactionEnded?(): void
  /** Set if the open transaction read, wrote and locked no row that it depends on before this position was applied. */
  readonly readsFrom?: Position | undefined
  /** The conditions that upcall responses impose on the session's transactions. */
  readonly conditions: readonly Condition[]
}

/** The upcall handlers as their session sees them. The node itself adds their conditions to each submission. */
export interface UpcallRelay extends Omit<SessionUpcalls, 'conditions'> {
  readonly hasConditions: boolean
}

/** The logger that a session needs. A pino logger satisfies it. */
export interface SessionLog {
  warn(fields: object, message: string): void
  error(fields: object, message: string): void
}

/** The node's services for a connection of one of the cluster's own pools (wire/pgwire/placement.ts). */
export interface PoolServices {
  /** Resolves to false if this node is not the write node of the session's database. */
  claimWriteNode(signal: AbortSignal): Promise<boolean>
  setPins(pins: Pins): void
}

/** The calls with which a session and the other nodes of its region see each other's commits (api/required-position.ts). */
export interface RegionCalls {
  /** Reports that a pool runs its clients' requests on the connection without a final claim. */
  servesUnclaimed(): void
  /** Resolves to false if a SERIALIZABLE transaction that has only read must fail (order/serializable-reads.ts). */
  admitSerializableRead(early: Position): Promise<boolean>
}

export interface RegionServices extends RegionCalls {
  /**
   * Returns a position that includes every commit that the region has acknowledged, after a brief wait for the node to apply it. Returns
   * undefined if the journal does not respond within `latestMsMax`.
   */
  readonly readLatest: () => Promise<Position | undefined>
  /** Returns the position that a session with a claim must see, or undefined if it must call `readLatest`. */
  required(): Position | undefined
}

export interface SessionOptions {
  readonly region?: RegionServices | undefined
  readonly pool?: PoolServices | undefined
  readonly nodeApi: SessionNodeApi
  /** The role that has logged in. */
  readonly user?: string
  /** Receives the state that the main thread reads. */
  readonly status?: SharedStatus
  /** The reservation of the session's transactions. By default, the session creates one. */
  readonly reservation?: TableReservation
  /** The number that makes the server's process IDs unique in the cluster (util/process-ids.ts). @default 0 */
  readonly pidOffset?: number
  /** Set if the endpoint through which the session connected restricts its commits. The node enforces that. */
  readonly binding?: Binding['kind'] | undefined
  /** Classifies a SQL string. Pure and cached, and called once per statement. */
  readonly classify: (text: string, facts: SessionFacts) => ClassifiedQuery
  /** Does the same in another thread. Returns undefined if `classify` would not take long. */
  readonly classifyLong?: (text: string, facts: SessionFacts) => Promise<ClassifiedQuery> | undefined
  /** Returns the catalog version that `classify` uses. It increases with each change. */
  readonly catalogState: () => number
  /** Returns the position of the last DDL in this database, or 0 if there has been none since the agent started. */
  readonly schemaChangedAt?: () => number
  /** Returns the facts that `classify` uses. */
  readonly catalogFacts: () => CatalogFacts
  /** Changes when a reload changes the server's defaults. During the reload it is NaN, which equals no earlier value. */
  readonly settingsVersion?: () => number
  /** Receives the client whose requests follow. It is called often with the same object. */
  readonly logClient?: (address: ClientAddress) => void
  /** Logs a client's command that the agent runs itself, and that the server's log therefore lacks. */
  readonly logCommand?: (fields: object) => void
  readonly functions: FunctionOids
  /** Proof for journal_statement that the caller is the agent; never part of a query's text. */
  readonly journalSecret: string
  /**
   * Returns true if the database has deferrable constraints, which are checked before capture. Called at the end of
   * each transaction.
   */
  readonly hasDeferrable: () => boolean
  /** See `SchemaCache.foldsContext`. */
  readonly foldsContext?: () => boolean
  /** Reports each new version of the catalog before its reload ends, until the returned function is called. */
  readonly watchCatalog: (onChange: () => void) => () => void
  /**
   * Cancels the backend's current statement (pg_cancel_backend). Resolves only once the signal has been sent, however
   * long that takes, so the backend sees it before any later request.
   */
  readonly cancelBackend: () => Promise<void>
  /**
   * Forwards the client's own cancel request. Resolves when the server has accepted it, or after a few seconds. Never
   * rejects.
   */
  readonly passCancel: () => Promise<void>
  /** Ends the backend (pg_terminate_backend). */
  readonly terminateBackend: () => Promise<void>
  /** Returns the signal that has ended the backend or a worker of its statement, if that is what has crashed the server. */
  readonly crashSignal?: (sql: string) => Promise<number | undefined>
  /** Returns false once the server has begun to shut down. */
  readonly isServerReady?: () => Promise<boolean>
  /** Returns the CPU time that the backend has used. */
  readonly backendCpuMs?: () => number | undefined
  /**
   * Returns whether a transaction committed, after its COMMIT got no response. Never resolves while the transaction is
   * in progress. May reject while the server is unreachable, and the session then calls it again.
   */
  readonly committed: (xid: string) => Promise<boolean>
  readonly upcalls: UpcallRelay
  readonly log: SessionLog
  /** 0 ≤ x < 1; default Math.random. */
  readonly random?: () => number
}

/** A running session. */
export interface Session {
  /** Resolves when both connections are closed and the participant is forgotten. Never rejects. */
  readonly closed: Promise<void>
  describe(): ClientDescription
  /** Handles the client's CancelRequest. Resolves when the server has accepted it. */
  cancel(): Promise<void>
  /** Cancels a request that began before this Unix time in ms, if it is waiting in the agent. */
  cancelWait(beforeMs: number): void
  /** Disconnects the client, and rolls back its transaction unless it is submitted. */
  drop(): void
  /**
   * If the client is waiting for a transaction's outcome, disconnects it with 08007. The journal still decides the
   * outcome.
   */
  abandon(): void
  /** Ends the session with 57P01 as soon as it is in no transaction. A pool first gets a moment to close it. */
  leave(): void
  /** Aborts an explicit transaction that holds row or table locks, and rejects such locks from now on (departure.ts). */
  surrenderLocks(): Promise<void>
  /**
   * If this is an idle pooled connection, tells the pool that it blocks a command. The pool closes it unless it has
   * clients in the database.
   */
  blocksDatabaseCommand(): void
  /** If this is an idle pooled connection, tells the pool that a login has hit a connection limit. */
  reportShortage(): void
  /** Tells a pool, as soon as no request is running, that new clients must not use its existing connections. */
  reportOldDefaults(): void
  /** Records a call to an external service, or returns the error that forbids it (transaction/external-calls.ts). */
  admitExternalCall(call: string, repeatable: boolean): AllwriteError | undefined
  /** Handles an upcall of a COMMIT that pauses (transaction/paused-commit.ts). Resolves to true if the backend may continue. */
  handleCommitStep(words: readonly string[]): Promise<boolean>
  /** Ends the session with 57P01 as soon as no transaction waits for its outcome; an open one is rolled back. */
  end(): void
}
