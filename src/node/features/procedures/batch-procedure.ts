/**
 * What ends transactions by itself (procedure.ts), as the first that an extended batch runs. Its statement was prepared with the names of twins.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import type { CycleOptions } from '../../session/channel.ts'
import type { Core } from '../../session/core.ts'
import { procedureAnswered, runProcedure } from './procedure.ts'
import type { UnitResult } from '../../session/retry.ts'
import type { Segment } from '../../session/segment.ts'
import { note } from '../../session/note.ts'
import { shownError } from '../../session/shown.ts'
import type { ClassifiedStatement, WriteStatement } from '../../statement/contract.ts'
import type { ProcedurePlan } from '../../statement/plan.ts'
import { textWithTwins } from './twins.ts'

export const maySayCommit = (statement: ClassifiedStatement): statement is WriteStatement =>
  statement.kind === 'write' && statement.endsTransactions === true

/**
 * A statement that is to be prepared, and its text with the names of twins. Without such a text it counts as one that ends no transactions: only twins
 * may run outside of ours, whatever their procedures become later. @throws as Core.exchange
 */
export async function withTwins(
  core: Core,
  statement: WriteStatement,
): Promise<readonly [WriteStatement, string | undefined] | AllwriteError> {
  const text = core.state === 'failed' ? undefined : await textWithTwins(core, statement)
  if (text instanceof AllwriteError) return text
  if (text !== undefined) return [statement, text]
  const { endsTransactions: _, ...others } = statement
  return [others, undefined]
}

interface BatchProcedure {
  /** What the batch has up to here. */
  readonly segment: Segment
  readonly execute: Buffer
  readonly plan: ProcedurePlan
  /** The whole batch may run again. */
  readonly mayHold: boolean
}

/** Sends what the batch has up to here, and the Execute. A result: it failed, and the client was told, or it may run again. @throws as runProcedure */
export async function procedureOfBatch(
  core: Core,
  { segment, execute, plan, mayHold }: BatchProcedure,
): Promise<UnitResult | undefined> {
  const { statement } = plan
  if (mayHold) core.out.hold()
  segment.push(execute, { kind: 'execute', plan })
  note(core, plan)
  const options: Pick<CycleOptions, 'track' | 'error'> = {
    track: segment.track(core),
    error: (fields, frame) => shownError(core, 0, fields, frame),
  }
  const result = await runProcedure(core, statement.tag, segment.take(true), options, false)
  const told = await procedureAnswered(core, result)
  return result.kind === 'done' ? undefined : told
}
