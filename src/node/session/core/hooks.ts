/**
 * The hooks through which features take part in a session (feature.ts).
 *
 * A hook with nothing to do returns undefined, never a promise, so that an ordinary statement pays one call per hook.
 * `onBind`, `withStatements`, `beforeCommit`, `editError`, `beforeRetry` and `onRequestEnd` run for every feature. For the other
 * hooks, the first feature that returns a result handles the event.
 *
 * @module
 */
import type { AllwriteError } from '../../../core/errors.ts'
import type { ErrorFields } from '../../../wire/pgwire/errors.ts'
import type { ClassifiedStatement, ConcurrentStatement } from '../../statement/contract.ts'
import type { Plan } from '../../statement/plan.ts'
import { groupHooks, type HookLists } from '../../util/hooks.ts'
import type { RoundTripResult } from '../backend/channel.ts'

/** Removes the cause of an error. Resolves to true if a retry can succeed. */
export type Remedy = () => Promise<boolean>

/** The calls that turn a statement into a bulk load (requests/bulk-load.ts). */
export interface BulkLoad {
  /** Present for COPY … FROM STDIN: valid input that has no rows. */
  readonly emptyData: Buffer | undefined
  /**
   * Resolves to the number of bytes of client data from which the statement is a bulk load, to undefined if it is none, or
   * to the result of a call that failed.
   */
  threshold(): Promise<number | undefined | RoundTripResult>
  /** Runs before the statement. If its value is `yes`, `end` must follow a statement that succeeds. */
  begin(): Promise<RoundTripResult>
  /** @param rows the number in the statement's command tag */
  end(rows: string): Promise<RoundTripResult>
}

export interface SessionHooks {
  /** Returns true if `beforeStatements` has work for this statement, which then takes no fast path. */
  readonly delays?: (statement: ClassifiedStatement | undefined) => boolean
  /**
   * Runs before statements are sent, if `delays` is true for one of them. A defined result means that the client has
   * been sent an error, and the statements do not run.
   */
  readonly beforeStatements?: (plans: readonly Plan[]) => Promise<RoundTripResult | 'cancelled' | undefined>
  /** Receives each Bind message that takes no fast path, before its statement runs. */
  readonly onBind?: (message: Buffer) => void
  /** Sends a call in the same write as the statements, ahead of them. */
  readonly withStatements?: (plans: readonly Plan[]) => Promise<unknown> | undefined
  /** Returns the name of a SQL function to call after this statement. If the function fails, so does the statement. */
  readonly checkAfter?: (statement: ClassifiedStatement | undefined) => string | undefined
  /** Runs just before a statement of the simple protocol is sent. Returns a result if it may be a bulk load. */
  readonly planLoad?: (statement: ClassifiedStatement) => BulkLoad | undefined
  /** Runs a command that is not allowed in a transaction block, and sends its response unless it fails. */
  readonly runCommand?: (statement: ConcurrentStatement) => Promise<AllwriteError | undefined> | undefined
  /** Returns the plan for a FunctionCall message, if the feature knows the function with this OID. */
  readonly planOfCall?: (oid: number) => Plan | undefined
  /** Runs before the transaction is captured. An error rolls the transaction back. */
  readonly beforeCommit?: () => Promise<AllwriteError | undefined> | undefined
  /** Replicates a write that logical decoding does not show. @param write the result of `allwrite.unseen_writes()` */
  readonly onUndecodedWrite?: (write: string) => Promise<AllwriteError | undefined> | undefined
  /** Returns true if an error in an explicit transaction must wait for `replaceError`. */
  readonly withholdsError?: (fields: ErrorFields) => boolean
  /** Returns the frame to send for a withheld error, or for the error of a COMMIT. */
  readonly replaceError?: (fields: ErrorFields, frame: Buffer) => Promise<Buffer> | undefined
  /** Edits the text of a statement's error. */
  readonly editError?: (frame: Buffer) => Buffer
  /** Returns the remedy for an error that ended an implicit transaction. */
  readonly remedyOf?: (fields: ErrorFields) => Remedy | undefined
  /** Runs before a request that lost a conflict is retried. */
  readonly beforeRetry?: (signal: AbortSignal) => Promise<void>
  /** Called when the client has its response. @param open true if the transaction stays open */
  readonly onRequestEnd?: (open: boolean) => void
}

export const groupSessionHooks = (features: readonly SessionHooks[]): HookLists<SessionHooks> =>
  groupHooks(features, {
    delays: [],
    beforeStatements: [],
    onBind: [],
    withStatements: [],
    checkAfter: [],
    planLoad: [],
    runCommand: [],
    planOfCall: [],
    beforeCommit: [],
    onUndecodedWrite: [],
    withholdsError: [],
    replaceError: [],
    editError: [],
    remedyOf: [],
    beforeRetry: [],
    onRequestEnd: [],
  })
