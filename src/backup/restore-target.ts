/**
 * Determines which base backup a restore starts from, and up to which position it can recover.
 *
 * @module
 */
import { isDeepStrictEqual } from 'node:util'
import { AllwriteError } from '../core/errors.ts'
import type { Position } from '../core/ids.ts'
import { listBackups, type StoredBackup } from './archive/catalog.ts'
import type { TimedPosition } from './archive/frame.ts'
import { findGaps, gapError, gapsAfter, gapsText, readEnd, type Gap } from './archive/gaps.ts'
import { framesFrom, listFrames, type ArchivedFrame } from './archive/journal-archive.ts'
import type { Destination } from './destination/destination.ts'
import { positionAt, readSeen, timeText } from './archive/times.ts'

/** A snapshot of an archive's contents. */
export interface Archive {
  readonly destination: Destination
  /** Sorted oldest first. */
  readonly copies: readonly StoredBackup[]
  readonly frames: readonly ArchivedFrame[]
  readonly seen: TimedPosition | undefined
  /** The highest position that is known to have been archived; 0 if there is none. */
  readonly end: number
  readonly gaps: readonly Gap[]
}

/** Limits the listings of an archive whose gaps keep changing, as they do while it is pruned. */
const listingsMax = 4

/**
 * Lists the contents of an archive.
 *
 * @throws AllwriteError configuration if the destination contains no archive
 */
export const readArchive = async (destination: Destination): Promise<Archive> => {
  const copies = await listBackups(destination)
  // Read this before listing the frames, so that the listing includes every entry up to `seen`.
  const seen = await readSeen(destination)
  const recorded = Math.max(await readEnd(destination), seen?.position ?? 0, copies.at(-1)?.position ?? 0)
  // A listing is not atomic, so it can miss frames that a follower is compacting. A gap counts if two listings in a row show it.
  let previous: readonly Gap[] = []
  for (let listings = 1; ; listings++) {
    const frames = await listFrames(destination)
    const end = frames.reduce((highest, { last }) => Math.max(highest, last), recorded)
    const gaps = findGaps(copies, frames, end)
    if (gaps.length === 0 || isDeepStrictEqual(gaps, previous) || listings === listingsMax) {
      return { destination, copies, frames, seen, end, gaps }
    }
    previous = gaps
  }
}

/**
 * Returns the last position to which a backup can be restored, and the time at which the journal ended there.
 *
 * @returns undefined if even the backup's own position is unreachable, because the archive has lost entries that it
 * needs
 */
export const latestRestorePoint = ({ frames, seen }: Archive, copy: StoredBackup): TimedPosition | undefined => {
  const last = framesFrom(frames, copy.from).at(-1)
  // A copy of a cluster without commits needs no entry.
  if (last === undefined) return copy.from > copy.position ? copy : undefined
  if (last.last < copy.position) return undefined
  if (seen?.position === last.last) return seen
  return last.last === copy.position ? copy : { position: last.last, ms: last.ms }
}

/** The target of a restore. */
export type RestoreTarget =
  | { readonly kind: 'end' }
  | { readonly kind: 'position'; readonly position: Position }
  /** Unix time, ms. */
  | { readonly kind: 'time'; readonly ms: number }

export interface RestorePlan {
  readonly copy: StoredBackup
  /** The last position that will be restored. */
  readonly to: Position
  /** Set if the target is the end of the archive. Later commits are not in the archive. */
  readonly endsAt: TimedPosition | undefined
}

/**
 * Returns the newest base backup from which the target can be reached.
 *
 * @throws AllwriteError journal_corrupt if the target is the end of the archive and a gap precedes it
 * @throws AllwriteError position_trimmed if the target cannot be restored
 */
export const chooseBackup = async (archive: Archive, wanted: RestoreTarget): Promise<RestorePlan> => {
  const reaches = archive.copies.flatMap((copy) => {
    const end = latestRestorePoint(archive, copy)
    return end === undefined ? [] : [{ copy, end }]
  })
  const newest = reaches.at(-1)
  const last = archive.copies.at(-1)
  const blocking = last === undefined ? [] : gapsAfter(archive.gaps, last)
  if (blocking.length > 0 && (wanted.kind === 'end' || newest === undefined))
    throw gapError(blocking, newest?.end.position)
  if (newest === undefined) throw new AllwriteError('position_trimmed', 'the archive has no complete backup')
  if (wanted.kind === 'end') return { copy: newest.copy, to: newest.end.position, endsAt: newest.end }
  const to = wanted.kind === 'position' ? wanted.position : await positionAt(archive, wanted.ms)
  const found = reaches.findLast(({ copy, end }) => copy.position <= to && to <= end.position)
  if (found !== undefined) return { copy: found.copy, to, endsAt: undefined }
  const gap = archive.gaps.findLast(({ first }) => first <= to)
  throw new AllwriteError('position_trimmed', `position ${to} cannot be restored from this archive`, {
    detail: `The archive covers ${reaches.map(({ copy, end }) => `positions ${copy.position} to ${end.position} (${timeText(copy.ms)} to ${timeText(end.ms)})`).join(', ')}.${gap === undefined ? '' : ` The archived journal has a gap: ${gapsText([gap])}.`}`,
  })
}
