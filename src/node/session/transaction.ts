/**
 * Where a session's transaction stands, as a total table: state × event → state; `undefined` = can't happen, a bug of ours
 * or a server that does something else than what its statement was read as. Both end the session, never go on.
 *
 * @module
 */
import type { Position } from '../../core/ids.ts'
import type { ErrorFields } from '../../wire/pgwire/errors.ts'
import { Status } from '../../wire/pgwire/messages.ts'
import type { Conflict } from './contract.ts'
import type { Plan } from '../statement/plan.ts'

/**
 * - `idle`: none.
 * - `wrap`: ours, around statements that the client sent outside a transaction.
 * - `client`: the client's, in order. `failed`: the client's, only ROLLBACK helps.
 * - `submitted`: handed to the node; only the journal decides (RULES 2).
 */
export type TransactionState = 'idle' | 'wrap' | 'client' | 'failed' | 'submitted'

/**
 * What moves it: ReadyForQuery's status after a statement of the client, or a step of ours that succeeded. `adopted`: the
 * client's BEGIN made our wrap its own transaction.
 */
export type TransactionEvent = 'I' | 'T' | 'E' | 'wrapped' | 'adopted' | 'submitted' | 'ended'

const table: Readonly<Record<TransactionState, Readonly<Record<TransactionEvent, TransactionState | undefined>>>> = {
  idle: {
    I: 'idle',
    T: 'client',
    E: 'failed',
    wrapped: 'wrap',
    adopted: undefined,
    submitted: undefined,
    ended: 'idle',
  },
  wrap: {
    I: undefined,
    T: 'wrap',
    E: 'wrap',
    wrapped: undefined,
    adopted: 'client',
    submitted: 'submitted',
    ended: 'idle',
  },
  client: {
    I: 'idle',
    T: 'client',
    E: 'failed',
    wrapped: undefined,
    adopted: undefined,
    submitted: 'submitted',
    ended: 'idle',
  },
  failed: {
    I: 'idle',
    T: 'client',
    E: 'failed',
    wrapped: undefined,
    adopted: undefined,
    submitted: undefined,
    ended: 'idle',
  },
  submitted: {
    I: undefined,
    T: undefined,
    E: undefined,
    wrapped: undefined,
    adopted: undefined,
    submitted: undefined,
    ended: 'idle',
  },
}

/** The next state; undefined where the event can't happen. */
export const nextState = (state: TransactionState, event: TransactionEvent): TransactionState | undefined =>
  table[state][event]

/** ReadyForQuery's status as an event. */
export const eventOfStatus = (status: number): TransactionEvent =>
  status === Status.idle ? 'I' : status === Status.open ? 'T' : 'E'

/** What a client sees as its status. */
export const statusOfState = (state: TransactionState): number =>
  state === 'client' ? Status.open : state === 'failed' ? Status.failed : Status.idle

/** What the open transaction has done so far, as far as its end depends on it. */
export interface Work {
  /** See {@link Participant.work}. */
  readonly beganMs: number
  /** When it has looked at the bounds of sequences since, by the same clock. */
  boundsMs: number | undefined
  /** Applied position before its first statement; undefined: no statement yet. */
  early: Position | undefined
  /**
   * Applied position when the first row of its first statement was seen, where that only locks rows (ADR 13, "Waiters"). The later
   * statements run at it or behind it.
   */
  held: Position | undefined
  /** A place in the WAL before its first record; with `early`. */
  since: bigint
  /** Code ran whose writes the stream may not show. */
  unseen: boolean
  /** The same of code alone, not of commands. */
  code: boolean
  /** A command about roles or databases was journaled: it hides from `unseen_writes()` what code does to them besides. */
  journaled: boolean
  /** Rows or tables may be locked that are not written. */
  mayLock: boolean
  /** A schema change came while one of its statements was read or run. */
  unsteady: boolean
  /** The schema's epoch at which a change was met that had not been read: unsteady, unless it stays the same. */
  unjudged: number | undefined
  /** It changed the schema. */
  ddl: boolean
  /** It changed the session (SET, temporary tables, cursors …): lost where it is committed from the journal. */
  sessionState: boolean
  /** Those that are open, by name. */
  savepoints: readonly string[]
  /** How the client began it; opens the failed transaction after a conflict. */
  begin: string
}

/**
 * Does the statement see rows? SET, SHOW and SET TRANSACTION do not, so a transaction that begins with them has read nothing yet: PostgreSQL takes the
 * snapshot behind them as well. SET TRANSACTION SNAPSHOT, which has no modes, brings an older one.
 */
export const seesRows = ({ statement }: Plan): boolean => {
  if (statement?.kind !== 'setting') return true
  const { action, modes = {} } = statement
  return !(['set', 'reset', 'show'].includes(action) || (action === 'transaction' && Object.keys(modes).length > 0))
}

export const freshWork = (begin: string): Work => ({
  beganMs: performance.now(),
  boundsMs: undefined,
  early: undefined,
  held: undefined,
  since: 0n,
  unseen: false,
  code: false,
  journaled: false,
  mayLock: false,
  unsteady: false,
  unjudged: undefined,
  ddl: false,
  sessionState: false,
  savepoints: [],
  begin,
})

/** How a transaction's end came out, when it did not commit. */
export type Failure =
  | { readonly kind: 'error'; readonly frame: Buffer; readonly fields: ErrorFields }
  | { readonly kind: 'conflict'; readonly conflict: Conflict }

/** undefined: committed. */
export type EndResult = Failure | undefined

/** Who answers to the node for a transaction that was submitted. */
export interface Committer {
  /** As the participant's (contract.ts). */
  commit(): Promise<boolean>
  /** Resolves when its locks are gone; `commit` then answers false. */
  abortSubmitted(conflict: Conflict): Promise<void>
}

/** What a transaction's capture call has said, where it came with the statements (shared/run.ts). */
export interface Captured {
  readonly nonce: string
  /** Sampled before it was sent. */
  readonly late: Position
  /** undefined: nothing was written. */
  readonly xid: string | undefined
  /** What it may have locked besides, as `allwrite.capture_locking()` says. */
  readonly locks?: string | undefined
  /** So many clients' have become this one. */
  readonly transactions: number
}

/** How the session's transactions end, as their statements and an abort see it: ending.ts. */
export interface TransactionEnd extends Committer {
  /** A COMMIT is on its way: an abort leaves no failed transaction behind. */
  readonly active: boolean
  end(chain?: boolean, last?: readonly Buffer[]): Promise<EndResult>
  /** The same for one that is captured: it has written rows at most, and at READ COMMITTED. */
  endCaptured(captured: Captured): Promise<EndResult>
  sendAhead(): void
  dropAhead(conflict: boolean): void
}

/** What ends its transactions by itself, while it runs: procedure.ts. */
export interface ProcedureEnd extends Committer {
  /** What must wait for the commit that is under way. */
  afterCommit(call: () => void): void
}

/** The node aborted the transaction under the statement that runs; `Core.aborted` tells why. */
export class TransactionAborted extends Error {
  constructor() {
    super('the transaction was aborted by the node')
    this.name = 'TransactionAborted'
  }
}
