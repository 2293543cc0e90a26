/**
 * The context that all sessions of a pool share.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { parseErrorFields } from '../../wire/pgwire/errors.ts'
import type { EndpointRoutes } from '../contract.ts'
import type { Contention } from './conflicts/contention.ts'
import { NoNodeError, type Connections, type PoolKey } from './connections/connections.ts'
import type { CommitProgress } from './connections/commit-progress.ts'
import type { ServerConnection } from './connections/server-connection.ts'
import type { Siblings } from './siblings.ts'
import type { PoolSettings } from './settings.ts'
import { errorFrame } from './errors.ts'
import type { AdmissionControl } from './admission/control.ts'
import type { LockRecovery } from './transaction/lock-recovery.ts'

export interface PoolLog {
  info(fields: object, message: string): void
  warn(fields: object, message: string): void
}

export interface SessionContext {
  /** A session counts as load on its current node. */
  readonly routes: EndpointRoutes
  readonly progress: CommitProgress
  readonly connections: Connections
  readonly siblings: Siblings
  readonly settings: PoolSettings
  readonly contention: Contention
  readonly admission: AdmissionControl
  readonly lockRecovery: LockRecovery
  /** Returns false if another proxy or endpoint may have clients that wait for locks. */
  readonly isOnlyPool: () => boolean
  /**
   * Fences a connection, so that it can commit nothing more, and returns the number of write transactions that it
   * committed. Returns undefined if no node could answer in time (ADR 29). A repeated call gives the same result.
   */
  readonly outcome: (connection: ServerConnection) => Promise<number | undefined>
  readonly counts: FailoverCounts
  /** How many of the replays in `counts.masked` returned different results. */
  failedReplays: number
  readonly log: PoolLog
}

/** Counters since the pool started. */
export interface FailoverCounts {
  /** Connections lost while a session was using them. */
  lost: number
  /** Transactions that were transparently replayed on another connection. */
  replayed: number
  /**
   * Transactions that failed (40001) because the replay differed, they were too large, or they lost too many
   * connections.
   */
  differed: number
  /** Transactions whose response was lost but that were found to have committed. */
  committed: number
  /** Conflicts hidden from the client by a replay. */
  masked: number
  /** Transactions whose outcome could not be determined in time (08007). */
  unknown: number
}

/** Thrown to end a session. `finalMessage` is the final message for the client, if any. */
export class SessionEnd extends Error {
  readonly finalMessage: Buffer | undefined

  constructor(finalMessage: Buffer | undefined) {
    super('session terminated')
    this.name = 'SessionEnd'
    this.finalMessage = finalMessage
  }
}

/** Returns the final message for the client of a session that ends for this reason. */
export function finalMessageFor(reason: unknown): Buffer | undefined {
  if (reason instanceof SessionEnd) return reason.finalMessage
  return reason instanceof NoNodeError ? reason.refusal : errorFrame(AllwriteError.from(reason), 'FATAL')
}

/**
 * Logs why the pool ended a session. The client may not receive the error, for example if it is in the middle of a row.
 */
export function logSessionEnd(
  { context, poolKey, partOpen }: { context: SessionContext; poolKey: PoolKey; partOpen: boolean },
  finalMessage: Buffer | undefined,
  thrown: unknown,
): void {
  const { sqlState, message, detail } = finalMessage ? parseErrorFields(finalMessage.subarray(5)) : {}
  const isExpected = thrown instanceof SessionEnd || thrown instanceof NoNodeError || thrown instanceof AllwriteError
  context.log[isExpected ? 'info' : 'warn'](
    {
      user: poolKey.user,
      sqlState,
      message,
      ...(detail === undefined ? {} : { detail }),
      undelivered: partOpen || finalMessage === undefined,
      ...(isExpected ? {} : { error: String(thrown) }),
    },
    'terminated a client session',
  )
}
