/**
 * The cluster's nodes as seen from one region (ADR 79). Agents and proxies use it to decide which nodes they wait for and
 * which nodes they send work to. In a cluster without regions, every node is in the primary region.
 *
 * @module
 */

/** The region of an agent or proxy, and those of the other nodes. */
export interface Placement<Node extends number = number> {
  readonly region: string
  readonly primaryRegion: string
  readonly peers: readonly { readonly node: Node; readonly region: string }[]
}

/** A node that is not among the peers, such as the agent's own, counts as being in this region. */
export interface Topology<Node extends number = number> {
  /** True if this region holds the journal. */
  readonly isPrimary: boolean
  /** True if any peer is in another region. */
  readonly hasRegions: boolean
  /** The peers in all regions. */
  readonly others: readonly Node[]
  /** Returns true if the node is in this region. */
  readonly isNear: (node: number) => boolean
  /** Returns true if the node is in the primary region. */
  readonly isInPrimary: (node: number) => boolean
  /** Returns true if this region may wait for the node. A region waits only for itself and for the primary region. */
  readonly awaits: (node: number) => boolean
  /** Returns true if the node may wait for this region. It is the inverse of {@link awaits}. */
  readonly isAwaitedBy: (node: number) => boolean
}

export const topologyOf = <Node extends number>({ region, primaryRegion, peers }: Placement<Node>): Topology<Node> => {
  const regions = new Map<number, string>(peers.map((peer) => [peer.node, peer.region]))
  const isPrimary = region === primaryRegion
  const isNear = (node: number): boolean => (regions.get(node) ?? region) === region
  const isInPrimary = (node: number): boolean => (regions.get(node) ?? region) === primaryRegion
  return {
    isPrimary,
    hasRegions: peers.some((peer) => peer.region !== region),
    others: peers.map(({ node }) => node),
    isNear,
    isInPrimary,
    awaits: (node) => isNear(node) || isInPrimary(node),
    isAwaitedBy: (node) => isNear(node) || isPrimary,
  }
}
