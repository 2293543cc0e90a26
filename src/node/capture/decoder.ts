/**
 * Groups a WAL sender's decoding stream by transaction. The input is pgoutput messages in streaming form. With
 * `debug_logical_replication_streaming = immediate`, every change of a *running* transaction arrives as soon as its WAL
 * is flushed. The output is a transaction's change log, delivered when its capture message (a nonce) arrives.
 *
 * Tripwires (RULES 5): the decoder reports a change after a transaction's capture message, and a commit of row changes
 * that were never captured. Both mean that a write bypassed the agent.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { MessageType, parseRelation, type Relation } from '../../wire/pgoutput/messages.ts'
import { ChangeLog } from './change-log.ts'

/** The prefix of the capture message. Any user can emit it, so only the nonce proves that a message is genuine. */
const capturePrefix = 'allwrite'
/** The prefix of the transactional message that shows that streaming is not paused (catalog/sql/capture/streaming.sql). */
const probePrefix = 'allwrite_flush'

/** The changes of a running transaction so far. They are complete once the capture message has arrived. */
export interface StreamedTransaction {
  /** The 32-bit ID of the top-level transaction. */
  readonly xid: number
  readonly log: ChangeLog
  /** The number of row and TRUNCATE messages, including those of rolled-back savepoints. */
  rows: number
  /** The savepoints that have changed rows and were not rolled back. Decoding a row visits all of them. */
  readonly savepoints: Set<number>
  /** The number of row messages of each relation in `announced`, and how many of them are updates or deletes. */
  readonly writtenRows: number[]
  readonly changedRows: number[]
  sealed: boolean
  /** Whether the transaction was rolled back on this server. */
  aborted: boolean
  /**
   * Called if a sealed transaction is rolled back. That releases its locks, so it must not share a group with their
   * next holder. The stream shows the rollback before anything that the next holder writes.
   */
  onAborted: (() => void) | undefined
  /**
   * Whether rows of the statement table were written. The transaction then contains DDL, unless that was rolled back to
   * a savepoint.
   */
  statements: boolean
  /** The schemas in the search_path at the end of the transaction, in order. Undefined if it is only public. */
  searchPath: readonly string[] | undefined
  /** The settings that differ from those of the agent's sessions (catalog/sql/value-settings.ts). */
  settings: Readonly<Record<string, string>> | undefined
  /** Maps the server's relation ID to the relation and its number in the record. */
  readonly relations: Map<number, { readonly local: number; readonly relation: Relation; readonly body: Buffer }>
  /** The server's relation IDs, indexed by the relations' numbers in the record. */
  readonly relationIds: number[]
  /**
   * The relations, indexed by their numbers in the record. Each definition keeps the same object, so it can be a cache
   * key for plans.
   */
  readonly announced: Relation[]
}

/** The message that `allwrite.capture()` emits for a transaction. */
export interface CaptureMessage {
  readonly nonce: string
  readonly xid: bigint
  /** True if the message announces a probe that has not arrived. Some of the transaction's changes may then be missing. */
  readonly incomplete: boolean
  /** The schemas in the search_path as hex-encoded JSON. Undefined if it is only public. */
  readonly searchPath: string | undefined
  /**
   * The values of `rowSettings` (catalog/sql/value-settings.ts) as hex-encoded JSON. Undefined if all have their usual values.
   */
  readonly settings: string | undefined
  /** The tables that the transaction read, as JSON. Undefined unless it is SERIALIZABLE. */
  readonly reads: string | undefined
}

export interface DecoderEvents {
  /** Called when a capture message arrives. `transaction` is undefined if none of its changes were streamed. */
  onCapture(message: CaptureMessage, transaction: StreamedTransaction | undefined): void
  /** Called after every few milliseconds' worth of a running transaction's rows. */
  onGrown(transaction: StreamedTransaction): void
  /** Called when the transaction has committed on this server. */
  onCommit(transaction: StreamedTransaction): void
  /** Called if rows were written that certification has not seen and can no longer see. */
  onTripwire(what: string, xid: number): void
}

export interface Decoder {
  /**
   * Processes one pgoutput message, given as the bytes from `start` to `end`.
   * @param at the LSN of the message's change
   */
  message(bytes: Buffer, start: number, end: number, at?: number): void
  /** Discards all open transactions. For use after the replication connection has been re-established. */
  reset(): void
  readonly openTransactions: number
  /** The ID of the transaction whose changes are currently being streamed. */
  readonly current: number | undefined
}

/**
 * Whether this is the table that carries journaled statements. Its rows are written at the end of a transaction, and
 * each statement records its own position (statement-row.ts).
 */
export const isStatementTable = (relation: Relation): boolean =>
  relation.schema === 'allwrite' && relation.name === 'statements'

/** Whether this is the table that carries notifications (catalog/sql/notify/delivery.sql). */
export const isNotificationTable = (relation: Relation): boolean =>
  relation.schema === 'allwrite' && relation.name === 'notification'

/** Whether this is the table that carries transactional logical messages (features/logical-messages/schema.sql). */
export const isMessageTable = (relation: Relation): boolean =>
  relation.schema === 'allwrite' && relation.name === 'message'

/** The table that counts the transactions of pooled connections (catalog/sql/session/outcome.sql). */
export const isConnectionTable = (relation: Relation): boolean =>
  relation.schema === 'allwrite' && relation.name === 'connection'

/** Whether this is the table whose rows announce the files of a large COPY (features/bulk-loads/schema.sql). */
export const isLoadTable = (relation: Relation): boolean =>
  relation.schema === 'allwrite' && relation.name === 'bulk_load'

/** Whether this is the table with one row for each large object (features/large-objects/schema.sql). */
export const isLargeObjectTable = (relation: Relation): boolean =>
  relation.schema === 'allwrite' && relation.name === 'large_object'

/**
 * Whether this is the table that starts concurrent index builds. A row in it makes its record a barrier that is applied
 * through SQL, like DDL. The record has no DDL keys, because starting the build neither reads nor changes rows, so no
 * concurrent transaction conflicts with it.
 */
export const isConcurrentTable = (relation: Relation): boolean =>
  relation.schema === 'allwrite' && relation.name === 'concurrent'

/**
 * Whether this is the table of database commands. A row in it also makes its record a barrier, with the keys of its
 * command (features/databases/schema.sql).
 */
export const isDatabaseTable = (relation: Relation): boolean =>
  relation.schema === 'allwrite' && relation.name === 'database_command'

/** The rows between two `onGrown` events, which is a few milliseconds of decoding. */
const grownRows = 100
/** The number of savepoints that add as much to the cost of decoding a row as the row itself costs. */
export const savepointsPerRow = 500

/**
 * Matches a capture message: the nonce, the 64-bit transaction ID, `p` after a probe, and the session fields of {@link CaptureMessage}.
 */
const captureContent = /^(\S+) (\d{1,20})( p)?(?: x([0-9a-f]+))?(?: s([0-9a-f]+))?(?: (\[.*\]))?$/

/** The cache of relations is emptied when it has more entries, because the stream does not report dropped tables. */
export const cachedRelationsMax = 4_096

interface CachedRelation {
  readonly body: Buffer
  readonly relation: Relation
}

/**
 * Creates a decoder.
 * @param spoolPath returns the path of the spool file for a transaction ID
 */
export const createDecoder = (events: DecoderEvents, spoolPath: (xid: number) => string): Decoder => {
  const open = new Map<number, StreamedTransaction>()
  const relations = new Map<number, CachedRelation>()
  /** The content of each transaction's latest probe. */
  const probes = new WeakMap<StreamedTransaction, string>()
  let current: StreamedTransaction | undefined
  let place = 0
  /** The ID of the table whose rows only resume streaming (catalog/sql/capture/streaming.sql). */
  let streamingTable: number | undefined
  // Tracks a transaction that arrived whole at its commit. It was not streamed, so it was never captured.
  let plainXid: number | undefined
  let plainRows = 0

  const transactionOf = (xid: number): StreamedTransaction => {
    let transaction = open.get(xid)
    if (transaction === undefined) {
      transaction = {
        xid,
        log: new ChangeLog(spoolPath(xid)),
        rows: 0,
        savepoints: new Set(),
        writtenRows: [],
        changedRows: [],
        sealed: false,
        aborted: false,
        onAborted: undefined,
        statements: false,
        searchPath: undefined,
        settings: undefined,
        relations: new Map(),
        relationIds: [],
        announced: [],
      }
      open.set(xid, transaction)
    }
    return transaction
  }

  const forget = (transaction: StreamedTransaction): void => {
    open.delete(transaction.xid)
    if (!transaction.sealed) transaction.log.dispose()
  }

  const rememberRelation = (relationId: number, body: Buffer): void => {
    const known = relations.get(relationId)
    if (known !== undefined && known.body.equals(body)) return
    // A copy in Node's shared pool would retain 8 kB.
    const own = Buffer.alloc(body.length, body)
    const relation = parseRelation(own)
    relations.set(relationId, { body: own, relation })
    if (relation.schema === 'allwrite' && relation.name === 'streaming') streamingTable = relationId
  }

  /** Returns a relation's number in the record. Writes its definition to the log if it is new or has changed. */
  const localRelation = (transaction: StreamedTransaction, relationId: number): number => {
    const named = transaction.relations.get(relationId)
    const known = relations.get(relationId) ?? named
    if (known === undefined) throw new AllwriteError('protocol', `change of an unannounced relation ${relationId}`)
    if (named !== undefined && named.body === known.body) return named.local
    const local = transaction.relationIds.push(relationId) - 1
    transaction.announced[local] = known.relation
    transaction.relations.set(relationId, { local, relation: known.relation, body: known.body })
    if (isStatementTable(known.relation)) transaction.statements = true
    const frame = transaction.log.reserve(0, 5 + known.body.length, place)
    frame[0] = MessageType.relation
    frame.writeUInt32BE(local, 1)
    known.body.copy(frame, 5)
    return local
  }

  const rowChange = (transaction: StreamedTransaction, bytes: Buffer, start: number, end: number): void => {
    if (transaction.sealed) return events.onTripwire('a row was written after the capture message', transaction.xid)
    const subxid = bytes.readUInt32BE(start + 1)
    const relationId = bytes.readUInt32BE(start + 5)
    if (relationId === streamingTable) return
    const local = localRelation(transaction, relationId)
    const frame = transaction.log.reserve(subxid, 5, place, end - start - 9)
    frame[0] = bytes[start] as number
    frame.writeUInt32BE(local, 1)
    transaction.log.append(bytes, start + 9, end)
    transaction.rows += 1
    transaction.writtenRows[local] = (transaction.writtenRows[local] ?? 0) + 1
    if (bytes[start] !== MessageType.insert) transaction.changedRows[local] = (transaction.changedRows[local] ?? 0) + 1
    if (subxid !== transaction.xid) transaction.savepoints.add(subxid)
    const interval = Math.ceil(grownRows / (1 + Math.floor(transaction.savepoints.size / savepointsPerRow)))
    if (transaction.rows % interval === 0) events.onGrown(transaction)
  }

  const truncate = (transaction: StreamedTransaction, bytes: Buffer, start: number, end: number): void => {
    if (transaction.sealed) return events.onTripwire('a table was truncated after the capture message', transaction.xid)
    const subxid = bytes.readUInt32BE(start + 1)
    const count = bytes.readUInt32BE(start + 5)
    const locals = Array.from({ length: count }, (_, i) =>
      localRelation(transaction, bytes.readUInt32BE(start + 10 + 4 * i)),
    )
    const frame = transaction.log.reserve(subxid, end - start - 4, place)
    frame[0] = MessageType.truncate
    bytes.copy(frame, 1, start + 5, start + 10)
    for (const [i, local] of locals.entries()) frame.writeUInt32BE(local, 6 + 4 * i)
    transaction.rows += 1
  }

  const emitted = (bytes: Buffer, start: number, end: number): void => {
    // Non-transactional messages arrive outside streamed blocks. The layout is flags, LSN, prefix, length, content.
    const at = current === undefined ? start + 1 : start + 5
    const transactional = (bytes.readUInt8(at) & 1) === 1
    const zero = bytes.indexOf(0, at + 9)
    if (zero < 0 || zero >= end) return
    if (bytes.toString('latin1', at + 9, zero) !== (transactional ? probePrefix : capturePrefix)) return
    if (transactional) {
      if (current !== undefined) probes.set(current, bytes.toString('latin1', zero + 5, end))
      return
    }
    const found = captureContent.exec(bytes.toString('utf8', zero + 5, end))
    if (found === null) return
    const [, nonce = '', fullXid = '', probed, searchPath, settings, reads] = found
    const xid = BigInt(fullXid)
    const transaction = open.get(Number(xid & 0xffff_ffffn))
    const incomplete = probed !== undefined && (transaction === undefined || probes.get(transaction) !== nonce)
    events.onCapture({ nonce, xid, incomplete, searchPath, settings, reads }, transaction)
  }

  const aborted = (bytes: Buffer, start: number): void => {
    const transaction = open.get(bytes.readUInt32BE(start + 1))
    const subxid = bytes.readUInt32BE(start + 5)
    if (transaction === undefined) return
    if (subxid === transaction.xid) {
      transaction.aborted = true
      transaction.onAborted?.()
      return forget(transaction)
    }
    transaction.savepoints.delete(subxid)
    if (!transaction.sealed) transaction.log.abortSubtransaction(subxid)
  }

  const committed = (bytes: Buffer, start: number): void => {
    const transaction = open.get(bytes.readUInt32BE(start + 1))
    if (transaction === undefined) return
    events.onCommit(transaction)
    forget(transaction)
  }

  const streamed = (transaction: StreamedTransaction, bytes: Buffer, start: number, end: number): void => {
    switch (bytes[start]) {
      case MessageType.relation:
        return rememberRelation(bytes.readUInt32BE(start + 5), bytes.subarray(start + 9, end))
      case MessageType.insert:
      case MessageType.update:
      case MessageType.delete:
        return rowChange(transaction, bytes, start, end)
      case MessageType.truncate:
        return truncate(transaction, bytes, start, end)
      default:
      // The apply worker does not need Type and Origin messages.
    }
  }

  const outside = (bytes: Buffer, start: number, end: number): void => {
    switch (bytes[start]) {
      case MessageType.begin:
        plainXid = bytes.readUInt32BE(start + 17)
        plainRows = 0
        return
      case MessageType.relation:
        return rememberRelation(bytes.readUInt32BE(start + 1), bytes.subarray(start + 5, end))
      case MessageType.insert:
      case MessageType.update:
      case MessageType.delete:
      case MessageType.truncate:
        plainRows += 1
        return
      case MessageType.commit:
        if (plainXid !== undefined && plainRows > 0) {
          events.onTripwire('a transaction with row changes committed uncaptured', plainXid)
        }
        plainXid = undefined
        return
      default:
    }
  }

  return {
    message(bytes, start, end, at = 0) {
      place = at
      switch (bytes[start]) {
        case MessageType.streamStart:
          current = transactionOf(bytes.readUInt32BE(start + 1))
          return
        case MessageType.streamStop:
          // Each streamed transaction announces a relation again, in the block of its first change.
          if (relations.size > cachedRelationsMax) relations.clear()
          current = undefined
          return
        case MessageType.streamCommit:
          return committed(bytes, start)
        case MessageType.streamAbort:
          return aborted(bytes, start)
        case MessageType.message:
          return emitted(bytes, start, end)
        default:
          return current === undefined ? outside(bytes, start, end) : streamed(current, bytes, start, end)
      }
    },
    reset() {
      for (const transaction of open.values()) if (!transaction.sealed) transaction.log.dispose()
      open.clear()
      relations.clear()
      current = undefined
      plainXid = undefined
    },
    get current() {
      return current?.xid
    },
    get openTransactions() {
      return open.size
    },
  }
}
