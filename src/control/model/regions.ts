/**
 * Regions: groups of machines, of which one, the primary region, holds the journal. This file has the interface that the
 * rest of the supervisor uses, and regions/open.ts implements it.
 *
 * @module
 */
export { currentEpoch, defaultRegion, epochsOf, regionNames, regionOf, type Epoch } from './epochs.ts'
export type { RegionChange } from './region-requests.ts'

export interface RegionStatus {
  readonly name: string
  readonly role: 'primary' | 'secondary'
  /** The newest epoch that a machine of the region is known to be in. */
  readonly epoch: number
  /** The highest journal position that a machine of the region is known to have on disk. */
  readonly position: number
  /**
   * The age of the oldest journal entry that the region is not known to have, in ms, measured on this machine's clock.
   * It is 0 for the primary region, and null if it is unknown.
   */
  readonly lagMs: number | null
  /** The time since the last report from the region, in ms. It is 0 for this machine's region, and null if none has arrived. */
  readonly contactAgeMs: number | null
  /** The journal bytes that the region's machines have received from other regions since their journal processes started. */
  readonly receivedBytes: number
  /** True if commits are waiting because of the RPO bound. Only the primary region can be blocked. */
  readonly rpoBlocked: boolean
}

/** A switchover or a failover that is in progress. */
export interface RegionMove {
  readonly from: string
  readonly to: string
  readonly isFailover: boolean
}

export interface Regions {
  /** This machine's region. */
  readonly own: string
  /** The primary region, as far as this machine knows. */
  readonly primary: string
  /** The move for which commits are waiting, as far as this machine knows. */
  readonly move: RegionMove | undefined
  /** The RPO bound in ms, or undefined if there is none. */
  readonly rpoMs: number | undefined
  /** True after a failover, until a secondary region follows again. */
  readonly isRpoSuspended: boolean
  /** True if the RPO bound has stopped this machine's journal. */
  readonly isRpoBlocked: boolean
  /** True after a failover, until a node of the new primary region has disabled all subscriptions. */
  readonly mustDisableSubscriptions: boolean
  /** Returns the region of a node on any machine. */
  regionOfNode(node: number): string
  /** Returns the state of all regions. A cluster without regions has one, which is the primary. */
  status(): readonly RegionStatus[]
}
