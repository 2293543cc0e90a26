/**
 * The journal part of an archive. Each object is one frame and its name gives its position range, so a listing is
 * enough to determine how far a restore can go.
 *
 * Frames may overlap, and there may be gaps. Each backup archives the entries that it needs, even while a follower is
 * running.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { position as toPosition, type Position } from '../../core/ids.ts'
import type { StoredEntry } from '../../journal/contract.ts'
import { decodeFrame, type Frame, type FrameHead } from './frame.ts'
import { UndecryptableError, type Destination } from '../destination/destination.ts'

/** A frame's header fields and its object name. */
export interface ArchivedFrame extends FrameHead {
  readonly name: string
}

export const framePrefix = 'journal/'
/** Frames that are read concurrently, to hide a bucket's latency. */
const readsMax = 8
const namePattern = /^journal\/(\d+)-(\d+)-(\d+)-(live|late)$/

export const frameName = ({ first, last, ms, isLive }: FrameHead): string =>
  `${framePrefix}${String(first).padStart(16, '0')}-${last}-${ms}-${isLive ? 'live' : 'late'}`

/** Returns undefined if the object is not a frame. */
export const parseFrameName = (name: string): ArchivedFrame | undefined => {
  const [, first, last, ms, kind] = namePattern.exec(name) ?? []
  if (kind === undefined) return undefined
  return {
    name,
    first: toPosition(Number(first)),
    last: toPosition(Number(last)),
    ms: Number(ms),
    isLive: kind === 'live',
  }
}

/** Returns all frames, sorted by their first position. */
export const listFrames = async (destination: Destination): Promise<readonly ArchivedFrame[]> => {
  const objects = await destination.list(framePrefix)
  return objects.flatMap(({ name }) => parseFrameName(name) ?? []).sort((a, b) => a.first - b.first)
}

/**
 * Returns a gapless chain of frames that starts at `from` and extends as far as possible. It prefers frames with commit
 * times, and then longer frames.
 */
export const framesFrom = (frames: readonly ArchivedFrame[], from: Position): readonly ArchivedFrame[] => {
  const found: ArchivedFrame[] = []
  let next: number = from
  let candidates: ArchivedFrame[] = []
  for (let at = 0; ;) {
    for (let frame = frames[at]; frame !== undefined && frame.first <= next; frame = frames[++at])
      candidates.push(frame)
    candidates = candidates.filter(({ last }) => last >= next)
    const [best] = candidates.toSorted((a, b) => Number(b.isLive) - Number(a.isLive) || b.last - a.last)
    if (best === undefined) return found
    found.push(best)
    next = best.last + 1
  }
}

/** Returns the last position of the gapless range that starts at `from`, or `from - 1` if `from` itself is missing. */
export const contiguousEnd = (frames: readonly ArchivedFrame[], from: Position): Position =>
  framesFrom(frames, from).at(-1)?.last ?? toPosition(from - 1)

/**
 * Reads a frame. If a follower has compacted it since it was listed, returns the larger frame that contains it.
 *
 * @throws AllwriteError journal_corrupt, naming the positions
 */
export const readFrame = async (destination: Destination, wanted: ArchivedFrame): Promise<Frame> => {
  const { name, first, last } = wanted
  const bytes = await destination.read(name).catch((thrown: unknown) => {
    // The key was checked when the archive was opened, so the object is damaged.
    if (thrown instanceof UndecryptableError) return Buffer.alloc(0)
    throw thrown
  })
  if (bytes === undefined) {
    const frames = (await listFrames(destination)).filter((frame) => frame.name !== name)
    const longer = frames.find((frame) => frame.first <= first && frame.last >= last)
    if (longer !== undefined) return readFrame(destination, longer)
  }
  const frame = bytes && decodeFrame(bytes)
  if (frame !== undefined && frameName(frame) === name) return frame
  throw new AllwriteError('journal_corrupt', `positions ${first} to ${last} are damaged in the archive`, {
    detail: `"${name}" in "${destination.name}" is ${bytes ? 'truncated or corrupt' : 'missing'}.`,
    hint: `If the cluster is still running, take a new backup. A restore cannot go past position ${first - 1}.`,
  })
}

/** Reads the frames, and returns those that are damaged or have disappeared, in order, each with its error. */
export const damagedFrames = async (
  destination: Destination,
  frames: readonly ArchivedFrame[],
): Promise<ReadonlyMap<ArchivedFrame, AllwriteError>> => {
  const check = (frame: ArchivedFrame): Promise<(readonly [ArchivedFrame, AllwriteError])[]> =>
    readFrame(destination, frame).then(
      () => [],
      (thrown: unknown) => {
        if (thrown instanceof AllwriteError && thrown.code === 'journal_corrupt') return [[frame, thrown]]
        throw thrown
      },
    )
  const damaged: (readonly [ArchivedFrame, AllwriteError])[] = []
  for (let at = 0; at < frames.length; at += readsMax) {
    damaged.push(...(await Promise.all(frames.slice(at, at + readsMax).map(check))).flat())
  }
  return new Map(damaged)
}

/**
 * Yields the entries from `from` to `to`, in batches.
 *
 * @throws AllwriteError position_trimmed if some of them are not in the archive
 */
export async function* readEntries(
  destination: Destination,
  from: Position,
  to: Position,
): AsyncGenerator<readonly StoredEntry[]> {
  let next = from
  // A listing is not atomic, so it can miss frames that a follower is compacting. The next listing has the compacted frame.
  for (let misses = 0; next <= to;) {
    const frames = framesFrom(await listFrames(destination), next)
    misses = frames.length === 0 ? misses + 1 : 0
    if (misses > 1) {
      throw new AllwriteError('position_trimmed', `the archive is missing journal entries starting at position ${next}`)
    }
    for (const listed of frames) {
      if (next > to) return
      if (listed.last < next) continue
      const { entries, last } = await readFrame(destination, listed)
      yield entries.filter(({ position }) => position >= next && position <= to)
      next = toPosition(last + 1)
    }
  }
}
