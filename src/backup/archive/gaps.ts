/**
 * Finds the journal positions that an archive should contain and does not.
 *
 * A gap before the newest backup can be normal: no follower ran, or the journal was trimmed while the follower was stopped. A gap after
 * it means that committed transactions cannot be restored.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { position as toPosition, type Position } from '../../core/ids.ts'
import { readJson, writeJson, type StoredBackup } from './catalog.ts'
import type { ArchivedFrame } from './journal-archive.ts'
import type { Destination } from '../destination/destination.ts'

/** A range of missing positions, inclusive. */
export interface Gap {
  readonly first: Position
  readonly last: Position
}

const endFile = 'end.json'

/** Records that the archive has reached this position. Without this record, the loss of the newest frames would leave no trace. */
export const writeEnd = (destination: Destination, position: Position): Promise<void> =>
  writeJson(destination, endFile, { position })

/** Returns 0 if no follower has recorded an end. */
export const readEnd = async (destination: Destination): Promise<number> =>
  ((await readJson(destination, endFile)) as { readonly position: number } | undefined)?.position ?? 0

/**
 * Returns the gaps between the first position that any backup needs and `end`, in ascending order.
 * @param frames sorted by their first position
 */
export const findGaps = (
  copies: readonly StoredBackup[],
  frames: readonly ArchivedFrame[],
  end: number,
): readonly Gap[] => {
  const gaps: Gap[] = []
  let next = Math.min(...copies.map(({ from }) => from))
  for (const { first, last } of [...frames, { first: end + 1, last: end }]) {
    if (first > next) gaps.push({ first: toPosition(next), last: toPosition(first - 1) })
    next = Math.max(next, last + 1)
  }
  return gaps
}

/** Returns the gaps that stop a restore of this backup before the end of the archive. */
export const gapsAfter = (gaps: readonly Gap[], copy: StoredBackup): readonly Gap[] =>
  gaps.filter(({ last }) => last >= copy.from)

/** Formats gaps for messages. */
export const gapsText = (gaps: readonly Gap[]): string =>
  `positions ${gaps.map(({ first, last }) => `${first} to ${last}`).join(', ')} are missing`

/** @param restorable the last position that can be restored, if there is one */
export const gapError = (gaps: readonly Gap[], restorable: Position | undefined): AllwriteError =>
  new AllwriteError('journal_corrupt', `the archived journal has a gap: ${gapsText(gaps)}`, {
    detail: 'Transactions in and after the gap cannot be restored.',
    hint: [
      'If the cluster is still running, take a new backup.',
      ...(restorable === undefined ? [] : [`To restore the state before the gap, use --position ${restorable}.`]),
    ].join(' '),
  })
