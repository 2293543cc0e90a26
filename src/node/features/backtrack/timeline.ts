/**
 * Determines the range of positions that a backtrack can target, and maps a timestamp to a position. Each record has a
 * timestamp from its origin node's clock, so the mapping is only as accurate as the nodes' clocks agree.
 *
 * A record gets its timestamp before it is appended, so a faster commit can overtake it. The first entry with a timestamp after
 * the target, and all that follow it, were therefore committed after the target.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { position as toPosition, type Position } from '../../../core/ids.ts'
import { readEntryTimes, type EntryTime, type TimeReader } from '../../feature-api.ts'

/** The target of a backtrack. */
export type Target =
  | { readonly position: number }
  /** Unix time, ms. */
  | { readonly ms: number }

export interface BacktrackRange {
  /** The earliest backtrack point. */
  readonly earliest: Position
  readonly ms: number
  /** The limiting factor: the journal's first entry, or the time at which the window was set. */
  readonly because: 'journal' | 'window'
  /** The position that this node has applied. */
  readonly latest: Position
}

export const timeText = (ms: number): string => new Date(ms).toISOString()

/** The largest supported difference between the machines' clocks, ms. */
const skewMsMax = 60_000
/** An entry can be older than that if its append was delayed, as by a partition. Each session has at most one such entry. */
const delayedMax = 4_096
/** An entry that is later than its successors by more than this had a wrong clock, ms. */
const aheadMsMax = 3_600_000
/** The number of positions in one step of a backward search. */
const pageLength = 256

const nextEntryTime = async (reader: TimeReader, from: number, to: number): Promise<EntryTime | undefined> => {
  for await (const entry of readEntryTimes(reader, toPosition(from), toPosition(to))) return entry
  return undefined
}

/**
 * Finds the earliest backtrack point.
 *
 * @param since the position from which this node retains all certification results
 * @param first the position of the journal's first entry
 * @returns undefined if nothing has been written since the window was set
 */
export const findBacktrackRange = async (
  reader: TimeReader,
  { since, first, applied }: { readonly since: Position; readonly first: Position; readonly applied: Position },
): Promise<BacktrackRange | undefined> => {
  const authored = await nextEntryTime(reader, Math.max(since + 1, first), applied)
  if (authored === undefined) return undefined
  const because = first > since + 1 ? 'journal' : 'window'
  return { earliest: toPosition(authored.position - 1), ms: authored.ms, because, latest: applied }
}

export const beyond = (what: string, { earliest, ms, because }: BacktrackRange): AllwriteError =>
  new AllwriteError('position_trimmed', `${what} is before the earliest backtrack point`, {
    detail: `The earliest point is position ${earliest} (${timeText(ms)}), because ${
      because === 'journal' ? 'the journal has no older entries' : 'the backtrack window was set at that time'
    }.`,
    hint:
      because === 'journal'
        ? 'To retain more history, increase --backtrack-window and --journal-cap. To recover an earlier state, restore a backup.'
        : 'To recover an earlier state, restore a backup.',
  })

/**
 * Resolves a target to a journal position.
 *
 * @throws AllwriteError position_trimmed if the target is before the earliest backtrack point
 * @throws AllwriteError configuration if the target position has not been applied yet
 */
export const resolveBacktrackTarget = async (
  reader: TimeReader,
  target: Target,
  range: BacktrackRange,
): Promise<Position> => {
  if ('position' in target) {
    if (target.position < range.earliest) throw beyond(`position ${target.position}`, range)
    if (target.position <= range.latest) return toPosition(target.position)
    throw new AllwriteError('configuration', `position ${target.position} has not been reached yet`, {
      detail: `This node has applied the journal up to position ${range.latest}.`,
      sqlState: '22023',
    })
  }
  if (target.ms < range.ms) throw beyond(timeText(target.ms), range)
  // Binary search. Of the entries examined, those before `from` are not later than the target, and those from `to` on
  // are later.
  let [from, to]: [number, number] = [range.earliest + 1, range.latest + 1]
  while (from < to) {
    const middle = Math.floor((from + to) / 2)
    const next = await nextEntryTime(reader, middle, to - 1)
    if (next === undefined || next.ms > target.ms) to = middle
    else from = next.position + 1
  }
  const following = await nextEntryTime(reader, from, range.latest)
  return beforeOvertakers(reader, [target.ms, (following?.ms ?? Date.now()) + aheadMsMax], range.earliest, from - 1)
}

/**
 * Searches backward from `last` for entries that are later than `ms`, and returns the position before the first of them. The
 * search ends when it has passed more old entries than delays can explain.
 */
async function beforeOvertakers(
  reader: TimeReader,
  [ms, plausibleMsMax]: readonly [number, number],
  earliest: Position,
  last: number,
): Promise<Position> {
  let found = last
  /** The position at which the current run of old entries ends. */
  let oldUntil: number | undefined
  for (let to = last; to > earliest && (oldUntil ?? to) - to <= delayedMax; to -= pageLength) {
    const page: EntryTime[] = []
    const from = toPosition(Math.max(earliest, to - pageLength) + 1)
    for await (const entry of readEntryTimes(reader, from, toPosition(to))) page.push(entry)
    for (const entry of page.toReversed()) {
      if (entry.ms > plausibleMsMax) continue
      if (entry.ms > ms) found = entry.position - 1
      oldUntil = entry.ms < ms - skewMsMax ? (oldUntil ?? entry.position) : undefined
    }
  }
  return toPosition(found)
}
