/**
 * Replaces server messages before they reach the client: the tag of a rewritten statement, and errors.
 *
 * @module
 */
import { commandComplete } from '../../../wire/pgwire/messages.ts'
import { type ErrorFields } from '../../../wire/pgwire/errors.ts'
import { conflictError, errorFrame, shiftPosition, withoutOwnContext } from '../protocol/errors.ts'
import type { Core } from '../core/core.ts'
import type { SessionHandle } from '../core/handle.ts'
import type { Plan } from '../../statement/plan.ts'
import { firstResult } from '../../util/hooks.ts'

/** Returns the CommandComplete with the original tag, if the statement was rewritten to another command. */
export const originalCompletionOf = ({ statement }: Plan): Buffer | undefined =>
  statement?.kind === 'write' && statement.shownTag !== undefined ? commandComplete(statement.shownTag) : undefined

/**
 * Returns true if client_min_messages allows the agent's notices. The server does not report that setting, so it is
 * queried when there is a notice to send.
 */
export async function wantsNotices(session: SessionHandle): Promise<boolean> {
  const { value } = await session.call('current_setting', ['client_min_messages', 't'])
  return value !== 'warning' && value !== 'error'
}

/**
 * Returns true for an error in an explicit transaction that must be examined before it is sent. {@link withheldError}
 * returns the error to send.
 */
export const isWithheld = (core: Core, fields: ErrorFields): boolean =>
  core.state === 'explicit' && firstResult(core.hooks.withholdsError, fields) === true

export const withheldError = (core: Core, fields: ErrorFields, frame: Buffer): Promise<Buffer> =>
  firstResult(core.hooks.replaceError, fields, frame) ?? Promise.resolve(frame)

/**
 * Returns a statement's error with its position relative to the client's SQL string, or undefined if the error is
 * withheld.
 */
export function errorForClient(core: Core, offset: number, fields: ErrorFields, frame: Buffer): Buffer | undefined {
  if (isWithheld(core, fields)) return undefined
  // ROLLBACK TO has found no savepoint. The client must see the reason, so that it retries.
  const conflict = fields.sqlState === '3B001' ? core.work.abortedBy : undefined
  if (conflict) return errorFrame(conflictError(conflict))
  return shiftPosition(withoutOwnContext(core.hooks.editError.reduce((edited, edit) => edit(edited), frame)), offset)
}
