/**
 * The frame format. A frame is one archive object that contains consecutive journal entries.
 *
 * | offset | contents |
 * |---|---|
 * | 0 | "AWB1" |
 * | 4 | u32 CRC-32C of all following bytes |
 * | 8 | u48 position of the first entry; u48 position of the last entry |
 * | 20 | u48 Unix time in ms by which all entries were committed |
 * | 26 | u8 compression: 1 Brotli, 2 Zstandard |
 * | 27 | u8 1 if the entries were read as they were committed, so that their times are known |
 * | 28 | compressed: u32 number of moments, each a u48 position and a u48 time; then the entries as records (journal/file/record.ts) |
 *
 * All integers are big-endian.
 *
 * @module
 */
import { position as toPosition, type Position } from '../../core/ids.ts'
import type { StoredEntry } from '../../journal/contract.ts'
import { crc32c } from '../../journal/file/crc32c.ts'
import { decodeRecords, encodeRecord, readU48, recordHeaderBytes, writeU48 } from '../../journal/file/record.ts'
import { compress, decompress, writtenCodec, type Codec } from './compression.ts'

/** At `ms` (Unix time) the journal ended at `position`. */
export interface TimedPosition {
  readonly position: Position
  readonly ms: number
}

export interface FrameHead {
  readonly first: Position
  readonly last: Position
  /** The Unix time by which all entries were committed. */
  readonly ms: number
  /** True if the entries were read as they were committed, so that `moments` gives their commit times. */
  readonly isLive: boolean
}

export interface Frame extends FrameHead {
  /** The end position and time of each batch before the frame's last one. */
  readonly moments: readonly TimedPosition[]
  readonly entries: readonly StoredEntry[]
}

const headBytes = 28

const magic = Buffer.from('AWB1', 'latin1')
const codecs: readonly Codec[] = ['brotli', 'zstd']
const momentBytes = 12
/** Archived records need no salt, because the frame that contains them has its own checksum. */
const salt = 0

/** Encodes an entry as a record for a frame, in a new buffer. */
export const recordOf = ({ position, id, payload }: StoredEntry): Buffer => {
  const bytes = Buffer.allocUnsafe(recordHeaderBytes + payload.length)
  encodeRecord(bytes, 0, salt, position, id, 0, payload)
  return bytes
}

export interface FrameParts extends FrameHead {
  readonly moments: readonly TimedPosition[]
  /** The encoded entries, in order. */
  readonly records: readonly Buffer[]
}

/** Returns the part of a frame that ends at `last`, with the time at which that entry arrived. */
export const truncateFrame = ({ first, ms, isLive, moments, entries }: Frame, last: Position): FrameParts => ({
  first,
  last,
  ms: moments.find(({ position }) => position >= last)?.ms ?? ms,
  isLive,
  moments: moments.filter(({ position }) => position < last),
  records: entries.filter(({ position }) => position <= last).map(recordOf),
})

export const encodeFrame = ({ first, last, ms, isLive, moments, records }: FrameParts): Buffer => {
  const times = Buffer.alloc(4 + momentBytes * moments.length)
  times.writeUInt32BE(moments.length)
  for (const [i, moment] of moments.entries()) {
    writeU48(times, moment.position, 4 + momentBytes * i)
    writeU48(times, moment.ms, 10 + momentBytes * i)
  }
  const head = Buffer.alloc(headBytes)
  magic.copy(head)
  writeU48(head, first, 8)
  writeU48(head, last, 14)
  writeU48(head, ms, 20)
  head.writeUInt8(codecs.indexOf(writtenCodec) + 1, 26)
  head.writeUInt8(isLive ? 1 : 0, 27)
  const frame = Buffer.concat([head, compress(Buffer.concat([times, ...records]))])
  frame.writeUInt32BE(crc32c(frame, 8), 4)
  return frame
}

/** @returns undefined if the bytes are truncated, damaged or not a frame */
export const decodeFrame = (frame: Buffer): Frame | undefined => {
  if (frame.length < headBytes || !frame.subarray(0, magic.length).equals(magic)) return undefined
  const codec = codecs[frame.readUInt8(26) - 1]
  if (frame.readUInt32BE(4) !== crc32c(frame, 8) || codec === undefined) return undefined
  const first = toPosition(readU48(frame, 8))
  const bytes = decompress(codec, frame.subarray(headBytes))
  const moments: TimedPosition[] = []
  const end = 4 + momentBytes * bytes.readUInt32BE()
  for (let at = 4; at < end; at += momentBytes) {
    moments.push({ position: toPosition(readU48(bytes, at)), ms: readU48(bytes, at + 6) })
  }
  return {
    first,
    last: toPosition(readU48(frame, 14)),
    ms: readU48(frame, 20),
    isLive: frame.readUInt8(27) === 1,
    moments,
    entries: decodeRecords(bytes.subarray(end), first),
  }
}
