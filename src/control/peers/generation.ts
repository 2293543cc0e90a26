/**
 * Decides from the lineage in the backup destination whether a machine may create, restore or continue a cluster (ADR 101). Pure.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { quoteShellWord } from '../../core/quote.ts'
import { areRivals, clusterIdOf, descendsFrom, relationOf, type Lineage } from '../model/lineage.ts'

/**
 * An empty machine must not create a cluster over the backups of another one.
 * @param owner the lineage in `--backup-to`
 * @throws AllwriteError configuration
 */
export function requireOwnDestination(
  where: string,
  owner: Lineage | undefined,
  restoreFrom: string | undefined,
): void {
  // A mirror of the destination has the same lineage, but may lack its newest commits.
  if (owner === undefined || restoreFrom?.replace(/\/+$/, '') === where.replace(/\/+$/, '')) return
  const message = `this machine has no data, but "${where}" holds the backups of cluster ${clusterIdOf(owner)}`
  throw new AllwriteError('configuration', message, {
    hint: `Check that the disks are mounted. To continue that cluster from its backups, start with --restore-from ${quoteShellWord(where)}. For another cluster, choose another --backup-to.`,
  })
}

/**
 * - `giveWay`: the machine is superseded.
 * - `announce`: it writes its lineage to the destination before it serves.
 * - `announceIfIdle`: the same, but it gives way if the destination is still being written. The operator has recovered old data in the
 *   belief that a later generation was lost.
 */
export type DestinationStep = 'giveWay' | 'announce' | 'announceIfIdle'

/** @param isUp true if the machine is already serving */
export function stepForDestination(own: Lineage, theirs: Lineage, isUp: boolean): DestinationStep | undefined {
  const relation = relationOf(theirs, own)
  // Of two rival recoveries, the one that has reached the destination may have served for a long time.
  if (relation === 'later' || areRivals(theirs, own)) return 'giveWay'
  if (relation !== 'earlier' || isUp) return undefined
  return descendsFrom(own, theirs) ? 'announce' : 'announceIfIdle'
}
