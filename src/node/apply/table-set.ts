/**
 * A set of tables, by name and by the hash of their certification key. A large record's changes are not in memory, but
 * its keys show which tables it writes.
 *
 * @module
 */
import type { HashWords } from '../../core/hash.ts'
import type { DatabaseId } from '../../core/ids.ts'
import { hashBytes, keyBytes, LockMode, type WrittenTables } from '../../core/writeset.ts'
import { MessageType, parseRelationName } from '../../wire/pgoutput/messages.ts'
import { nameHash } from '../capture/key-plan.ts'
import { countMessages, forEachMessage } from '../catalog/frames.ts'
import type { Relation } from '../catalog/relations.ts'

export interface TableSet {
  /** The names as they appear in a record. See {@link tableName}. */
  readonly tables: ReadonlySet<string>
  /** The hashes of the topmost partitioned tables, encoded by {@link hashText}. */
  readonly hashes: ReadonlySet<string>
}

export const tableName = (schema: string | null | undefined, name: string | null | undefined): string =>
  `${schema ?? ''}\0${name ?? ''}`

export const hashText = (hash: Uint8Array): string => Buffer.from(hash).toString('latin1')

/** Encodes the hash of a certification key as records store it. */
export const packedHash = (hash: HashWords): Uint8Array => {
  const bytes = Buffer.alloc(hashBytes)
  bytes.writeUInt32BE(hash[0] ?? 0, 0)
  bytes.writeUInt32BE(hash[1] ?? 0, 4)
  return bytes
}

export const tableSetOf = (
  tables: readonly Pick<Relation, 'schema' | 'name' | 'root'>[],
  database: DatabaseId,
): TableSet => ({
  tables: new Set(tables.map(({ schema, name }) => tableName(schema, name))),
  hashes: new Set(tables.map(({ root }) => hashText(packedHash(nameHash(database, 'table', root))))),
})

/** Whether any of a record's keys has one of these hashes. */
export const hasAnyKeyHash = (keys: Uint8Array, hashes: ReadonlySet<string>): boolean => {
  if (hashes.size === 0) return false
  for (let at = 0; at < keys.length; at += keyBytes)
    if (hashes.has(hashText(keys.subarray(at, at + hashBytes)))) return true
  return false
}

const modeMask = 0x03

/** Whether a record has one of these table keys in the mode of a TRUNCATE, which LOCK TABLE also uses. */
export const mayTruncateAny = (keys: Uint8Array, hashes: ReadonlySet<string>): boolean => {
  if (hashes.size === 0) return false
  for (let at = 0; at < keys.length; at += keyBytes) {
    const isExclusive = ((keys[at + hashBytes] ?? 0) & modeMask) === LockMode.update
    if (isExclusive && hashes.has(hashText(keys.subarray(at, at + hashBytes)))) return true
  }
  return false
}

const changesRows = (keys: Uint8Array): boolean => {
  for (let at = hashBytes; at < keys.length; at += keyBytes)
    if (((keys[at] ?? 0) & modeMask) > LockMode.keyShare) return true
  return false
}

/**
 * Returns true if the record writes rows of one of these tables.
 * @param changedOnly count only updates and deletes
 * @param rowsMin the minimum number of rows, which a large record is assumed to reach
 */
export const writesTo = (
  { changes, keys }: WrittenTables,
  { tables, hashes }: TableSet,
  changedOnly = false,
  rowsMin = 1,
): boolean => {
  if (tables.size === 0) return false
  if (changes.kind !== 'inline') return (!changedOnly || changesRows(keys)) && hasAnyKeyHash(keys, hashes)
  // This runs for every record, and most are too small to need parsing.
  if (rowsMin > 1 && countMessages(changes.bytes) < rowsMin) return false
  const named = new Set<number>()
  let rows = 0
  forEachMessage(changes.bytes, (message) => {
    const type = message[0]
    if (type === MessageType.relation) {
      const { schema, name } = parseRelationName(message.subarray(5))
      if (tables.has(tableName(schema, name))) named.add(message.readUInt32BE(1))
    } else if (
      named.size > 0 &&
      (type === MessageType.update || type === MessageType.delete || (type === MessageType.insert && !changedOnly))
    )
      rows += named.has(message.readUInt32BE(1)) ? 1 : 0
  })
  return rows >= rowsMin
}
