/**
 * The interface between a client session and its node. The session owns one backend and handles one client's protocol.
 * The node owns the commit order. Neither depends on the other's internals, and they may run in different threads
 * (clients/protocol.ts).
 *
 * The session ends a write transaction as follows:
 * 1. It samples `late = node.applied()`, then runs the capture call on the backend with a fresh nonce. If the call
 *    returns NULL, nothing was written and a plain COMMIT follows. If it returns an error, the transaction has failed,
 *    as with any statement.
 * 2. It calls `node.submit({...})`. The node waits for the nonce to appear in the capture stream, computes the keys and
 *    appends the record.
 * 3. When the record is next in the commit order, the node calls `participant.commit()`, and the session sends COMMIT
 *    to its backend.
 * 4. The outcome resolves. Only now may the session respond to the client, and the response must match the outcome
 *    (RULES 2).
 *
 * If a remote writeset needs a locked row, the node may call `participant.abort(reason)` at any time before step 3
 * (RULES 13).
 *
 * @module
 */
import type { AgentWait } from '../core/activity/load.ts'
import type { Binding } from '../core/preamble.ts'
import { AllwriteError } from '../core/errors.ts'
import type { NodeId, Position } from '../core/ids.ts'
import type { ClientAddress } from '../wire/pgwire/client-address.ts'

/**
 * Why a transaction lost a conflict. The error's DETAIL line names the key and table. They are absent if a coarse key
 * caused the conflict.
 */
export interface Conflict {
  /** `public.accounts` as shown to the user; `schema` for a conflict with DDL. */
  readonly table: string
  /** `Key (id)=(42)` as PostgreSQL prints it. */
  readonly key: string | undefined
  readonly winner: NodeId | undefined
  readonly position: Position | undefined
  /**
   * `certification`: lost to an earlier entry. `brute_force`: aborted because it blocked an apply. `too_old`: its read
   * position left the certification window.
   */
  readonly reason: 'certification' | 'brute_force' | 'too_old'
  /** Set if the transaction ran in a secondary region, and the winner is not known to have run there too. */
  readonly acrossRegions?: true
  /** Set if the winner ran on the transaction's own node. */
  readonly isLocal?: true
  /** Set if the transaction has lost its locks because the write node has moved. */
  readonly isMoved?: true
  /** The server's reason, if a SERIALIZABLE transaction has lost because it could not be prepared (ADR 95). */
  readonly whyUnprepared?: string
}

export type Outcome =
  /**
   * Certified, and applied on this node. If `local`, the backend's own COMMIT applied it. Otherwise it was applied from
   * the journal and its session state is lost. If `isUnjournaled`, it had nothing to replicate.
   */
  | { readonly kind: 'committed'; readonly position: Position; readonly local: boolean; readonly isUnjournaled?: true }
  /**
   * Failed certification on all nodes. The backend's transaction is still open unless it was aborted, and the session
   * rolls it back.
   */
  | { readonly kind: 'aborted'; readonly conflict: Conflict }
  /**
   * Rejected before the append, for example as too large or unsupported. The session rolls back and reports the error.
   * If `isRolledBack`, the reason is that the backend had already lost the transaction.
   */
  | { readonly kind: 'refused'; readonly error: Error; readonly isRolledBack?: true }

/** One transaction, from its first statement to its outcome. Implemented by the session. */
export interface Participant {
  /** The backend's process id, as pg_blocking_pids reports it. */
  readonly backendPid: number
  /**
   * The current or most recent transaction. `beganMs` is a performance.now() value from no later than its BEGIN was
   * sent, or from a time when it held no locks.
   */
  readonly work?: { readonly beganMs: number }
  /** The early position of an open transaction that may commit. The node keeps certifier history from that position. */
  readonly openSince?: Position | undefined
  /**
   * Sends COMMIT to the backend. Returns true if the backend reported success. Returns false if it certainly did not
   * commit *and* its locks are released (it rolled back or exited). Never rejects.
   */
  commit(): Promise<boolean>
  /**
   * Rolls back the running transaction, whatever it is doing: cancels it, drains its output and finally terminates the
   * backend (abort.ts). Resolves when the locks are released, or immediately if nothing is running. Idempotent. A
   * statement outside a transaction block gets a grace period. A submitted transaction stays submitted: `commit()` then
   * returns false and the node applies its record.
   * @param askedMs a transaction that began later must not be aborted. The caller has checked that against `work`.
   */
  abort(conflict: Conflict, askedMs?: number): Promise<void>
  /** Ends a client's session and sends it this error. */
  endFor?(error: AllwriteError): void
  /** Resolves when the client has been sent the response to the current request, or the session's final error. */
  answered?(): Promise<void>
}

/**
 * A step towards the server's verdict on a SERIALIZABLE transaction (ADR 95).
 * - `probe` calls `allwrite.has_current_reads()`.
 * - `lock` and `lock_if_temporary` call `allwrite.exclude_readers()`.
 * - `prepare` prepares the transaction or rolls it back. The node then ends it without the {@link Participant}.
 */
export type SerializableStep = 'probe' | 'lock' | 'lock_if_temporary' | 'prepare'

export interface Submission {
  /** The nonce given to the capture call that returned this transaction's xid. */
  readonly nonce: string
  readonly early: Position
  readonly late: Position
  /** The result of `allwrite.locks_held()`, if the transaction may have locked rows that it did not write. */
  readonly locks?: string | undefined
  /**
   * Returns true if the transaction got the checks that its statements need, despite any concurrent DDL, and if the cached
   * catalog includes all DDL that committed before the capture.
   */
  readonly isSchemaStable?: () => boolean | Promise<boolean>
  /** Set if the session would lose state when DDL aborts the transaction to get a table that it has only read. */
  readonly keepsState?: true | undefined
  /** Set if a pool could not learn of the commit after a failure (ADR 29). The node then rejects any change. */
  readonly isUncounted?: boolean | undefined
  /** Runs a step in the transaction, and returns whether it succeeded. Absent for the node's own transactions. */
  readonly runStep?: ((step: SerializableStep) => Promise<boolean>) | undefined
  /** Set if the backend is paused inside its COMMIT. It can then run only the step `probe`. */
  readonly isPaused?: boolean | undefined
  readonly participant: Participant
  /** The login role. Absent for the node's own transactions. */
  readonly user?: string
  readonly batch?: Batch | undefined
  readonly conditions?: readonly Condition[] | undefined
}

/** The autocommit statements that share one transaction (session/batching). */
export interface Batch {
  readonly statements: number
  /** The LSN at which each statement after the first began. Empty unless the journal keeps history. */
  readonly boundaries: readonly number[]
}

/** What a record depends on besides its own rows. */
export interface Condition {
  /** The packed certification keys that the condition adds to the record. */
  readonly keys: Uint8Array
  /** The table to name in a conflict on these keys. */
  readonly names: string
  /**
   * Returns the error that forbids appending a record that changes or locks anything, or undefined if the append is
   * allowed. Called in the same tick as the append.
   */
  refusal(): AllwriteError | undefined
}

/** The condition that a session's endpoint binding (core/preamble.ts) imposes on its commits. */
export interface Restriction extends Condition {
  readonly kind: Binding['kind']
}

/** Tables that are named as in {@link Conflict}, or all tables of the database. */
export type ReservedScope = readonly string[] | 'all'

export interface ReservationTerms {
  /** Whether the transactions that are writing the tables may finish first. */
  readonly drain: boolean
  /**
   * Set if the owner is about to lock the tables on its own server, which orders the writers there. Writers on other nodes may take
   * any time to finish, and the primary region obeys the reservation of a secondary one.
   */
  readonly ddl?: boolean
}

/** One backend's table reservation: other nodes delay their writes to its tables (ADR 18). Correctness does not depend on it. */
export interface TableReservation {
  /**
   * Adds tables. Resolves when no other node commits a write to them any more, and this node has applied all earlier ones, or after the
   * release. Returns undefined if there is nothing to wait for.
   */
  acquire(tables: ReservedScope, terms: ReservationTerms): Promise<void> | undefined
  /** After the first {@link acquire}, waits briefly for migrations that began earlier. They may change its later tables. */
  waitForMigrations(): Promise<void>
  /** True if the reservation has reached a time limit. It then reserves nothing until it is released. */
  readonly isExhausted: boolean
  /** Idempotent. Afterwards, the object can be used again. */
  release(): void
}

/** A session's client, as the monitoring functions (features/activity) show it. */
export interface ClientDescription {
  /** On a pool's connection, the address of the client that is using it or has used it last. */
  readonly address: ClientAddress | undefined
  /** Undefined for a replication connection. */
  readonly activity: SessionActivity | undefined
}

/** A session's state as its client sees it. The server sees the agent's statements too, and none of the agent's waits. */
export interface SessionActivity {
  /** `internal`: the console, or a pool's control connection. */
  readonly client: 'direct' | 'pool' | 'internal'
  readonly role: string
  readonly database: string
  /** The start of the client's running or latest statement. */
  readonly statement: string
  readonly isBackendBusy: boolean
  readonly isInTransaction: boolean
  /** Set while the client waits for the agent. `requestStart` is a Unix time in ms. */
  readonly wait: { readonly event: AgentWait; readonly requestStart: number } | undefined
}

/** The node's progress through the journal, which is the same for all databases. Positions may advance between two calls. */
export interface NodeProgress {
  /** Returns the contiguous position that this node has applied. */
  applied(): Position
  /**
   * Returns the newest local position whose COMMITs are in flight. Their row locks may already be released although the
   * position does not count as applied yet. A transaction that acquired such a lock has read at that position (RULES
   * 11).
   */
  committing(): Position
  /**
   * Returns the newest position whose changes may be visible on this node, even if it does not count as applied yet.
   */
  visible(): Position
  /** Resolves when `applied() >= position`. */
  whenApplied(position: Position, signal?: AbortSignal): Promise<void>
  /** Resolves to true when `applied() >= position`, or to false if that takes more than a moment. */
  waitBrieflyFor(position: Position, signal: AbortSignal): Promise<boolean>
  /**
   * Resolves when everything that was committed anywhere before this call is applied here.
   * @throws AllwriteError cancelled when the signal aborts first
   */
  catchUp(signal: AbortSignal): Promise<void>
  /** True if this node was paused and has not caught up since. Its data is too stale to read. */
  readonly paused: boolean
  /** True if this node is in a secondary region. */
  readonly isSecondary: boolean
  /** True if this node is in a secondary region that has been unable to reach the journal for several seconds. */
  readonly isCutOff: boolean
  /** True if the node is caught up and consistent. While false, new sessions are rejected with 57P03. */
  readonly serving: boolean
}

/** The node as the transactions of one database see it. */
export interface NodeApi extends NodeProgress {
  /** Returns a counter that changes with the schema of the database. It is odd while a change is in progress. */
  schemaEpoch(): number
  /** Returns an LSN that precedes all WAL of any transaction that begins after this call. */
  walPassed(): bigint
  /** Returns a random nonce for one capture call, or `given`. The capture stream starts watching for it. */
  captureNonce(given?: string): string
  /** Stops watching for a nonce, because the capture call failed or found no writes. */
  discardNonce(nonce: string): void
  submit(submission: Submission): Promise<Outcome>
  /** Counts a conflict after which the session runs the transaction again. */
  countRetry(): void
  /** Counts the brute-force abort of a transaction that has not been submitted. */
  countAbort(conflict: Conflict): void
  /** Returns what the participant's submitted transaction is waiting for. */
  commitWaitOf(participant: Participant): AgentWait | undefined
  /**
   * Returns an empty reservation. The caller releases it.
   * @param mayStall true if it must not end when the backend is idle or waits for a lock
   */
  createReservation(backendPid: number, mayStall?: boolean): TableReservation
  /**
   * Registers the participant under its backend pid for the lifetime of the backend. Returns a function that
   * unregisters it.
   */
  register(participant: Participant): () => void
}

/** The node as a client's session sees it. */
export interface SessionNodeApi extends NodeApi {
  /** Reports that a statement that may write is starting. */
  writes(participant: Participant): void
  /**
   * Reports that the participant has stopped writing: its client has its response or has disconnected, or its
   * transaction is about to be submitted.
   */
  wrote(participant: Participant): void
}

/**
 * Waits until the local COMMITs in flight count as applied. One of them may have released a lock that the caller now holds, so
 * this must precede the sampling of a read position (RULES 11). Returns undefined if none is in flight.
 */
export const waitForLocalCommits = (nodeApi: NodeApi): Promise<void> | undefined => {
  const committing = nodeApi.committing()
  return committing > nodeApi.applied() ? nodeApi.whenApplied(committing) : undefined
}

/** Returns the late position of a transaction that holds all its locks. Call it before the capture call is sent. */
export const sampleLate = async (nodeApi: NodeApi): Promise<Position> => {
  await waitForLocalCommits(nodeApi)
  return nodeApi.applied()
}

export const becameReadOnlyError = (
  detail = 'The cluster must record its changes in the same transaction.',
): AllwriteError =>
  new AllwriteError('unsupported', 'cannot commit a transaction that became read-only after it wrote', {
    detail,
    hint: 'Leave the transaction in READ WRITE mode.',
  })

export const unserializableReadError = (): AllwriteError =>
  new AllwriteError('conflict', 'could not serialize access due to read/write dependencies among transactions', {
    detail: 'Another node may have ordered a transaction before one whose changes this transaction has seen.',
    hint: 'Retry the transaction, or run it on the cluster endpoint.',
  })

export const unpreparedConflict = (whyUnprepared: string): Conflict => ({
  table: '',
  key: undefined,
  winner: undefined,
  position: undefined,
  reason: 'certification',
  whyUnprepared,
})

export const pausedCommitConflict = unpreparedConflict('cannot prepare a transaction inside its COMMIT')

export const serverUnavailableError = (cause: unknown): AllwriteError =>
  new AllwriteError('unavailable', "this node's PostgreSQL server is not available", { cause })

/** Converts a thrown value for a client. Its request may need a new connection before the agent notices that the server has died. */
export const clientErrorOf = (thrown: unknown): AllwriteError =>
  thrown instanceof Error && 'syscall' in thrown && thrown.syscall === 'connect'
    ? serverUnavailableError(thrown)
    : AllwriteError.from(thrown)

/** How long the node tries to learn the latest position for its sessions, in ms. */
export const latestMsMax = 10_000
