/**
 * Rows of the agent's own tables that it sends to the apply worker, and that come from no record.
 *
 * @module
 */
import { MessageType, TupleMark, ValueKind } from '../../wire/pgoutput/messages.ts'
import { writeRowChange, type FrameWriter } from '../../wire/pgoutput/publish.ts'
import type { RelationNames } from './relation-names.ts'

/** The prefix of the agent's logical messages that no user slot shows (replication/stream.ts). */
export const hiddenMessagePrefix = 'allwrite_flush'

const typeOids = { bytea: 17, int8: 20, int4: 23, text: 25, uuid: 2950 } as const

type Column = readonly [name: string, type: keyof typeof typeOids, key?: 'key']

/** Returns the definition of a table in schema allwrite, as it follows the ID in a Relation message. */
export const internalRelation = (table: string, columns: readonly Column[]): Buffer =>
  Buffer.concat([
    Buffer.from(`allwrite\0${table}\0d`),
    Buffer.from([0, columns.length]),
    ...columns.flatMap(([name, type, key]) => {
      const rest = Buffer.alloc(8)
      rest.writeUInt32BE(typeOids[type])
      rest.writeInt32BE(-1, 4)
      return [Buffer.from([key ? 1 : 0]), Buffer.from(`${name}\0`), rest]
    }),
  ])

const textValue = (value: string): Buffer => {
  const head = Buffer.from([ValueKind.text, 0, 0, 0, 0])
  head.writeUInt32BE(value.length, 1)
  return Buffer.concat([head, Buffer.from(value)])
}

/** @param values ASCII text */
export const writeInternalRow = (
  out: FrameWriter,
  names: RelationNames,
  kind: 'insert' | 'update',
  relation: Buffer,
  values: readonly string[],
): void => {
  const { id } = names.of(relation, out)
  const head = Buffer.from([MessageType[kind], 0, 0, 0, 0, TupleMark.new, 0, values.length])
  writeRowChange(out, id, Buffer.concat([head, ...values.map(textValue)]))
}

const messageTable = internalRelation('message', [
  ['prefix', 'text'],
  ['content', 'bytea'],
  ['id', 'uuid', 'key'],
])
const unusedId = '0'.repeat(32)

/** Makes the worker emit a hidden transactional message. Its trigger stores no row (features/logical-messages). */
export const writeHiddenMessage = (out: FrameWriter, names: RelationNames, content: string): void =>
  writeInternalRow(out, names, 'insert', messageTable, [hiddenMessagePrefix, content, unusedId])
