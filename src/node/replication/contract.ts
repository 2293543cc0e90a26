/**
 * The interface through which a feature answers commands of a replication connection in the server's place (relay.ts).
 *
 * @module
 */
import type { AllwriteError } from '../../core/errors.ts'
import type { ReplicationRequest } from '../parser/replication-commands.ts'

export interface ReplicationSession {
  /** The PID of the client's WAL sender. */
  readonly pid: number
  readonly isInTransaction: () => boolean
  /** Runs SQL in the client's WAL sender, and returns its last row. The client sees nothing of it. */
  readonly query: (sql: string) => Promise<readonly (string | null)[]>
  /** Sends messages to the client. Resolves when it can take more. */
  readonly send: (messages: Buffer) => Promise<void>
  /** Ends the connection with a FATAL error. */
  readonly end: (error: AllwriteError) => void
  /** Aborts when the connection ends. */
  readonly signal: AbortSignal
}

export interface ReplicationHandler {
  /**
   * Receives each Query. Returns a function that sends the whole response except ReadyForQuery, or undefined if the
   * server must respond.
   * @param request undefined for SQL, and for commands that concern no slot
   */
  claim(request: ReplicationRequest | undefined): Promise<(() => Promise<void>) | undefined>
  /** Receives the client's CopyData and CopyDone messages while that function runs. */
  receive(message: Buffer): void
  /** Called before the node ends the connection in an orderly way. Resolves within a bounded time, and never rejects. */
  finish(): Promise<void>
  /** Called after the connection has ended. Never rejects. */
  close(): Promise<void>
}
