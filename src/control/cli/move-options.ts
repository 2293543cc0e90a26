/**
 * The options of the commands that move sessions to another node.
 *
 * @module
 */
import { Option } from 'commander'
import { parseDurationMs } from '../../core/duration.ts'
import type { ControlRequest, MoveTerms } from '../control-socket/server.ts'
import { fieldsOf } from '../json.ts'
import { checkedOption } from './option.ts'

export const sessionsOption = (standard: MoveTerms['sessions']): Option =>
  new Option('--sessions <action>', 'what to do with sessions that cannot move, such as those with temporary tables')
    .choices(['wait', 'end'])
    .default(standard)

export const timeoutOption = (): Option =>
  checkedOption('--timeout <time>', 'how long to wait for those sessions (default: 1min)', undefined, parseDurationMs)

export function moveTermsOf(options: unknown): Pick<ControlRequest, 'sessions' | 'timeoutMs'> {
  const { sessions, timeout } = fieldsOf(options)
  return { sessions: sessions === 'end' ? 'end' : 'wait', ...(typeof timeout === 'number' && { timeoutMs: timeout }) }
}
