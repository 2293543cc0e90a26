/**
 * Statements that only lock, and so may wait for long: what their transaction reads afterwards is as new as what they have waited for (ADR 13, "Waiters").
 *
 * @module
 */
import { position } from '../../core/ids.ts'
import type { Core } from './core.ts'
import type { Plan } from '../statement/plan.ts'
import { judgedAnew } from './read-text.ts'
import { seesRows } from './transaction.ts'

/**
 * In place of `Core.touch`: of a statement that only locks, is alone and the first of its client's transaction, it notes at which position its first row, or its
 * end, is seen, before the client sees it. The result is to be told of both; undefined: it is no such statement.
 * @param goesOn more statements came with it: it is not alone
 */
export function touchLocking(core: Core, plans: readonly Plan[], goesOn: boolean): (() => void) | undefined {
  const { work } = core
  if (!plans.some(seesRows)) return undefined
  const first = work.early === undefined
  core.touch()
  const statement = plans[0]?.statement
  if (!first || goesOn || plans.length > 1 || statement?.kind !== 'write' || !statement.locksOnly) return undefined
  const [now = statement] = judgedAnew(core, statement)
  if (now.kind !== 'write' || !now.locksOnly) return undefined
  const { gate } = core.options
  return () => {
    // What an own transaction commits at this moment may be whom it has waited for.
    if (work === core.work) work.held ??= position(Math.max(gate.applied(), gate.committing()))
  }
}

/** Behind it, before the next statement runs: that sees all up to where the first one held its locks. */
export async function whenHeldApplied(core: Core): Promise<void> {
  const { held } = core.work
  if (held !== undefined && held > core.options.gate.applied()) await core.options.gate.whenApplied(held)
}
