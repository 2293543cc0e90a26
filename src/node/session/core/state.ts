/**
 * A session's transaction state machine, as a table of state × event → state. A missing entry is an impossible
 * transition, caused by an agent bug or by a server that did not do what the statement's classification predicted.
 * Either ends the session.
 *
 * @module
 */
import type { Position } from '../../../core/ids.ts'
import type { ErrorFields } from '../../../wire/pgwire/errors.ts'
import { Status } from '../../../wire/pgwire/messages.ts'
import type { LockKind } from '../../../wire/pgwire/report.ts'
import type { Batch, Conflict } from '../../contract.ts'
import type { TransactionModes } from '../../statement/contract.ts'
import type { Plan } from '../../statement/plan.ts'

/**
 * - `idle`: no transaction.
 * - `implicit`: an implicit transaction, which the agent opened around autocommit statements.
 * - `explicit`: an explicit transaction.
 * - `failed`: a failed explicit transaction, which can only be rolled back.
 * - `submitted`: submitted to the node. Only the journal decides the outcome (RULES 2).
 */
export type TransactionState = 'idle' | 'implicit' | 'explicit' | 'failed' | 'submitted'

/**
 * An event is the ReadyForQuery status after a client statement, or a successful step of the agent. `adopted`: the
 * client's BEGIN turned the implicit transaction into an explicit one.
 */
export type TransactionEvent = 'I' | 'T' | 'E' | 'openedImplicit' | 'adopted' | 'submitted' | 'ended'

const byStatus = { I: 'idle', T: 'explicit', E: 'failed', ended: 'idle' } as const

const table: Readonly<Record<TransactionState, Partial<Record<TransactionEvent, TransactionState>>>> = {
  idle: { ...byStatus, openedImplicit: 'implicit' },
  implicit: { T: 'implicit', E: 'implicit', adopted: 'explicit', submitted: 'submitted', ended: 'idle' },
  explicit: { ...byStatus, submitted: 'submitted' },
  failed: byStatus,
  submitted: { ended: 'idle' },
}

/** The next state; undefined where the event can't happen. */
export const nextState = (state: TransactionState, event: TransactionEvent): TransactionState | undefined =>
  table[state][event]

/** ReadyForQuery's status as an event. */
export const eventOfStatus = (status: number): TransactionEvent =>
  status === Status.idle ? 'I' : status === Status.open ? 'T' : 'E'

/** Returns the transaction status that the client sees in a state. */
export const statusOfState = (state: TransactionState): number =>
  state === 'explicit' ? Status.open : state === 'failed' ? Status.failed : Status.idle

/** The state of one transaction, which determines how it must be ended. The session replaces the object when it ends. */
export class Transaction {
  /** See {@link Participant.work}. */
  readonly beganMs = performance.now()
  /** When the transaction last refreshed its sequence bounds, on the same clock as `beganMs`. */
  boundsMs: number | undefined
  /** Applied position before its first statement; undefined: no statement yet. */
  early: Position | undefined
  /** True if it has certainly taken a snapshot. Many statements that set `early` take none, such as SAVEPOINT. */
  hasQueried = false
  /** True if a SET may have chosen its isolation level, which {@link modes} does not show. */
  hasSetIsolation = false
  /**
   * If the first statement only locks rows, the applied position when its first row was seen (ADR 13, "Waiters"). Later
   * statements run at or after that position.
   */
  held: Position | undefined
  /** An LSN before the transaction's first WAL record. Set together with `early`. */
  since = 0n
  /** True if code or a command ran whose writes may not be visible to logical decoding. */
  mayHaveUndecodedWrites = false
  /** False if none of its statements can have begun an exclusion from decoding (catalog/sql/ddl/decoding-exclusion.sql). */
  mayHaveExcluded = false
  /** True if opaque or proven code ran. */
  code = false
  /** True if the transaction relies on a proof about its functions or triggers (proven-code.ts). */
  provenCode = false
  /** The catalog state of its first write that is not opaque. */
  catalogState: number | undefined
  /**
   * True if a role or database command was journaled. `unseen_writes()` then cannot detect additional changes that code
   * makes to them.
   */
  journaled = false
  /** True if the transaction may hold locks on rows or tables that it did not write. */
  mayLock = false
  /** See `Reach.skipsWrites`. */
  maySkipWrites = false
  /** See `Reach.locksWeakly`. */
  mayLockWeakly = false
  /** True if a command has set one of the settings in wire/pgwire/parse-settings.ts. */
  hasSetParseSetting = false
  /** True if it may have requested row or table locks explicitly (session-locks.ts). */
  holdsLocalLocks = false
  /** For each kind of lock, the last request in which a pool was told of it. */
  reportedLocks: Partial<Record<LockKind, object>> | undefined
  /** True if the schema changed while one of its statements was classified or run. */
  schemaChanged = false
  /**
   * The schema epoch before a catalog reload that the transaction overlapped. It becomes `schemaChanged` unless the epoch
   * returns to this value.
   */
  pendingSchemaEpoch: number | undefined
  /** True if DDL outdated a classification too late for further checks (classification-watch.ts). */
  isMisclassified = false
  /** True if the transaction changed the schema. */
  ddl = false
  /** The number of its DDL commands that call no code themselves. It is NaN if it has any other statement but BEGIN and COMMIT. */
  plainDdlCount = 0
  /**
   * True if it changed session state (SET, temporary tables, cursors …), which is lost if it is applied from the
   * journal.
   */
  sessionState = false
  /** True if the client is a pool and the transaction may have allocated sequence values. */
  allocates = false
  /** The OIDs of those sequences, or undefined if they are unknown. */
  sequences: readonly number[] | undefined = []
  /** True if the transaction runs a batch of autocommit statements (batching/run.ts). */
  batched = false
  /** True if the agent runs the transaction as a step of a command, so that its commit tells a pool nothing about the command's outcome. */
  isIntermediate = false
  /** A conflict that has failed the transaction, and has not been reported to the client yet. */
  pendingConflict: Conflict | undefined
  /** The amount of the client's input that had arrived when its first LISTEN ran. */
  listenBytes: number | undefined
  /** True from the start of its COMMIT. An abort then opens no failed transaction. */
  isCommitting = false
  /** Set when it is submitted. */
  committer: Committer | undefined
  /** The conflict that aborted the transaction, and so removed its savepoints. */
  abortedBy: Conflict | undefined
  /** Runs when the transaction has ended. The next statement waits for it. */
  cleanUp: (() => Promise<void>) | undefined
  /** The open savepoints, outermost first. */
  savepoints: readonly Savepoint[] = []
  /** The access mode, and the other modes if the client has specified them. AND CHAIN passes them on. */
  modes: TransactionModes
  /** The modes before any BEGIN or SET TRANSACTION changed them. An error outside a savepoint restores them. */
  readonly initialModes: TransactionModes

  constructor(modes: TransactionModes = { readOnly: false }) {
    this.modes = this.initialModes = modes
  }
}

export interface Savepoint {
  readonly name: string
  /** The modes when the savepoint was created. RELEASE and ROLLBACK TO both restore them. */
  readonly modes: TransactionModes
  /** Restores the client's `default_transaction_read_only` to its value at the savepoint. */
  readonly restoreSetting: () => void
}

/**
 * Returns true if the statement may read rows. SET, SHOW and SET TRANSACTION do not, so a transaction that begins with
 * them has read nothing yet, and PostgreSQL also takes the snapshot after them. The exception is SET TRANSACTION
 * SNAPSHOT, which has no modes and imports an older snapshot.
 */
export const seesRows = ({ statement }: Plan): boolean => {
  if (statement?.kind !== 'setting') return true
  const { action, modes = {} } = statement
  return !(['set', 'reset', 'show'].includes(action) || (action === 'transaction' && Object.keys(modes).length > 0))
}

/** Why a transaction did not commit. */
export type Failure =
  | { readonly kind: 'error'; readonly frame: Buffer; readonly fields: ErrorFields }
  | { readonly kind: 'conflict'; readonly conflict: Conflict }

/** The result of ending a transaction. Undefined means that it committed. */
export type EndResult = Failure | undefined

/** Commits or aborts a submitted transaction when the node requests it. */
export interface Committer {
  /** Same as `Participant.commit` (contract.ts). */
  commit(): Promise<boolean>
  /** Aborts the transaction and resolves when its locks are released. `commit` then returns false. */
  abortSubmitted(conflict: Conflict): Promise<void>
}

/** The result of a capture call that was sent together with the statements (batching/run.ts). */
export interface Captured {
  readonly nonce: string
  /** The late position, sampled before the call was sent. */
  readonly late: Position
  /** undefined: nothing was written. */
  readonly xid: string | undefined
  /** Locks that the transaction may hold on unwritten rows, as `allwrite.capture_locking()` reports them. */
  readonly locks?: string | undefined
  readonly batch: Batch
}

/** A running procedure that ends its own transactions. Implemented in procedure.ts. */
export interface RunningProcedure {
  /** Defers a call until the commit in progress has finished. */
  afterCommit(call: () => void): void
}

/** The node aborted the transaction while a statement was running. `Core.aborted` returns the conflict. */
export class TransactionAborted extends Error {
  constructor() {
    super('the transaction was aborted by the node')
    this.name = 'TransactionAborted'
  }
}

/** Handles an abort where no statement can fail. The next request sees it. @throws any other error unchanged */
export function ignoreAbort(thrown: unknown): void {
  if (!(thrown instanceof TransactionAborted)) throw thrown
}
