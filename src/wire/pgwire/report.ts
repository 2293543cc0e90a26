/**
 * The one message with which an agent tells a pool what its client must not see (ADR 98). A report keeps its place among the responses,
 * so the pool has it before the client can act on them. Fields that are marked as urgent overtake buffered responses, because the pool
 * needs them even if the node dies during the request.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { frame } from './messages.ts'

/**
 * How a statement may change its session. The pool then reads the state before it releases the backend.
 * - `code`: it calls code that the agent cannot analyze.
 * - `confined`: it calls code that names nothing which could change the session. If the node fails first, the pool relies on that.
 * - `incidental`: it calls none, but the server may run some for it, such as an event trigger.
 * - `cursor`: it moves or closes a cursor.
 * - `locks`: it changes nothing but session-level advisory locks.
 * - `pid`: it has read the session's process ID.
 */
export type SessionChange =
  | 'code'
  | 'confined'
  | 'incidental'
  | 'cursor'
  | 'locks'
  | 'pid'
  | 'prepare'
  | `setting ${string}`
  | `discard ${string}`

/**
 * - `terminated`: a user has terminated the backend. The FATAL error follows.
 * - `oldDefaults`: a new connection would get other defaults, or be rejected.
 * - `blocksDatabaseCommand`: the database is about to be dropped or copied.
 * - `shortage`: another login has hit a connection limit.
 */
export type ConnectionEvent = 'terminated' | 'oldDefaults' | 'blocksDatabaseCommand' | 'shortage'

/**
 * A lock that lasts until its transaction ends (ADR 106).
 * - `local`: a row or table lock that a statement has requested explicitly.
 * - `advisory`: an advisory lock, which any session of the cluster can take as soon as it is lost.
 */
export type LockKind = 'local' | 'advisory'

/** What a request will return if its transaction commits (ADR 29). */
export interface CommitAnnouncement {
  /** The connection's number of committed write transactions, including this one. */
  readonly count: number
  /** The rest of the response up to its ReadyForQuery, in base64. */
  readonly response: string
}

export interface Report {
  readonly change?: SessionChange | undefined
  /** The number of `incidental` reports that are revoked, because the transaction has committed without running user code. */
  readonly revokes?: number
  /** The next DEALLOCATE drops this prepared statement if it succeeds. The name's bytes are decoded as latin1. */
  readonly deallocates?: string
  /** Follows a PREPARE. The name is as in `deallocates`, and the settings are those of parse-settings.ts. */
  readonly prepared?: { readonly name: string; readonly settings: Readonly<Record<string, string>> }
  /** The result of `allwrite.sequence_values()`, or an empty string if the next statement may allocate values. */
  readonly sequenceValues?: string
  /**
   * Urgent. An effect that a rollback does not undo, and that a replay would repeat: a call to an external service (ADR 80), a procedure
   * that commits, or a change to the session-level advisory locks (ADR 49). `locksRestored` revokes the request's `locksChanged`.
   */
  readonly effect?: 'externalCall' | 'procedure' | 'locksChanged' | 'locksRestored'
  /** Urgent. The session's count of an advisory lock (`space:key:shared`) has changed, or it has released all of them. */
  readonly lockChange?: { readonly lock: string; readonly by: number } | 'none'
  /** Urgent. The session has read its process ID, which the cluster now lists under this connection if it is `movable` (ADR 52). */
  readonly pid?: 'movable' | 'immovable'
  /** Accompanies an `externalCall` that stands for code which may act outside the database, possibly only in its COMMIT. */
  readonly isExternalCode?: true
  /** The results that follow may show the client that it has this lock. */
  readonly lock?: LockKind
  /** Urgent. */
  readonly announcement?: CommitAnnouncement
  /** The connection's number of committed write transactions. */
  readonly commits?: number | undefined
  /** The position that other nodes need for the client's commit or notification. After a failed wait, the node's own position. */
  readonly position?: number
  /** The newest position whose changes the session may have seen. */
  readonly visible?: number
  readonly event?: ConnectionEvent
  /** The CPU time of the transaction that is ending, if the pool has asked for it (ADR 100). */
  readonly cpuMs?: number
  /** The signal that has ended the backend during the request, and thereby crashed the server. */
  readonly crashSignal?: number
}

export const crashError = (signal: number): AllwriteError =>
  new AllwriteError('unavailable', `the server process of this session was terminated by signal ${signal}`, {
    sqlState: '57P02',
    detail:
      'Its node is restarting. The statement is not repeated on another node, because it may have caused the crash.',
    hint: "Check the node's postgres.log. Signal 9 usually means that the machine ran out of memory.",
  })

export const reportMessage = (report: Report): Buffer => frame('r', Buffer.from(JSON.stringify(report)))

/** @throws AllwriteError protocol */
export function readReport(buffer: Buffer, start: number, end: number): Report {
  try {
    return JSON.parse(buffer.toString('utf8', start + 5, end)) as Report
  } catch (cause) {
    throw new AllwriteError('protocol', 'invalid report from a node', { cause })
  }
}

/** Tells an agent that the next request has already been sent on a connection that was lost, so it may have made external calls. */
export const replayMarkMessage: Buffer = frame('r', Buffer.alloc(0))
