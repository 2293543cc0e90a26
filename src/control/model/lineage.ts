/**
 * A cluster's ID and its recovery generation (ADR 101). Both follow from the history of its journal, which the data
 * directory, the probe and the backup archive all carry. Pure.
 *
 * @module
 */
import {
  findAncestor,
  forksBetween,
  generationOf,
  generationStart,
  identityOf,
  type Branch,
  type History,
} from '../../backup/history/history.ts'
import type { Fork } from '../../journal/etcd/leave.ts'
import { lineageBytes } from '../../journal/file/header.ts'

export { generationOf, historySchema as lineageSchema } from '../../backup/history/history.ts'

export type Lineage = History

/** Returns the part of a journal's identity that a regional failover keeps. */
export const stemOf = (identity: string): string => identity.slice(0, 2 * lineageBytes)

export const clusterIdOf = ({ branches }: Lineage): string => stemOf(branches[0]!.identity)

/** `foreign` also covers rivals within one cluster, between which only the operator can choose. */
export type Relation = 'same' | 'later' | 'earlier' | 'foreign'

/** Returns what `theirs` is to `own`. */
export function relationOf(theirs: Lineage, own: Lineage): Relation {
  if (stemOf(generationStart(theirs).identity) === stemOf(generationStart(own).identity)) return 'same'
  if (supersedes(theirs, own)) return 'later'
  return supersedes(own, theirs) ? 'earlier' : 'foreign'
}

/** Returns true if two recoveries of one cluster have started the same generation. */
export const areRivals = (one: Lineage, other: Lineage): boolean =>
  clusterIdOf(one) === clusterIdOf(other) &&
  generationOf(one) === generationOf(other) &&
  relationOf(one, other) !== 'same'

export const descendsFrom = (later: Lineage, earlier: Lineage): boolean =>
  findAncestor(later, generationStart(earlier).identity) !== undefined

function supersedes(later: Lineage, earlier: Lineage): boolean {
  if (clusterIdOf(later) !== clusterIdOf(earlier) || generationOf(later) <= generationOf(earlier)) return false
  // A region that was recovered without knowledge of a failover must not stop the new primary region.
  const hasFailedOver = identityOf(earlier) !== generationStart(earlier).identity
  return !hasFailedOver || findAncestor(later, identityOf(earlier)) !== undefined
}

/** Returns the lineage of a new generation. */
export const withRecovery = (
  { branches }: Lineage,
  { identity, position, isExact }: Fork,
  recovery: Omit<NonNullable<Branch['recovery']>, 'position'>,
): Lineage => ({
  // If the data holds commits that the journal lacks, no earlier base backup leads to it.
  branches: [...branches, { identity, after: isExact ? position : 0, region: '', recovery: { ...recovery, position } }],
  epoch: 0,
  machine: 0,
})

/** Returns the last position of `own` that `later` has kept. */
export function keptUntil(own: Lineage, later: Lineage): Omit<Fork, 'identity'> {
  const forks = forksBetween(own, later).map(({ after, recovery }) => ({
    position: recovery?.position ?? after,
    isExact: (recovery?.position ?? after) === after,
  }))
  return forks.toSorted((one, other) => one.position - other.position)[0] ?? { position: Infinity, isExact: true }
}

export const supersededText = (later: Lineage): string =>
  `the cluster was recovered without this machine, and is now in generation ${generationOf(later)}`
