/**
 * ALTER SYSTEM changes the server of one node, and may set only planner, vacuum and checkpoint settings. The other
 * settings must be equal on all nodes, or are managed by the agent.
 *
 * @module
 */
import { isTunable } from '../../../postgres/index.ts'
import type { RejectedStatement } from '../contract.ts'
import { refuse } from '../unsupported.ts'
import { text } from '../../parser/tree.ts'
import type { Tree } from '../../parser/tree.ts'

/**
 * Returns the rejection for the SET or RESET clause of an ALTER SYSTEM, or undefined if it is allowed. RESET is always
 * allowed, because it only removes a setting.
 */
export function systemSettingRefusal(
  clause: Tree,
  source: string,
  tag: string,
  offset: number,
): RejectedStatement | undefined {
  const kind = text(clause['kind'])
  if (kind === 'VAR_RESET' || kind === 'VAR_RESET_ALL') return undefined
  const name = (text(clause['name']) ?? '').toLowerCase()
  if (isTunable(name)) return undefined
  return refuse(source, tag, offset, `ALTER SYSTEM SET "${name}"`, {
    detail: 'ALTER SYSTEM changes only one node, and the setting must be equal on all nodes.',
    hint: 'Only planner, vacuum and checkpoint settings are allowed. Use "allwrite config set" for other settings.',
  })
}
