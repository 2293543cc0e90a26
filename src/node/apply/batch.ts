/**
 * Turns certified records into one transaction for the apply worker.
 *
 * @module
 */
import type { WritesetRecord } from '../../core/writeset.ts'
import type { Position } from '../../core/ids.ts'
import { assert } from '../../core/errors.ts'
import { withoutValues } from '../../wire/pgoutput/columns.ts'
import { MessageType, parseTruncate } from '../../wire/pgoutput/messages.ts'
import { type FrameWriter, writeRowChange, writeTruncate } from '../../wire/pgoutput/publish.ts'
import { createMessageJoiner, forEachMessage } from '../catalog/frames.ts'
import { writeHiddenMessage } from './internal-rows.ts'
import type { ApplyBatch } from './publisher.ts'
import type { AnnouncedRelation, RelationNames } from './relation-names.ts'

/** Reads the chunks of a large writeset back from the journal, in order. */
export type ReadChunks = (record: WritesetRecord) => AsyncIterable<Uint8Array>

/** Returns the text of a hidden logical message that must precede the record's changes in this server's WAL, if any. */
export type LabelOf = (record: WritesetRecord) => string | undefined

/** Writes one record's messages, mapping the record's relation numbers to the connection's. */
const recordWriter = (out: FrameWriter, names: RelationNames, label?: string): ((message: Buffer) => void) => {
  if (label !== undefined) writeHiddenMessage(out, names, label)
  const bodies: Buffer[] = []
  const known: (AnnouncedRelation | undefined)[] = []
  const announced = (local: number): AnnouncedRelation => {
    const body = bodies[local]
    assert(body !== undefined, 'a record defines a relation before it uses it')
    const name = known[local]
    return name?.current === true ? name : (known[local] = names.of(body, out))
  }
  return (message) => {
    switch (message[0]) {
      case MessageType.relation:
        // Copy the definition, because a view into a chunk is valid only as long as the chunk. Definitions are rare.
        bodies[message.readUInt32BE(1)] = Buffer.from(message.subarray(5))
        known[message.readUInt32BE(1)] = undefined
        return
      case MessageType.insert:
      case MessageType.update:
      case MessageType.delete: {
        const { id, kept } = announced(message.readUInt32BE(1))
        return writeRowChange(out, id, kept === undefined ? message : withoutValues(message, kept))
      }
      case MessageType.truncate: {
        const truncate = parseTruncate(message)
        return writeTruncate(
          out,
          truncate.relations.map((local) => announced(local).id),
          truncate.cascade,
        )
      }
      case MessageType.searchPath:
      case MessageType.settings:
        // The worker always uses its own settings. If they matter, the record is applied by SQL instead (user-code.ts).
        return
      case MessageType.past:
      case MessageType.author:
        return
      default:
        assert(false, 'a statement or a bulk load never goes through the apply worker')
    }
  }
}

/** @param position the last journal position whose records are in the batch */
export const createBatch = (
  position: Position,
  records: readonly WritesetRecord[],
  readChunks: ReadChunks,
  labelOf?: LabelOf,
): ApplyBatch => ({
  position,
  records,
  write(out, names, flush) {
    const large = records.some((record) => record.changes.kind === 'chunked')
    if (!large) {
      for (const record of records) {
        const { changes } = record
        if (changes.kind === 'inline') forEachMessage(changes.bytes, recordWriter(out, names, labelOf?.(record)))
      }
      return undefined
    }
    return (async () => {
      for (const record of records) {
        const write = recordWriter(out, names, labelOf?.(record))
        if (record.changes.kind === 'inline') {
          forEachMessage(record.changes.bytes, write)
          continue
        }
        const joiner = createMessageJoiner(write)
        for await (const chunk of readChunks(record)) {
          joiner.push(chunk)
          await flush()
        }
        joiner.end()
      }
    })()
  },
})
