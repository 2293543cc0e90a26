/**
 * The hook for procedures and DO blocks that end their own transactions. It replaces the session's commit path while
 * such a statement runs, so exactly one feature provides it.
 *
 * @module
 */
import type { AllwriteError } from '../../core/errors.ts'
import type { WriteStatement } from '../statement/contract.ts'
import type { ProcedurePlan } from '../statement/plan.ts'
import type { RequestResult } from './transaction/retry.ts'
import type { SessionHooks } from './hooks.ts'
import type { Segment } from './protocol/segment.ts'

export interface BatchProcedure {
  /** The batch's messages so far. */
  readonly segment: Segment
  readonly execute: Buffer
  readonly plan: ProcedurePlan
  /** True if the whole batch can be retried. */
  readonly mayHold: boolean
}

export interface ProcedureRunner extends SessionHooks {
  /**
   * Returns the SQL to run instead of the statement, undefined if the statement ends no transactions after all, or an
   * error if the client cancelled.
   * @param isPrepared true if the statement was already prepared with the replacement SQL
   */
  instrument(statement: WriteStatement, isPrepared?: boolean): Promise<string | undefined | AllwriteError>
  /** Runs instrumented SQL as a Query. Returns undefined if nothing ran. */
  runQuery(plan: ProcedurePlan, sql: string): Promise<RequestResult | undefined>
  /**
   * Sends a batch's messages so far and the Execute. Returns a result if the procedure failed: either the client has
   * received the error, or the batch may be retried.
   */
  runBatch(batch: BatchProcedure): Promise<RequestResult | undefined>
}
