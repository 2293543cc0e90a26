/**
 * Finds the SQL text that a client's message refers to.
 *
 * @module
 */
import type { ClientFrame } from '../../../login/client-input.ts'
import { readBind, readParse, readQuery } from '../../../wire/pgwire/messages.ts'
import { frontend } from '../session/forward.ts'
import type { SessionState } from '../session/state.ts'
import type { Statement } from '../session/statement.ts'

/** Returns the message's SQL, or an empty string if it does not refer to a statement. */
export function sqlOfFrame(frame: ClientFrame, state: SessionState): string {
  if (frame.type === frontend.query) return readQuery(frame.bytes).toString()
  if (frame.type === frontend.parse) return readParse(frame.bytes).sql.toString()
  const statement = frame.type === frontend.bind ? statementOf(frame, state) : undefined
  return statement === undefined ? '' : textOfStatement(statement)
}

function statementOf({ bytes }: ClientFrame, state: SessionState): Statement | undefined {
  const { statement: name } = readBind(bytes)
  return name === '' ? state.unnamed : state.statements.get(name)
}

const textOfStatement = ({ body }: Statement): string => body.toString('utf8', 0, body.indexOf(0))
