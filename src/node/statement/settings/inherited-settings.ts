/**
 * Checks ALTER DATABASE … SET and ALTER ROLE ALL SET, which also apply to the agent's role. A setting is accepted if it
 * is fixed for that role (catalog/agent-settings.ts), or if it affects only plans, limits and logging.
 *
 * @module
 */
import { isTunable } from '../../../postgres/index.ts'
import { isFixedForAgent } from '../../catalog/agent-settings.ts'
import type { RejectedStatement } from '../contract.ts'
import { refuse } from '../unsupported.ts'
import { isClientSetting } from './allwrite-settings.ts'
import { setClauseRefusal } from './set-and-show.ts'
import { text } from '../../parser/tree.ts'
import type { Tree } from '../../parser/tree.ts'

const inert: ReadonlySet<string> = new Set(
  `temp_buffers constraint_exclusion cursor_tuple_fraction plan_cache_mode recursive_worktable_factor synchronize_seqscans
  max_parallel_workers parallel_leader_participation gin_pending_list_limit io_combine_limit backend_flush_after
  log_duration log_lock_waits log_lock_failures log_temp_files log_min_messages log_min_error_statement log_error_verbosity
  log_parameter_max_length log_statement_sample_rate compute_query_id track_wal_io_timing client_connection_check_interval
  md5_password_warnings application_name`.split(/\s+/),
)

const isInheritable = (name: string): boolean =>
  name.startsWith('allwrite.')
    ? isClientSetting(name)
    : isFixedForAgent(name) || isTunable(name) || inert.has(name) || /\.|^(?:geqo|vacuum_|tcp_)/.test(name)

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
