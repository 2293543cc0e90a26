/**
 * Reads the changes of committed records, including their old rows. Skips records of other databases, aborted records
 * and the agent's own tables.
 *
 * Failure: the journal's errors, including `position_trimmed` if the journal no longer holds the range.
 *
 * @module
 */
import { databaseOf, decodeEntry } from '../../core/entry.ts'
import { nodeName, type DatabaseId, type Position } from '../../core/ids.ts'
import type { GroupEntry, Statement, WritesetRecord } from '../../core/writeset.ts'
import type { Journal } from '../../journal/contract.ts'
import {
  MessageType,
  parseRelation,
  parseRowChange,
  parseTruncate,
  parseValues,
  type Relation,
  type Value,
} from '../../wire/pgoutput/messages.ts'
import { linesOf, parseLoad, relationOf } from '../catalog/bulk-loads.ts'
import { parseCopyRows } from '../catalog/copy-text.ts'
import { createMessageJoiner, forEachMessage, slicesOf } from '../catalog/frames.ts'
import type { Order } from './order.ts'
import { isLargeObjectTable } from '../capture/decoder.ts'
import { parseAuthor, type Author } from '../capture/old-values.ts'

/** One transaction of a client: a record, or one of its batched statements. */
export interface Transaction {
  readonly position: Position
  /** Numbers the transactions of a journal entry in commit order, possibly with gaps. */
  readonly index: number
  readonly node: string
  /** Undefined if the origin node had neither a backtrack window nor peers in another region. */
  readonly author: Author | undefined
}

/**
 * A row change. A value in `old` is undefined if it did not change, and so is an unchanged TOASTed value in `new`.
 * `old` itself is null if the record does not contain the old row.
 */
export type JournaledChange =
  | { readonly kind: 'insert'; readonly new: readonly Value[] }
  | { readonly kind: 'update'; readonly old: readonly Value[] | null; readonly new: readonly Value[] }
  | { readonly kind: 'delete'; readonly old: readonly Value[] | null }

export interface ChangeVisitor {
  /** Returns false to skip a whole record. */
  readonly wantsRecord?: (record: WritesetRecord) => boolean
  /** Returns false to skip the rows of this table. */
  readonly wants: (relation: Relation) => boolean
  /** Returns true to receive the rows of one of the agent's own tables too. */
  readonly wantsOwn?: (relation: Relation) => boolean
  /** Called before the changes of each transaction. */
  readonly begin?: (database: DatabaseId) => void
  /** @param identity the replica identity before the change; undefined for an insert, and if an update left it unchanged */
  readonly change: (
    transaction: Transaction,
    relation: Relation,
    change: JournaledChange,
    identity?: readonly Value[],
  ) => void
  readonly truncate: (transaction: Transaction, relation: Relation) => void
  /** Called for each DDL statement. */
  readonly statement: (transaction: Transaction, statement: Statement, record: WritesetRecord) => void
  /** Called for each large object that a transaction created (`insert`), changed or unlinked. */
  readonly largeObject?: (transaction: Transaction, kind: JournaledChange['kind']) => void
}

export interface HistoryReader {
  readonly journal: Pick<Journal, 'read'>
  readonly database: DatabaseId | 'all'
  readonly order: Pick<Order, 'abortedAt' | 'readChunksOf'>
  readonly signal: AbortSignal
}

const ownSchema = 'allwrite'

/**
 * Returns a function that consumes the messages of one record.
 * @param begin starts the entry's next transaction
 */
const recordReader = (
  begin: () => Transaction,
  record: WritesetRecord,
  visitor: ChangeVisitor,
): ((message: Buffer) => void) => {
  const relations: (Relation | undefined)[] = []
  let transaction = begin()
  let past: readonly Value[] | undefined
  /** The record's number for the table of large objects. */
  let largeObjects: number | undefined
  /** The table of the current bulk load, if its rows are new and wanted. */
  let loaded: Relation | undefined
  return (message) => {
    switch (message[0]) {
      case MessageType.relation: {
        const relation = parseRelation(message.subarray(5))
        if (isLargeObjectTable(relation)) largeObjects = message.readUInt32BE(1)
        const isWanted = relation.schema === ownSchema ? visitor.wantsOwn?.(relation) === true : visitor.wants(relation)
        relations[message.readUInt32BE(1)] = isWanted ? relation : undefined
        return
      }
      case MessageType.author:
        if (transaction.author !== undefined) transaction = begin()
        transaction = { ...transaction, author: parseAuthor(message) }
        return
      case MessageType.past:
        past = relations[message.readUInt32BE(1)] && parseValues(message, 5)
        return
      case MessageType.truncate:
        for (const local of parseTruncate(message).relations) {
          const relation = relations[local]
          if (relation !== undefined) visitor.truncate(transaction, relation)
        }
        return
      case MessageType.statement:
        visitor.statement(transaction, JSON.parse(message.toString('utf8', 1)) as Statement, record)
        return
      case MessageType.load: {
        const load = parseLoad(message)
        const relation = relationOf(load)
        loaded = !load.existing && visitor.wants(relation) ? relation : undefined
        return
      }
      case MessageType.loadData:
        if (loaded === undefined) return
        for (const row of parseCopyRows(linesOf(message), loaded.columns.length))
          visitor.change(transaction, loaded, { kind: 'insert', new: row })
        return
      case MessageType.insert:
      case MessageType.update:
      case MessageType.delete: {
        if (message.readUInt32BE(1) === largeObjects) visitor.largeObject?.(transaction, parseRowChange(message).kind)
        const relation = relations[message.readUInt32BE(1)]
        if (relation === undefined) return
        const change = parseRowChange(message)
        if (change.kind === 'insert') return visitor.change(transaction, relation, { kind: 'insert', new: change.new })
        const old = past ?? (change.oldIsKey ? undefined : change.old) ?? null
        past = undefined
        if (change.kind === 'delete') return visitor.change(transaction, relation, { kind: 'delete', old }, change.old)
        return visitor.change(transaction, relation, { kind: 'update', old, new: change.new }, change.old)
      }
      default:
    }
  }
}

const readRecord = async (
  { order }: HistoryReader,
  entry: GroupEntry,
  { changes }: WritesetRecord,
  read: (message: Buffer) => void,
): Promise<void> => {
  if (changes.kind === 'inline') return forEachMessage(changes.bytes, read)
  const joiner = createMessageJoiner(read)
  for await (const chunk of slicesOf(order.readChunksOf(entry, changes))) joiner.push(chunk)
  joiner.end()
}

/**
 * Visits all changes after `after`, up to and including `to`. The visitor receives views that are valid only during the
 * call.
 */
export const readCommittedChanges = async (
  reader: HistoryReader,
  after: Position,
  to: Position,
  visitor: ChangeVisitor,
): Promise<void> => {
  if (after >= to) return
  const { journal, database, order, signal } = reader
  for await (const batch of journal.read((after + 1) as Position, { to, signal })) {
    for (const { id, position, payload } of batch) {
      const entry = decodeEntry(id, payload)
      if (entry.kind !== 'group' || (database !== 'all' && databaseOf(entry) !== database)) continue
      const aborted = order.abortedAt(position)
      let count = 0
      const begin = (): Transaction => {
        visitor.begin?.(databaseOf(entry))
        return { position, index: count++, node: nodeName(entry.node), author: undefined }
      }
      for (const [index, record] of entry.records.entries()) {
        if (aborted.includes(index) || visitor.wantsRecord?.(record) === false) count += 1
        else await readRecord(reader, entry, record, recordReader(begin, record, visitor))
      }
    }
  }
}

/** A reader of record timestamps, across all databases. */
export type TimeReader = Omit<HistoryReader, 'database'>

export interface EntryTime {
  readonly position: Position
  /** The latest timestamp of the entry's records, as Unix time in ms. The entry was appended after it. */
  readonly ms: number
}

/** Yields the entries between `from` and `to` that have a record with a timestamp. */
export async function* readEntryTimes(reader: TimeReader, from: Position, to: Position): AsyncGenerator<EntryTime> {
  if (from > to) return
  for await (const batch of reader.journal.read(from, { to, signal: reader.signal })) {
    for (const { id, position, payload } of batch) {
      const entry = decodeEntry(id, payload)
      if (entry.kind !== 'group') continue
      let ms = -Infinity
      for (const { changes } of entry.records) ms = Math.max(ms, (await authorOf(reader, entry, changes))?.ms ?? ms)
      if (ms > -Infinity) yield { position, ms }
    }
  }
}

const authorOf = async (
  { order }: TimeReader,
  entry: GroupEntry,
  changes: WritesetRecord['changes'],
): Promise<Author | undefined> => {
  let found: Author | undefined
  const read = (message: Buffer): void => {
    if (message[0] === MessageType.author) found ??= parseAuthor(message)
  }
  if (changes.kind === 'inline') forEachMessage(changes.bytes, read)
  else {
    const joiner = createMessageJoiner(read)
    // The author message precedes all rows, so the first chunk is enough.
    for await (const chunk of order.readChunksOf(entry, changes)) {
      joiner.push(chunk)
      break
    }
  }
  return found
}
