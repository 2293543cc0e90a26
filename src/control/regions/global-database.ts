/**
 * Converts the cluster's status into the rows of Aurora's monitoring functions
 * (node/features/activity/global-database.sql and monitoring/aurora-functions.sql). Pure.
 *
 * @module
 */
import type { ClusterStatus } from '../model/status.ts'

/**
 * @param region the only region of a cluster whose status lists none
 * @param ownNode the number of the calling session's node
 */
export function globalDatabaseRows(
  { regions, nodes, pinned, journalPosition }: ClusterStatus,
  region: string,
  ownNode: number,
): object {
  const all = regions ?? [{ name: region, role: 'primary', position: journalPosition, lagMs: 0, contactAgeMs: 0 }]
  return {
    regions: all.map(({ name, role, position, lagMs, contactAgeMs }) => ({
      name,
      position,
      durabilityLagMs: role === 'primary' ? -1 : lagMs && Math.round(lagMs),
      // A region that is silent may lack commits, even if none is known here.
      rpoLagMs: role === 'primary' ? -1 : lagMs === null ? null : Math.round(Math.max(lagMs, contactAgeMs ?? 0)),
    })),
    nodes: nodes.map((node) => {
      const isKnown = node.state !== 'down'
      const own = all.find(({ name }) => name === (node.region ?? region))
      return {
        name: node.id,
        instance: node.instance,
        isOwn: node.id === `n${ownNode}`,
        // A secondary region that is cut off does not know the journal's end, so its lag in entries stays 0.
        lagMs: own?.role === 'primary' ? (node.lag === 0 ? 0 : node.lagMs) : node.staleMs,
        isWriter: pinned?.node === node.id,
        region: node.region ?? region,
        applied: isKnown ? node.position : null,
        received: isKnown ? Math.max(node.position, own?.position ?? 0) : null,
        staleMs: isKnown ? (node.staleMs ?? null) : null,
      }
    }),
  }
}
