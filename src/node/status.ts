/**
 * The types for a node's logger and status.
 *
 * @module
 */
import type { LoadRow } from '../core/activity/load.ts'
import type { Position } from '../core/ids.ts'
import type { SlotStatus } from '../core/slot-status.ts'
import type { VerificationSummary } from '../core/verification.ts'

export interface NodeLog {
  info(fields: object, message: string): void
  warn(fields: object, message: string): void
  error(fields: object, message: string): void
}

/** The report of a node whose data has diverged. */
export interface Inconsistency {
  readonly note: string
  /** The position that could not be applied. If records were merged, it is that of the last one. Absent if it is unknown. */
  readonly position?: Position | undefined
  /** The time at which a delayed rebuild starts, in ISO 8601. */
  readonly rebuildAt?: string
}

export interface NodeStatus {
  readonly state: 'starting' | 'catching_up' | 'serving' | 'inconsistent' | 'stopping'
  readonly position: Position
  /** The last entry of the journal that this node has seen. */
  readonly journalPosition: Position
  /** The size of the entries that the node has seen but not yet applied. */
  readonly lagBytes: number
  readonly postgresPid: number
  /** How long the server has been unresponsive, in ms. */
  readonly serverSilentMs: number
  readonly note: string | undefined
  /** The earliest backtrack point: its position, and its Unix time in ms. */
  readonly earliest: { readonly position: Position; readonly ms: number } | undefined
  /** The result of the latest verification that this node knows of. */
  readonly verification?: VerificationSummary | undefined
  /** Absent if the cluster has no slot. */
  readonly slots?: readonly SlotStatus[]
  /** The latest sample of the active sessions. */
  readonly load?: readonly LoadRow[]
}
