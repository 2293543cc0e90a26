/**
 * Persists the aborted records and fences that this node needs in order to certify consistently after a restart. They
 * precede its applied position, where the journal's entries alone do not determine the results (RULES 9).
 *
 * Each log record has 12 bytes: a u48 position, then u16 0 and the u32 index in the group for an abort, or the u16 node
 * (≥ 1) and u32 incarnation for a fence. A record is written before its position is executed. The log is synced if the
 * server's own data is, so data never survives a machine crash without its certification results. A disposable node's
 * log survives an agent crash, but not a machine crash.
 *
 * @module
 */
import { closeSync, existsSync, fdatasyncSync, openSync, readFileSync, writeSync } from 'node:fs'
import { assert } from '../../core/errors.ts'
import { incarnation, nodeId, position, type Incarnation, type NodeId, type Position } from '../../core/ids.ts'
import { replaceFileSync } from '../../wire/durable-file.ts'

const recordBytes = 12
/**
 * The log is compacted when it exceeds both this size (350,000 aborts) and twice its size after the last compaction.
 */
const bytesMax = 4 * 1024 * 1024

/** A fence and its position. */
export interface StoredFence {
  readonly incarnation: Incarnation
  readonly position: Position
}

export interface StoredResults {
  /** The indexes of the aborted records, by position. */
  readonly aborted: ReadonlyMap<Position, readonly number[]>
  /**
   * Each node's fences in journal order: the newest one below the low-water mark, and all above it. The newest alone is
   * not enough. It is logged when it is certified, and a crash may return the node to an earlier position at which an
   * older fence is in effect.
   */
  readonly fences: ReadonlyMap<NodeId, readonly StoredFence[]>
}

export interface CertificationLog {
  readonly remembered: StoredResults
  abort(at: Position, index: number): void
  fence(at: Position, node: NodeId, value: Incarnation): void
  close(): void
}

const encode = (at: Position, node: number, value: number): Buffer => {
  const bytes = Buffer.alloc(recordBytes)
  bytes.writeUIntBE(at, 0, 6)
  bytes.writeUInt16BE(node, 6)
  bytes.writeUInt32BE(value, 8)
  return bytes
}

/**
 * Opens or creates the log.
 * @param keepFrom returns the low-water mark below which compaction drops aborts; called for every compaction
 * @param durable whether the log must survive a machine crash, which costs about 0.1 ms per abort
 */
export const openCertificationLog = (path: string, keepFrom: () => Position, durable = false): CertificationLog => {
  const aborted = new Map<Position, number[]>()
  const fences = new Map<NodeId, StoredFence[]>()

  /**
   * Records a fence in memory, and returns false if it is already known. Fences arrive in journal order, and the most
   * recent ones arrive again after a restart.
   */
  const recordFence = (at: Position, node: NodeId, value: Incarnation): boolean => {
    const known = fences.get(node) ?? []
    if (known.some((fence) => fence.position >= at)) return false
    fences.set(node, [...known, { incarnation: value, position: at }])
    return true
  }

  const recordAbort = (at: Position, index: number): boolean => {
    const indexes = aborted.get(at)
    if (indexes === undefined) aborted.set(at, [index])
    else if (indexes.includes(index)) return false
    else indexes.push(index)
    return true
  }

  const load = (): void => {
    if (!existsSync(path)) return
    const bytes = readFileSync(path)
    // Ignore a torn last record. Its position was not executed, so it will be certified again.
    for (let at = 0; at + recordBytes <= bytes.length; at += recordBytes) {
      const where = position(bytes.readUIntBE(at, 6))
      const node = bytes.readUInt16BE(at + 6)
      const value = bytes.readUInt32BE(at + 8)
      if (node > 0) recordFence(where, nodeId(node), incarnation(value))
      else recordAbort(where, value)
    }
  }

  let written = 0
  let rewriteAt = bytesMax
  let fd = -1
  const rewrite = (): void => {
    const lowWaterMark = keepFrom()
    const parts: Buffer[] = []
    for (const [node, known] of fences) {
      // A fence that was superseded at or below the low-water mark is never needed again.
      const needed = known.filter((_, i) => (known[i + 1]?.position ?? Infinity) > lowWaterMark)
      fences.set(node, needed)
      for (const fence of needed) parts.push(encode(fence.position, node, fence.incarnation))
    }
    for (const [where, indexes] of aborted) {
      if (where < lowWaterMark) aborted.delete(where)
      else for (const index of indexes) parts.push(encode(where, 0, index))
    }
    const bytes = Buffer.concat(parts)
    replaceFileSync(path, bytes, { durable, temporary: `${path}.new` })
    if (fd >= 0) closeSync(fd)
    fd = openSync(path, 'a', 0o600)
    written = bytes.length
    // If compaction had to keep most of the log, the next abort must not trigger another one.
    rewriteAt = Math.max(bytesMax, 2 * written)
  }

  const append = (bytes: Buffer): void => {
    assert(
      writeSync(fd, bytes) === bytes.length,
      'each certification log record is written completely, because records after a partial one are lost',
    )
    if (durable) fdatasyncSync(fd)
    written += bytes.length
    if (written > rewriteAt) rewrite()
  }

  load()
  rewrite()
  return {
    remembered: { aborted, fences },
    abort(at, index) {
      if (recordAbort(at, index)) append(encode(at, 0, index))
    },
    fence(at, node, value) {
      if (recordFence(at, node, value)) append(encode(at, node, value))
    },
    close() {
      closeSync(fd)
    },
  }
}
