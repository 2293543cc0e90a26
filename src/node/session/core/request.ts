/**
 * The state of one client request: a Query, a FunctionCall, or the messages up to a Sync. The session replaces the object
 * when the client has its response, so the pool's conditions for the next request go into the new one.
 *
 * @module
 */
import type { AgentWait } from '../../../core/activity/load.ts'
import type { AllwriteError } from '../../../core/errors.ts'
import type { Position } from '../../../core/ids.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import type { ClassifiedQuery } from '../../statement/contract.ts'
import type { SessionLockChanges } from './session-locks.ts'
import type { Transaction } from './state.ts'

export class Request {
  /** The first message, until one of the request's statements runs. */
  first: ClientFrame | undefined
  /** Unix time in ms. Undefined on the fast path, where nothing waits in the agent. */
  start: number | undefined
  /** The amount of the client's input for which the node has caught up as the consistency level requires. */
  consistentBytes = 0
  /** The pool's conditions (core/placement.ts). */
  placementFlags = 0
  /** True if the request is declined because this node lags. */
  isBehind = false
  /** True once it has a statement that ends the READ ONLY transaction which those conditions have admitted. */
  endsBlock = false
  /** True if a pool is replaying the request after it lost a connection. */
  isReplay = false
  /** An error that prevents the request from running. Its first statement reports it. */
  failure: AllwriteError | undefined
  /** The error of a cancel that hit one of the agent's statements (backend/channel.ts). */
  hiddenCancel: Buffer | undefined
  /** True if a cancel arrived while its transaction was submitted. The request is then not retried. */
  isCancelledLate = false
  /** Interrupts the current wait in the agent. */
  onCancel: (() => void) | undefined
  /** Names that wait, for monitoring. */
  waitsFor: AgentWait | undefined
  /** True if a Query or FunctionCall has interrupted the batch. That message continues the request. */
  isInterrupted = false
  hasDdl = false
  /** True if its latest concurrent index command had nothing to do concurrently, for example because of IF NOT EXISTS. */
  hasSkippedCommand = false
  /** True if the request is being retried after a conflict. */
  isRetry = false
  /** The applied position before its first query that ran outside a transaction. */
  readFrom: Position | undefined
  /** Its last transaction that has ended. */
  lastTransaction: Transaction | undefined
  /** The number of transactions that its procedures have committed. */
  procedureCommits = 0
  sessionLocks: SessionLockChanges | undefined
  /** The target of its last call to an external service that must not be repeated. */
  externalCall: string | undefined
  /** The classification of its latest long SQL string (requests/long-sql.ts). Without a scope, it holds for the whole request. */
  longSql: (ClassifiedQuery & { readonly text: string; readonly scope?: string }) | undefined
  /** Called when the client has been sent the response, or the session's final error. */
  onAnswered: (() => void) | undefined

  /** Names what the request has called that a rollback does not undo, if anything. It is then not retried. */
  get unrepeatableCall(): string | undefined {
    return this.sessionLocks?.isUnchanged === false ? 'a session-level advisory lock function' : this.externalCall
  }
}
