/**
 * Checks an archive without restoring it.
 *
 * @module
 */
import { AllwriteError } from '../core/errors.ts'
import { missingFiles, damagedBackupError, type StoredBackup } from './archive/catalog.ts'
import { latestRestorePoint, type Archive } from './restore-target.ts'
import { gapError, gapsAfter } from './archive/gaps.ts'
import { damagedFrames, framesFrom } from './archive/journal-archive.ts'

export interface Inspection {
  /** The archive without the frames that were found damaged. */
  readonly usable: Archive
  /** Empty if a restore of the backup will find every object that it needs. */
  readonly problems: readonly AllwriteError[]
}

/**
 * Checks that a backup's files exist, that the journal after it is readable and, for the newest backup, that the journal has no gap.
 * @param readsFrames if false, only object names are checked, so a truncated frame is not detected
 */
export const inspectBackup = async (
  archive: Archive,
  copy: StoredBackup,
  readsFrames: boolean,
): Promise<Inspection> => {
  const { destination, frames } = archive
  const damaged = await damagedFrames(destination, readsFrames ? framesFrom(frames, copy.from) : [])
  const usable = { ...archive, frames: frames.filter((frame) => !damaged.has(frame)) }
  const problems = [...damaged.values()]
  const mustReach = copy === archive.copies.at(-1) ? archive.end : copy.position
  const gaps = gapsAfter(archive.gaps, copy).filter(({ first }) => first <= mustReach)
  if (gaps.length > 0) problems.push(gapError(gaps, latestRestorePoint(usable, copy)?.position))
  const [missing] = await missingFiles(destination, copy)
  if (missing !== undefined)
    problems.push(damagedBackupError(copy, `"${missing}" in "${destination.name}" is missing.`))
  return { usable, problems }
}

/** @throws AllwriteError journal_corrupt, if there are problems; it names all of them */
export const requireNoProblems = ([first, ...others]: readonly AllwriteError[]): void => {
  if (first === undefined) return
  if (others.length === 0) throw first
  throw new AllwriteError('journal_corrupt', first.message, {
    detail: [first.detail, ...others.map(({ message }) => `Also, ${message}.`)].join(' '),
    hint: first.hint,
  })
}
