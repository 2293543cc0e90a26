/**
 * The types and errors that the parts of the feature share (index.ts).
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import type { DatabaseId } from '../../../core/ids.ts'
import { serviceKey } from '../../feature-api.ts'
import type { Comparison, Origins } from './comparison.ts'

export interface Slot {
  /** Random, so that a later slot of the same name has other copies. */
  readonly id: string
  readonly name: string
  readonly database: DatabaseId
  readonly plugin: string
  /** The consumer needs no transaction that commits before this LSN. */
  readonly confirmed: bigint
  readonly isLost: boolean
  /** The role that has created the slot, or has last acquired it. */
  readonly role: string
  /** Set once that role has taken a snapshot to compare with the stream. */
  readonly comparison: Comparison | undefined
  /** Set for a temporary slot: the backend that has created it. Only its node knows the slot. */
  readonly ownerPid?: number
}

/** A server's slot that has all changes that a consumer needs. */
export interface Source {
  readonly node: number
  readonly socketPath: string
  readonly copy: string
  /** The server's own LSN before which it has only confirmed records. */
  readonly skipTo: string
}

/** The right to read a slot, which one backend of the cluster has at a time. */
export interface Lease {
  readonly slot: Slot
  readonly source: Source
  /** The source's WAL has, or will soon have, a progress label with this LSN. All acknowledged commits precede it. */
  readonly current: bigint
}

export interface Creation {
  readonly name: string
  readonly plugin: string
  readonly isTemporary: boolean
  readonly exportsSnapshot: boolean
}

/** The operations on the slots of one database. `pid` is the calling backend's. */
export interface SlotService {
  /** Returns true if a cluster slot has this name, in any database. */
  has(name: string): Promise<boolean>
  currentLsn(): bigint
  /** Updates the file from which replication connections read the state of the slots (schema.sql). */
  publish(): Promise<void>
  /** The snapshot shows exactly the transactions before the LSN. It can be imported until `release`. */
  create(pid: number, creation: Creation): Promise<{ readonly lsn: bigint; readonly snapshot: string | undefined }>
  /** @throws AllwriteError 55006 if the slot is in use */
  drop(pid: number, name: string): Promise<void>
  /** @throws AllwriteError 55006 if the slot is in use, 55000 if it is lost or belongs to another database */
  acquire(pid: number, name: string, start: bigint): Promise<Lease>
  /**
   * Call it before the client of the acquired slot gets more of the stream. @param lsn the end of that part
   * @throws AllwriteError 55000 if the client could misjudge the ID of a transaction (comparison.ts)
   */
  admit(pid: number, lsn: bigint, origins: Origins): Promise<void>
  /** Records that the backend has taken a snapshot, which it may compare with the slots of its role. */
  recordSnapshot(pid: number): Promise<void>
  /** Resolves when the position of the acquired slot is committed. */
  confirm(pid: number, lsn: bigint): Promise<void>
  /** Makes the source's node replace its copy, because its WAL differs from the journal. */
  discard(source: Source): Promise<void>
  /** Releases the backend's lease and snapshot. */
  release(pid: number): void
  /** Also drops its temporary slots. */
  leave(pid: number): void
}

export const slotService = serviceKey<SlotService>('slots')

export const slotError = (sqlState: string, message: string, detail?: string, hint?: string): AllwriteError =>
  new AllwriteError('postgres', message, { sqlState, detail, hint })

export const inUseState = '55006'
