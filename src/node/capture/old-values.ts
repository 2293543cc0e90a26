/**
 * Encodes old row values. If a backtrack window is set or the cluster has several regions, a record carries them along
 * with its changes. They are never applied.
 *
 * With a window, every table has REPLICA IDENTITY FULL, so that logical decoding delivers old rows. If the primary key
 * is all that apply needs, a table's changes are replicated in the same form as without a window, and each is
 * preceded by a message with the replaced values. The apply worker therefore has nothing extra to read, and an
 * unchanged column costs one byte. The changes of all other tables include their old rows with or without a window.
 *
 * ```text
 * P  u32 relation, tuple: an update's old values ("unchanged" if equal to the new value), or a delete's whole row
 * W  f64 Unix time in ms, UTF-8 name of the login role
 * ```
 *
 * @module
 */
import { MessageType, TupleMark, ValueKind } from '../../wire/pgoutput/messages.ts'
import type { Relation, RowChange, Value } from '../../wire/pgoutput/messages.ts'

export interface Author {
  /** Unix time on the origin node, ms. */
  readonly ms: number
  /** The login role. Empty if the node itself wrote the record. */
  readonly user: string
}

export const authorMessage = ({ ms, user }: Author): Buffer => {
  const message = Buffer.alloc(9 + Buffer.byteLength(user))
  message[0] = MessageType.author
  message.writeDoubleBE(ms, 1)
  message.write(user, 9)
  return message
}

export const parseAuthor = (message: Buffer): Author => ({
  ms: message.readDoubleBE(1),
  user: message.toString('utf8', 9),
})

export const sameValue = (a: Value, b: Value): boolean =>
  a === b || (a != null && b != null && a.length === b.length && Buffer.compare(a, b) === 0)

const tupleBytes = (values: readonly Value[]): number => {
  let bytes = 2
  for (const value of values) bytes += value == null ? 1 : 5 + value.length
  return bytes
}

const putTuple = (out: Buffer, from: number, values: readonly Value[]): void => {
  let at = out.writeUInt16BE(values.length, from)
  for (const value of values) {
    if (value == null) {
      out[at++] = value === null ? ValueKind.null : ValueKind.unchanged
      continue
    }
    out[at++] = ValueKind.text
    at = out.writeUInt32BE(value.length, at)
    out.set(value, at)
    at += value.length
  }
}

/** Builds a message that contains one tuple, preceded by `mark` if that is given. */
const tupleMessage = (type: number, relation: number, mark: number | undefined, values: readonly Value[]): Buffer => {
  const out = Buffer.allocUnsafe((mark === undefined ? 5 : 6) + tupleBytes(values))
  out[0] = type
  const at = out.writeUInt32BE(relation, 1)
  if (mark !== undefined) out[at] = mark
  putTuple(out, mark === undefined ? at : at + 1, values)
  return out
}

/** A table whose primary key identifies its rows, in the form in which its changes are replicated. */
export interface NarrowedRelation {
  readonly relation: Relation
  /** For each column, whether it is part of the primary key. */
  readonly isKey: readonly boolean[]
}

export const narrowToPrimaryKey = (relation: Relation, keys: ReadonlySet<string>): NarrowedRelation => {
  const columns = relation.columns.map((column) => ({ ...column, key: keys.has(column.name) }))
  return { relation: { ...relation, identity: 'd', columns }, isKey: columns.map(({ key }) => key) }
}

/** Rewrites the Relation message of a table with REPLICA IDENTITY FULL so that only the primary key is its identity. */
export const narrowDefinition = (message: Buffer, { isKey }: NarrowedRelation): Buffer => {
  const out = Buffer.from(message)
  // Layout: type, id, schema, name, identity, u16 column count, then flags, name, type and modifier for each column.
  let at = out.indexOf(0, out.indexOf(0, 5) + 1) + 1
  out.write('d', at, 'latin1')
  at += 3
  for (const key of isKey) {
    out[at] = key ? 1 : 0
    at = out.indexOf(0, at + 1) + 9
  }
  return out
}

export interface NarrowedChange {
  /** The message with the old values, which precedes the change. Undefined for an insert. */
  readonly past: Buffer | undefined
  /** The change without its old row, as it would be without a window. */
  readonly message: Buffer
  readonly change: RowChange
}

/** Returns the old values that differ from the new row, with undefined in place of the others. */
const replacedBy = (old: readonly Value[], fresh: readonly Value[]): Value[] => {
  const replaced: Value[] = []
  for (let i = 0; i < old.length; i++) {
    const value = old[i]
    replaced.push(fresh[i] === undefined || sameValue(value, fresh[i]) ? undefined : value)
  }
  return replaced
}

/** Removes the old row from an Update message. The remaining bytes are copied unchanged. */
const withoutOld = (message: Buffer, fresh: readonly Value[]): Buffer => {
  const start = message.length - tupleBytes(fresh) - 1
  const out = Buffer.allocUnsafe(5 + message.length - start)
  message.copy(out, 0, 0, 5)
  message.copy(out, 5, start)
  return out
}

/**
 * Splits a change into its old values and the change as it would be without a window.
 *
 * @param message the encoded change, which must contain the complete old row
 */
export const narrowChange = (message: Buffer, change: RowChange, { isKey }: NarrowedRelation): NarrowedChange => {
  const { old, new: fresh } = change
  if (old === undefined) return { past: undefined, message, change }
  const id = message.readUInt32BE(1)
  // Only an update that keeps the key may omit old values. A new key makes it a different row, so the old row is kept
  // whole.
  if (fresh?.every((value, i) => isKey[i] !== true || sameValue(old[i], value)) === true) {
    return {
      past: tupleMessage(MessageType.past, id, undefined, replacedBy(old, fresh)),
      message: withoutOld(message, fresh),
      change: { kind: 'update', old: undefined, oldIsKey: false, new: fresh },
    }
  }
  const past = tupleMessage(MessageType.past, id, undefined, old)
  const key = old.map((value, i) => (isKey[i] === true ? value : null))
  if (fresh === undefined) {
    return {
      past,
      message: tupleMessage(MessageType.delete, id, TupleMark.key, key),
      change: { kind: 'delete', old: key, oldIsKey: true, new: undefined },
    }
  }
  return {
    past,
    message: Buffer.concat([
      tupleMessage(MessageType.update, id, TupleMark.key, key),
      withoutOld(message, fresh).subarray(5),
    ]),
    change: { kind: 'update', old: key, oldIsKey: true, new: fresh },
  }
}
