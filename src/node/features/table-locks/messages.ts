/**
 * The advisory messages that nodes exchange about tables that DDL has locked (ADR 55).
 *
 * @module
 */
import { nodeId, type DatabaseId, type Incarnation, type NodeId, type Position } from '../../../core/ids.ts'
import { createAdvisoryCodec, type WithoutDatabase } from '../../feature-api.ts'

/**
 * Identifies a locker, which is a transaction that has locked tables: its node, the agent's incarnation and a counter.
 * All attempts of a statement have the same ID.
 */
export type LockerId = string

interface Envelope {
  readonly database: DatabaseId
  readonly locker: LockerId
  /** Incremented whenever more tables are requested, so that a response matches one request. */
  readonly round: number
}

export type TableLockMessage =
  /**
   * Asks the other nodes to lock the tables for transaction `xid`. The origin node repeats the request for as long as
   * it needs the locks.
   */
  | ({
      readonly say: 'want'
      readonly xid: string
      readonly tables: readonly TableLine[]
      /** The position of the first request. Absent if this is the first request. */
      readonly since?: Position
      readonly waitsFor: readonly LockerId[]
    } & Envelope)
  /** Releases the locks, because the transaction has ended without a record. */
  | ({ readonly say: 'over' } & Envelope)
  /**
   * Another node has locked the tables (`have`), still waits for their users (`wait`), or cannot lock them because
   * those users wait for the transaction's locks (`deadlock`).
   */
  | ({ readonly say: 'have' | 'wait' | 'deadlock'; readonly waitsFor?: readonly LockerId[] } & Envelope)

export type LocalTableLockMessage = WithoutDatabase<TableLockMessage>

/**
 * A table as `OID schema.name`, with quoted identifiers. A renamed table has a different name on other nodes, and a
 * dropped table has no name here.
 */
export type TableLine = string

export const lockerId = (node: NodeId, incarnation: Incarnation, n: number): LockerId => `${node}/${incarnation}/${n}`

/**
 * Whether two sets have a table in common. Matching either the OID or the name is enough, because the OID may differ
 * between nodes and the table may have been renamed.
 */
export const haveCommonTable = (some: Iterable<TableLine>, others: Iterable<TableLine>): boolean => {
  const known = new Set([...others].flatMap((line) => line.split(/ (.*)/s, 2)))
  return [...some].some((line) => line.split(/ (.*)/s, 2).some((part) => part !== '' && known.has(part)))
}

export const originNodeOfLocker = (locker: LockerId): NodeId => nodeId(Number(locker.slice(0, locker.indexOf('/'))))

export const { encode: encodeTableLockMessage, decode: decodeTableLockMessage } =
  createAdvisoryCodec<TableLockMessage>('tableLocks')
