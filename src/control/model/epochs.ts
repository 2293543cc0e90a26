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
  /** The journal's identity, in hexadecimal. A failover changes it, and a switchover keeps it. */
  readonly identity: string
  /** Set if a failover started the epoch: the nodes that took part in it. They acknowledged no commit that was lost. */
  readonly survivingNodes?: readonly number[]
}

/** The part of the registry that describes regions. */
export interface RegionRegistry {
  readonly machines: readonly { readonly machine: number; readonly region?: string }[]
  /** The first epoch, every failover, and the current epoch. Absent until a machine joins in a second region. */
  readonly epochs?: readonly Epoch[]
  /** Counts the changes of a registry that has epochs. */
  readonly revision?: number
}

export const regionOf = (machine: { readonly region?: string } | undefined): string => machine?.region ?? defaultRegion

/** Returns the epochs, oldest first. The list is never empty. */
export const epochsOf = ({ epochs, machines: [first] }: RegionRegistry): readonly Epoch[] =>
  epochs ?? [{ number: 1, region: regionOf(first), machine: first?.machine ?? 1, after: 0, identity: '' }]

export const currentEpoch = (registry: RegionRegistry): Epoch => epochsOf(registry).at(-1)!

export const isFailover = ({ survivingNodes }: Epoch): boolean => survivingNodes !== undefined

export const isSameEpoch = (one: Epoch, other: Epoch): boolean =>
  one.number === other.number && one.identity === other.identity

/** Returns a name for the history that the epochs describe. It is empty if there has been no failover. */
export const historyOf = (epochs: readonly Epoch[]): string => epochs.findLast(isFailover)?.identity.slice(-16) ?? ''

/**
 * Orders all versions of the registry, including those of partitioned regions. A failover supersedes everything that the
 * region it replaced has done since. Of two rival failovers, the one with the lower machine number wins.
 */
export const isNewer = (one: RegionRegistry, other: RegionRegistry): boolean => {
  const rankOf = (registry: RegionRegistry): readonly number[] => {
    const { number, machine } = currentEpoch(registry)
    return [epochsOf(registry).filter(isFailover).length, number, -machine, registry.revision ?? 0]
  }
  if (one.epochs === undefined || other.epochs === undefined) return one.epochs !== undefined
  const [ours, theirs] = [rankOf(one), rankOf(other)]
  const at = ours.findIndex((value, index) => value !== theirs[index])
  return at < 0 ? currentEpoch(one).identity > currentEpoch(other).identity : ours[at]! > theirs[at]!
}

/** Returns the names of all regions that have a machine, in the order in which they joined. */
export const regionNames = ({ machines }: RegionRegistry): readonly string[] => [...new Set(machines.map(regionOf))]
