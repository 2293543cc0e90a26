/**
 * Explains a failed replay to the operator: what has failed, and how much of the archive can still be restored.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { position as toPosition, type Position } from '../../core/ids.ts'
import type { StoredBackup } from '../archive/catalog.ts'
import type { TimedPosition } from '../archive/frame.ts'
import { lastTimeAt, timeText } from '../archive/times.ts'
import { latestRestorePoint, type Archive } from '../restore-target.ts'
import type { ReplayError } from './replay.ts'

/** A record of the archive cannot be applied to a base backup. */
export class UnrestorableError extends AllwriteError {}

const newBackupHint = 'If the cluster is still running, take a new base backup.'

/**
 * @param copy the base backup that was restored
 * @param command the command that restores from this archive, without a recovery target
 */
export async function explainReplayError(
  error: ReplayError,
  archive: Archive,
  copy: StoredBackup,
  command: string,
): Promise<UnrestorableError> {
  const point = error.position === undefined ? undefined : await lastPointBefore(archive, copy, error.position)
  const cause = `The archived journal cannot be applied to base backup ${copy.name}.`
  if (point === undefined) {
    return new UnrestorableError(error.code, error.message, {
      detail: error.position === undefined ? cause : `${cause} The archive has no earlier point that can be restored.`,
      hint: newBackupHint,
    })
  }
  return new UnrestorableError(error.code, error.message, {
    detail: `${cause} The last point that can be restored before that record is position ${point.position}, at ${timeText(point.ms)}.`,
    hint: `To restore to that point, run: ${command} --position ${point.position}\n       ${newBackupHint}`,
  })
}

/** If the failed record precedes the position of its own base backup, only an earlier backup can be restored. */
async function lastPointBefore(
  archive: Archive,
  failed: StoredBackup,
  at: Position,
): Promise<TimedPosition | undefined> {
  const candidates = archive.copies.slice(0, archive.copies.indexOf(failed) + 1)
  for (const copy of candidates.filter(({ position }) => position < at).toReversed()) {
    const end = latestRestorePoint(archive, copy)
    if (end === undefined) continue
    if (end.position < at) return end
    const position = toPosition(at - 1)
    return { position, ms: await lastTimeAt(archive, copy, position) }
  }
  return undefined
}
