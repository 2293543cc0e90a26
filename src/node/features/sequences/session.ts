/**
 * What a session does about sequences. Before a statement that may draw it waits for their numbering. Where a leased range is used up
 * all the same, a new one is asked for, and what needed it runs again, by us or by its client.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import type { ErrorFields } from '../../../wire/pgwire/errors.ts'
import { errorFrame, withoutContext } from '../../session/answers.ts'
import { cancelledBefore } from '../../session/before-sending.ts'
import type { Answer } from '../../session/channel.ts'
import type { Core } from '../../session/core.ts'
import type { ClassifiedStatement } from '../../statement/contract.ts'
import { drawnNames } from './drawing.ts'

/** SQLSTATE of a sequence at the end of its range. */
export const sequenceExhausted = '2200H'

/** Its transaction may have drawn before a jump, and have the old bounds still (jumps.ts). */
const hasOldBounds = ({ state, work, options }: Core): boolean =>
  state !== 'idle' && work.early !== undefined && (work.boundsMs ?? work.beganMs) < options.numbering.jumpedMs()

/** Whether {@link beforeDrawing} has anything to do. */
export const waitsToDraw = (core: Core, statement: ClassifiedStatement | undefined): boolean =>
  core.options.numbering.wants(statement) || (hasOldBounds(core) && drawnNames(statement).length > 0)

/** @returns the server's error, or that the wait was cancelled: the client was told, as if by the statement itself */
export async function beforeDrawing(
  core: Core,
  statements: readonly (ClassifiedStatement | undefined)[],
): Promise<Answer | 'cancelled' | undefined> {
  for (;;) {
    if (await cancelledBefore(core, core.options.numbering.bring(statements))) return 'cancelled'
    if (!hasOldBounds(core)) return undefined
    core.work.boundsMs = performance.now()
    const answer = await core.call(core.options.functions.seeBounds, [])
    if (answer.errorFrame === undefined) continue
    core.out.push(withoutContext(answer.errorFrame))
    return answer
  }
}

/** Asks for a new range of the sequence that an error names. False: there is none, the error stands. */
export async function newRange(core: Core, fields: ErrorFields): Promise<boolean> {
  try {
    const { message, detail } = fields
    await core.options.onSequenceExhausted(detail === undefined ? { message } : { message, detail })
    return true
  } catch (thrown) {
    core.options.log.warn({ error: String(thrown) }, 'a sequence got no new range')
    return false
  }
}

/** In a client's transaction: asks for a new range, and tells the client to try again if there is one. */
export async function sequenceError(core: Core, fields: ErrorFields, frame: Buffer): Promise<Buffer> {
  if (!(await newRange(core, fields))) return frame
  return errorFrame(
    new AllwriteError('conflict', 'could not serialize access: a sequence had to get a new range of values', {
      detail: fields.message,
      hint: 'Retry the transaction.',
    }),
  )
}
