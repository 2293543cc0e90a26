/**
 * Finds the keys of tables among a record's certification keys.
 *
 * @module
 */
import { hashBytes, keyBytes, KeyFlag, LockMode } from '../../core/writeset.ts'

const hashAt = (bytes: Uint8Array, at: number): string =>
  Buffer.from(bytes.buffer, bytes.byteOffset + at, hashBytes).toString('latin1')

/**
 * Returns whether a record writes or locks rows of one of the tables with these hashes. It has a key, not check-only, for
 * each such table (capture/keys.ts, 6).
 */
export const writesAnyTable = (keys: Uint8Array, hashes: readonly Uint8Array[]): boolean => {
  const tables = new Set(hashes.map((hash) => hashAt(hash, 0)))
  for (let at = 0; at < keys.length; at += keyBytes) {
    const entered = ((keys[at + hashBytes] ?? 0) & KeyFlag.checkOnly) === 0
    if (entered && tables.has(hashAt(keys, at))) return true
  }
  return false
}

/** Returns whether a record has the key of a whole table instead of the keys of its rows (capture/key-set.ts). */
export const locksWholeTable = (keys: Uint8Array, hash: Uint8Array): boolean => {
  const table = hashAt(hash, 0)
  for (let at = 0; at < keys.length; at += keyBytes)
    if (keys[at + hashBytes] === LockMode.update && hashAt(keys, at) === table) return true
  return false
}
