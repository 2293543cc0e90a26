/**
 * What the client is shown in place of the server's own messages: of a setting that the session plays, of a rewritten statement, of errors.
 *
 * @module
 */
import { commandComplete, dataRowOfText } from '../../wire/pgwire/messages.ts'
import { noticeResponse, type ErrorFields } from '../../wire/pgwire/errors.ts'
import { backendType } from '../../wire/pgwire/frames.ts'
import { shiftPosition, withoutOwnContext } from './answers.ts'
import type { Core } from './core.ts'
import { sequenceError, sequenceExhausted } from '../features/sequences/session.ts'
import type { Plan } from '../statement/plan.ts'
import { withoutTwins } from '../features/procedures/twins.ts'
import { keyError, mayBeTaken } from '../features/taken-keys/taken-keys.ts'

/** A plan has {@link shownInstead}: only then it is asked for each row. */
export const showsInstead = ({ wish, statement }: Plan): boolean =>
  wish?.kind === 'show' || (statement?.kind === 'write' && statement.shownTag !== undefined)

/** What the client is shown instead of a message of the backend's: an answer by the wish, a rewritten statement's own tag. */
export function shownInstead(core: Core, { wish, statement }: Plan, type: number): Buffer | undefined {
  if (type === backendType.complete && statement?.kind === 'write' && statement.shownTag !== undefined)
    return commandComplete(statement.shownTag)
  if (type !== backendType.row || wish?.kind !== 'show') return undefined
  return wish.always || core.state === 'idle' ? dataRowOfText(core.wish.text) : undefined
}

/** Whether the client wants to hear notices of ours. The server does not report that setting: it is asked for where there is one to tell. */
export async function wantsNotices(core: Core): Promise<boolean> {
  const { value } = await core.call(core.options.functions.currentSetting, ['client_min_messages', 't'])
  return value !== 'warning' && value !== 'error'
}

/** What was rewritten, where that is to be known. */
export function rewritingOf(core: Core, { statement }: Plan): string | undefined {
  return statement?.kind === 'write' && core.state !== 'failed' ? statement.notice : undefined
}

export const tellRewriting = (core: Core, message: string): void =>
  core.out.push(noticeResponse({ severity: 'NOTICE', sqlState: '00000', message }))

/** An error of the client's transaction that is looked at before it is told: {@link withheldError} says what there is to tell. */
export const isWithheld = (core: Core, fields: ErrorFields): boolean =>
  core.state === 'client' && (fields.sqlState === sequenceExhausted || mayBeTaken(core, fields))

export const withheldError = (core: Core, fields: ErrorFields, frame: Buffer): Promise<Buffer> =>
  (fields.sqlState === sequenceExhausted ? sequenceError : keyError)(core, fields, frame)

/** A statement's error: at its place in the client's text; undefined: it is withheld. */
export const shownError = (core: Core, offset: number, fields: ErrorFields, frame: Buffer): Buffer | undefined =>
  isWithheld(core, fields)
    ? undefined
    : shiftPosition(withoutOwnContext(withoutTwins(frame, core.shownSchemas)), offset)
