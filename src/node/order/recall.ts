/**
 * Reads the journal again for a transaction that began before the certifier's history horizon, so that it can still be
 * certified (ADR 130).
 *
 * @module
 */
import type { RecalledKeys } from '../../core/certifier.ts'
import { decodeEntry } from '../../core/entry.ts'
import { AllwriteError } from '../../core/errors.ts'
import { position as toPosition, type Position } from '../../core/ids.ts'
import type { Journal } from '../../journal/contract.ts'

export interface RecallSource {
  readonly journal: Pick<Journal, 'read'>
  readonly abortedAt: (position: Position) => readonly number[]
  readonly signal: AbortSignal
}

/**
 * Adds the entries up to `to` that `recalled` lacks.
 * @throws AllwriteError conflict if the journal no longer has them
 */
export async function recallEntries(
  { journal, abortedAt, signal }: RecallSource,
  recalled: RecalledKeys,
  to: Position,
): Promise<void> {
  try {
    for await (const batch of journal.read(toPosition(recalled.through + 1), { to, signal }))
      for (const { position, id, payload } of batch)
        recalled.add(position, decodeEntry(id, payload), abortedAt(position))
  } catch (cause) {
    if (!(cause instanceof AllwriteError && cause.code === 'position_trimmed')) throw cause
    throw new AllwriteError('conflict', 'transaction is too old to be certified', {
      detail: 'The journal has reached its cap, and has deleted entries from after the first write of the transaction.',
      hint: 'Retry the transaction, or raise --journal-cap.',
      cause,
    })
  }
}
