/**
 * Locks the tables that DDL needs before the DDL starts (ADR 18).
 *
 * Rows in other tables may reference the table's rows, and applying them takes no lock for that. Such a record, or a
 * row lock, therefore conflicts with the DDL if it comes after the position where the DDL began. The DDL waits in the
 * lock queue for each of this node's writers, and would then lose to all of them. If it begins after it holds the lock,
 * it loses to none.
 *
 * @module
 */
import { waitForLocalCommits } from '../../contract.ts'
import type { AdvanceLock } from '../../statement/contract.ts'
import type { Plan } from '../../statement/plan.ts'
import { withoutContext } from '../protocol/errors.ts'
import type { RoundTripResult } from '../backend/channel.ts'
import type { Core } from '../core/core.ts'

const locksOf = (plans: readonly Plan[]): readonly AdvanceLock[] =>
  plans.flatMap(({ statement }) => (statement?.kind === 'write' && statement.schemaTables?.first) || [])

/** Whether {@link lockTablesInAdvance} has anything to lock. */
export const needsLocksInAdvance = (plans: readonly Plan[]): boolean => locksOf(plans).length > 0

/**
 * Takes the locks in the open transaction. @returns the failed answer, if any. The client has then received the error
 * as if the statement itself had failed
 */
export async function lockTablesInAdvance(core: Core, plans: readonly Plan[]): Promise<RoundTripResult | undefined> {
  const locks = locksOf(plans)
  const answer = await core.call('lock_first', [JSON.stringify(locks)])
  if (answer.error && answer.errorFrame) {
    core.out.push(withoutContext(answer.errorFrame))
    return answer
  }
  const { work } = core
  if (answer.value !== 't' || work.mayLock || work.mayHaveUndecodedWrites) return undefined
  await waitForLocalCommits(core.options.nodeApi)
  work.early = undefined
  core.recordEarlyPosition()
  return undefined
}
