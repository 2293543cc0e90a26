/**
 * Checks ALTER DATABASE … SET and ALTER ROLE ALL SET, which also apply to the agent's role. A setting is accepted if it
 * is fixed for that role (catalog/agent-settings.ts), or if postgresql.conf accepts it, which that role inherits too.
 *
 * @module
 */
import { rejectionReasonOf } from '../../../postgres/index.ts'
import { isFixedForAgent } from '../../catalog/agent-settings.ts'
import type { RejectedStatement } from '../contract.ts'
import { refuse } from '../unsupported.ts'
import { isClientSetting } from './allwrite-settings.ts'
import { setClauseRefusal } from './set-and-show.ts'
import { text } from '../../parser/tree.ts'
import type { Tree } from '../../parser/tree.ts'

/** Without the counters, the database would reject all DDL, including the command that resets the setting. */
const neededForDdl = 'track_counts'

const isInheritable = (name: string): boolean =>
  name.startsWith('allwrite.')
    ? isClientSetting(name)
    : isFixedForAgent(name) ||
      name === 'tcp_user_timeout' ||
      (name !== neededForDdl && rejectionReasonOf(name) === undefined)

/**
 * Returns the rejection for the command's SET or RESET clause, or undefined if it is allowed. RESET is always allowed,
 * because it only removes a setting.
 */
export function inheritedSettingRefusal(
  clause: Tree,
  source: string,
  tag: string,
  offset: number,
  command: 'ALTER DATABASE' | 'ALTER ROLE ALL',
): RejectedStatement | undefined {
  const kind = text(clause['kind'])
  if (kind === 'VAR_RESET' || kind === 'VAR_RESET_ALL') return undefined
  const refused = setClauseRefusal(clause, source, tag, offset)
  const name = (text(clause['name']) ?? '').toLowerCase()
  if (refused !== undefined || isInheritable(name)) return refused
  return refuse(source, tag, offset, `${command} … SET "${name}"`, {
    detail: 'The agent’s own sessions would inherit the setting.',
    hint: 'Use ALTER ROLE … SET for the roles that need it.',
  })
}
