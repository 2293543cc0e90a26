/**
 * Identifies the row of an apply that changes only one row. If that apply waits for a writer, it must be this row's
 * writer. In that case the server does not report which row the apply worker waits for (lock-wait.ts).
 *
 * @module
 */
import type { WritesetRecord } from '../../core/writeset.ts'
import {
  isForSql,
  isRemark,
  MessageType,
  parseRelation,
  parseRowChange,
  type Relation,
  type RowChange,
} from '../../wire/pgoutput/messages.ts'
import { forEachMessage } from '../catalog/frames.ts'
import type { LockWaitTarget } from './lock-wait.ts'

/** Only records up to this size are inspected. */
const bytesMax = 16 * 1024

const named = (
  relation: Relation,
  change: RowChange,
  keyNames: ReadonlySet<string> | undefined,
): LockWaitTarget | undefined => {
  const row = change.old ?? change.new
  const columns = relation.columns.flatMap((column, i) =>
    keyNames?.has(column.name) ? [{ name: column.name, i }] : [],
  )
  const table = `${relation.schema}.${relation.name}`
  if (columns.length === 0) return { table, key: undefined }
  const values = columns.map(({ i }) => (row[i] == null ? 'null' : Buffer.from(row[i]).toString('utf8')))
  return { table, key: `Key (${columns.map(({ name }) => name).join(', ')})=(${values.join(', ')})` }
}

/** @returns undefined if the records change no row, several rows or a whole table */
export const findSingleChangedRow = (
  records: readonly WritesetRecord[],
  keyNamesOf: (relation: Relation) => ReadonlySet<string> | undefined,
): LockWaitTarget | undefined => {
  const [record, second] = records
  if (record === undefined || second !== undefined) return undefined
  if (record.changes.kind !== 'inline' || record.changes.bytes.length > bytesMax) return undefined
  const relations: Relation[] = []
  const rows: LockWaitTarget[] = []
  let others = 0
  forEachMessage(record.changes.bytes, (message) => {
    if (message[0] === MessageType.relation) {
      relations[message.readUInt32BE(1)] = parseRelation(message.subarray(5))
    } else if (message[0] === MessageType.truncate || isForSql(message[0])) others += 1
    else if (!isRemark(message[0])) {
      const relation = relations[message.readUInt32BE(1)]
      const row = relation && named(relation, parseRowChange(message), keyNamesOf(relation))
      if (row) rows.push(row)
    }
  })
  return others === 0 && rows.length === 1 ? rows[0] : undefined
}
