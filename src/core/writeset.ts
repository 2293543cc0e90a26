/**
 * The types of journal entries. The codec is in `entry.ts` and certification is in `certifier.ts`.
 *
 * An **entry** is one append and has one {@link Position}. It is the unit of idempotency, durability and visibility. A
 * group entry contains the **records** (writesets) of transactions that were ready at the same time on one node.
 *
 * @module
 */
import type { DatabaseId, Incarnation, NodeId, Position, Xid } from './ids.ts'

/**
 * Identifies an append by its node, incarnation and sequence number (RULES 1). `number` starts at 0 with the fence and
 * has no gaps.
 */
export interface AppendId {
  readonly node: NodeId
  readonly incarnation: Incarnation
  readonly number: number
}

/** The first append of an incarnation. Any later entry from an older incarnation of the same node is void. */
export interface FenceEntry extends AppendId {
  readonly kind: 'fence'
}

/**
 * A slice of the changes of a writeset that is too large for one entry. It has no effect until a record refers to it.
 */
export interface ChunkEntry extends AppendId {
  readonly kind: 'chunk'
  /** The sequence number of the chunked writeset within this incarnation. */
  readonly transaction: number
  /** The chunk's index within its writeset, starting at 0. */
  readonly index: number
  readonly bytes: Uint8Array
}

export interface GroupEntry extends AppendId {
  readonly kind: 'group'
  /**
   * The database of all transactions in the group; absent for the first database. A group cannot span databases,
   * because other nodes apply it in one transaction whose commit marks the whole entry as applied.
   */
  readonly database?: DatabaseId
  /**
   * The origin node's Unix time when it appended the group, in ms. All of the transactions had asked to commit by then, and none had
   * been acknowledged. Only a restore to a time uses it. Absent before cluster version 6.
   */
  readonly ms?: number
  readonly records: readonly WritesetRecord[]
}

/**
 * A table reservation request of a release before 0.4.0. Journals and archives contain such entries, and this release ignores them.
 */
export interface ReservationEntry extends AppendId {
  readonly kind: 'hold'
  readonly scope: ReservationScope
}

/**
 * The tables to reserve. A byte array contains the packed hashes of the tables' keys, {@link hashBytes} bytes each.
 * `none` releases the reservation.
 */
export type ReservationScope = 'none' | 'all' | Uint8Array

/**
 * An advisory message from one agent to the others, delivered in journal order (features/table-locks/messages.ts).
 * Certification ignores it.
 */
export interface AdvisoryEntry extends AppendId {
  readonly kind: 'note'
  readonly bytes: Uint8Array
}

export type Entry = FenceEntry | ChunkEntry | GroupEntry | ReservationEntry | AdvisoryEntry

/** One transaction's writeset. */
export interface WritesetRecord {
  /** The transaction's id on its origin node, used in recovery (`pg_xact_status`). */
  readonly xid: Xid
  /**
   * A lower bound of the origin node's applied position when the transaction first locked a row. If the first statement
   * only locks rows, this is the applied position when the transaction was seen to hold the first of them (ADR 13,
   * "Waiters"). For a long transaction, the origin node advances both read positions to the point up to which it has
   * certified the transaction locally (certifier.ts).
   */
  readonly early: Position
  /**
   * The origin node's contiguous applied position, sampled before the capture call whose response proved that the locks
   * were still held.
   */
  readonly late: Position
  /** Whether the record contains DDL. Such a record is a barrier and is the only one in its group. */
  readonly schemaChange: boolean
  /**
   * Set if the record contains notifications. A group or an apply transaction contains at most one such record (ADR
   * 20).
   */
  readonly notifies?: true
  /** Packed certification keys, {@link keyBytes} bytes each. */
  readonly keys: Uint8Array
  readonly changes: InlineChanges | ChunkedChanges
}

/** The fields of a record that identify the tables it writes. */
export type WrittenTables = Pick<WritesetRecord, 'keys' | 'changes'>

/**
 * The changes in order. Each is a `u32 length` followed by a message in pgoutput format, without the streaming xid: `R`
 * (relation, with an id local to this record), `I`, `U`, `D` or `T`. Allwrite adds `Q`, which holds a {@link Statement}
 * as UTF-8 JSON.
 */
export interface InlineChanges {
  readonly kind: 'inline'
  readonly bytes: Uint8Array
}

/** The byte stream of {@link InlineChanges}, split into chunk entries from the same node and incarnation. */
export interface ChunkedChanges {
  readonly kind: 'chunked'
  readonly transaction: number
  readonly chunks: number
  /** The positions of the first and last chunk. Other entries may lie between them. */
  readonly first: Position
  readonly last: Position
  readonly byteLength: number
  /**
   * Set if each chunk is at most one certification window after the previous one. Only the last chunk must then be within the
   * window of the record (ADR 130). Requires cluster version 6.
   */
  readonly isKeptAlive?: true
}

/** A statement that is replicated as SQL text, with all the session state that its meaning depends on. */
export interface Statement {
  readonly text: string
  readonly role: string
  /** Setting values by name, including `search_path`. They are applied with SET LOCAL before the statement runs. */
  readonly settings: Readonly<Record<string, string>>
}

/** PostgreSQL's four row-lock modes, weakest first. The numbers are part of the on-disk format. */
export const LockMode = { keyShare: 0, share: 1, noKeyUpdate: 2, update: 3 } as const
export type LockMode = (typeof LockMode)[keyof typeof LockMode]

/** The size in bytes of the hash at the start of a packed key. */
export const hashBytes = 8

/** The size in bytes of a packed key: u32 hash high, u32 hash low, u8 = mode | flags (big-endian). */
export const keyBytes = 9

/** The flags that share a packed key's last byte with the lock mode (bits 0–1). */
export const KeyFlag = {
  /**
   * The key is compared with the record's early position instead of its late one, because no local lock blocked other
   * writers (row hashes, and rows that were only locked).
   */
  early: 0x04,
  /**
   * The key is checked for conflicts but not added to the index. Used for the schema key of a record that only writes
   * rows.
   */
  checkOnly: 0x08,
  /**
   * Modifies `early`; used for a referenced row. The key is compared with its own record's late position, because its
   * lock blocked other writers on the origin node. Later records still compare it with their early position, because
   * applying this record does not take the lock.
   */
  locked: 0x10,
} as const

/** A key before packing. `high` and `low` are the unsigned 32-bit halves of the hash. */
export interface Key {
  readonly high: number
  readonly low: number
  readonly mode: LockMode
  readonly flags: number
}
