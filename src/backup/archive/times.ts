/**
 * Maps a timestamp to the position at which the journal ended at that time, from the times that the archiver has recorded
 * (commit-times.ts).
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { position as toPosition, type Position } from '../../core/ids.ts'
import { readJson, writeJson, type StoredBackup } from './catalog.ts'
import type { TimedPosition } from './frame.ts'
import { gapsAfter, gapsText, type Gap } from './gaps.ts'
import { framesFrom, readFrame, type ArchivedFrame } from './journal-archive.ts'
import type { Destination } from '../destination/destination.ts'

const seenFile = 'seen.json'

/** Records a time at which the archive contained every commit. */
export const writeSeen = (destination: Destination, seen: TimedPosition): Promise<void> =>
  writeJson(destination, seenFile, seen)

/** Returns the last time recorded by `writeSeen`, or undefined if the journal was never followed. */
export const readSeen = async (destination: Destination): Promise<TimedPosition | undefined> => {
  const seen = (await readJson(destination, seenFile)) as TimedPosition | undefined
  return seen && { position: toPosition(seen.position), ms: seen.ms }
}

/** Formats a time for messages. */
export const timeText = (ms: number): string => new Date(ms).toISOString()

interface Timed {
  readonly destination: Destination
  readonly copies: readonly StoredBackup[]
  readonly frames: readonly ArchivedFrame[]
  readonly seen: TimedPosition | undefined
  readonly gaps: readonly Gap[]
}

/**
 * Returns the journal's end at a given time: the position that covers exactly the commits made by then.
 *
 * @param ms Unix time
 * @throws AllwriteError position_trimmed, with the reason, if the archive cannot determine the position
 */
export const positionAt = async ({ destination, copies, frames, seen, gaps }: Timed, ms: number): Promise<Position> => {
  const copy = copies.findLast((one) => one.ms <= ms)
  if (copy === undefined) {
    const oldest = copies[0]
    throw unknown(ms, oldest ? `The oldest backup was taken at ${timeText(oldest.ms)}.` : 'The archive has no backup.')
  }
  let known: TimedPosition = copy
  for (const frame of framesFrom(frames, copy.from)) {
    if (frame.last <= copy.position) continue
    if (frame.ms > ms) return within(destination, frame, known, ms)
    known = { position: frame.last, ms: frame.ms }
  }
  if (seen !== undefined && seen.position === known.position && ms <= seen.ms) return known.position
  const [gap] = gapsAfter(gaps, copy)
  if (gap !== undefined)
    throw unknown(ms, `The archived journal has a gap after ${timeText(known.ms)}: ${gapsText([gap])}.`)
  const last = seen !== undefined && seen.position === known.position ? seen : known
  throw unknown(ms, `The archive ends at position ${last.position}, at ${timeText(last.ms)}.`)
}

/**
 * Returns the last time for which {@link positionAt} gives at most `position`.
 * @param copy a base backup from which the journal is archived beyond that position
 */
export const lastTimeAt = async (
  { destination, frames }: Timed,
  copy: StoredBackup,
  position: Position,
): Promise<number> => {
  const chain = framesFrom(frames, copy.from)
  const next = chain.find(({ last }) => last > position)
  if (next?.isLive !== true) return Math.max(copy.ms, chain.findLast(({ last }) => last <= position)?.ms ?? 0)
  const { moments } = await readFrame(destination, next)
  const arrival = moments.find((moment) => moment.position > position) ?? next
  return Math.max(copy.ms, arrival.ms - 1)
}

const within = async (
  destination: Destination,
  frame: ArchivedFrame,
  before: TimedPosition,
  ms: number,
): Promise<Position> => {
  if (frame.isLive) {
    const { moments } = await readFrame(destination, frame)
    return moments.findLast((moment) => moment.ms <= ms)?.position ?? before.position
  }
  throw unknown(
    ms,
    `The journal was not followed between position ${before.position}, at ${timeText(before.ms)}, and position ${frame.last}, at ${timeText(frame.ms)}.`,
  )
}

const unknown = (ms: number, detail: string): AllwriteError =>
  new AllwriteError(
    'position_trimmed',
    `could not determine from the archive which transactions had committed by ${timeText(ms)}`,
    {
      detail,
      hint: 'Specify a position with --position, or restore to the end of the archive.',
    },
  )
