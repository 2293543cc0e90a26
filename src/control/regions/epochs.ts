/**
 * Regions and epochs as the registry records them. Pure.
 *
 * An epoch is a period during which one region holds the journal. Each switchover and each failover starts a new one.
 *
 * @module
 */

/** The region of a machine that was started without `--region`. */
export const defaultRegion = 'main'

export interface Epoch {
  /** 1 for the cluster's first epoch. */
  readonly number: number
  /** The primary region. */
  readonly region: string
  /** The machine that held the journal at the start of the epoch. */
  readonly machine: number
  /** The last journal position of the previous epoch, or 0 in the first epoch. */
  readonly after: number
  /** Set if a failover started the epoch: the journal's new identity, in hexadecimal. A switchover keeps the identity. */
  readonly identity?: string
}

/** The part of the registry that describes regions. */
export interface RegionRegistry {
  readonly machines: readonly { readonly machine: number; readonly region?: string }[]
  /** All epochs, oldest first. Absent until a machine joins in a second region. */
  readonly epochs?: readonly Epoch[]
}

export const regionOf = (machine: { readonly region?: string } | undefined): string => machine?.region ?? defaultRegion

/** Returns all epochs, oldest first. The list is never empty. */
export const epochsOf = ({ epochs, machines: [first] }: RegionRegistry): readonly Epoch[] =>
  epochs ?? [{ number: 1, region: regionOf(first), machine: first?.machine ?? 1, after: 0 }]

export const currentEpoch = (registry: RegionRegistry): Epoch => epochsOf(registry).at(-1)!

/** Returns the names of all regions that have a machine, in the order in which they joined. */
export const regionNames = ({ machines }: RegionRegistry): readonly string[] => [...new Set(machines.map(regionOf))]
