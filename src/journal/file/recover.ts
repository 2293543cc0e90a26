/**
 * Recovery at store start-up: finds the segments, checks that they form a chain, scans the last one, and distinguishes
 * a torn tail from corruption.
 *
 * An invalid record is either the end of the journal or corruption. It is corruption if a later valid record shows that
 * it had been synced. That is the case if the later record belongs to a later write (its `place` field gives the start
 * of its write), or if it belongs to the same write and nothing looks torn. If the machine crashes, the sectors of one
 * write may reach the disk partially and in any order. Sectors that were not written still contain the preallocated
 * zeros.
 *
 * A valid record is not necessarily on disk. After a failed sync, Linux keeps the pages in its cache and marks them
 * clean, so reads return them and later syncs skip them. Recovery therefore writes again every record that is not known
 * to have been synced.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { position as asPosition } from '../../core/ids.ts'
import { Admissions } from '../admission.ts'
import type { Disk, DiskFile } from './disk.ts'
import { haveSameLineage } from './header.ts'
import {
  recordBytesMax,
  recordEnd,
  recordHeaderBytes,
  recordId,
  recordIsValid,
  recordIndexInWrite,
  recordPosition,
} from './record.ts'
import { addIndexPoint, damagedHint, listSegments, readBytes, readHeader, zeros } from './segment.ts'
import type { Segment } from './segment.ts'

/** Logs a message for the operator. */
export type Log = (level: 'info' | 'warn' | 'error', message: string) => void

export interface Recovered {
  readonly identity: Buffer
  /** The segments, oldest first. New entries are appended to the last one. */
  readonly segments: Segment[]
  /** The last segment's file, open for writing, with any torn tail removed. */
  readonly file: DiskFile
  readonly admissions: Admissions
}

/** The smallest unit that disks in common use write atomically, in bytes. */
const sectorBytes = 512

/**
 * Returns whether a sector in the range, or the part of one after `from`, is all zeros, which suggests that it never
 * reached the disk.
 */
const looksTorn = (bytes: Buffer, from: number, to: number): boolean => {
  let at = from
  while (at < to) {
    const end = (Math.floor(at / sectorBytes) + 1) * sectorBytes
    if (end > to) return false
    if (bytes.subarray(at, end).every((byte) => byte === 0)) return true
    at = end
  }
  return false
}

const corrupt = (position: number, path: string, why: string): AllwriteError =>
  new AllwriteError('journal_corrupt', `journal entry at position ${position} is damaged`, {
    detail: `File ${path}: ${why}.`,
    hint: damagedHint,
  })

/**
 * Throws if the bytes in [from, dirty), which start with the invalid record at `position`, show that this record was
 * once complete.
 */
const refuseDamage = (bytes: Buffer, from: number, dirty: number, position: number, segment: Segment): void => {
  const mostRecords = Math.ceil((dirty - from) / recordHeaderBytes)
  for (let at = from + 1; at < dirty && at + recordHeaderBytes <= bytes.length; at++) {
    // Run the cheap checks first, because this loop visits every byte of the tail.
    const claimed = recordPosition(bytes, at)
    if (claimed <= position || claimed > position + mostRecords || !recordIsValid(bytes, at, segment.salt)) continue
    const writeBegan = claimed - recordIndexInWrite(bytes, at)
    if (writeBegan > position) throw corrupt(position, segment.path, `a later write holds position ${claimed}`)
    if (!looksTorn(bytes, from, at)) throw corrupt(position, segment.path, `position ${claimed} is intact`)
    return
  }
}

interface Tail {
  /** The last valid records, which may exist only in the page cache. */
  readonly unsynced: Buffer
  /** The number of invalid bytes after them. */
  readonly torn: number
}

/** Replays the last segment's records into `admissions` and sets the segment's `last` and `end`. */
const scan = async (file: DiskFile, segment: Segment, admissions: Admissions, copiedBehind: number): Promise<Tail> => {
  const dataEnd = await endOfData(file)
  // The last record may end with zeros.
  const bytes = await readBytes(file, 0, Math.min(file.size(), dataEnd + recordBytesMax))
  let at = segment.headerBytes
  let syncedEnd = at
  for (;;) {
    const position = segment.last + 1
    if (claimedPosition(bytes, at) !== position || !recordIsValid(bytes, at, segment.salt)) break
    const id = recordId(bytes, at)
    if (admissions.classify(id).kind !== 'new') {
      throw corrupt(position, segment.path, 'its append number is not the next one of its node')
    }
    admissions.accept(id, asPosition(position))
    addIndexPoint(segment, position, at)
    // A write starts only after the previous one was synced. In a copy, that is known only up to `copiedBehind`.
    if (recordIndexInWrite(bytes, at) === 0 && position - 1 <= copiedBehind) syncedEnd = at
    segment.last = position
    at = recordEnd(bytes, at) ?? bytes.length
  }
  segment.end = at
  const dirty = Math.max(dataEnd, at)
  if (dirty > at && segment.last < copiedBehind) refuseDamage(bytes, at, dirty, segment.last + 1, segment)
  return { unsynced: bytes.subarray(syncedEnd, at), torn: dirty - at }
}

/**
 * Returns the offset after a file's last non-zero byte. It searches backwards from the end, because an active segment
 * is mostly zeros and agents are waiting while the journal restarts.
 */
const endOfData = async (file: DiskFile): Promise<number> => {
  const step = Buffer.allocUnsafe(zeros.length)
  for (let end = file.size(); end > 0;) {
    const from = Math.max(end - step.length, 0)
    const bytes = step.subarray(0, await file.read(step.subarray(0, end - from), from))
    if (!bytes.equals(zeros.subarray(0, bytes.length))) return from + bytes.findLastIndex((byte) => byte !== 0) + 1
    end = from
  }
  return 0
}

const claimedPosition = (bytes: Buffer, at: number): number =>
  at + recordHeaderBytes <= bytes.length ? recordPosition(bytes, at) : 0

/**
 * Opens the journal in a directory, or returns undefined if there is none yet. Entries after `copiedBehind` are also
 * durable elsewhere, so corruption there is truncated instead of reported.
 * @throws AllwriteError journal_corrupt naming the position
 */
export const recover = async (
  disk: Disk,
  directory: string,
  log: Log,
  copiedBehind = Infinity,
): Promise<Recovered | undefined> => {
  const paths = listSegments(disk, directory)
  const newest = paths.at(-1)
  if (newest === undefined) return undefined
  const segments: Segment[] = []
  let identity: Buffer | undefined
  let admissions = new Admissions()
  for (const path of paths) {
    const file = disk.open(path, 'read')
    try {
      const { header, length } = await readHeader(file, path)
      const before = segments.at(-1)
      if (before !== undefined) {
        if (header.previousFirst !== before.first) throw corrupt(header.previousFirst, path, 'a segment is missing')
        before.last = header.first - 1
      }
      if (identity !== undefined && !haveSameLineage(identity, header.identity))
        throw corrupt(header.first, path, 'it belongs to another journal')
      identity = header.identity
      admissions = Admissions.restore(header.nodes)
      const { salt, first } = header
      const [end, writtenMs] = [file.size(), file.writtenMs()]
      segments.push({ path, first, salt, headerBytes: length, last: first - 1, end, writtenMs, index: [] })
    } finally {
      file.close()
    }
  }
  const last = segments.at(-1)!
  const file = disk.open(newest, 'write')
  try {
    const { unsynced, torn } = await scan(file, last, admissions, copiedBehind)
    if (torn > 0) {
      const why = copiedBehind === Infinity ? 'it was never acknowledged' : 'it will be copied again'
      log('warn', `journal: truncated a torn tail of ${torn} bytes after position ${last.last}: ${why}`)
      file.truncateNow(last.end)
    }
    file.writeNow(unsynced, last.end - unsynced.length)
    file.datasyncNow()
    // The previous process may have ended between renaming this segment and syncing the directory.
    disk.syncDirectory(directory)
  } catch (error) {
    file.close()
    throw error
  }
  return { identity: identity!, segments, file, admissions }
}
