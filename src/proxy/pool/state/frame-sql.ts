/**
 * Finds the SQL text that a client's message refers to.
 *
 * @module
 */
import type { ClientFrame } from '../../../login/client-input.ts'
import { readBind, readParse, readQuery } from '../../../wire/pgwire/messages.ts'
import { frontend } from '../messages/frames.ts'
import type { SessionState } from './state.ts'

/** Returns the message's SQL, or an empty string if it does not refer to a statement. */
export function sqlOfFrame(frame: ClientFrame, state: SessionState): string {
  if (frame.type === frontend.query) return readQuery(frame.bytes).toString()
  if (frame.type === frontend.parse) return readParse(frame.bytes).sql.toString()
  const body = frame.type === frontend.bind ? state.statements.get(readBind(frame.bytes).statement)?.body : undefined
  return body?.toString('utf8', 0, body.indexOf(0)) ?? ''
}
