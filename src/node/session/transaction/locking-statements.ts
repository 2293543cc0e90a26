/**
 * Handles statements that only lock rows and may therefore wait a long time. The transaction's later reads are at least
 * as new as the commit that it waited for (ADR 13, "Waiters").
 *
 * @module
 */
import { position } from '../../../core/ids.ts'
import type { Core } from '../core/core.ts'
import type { Plan } from '../../statement/plan.ts'
import { reclassify } from '../core/decode-sql.ts'
import { seesRows } from '../core/state.ts'

/**
 * Replaces `Core.recordEarlyPosition`. If the statement only locks rows, is alone in its request and is the first of an
 * explicit transaction, this returns a callback. The caller invokes it at the first row and at the statement's end,
 * before the client sees them, and it records the current position. Otherwise returns undefined.
 * @param hasMore true if the request has further statements
 */
export function recordLockingPosition(core: Core, plans: readonly Plan[], hasMore: boolean): (() => void) | undefined {
  const { work } = core
  if (!plans.some(seesRows)) return undefined
  const first = work.early === undefined
  core.recordEarlyPosition()
  const statement = plans[0]?.statement
  if (!first || hasMore || plans.length > 1 || statement?.kind !== 'write' || !statement.locksOnly) return undefined
  const [now = statement] = reclassify(core, statement)
  if (now.kind !== 'write' || !now.locksOnly) return undefined
  const { nodeApi } = core.options
  return () => {
    // The statement may have waited for a local transaction that is committing right now.
    if (work === core.work) work.held ??= position(Math.max(nodeApi.applied(), nodeApi.committing()))
  }
}

export const awaitsLockPosition = ({ work, options }: Core): boolean =>
  work.held !== undefined && work.held > options.nodeApi.applied()

/**
 * Waits, before the next statement, until the node has applied the position at which the locking statement held its
 * locks.
 */
export async function waitForLockPosition(core: Core): Promise<void> {
  const { held } = core.work
  if (held !== undefined && held > core.options.nodeApi.applied()) await core.options.nodeApi.whenApplied(held)
}
