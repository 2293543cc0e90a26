/**
 * Records information from a client message that the pool needs later: the state of its prepared statements, and SQL
 * strings that may name custom settings.
 *
 * @module
 */
import type { ClientFrame } from '../../../login/client-input.ts'
import { changesStatements, frontend } from './forward.ts'
import { isDatabaseDdl } from '../connections/database-presence.ts'
import type { PooledSession } from './session.ts'
import { mayAffectSession, maySetCustom } from './state.ts'

/** @returns a promise to await before forwarding the message, if any */
export function recordFrameEffects(session: PooledSession, { type, bytes }: ClientFrame): Promise<void> | undefined {
  const { state } = session
  const isRecorded = !session.recording.lost
  if (isRecorded && changesStatements(type, bytes)) session.statementsBefore ??= new Map(state.statements)
  if (type !== frontend.query && type !== frontend.parse) return undefined
  const text = bytes.toString('latin1', type === frontend.parse ? bytes.indexOf(0, 5) + 1 : 5)
  if (!mayAffectSession(text)) return undefined
  if (maySetCustom(text)) session.texts.add(text)
  const target = session.server?.target
  if (target === undefined || !isDatabaseDdl(text)) return undefined
  return session.context.siblings
    .call('all', 'connectToNamed', text, target, session.kind.database)
    .then(() => undefined)
}
