/**
 * Writes journal entries to an archive. Entries are written promptly in small frames, which are compacted once there
 * are many.
 *
 * @module
 */
import { assert } from '../../core/errors.ts'
import { position as toPosition, type Position } from '../../core/ids.ts'
import type { StoredEntry } from '../../journal/contract.ts'
import { encodeFrame, recordOf, type FrameParts, type TimedPosition } from './frame.ts'
import { frameName } from './journal-archive.ts'
import type { Destination } from '../destination/destination.ts'

/** The size of entries at which a frame is no longer compacted with others, bytes. */
const frameBytesMax = 4 * 1024 * 1024
/**
 * The number of small frames that triggers a compaction, to keep listings short. A cluster that writes occasionally
 * reaches it within some minutes.
 */
const smallFramesMax = 256
/** Live entries are queued up to this size while a write is in progress, bytes. Then `add` waits. */
const backlogBytesMax = 16 * 1024 * 1024

export interface ArchiveWriter {
  /** The last position that is durable in the archive. */
  readonly end: Position
  /** Adds the next entries. They become durable with the next `flush`, or once enough have accumulated. */
  add(entries: readonly StoredEntry[], ms: number, isLive: boolean): Promise<void>
  /**
   * Resolves when all added entries are durable. Flushes that are requested during a write are merged into one further write.
   * After a failure every flush fails, so that the writer never leaves a gap.
   */
  flush(): Promise<void>
}

interface Batch extends FrameParts {
  readonly bytes: number
}

/**
 * @param next the position of the first entry that will be added, which the archive must lack
 * @param onDurable called each time `end` advances
 */
export const openArchiveWriter = (destination: Destination, next: Position, onDurable?: () => void): ArchiveWriter => {
  let end = toPosition(next - 1)
  let added: number = end
  const waiting: Batch[] = []
  let waitingBytes = 0
  /** Batches that are stored as separate small frames and await compaction. */
  let small: Batch[] = []
  let writing = Promise.resolve()
  /** A write is queued and has not started: it will take all waiting entries. */
  let isQueued = false
  let compacting = Promise.resolve()
  let isCompacting = false

  const compact = async (batches: readonly Batch[]): Promise<void> => {
    isCompacting = true
    const joined = join(batches)
    await destination.write(frameName(joined), encodeFrame(joined))
    await destination.remove(batches.map(frameName))
    isCompacting = false
  }

  const write = async (batch: Batch): Promise<void> => {
    await destination.write(frameName(batch), encodeFrame(batch))
    end = batch.last
    onDurable?.()
    if (small.at(-1)?.isLive !== batch.isLive) small = []
    small.push(batch)
    if (bytesOf(small) < frameBytesMax && small.length < smallFramesMax) return
    // Compaction takes hundreds of requests, so new entries do not wait for it. If it is still running, these frames stay as they are.
    if (small.length > 1 && !isCompacting) {
      compacting = compact(small)
      // The next flush reports a failure.
      compacting.catch(() => undefined)
    }
    small = []
  }

  const writeWaiting = async (): Promise<void> => {
    isQueued = false
    const batches = waiting.splice(0)
    waitingBytes = 0
    while (batches.length > 0) {
      const otherKind = batches.findIndex(({ isLive }) => isLive !== batches[0]?.isLive)
      await write(join(batches.splice(0, otherKind < 0 ? batches.length : otherKind)))
    }
  }

  const queueWrite = (): Promise<void> => {
    if (!isQueued && waiting.length > 0) {
      isQueued = true
      writing = writing.then(writeWaiting)
    }
    return writing
  }

  return {
    get end() {
      return end
    },
    async add(entries, ms, isLive) {
      const [first] = entries
      if (first === undefined) return
      const records = entries.map(recordOf)
      const bytes = records.reduce((sum, record) => sum + record.length, 0)
      const last = toPosition(first.position + entries.length - 1)
      assert(
        first.position === added + 1 && entries.at(-1)?.position === last,
        'entries are added to an archive without gaps',
      )
      added = last
      waiting.push({ first: first.position, last, ms, isLive, moments: [], records, bytes })
      waitingBytes += bytes
      if (waitingBytes >= (isLive ? backlogBytesMax : frameBytesMax)) await queueWrite()
    },
    async flush() {
      await queueWrite()
      await compacting
    },
  }
}

const bytesOf = (batches: readonly Batch[]): number => batches.reduce((sum, { bytes }) => sum + bytes, 0)

/** Merges consecutive batches into one. For live batches, it keeps the time at which each one ended. */
const join = (batches: readonly Batch[]): Batch => {
  const [first, last] = [batches[0], batches.at(-1)]
  assert(first !== undefined && last !== undefined, 'there is at least one batch to merge')
  const moments = batches.flatMap((batch): readonly TimedPosition[] =>
    batch.isLive && batch.ms !== last.ms
      ? [...batch.moments, { position: batch.last, ms: batch.ms }]
      : [...batch.moments],
  )
  return {
    ...last,
    first: first.first,
    moments,
    records: batches.flatMap(({ records }) => records),
    bytes: bytesOf(batches),
  }
}
