/**
 * Runs the procedures and DO blocks of one session that end their own transactions (procedure.ts), in either protocol.
 *
 * @module
 */
import type { AllwriteError } from '../../../core/errors.ts'
import { query } from '../../../wire/pgwire/messages.ts'
import type { WriteStatement } from '../../statement/contract.ts'
import type { ProcedurePlan } from '../../statement/plan.ts'
import type { RoundTripOptions } from '../backend/channel.ts'
import type { Core } from '../core/core.ts'
import { errorForClient } from '../transaction/response-rewriting.ts'
import type { Segment } from '../transaction/segment.ts'
import { recordEffects } from '../transaction/effects.ts'
import type { RequestResult } from '../transaction/retry.ts'
import { hideInstrumentedCopies, instrumentStatement, type ProcedureSession } from './instrumented-copies.ts'
import { runProcedure, sendProcedureResult } from './procedure.ts'
import type { ProcedureServices } from './services.ts'

export interface BatchProcedure {
  /** The batch's messages so far. */
  readonly segment: Segment
  readonly execute: Buffer
  readonly plan: ProcedurePlan
  /** True if the whole batch can be retried. */
  readonly mayHold: boolean
  /** True unless a Sync follows. The procedure's last transaction then continues in the rest of the batch. */
  readonly staysOpen: boolean
}

export class ProcedureRunner {
  readonly #session: ProcedureSession
  readonly #error: NonNullable<RoundTripOptions['error']> = (fields, frame) =>
    errorForClient(this.#session.core, 0, fields, frame)
  readonly editError = (frame: Buffer): Buffer => hideInstrumentedCopies(frame, this.#session.shownSchemas)

  constructor(core: Core, services: ProcedureServices) {
    this.#session = { core, services, shownSchemas: new Map() }
  }

  /** See {@link instrumentStatement}. */
  instrument(statement: WriteStatement, isPrepared?: boolean): Promise<string | undefined | AllwriteError> {
    return instrumentStatement(this.#session, statement, isPrepared)
  }

  /** Runs instrumented SQL as a Query. Returns undefined if nothing ran. */
  async runQuery({ statement }: ProcedurePlan, sql: string): Promise<RequestResult | undefined> {
    const { core } = this.#session
    const options = { error: this.#error }
    const result = await runProcedure(this.#session, statement.tag, query(sql, core.encoding), options, 'query')
    return sendProcedureResult(core, result)
  }

  /**
   * Sends a batch's messages so far and the Execute. Returns a result if the procedure failed: either the client has
   * received the error, or the batch may be retried.
   */
  async runBatch({ segment, execute, plan, mayHold, staysOpen }: BatchProcedure): Promise<RequestResult | undefined> {
    const { core } = this.#session
    if (mayHold) core.out.hold()
    segment.push(execute, { kind: 'execute', plan })
    if (staysOpen) segment.executeOwn('BEGIN')
    recordEffects(core, plan)
    const options = { track: segment.track(core), error: this.#error }
    const result = await runProcedure(
      this.#session,
      plan.statement.tag,
      segment.take(true),
      options,
      staysOpen ? 'open' : 'synced',
    )
    if (core.state === 'implicit') recordEffects(core, plan)
    const answered = await sendProcedureResult(core, result)
    return result.kind === 'done' ? undefined : answered
  }
}
