/**
 * Routes over a fixed list of nodes, which pick the least loaded reachable one. They are for a standalone pool. An
 * endpoint's routes choose better because they use the cluster's state.
 *
 * @module
 */
import { noServingNodeResponse } from '../../rejections.ts'
import type { EndpointRoutes, Target } from '../../contract.ts'
import { WriteRoutes } from '../../write-routes.ts'

/** How long a node that refused a connection ranks last, in ms. */
const badForMs = 1_000

export interface FixedNode {
  readonly node: number
  readonly host: string
  readonly port: number
}

export function fixedRoutes(nodes: readonly FixedNode[]): EndpointRoutes {
  const targets: readonly Target[] = nodes.map((node) => ({ ...node, preamble: new Uint8Array(), epoch: undefined }))
  const counts = new Map<number, number>()
  const badUntil = new Map<number, number>()
  const isBad = (target: Target): boolean => (badUntil.get(target.node) ?? 0) > performance.now()
  const load = (target: Target): number => counts.get(target.node) ?? 0
  return {
    kind: 'cluster',
    pick(avoid) {
      const [best] = targets
        .filter((target) => !avoid.has(target.node))
        .sort((one, other) => Number(isBad(one)) - Number(isBad(other)) || load(one) - load(other))
      return best
    },
    hasWriteNodes: false,
    writeNode: () => undefined,
    writes: new WriteRoutes({ now: () => performance.now() }),
    unreachable: () => undefined,
    saturated: () => new Map(),
    usage: () => 0,
    keyNode: () => undefined,
    relief: () => undefined,
    closed: () => undefined,
    refusal: () => noServingNodeResponse,
    takers: () => targets.map(({ node }) => node),
    conflicts: () => [],
    any(avoid) {
      return this.pick(avoid)
    },
    at: (node) => targets.find((target) => target.node === node && !isBad(target)),
    find: (node) => targets.find((target) => target.node === node),
    failed(target) {
      badUntil.set(target.node, performance.now() + badForMs)
    },
    opened(target) {
      counts.set(target.node, load(target) + 1)
      let open = true
      return () => {
        if (open) counts.set(target.node, load(target) - 1)
        open = false
      }
    },
    // There are no events. A failure is noticed only when a connection breaks.
    listen: () => () => undefined,
    onReport: () => () => undefined,
    isOnlyProxy: true,
    isIsolated: false,
    machine: 0,
    isPartitioned: false,
    paused: false,
    isSecondary: false,
    isCutOff: false,
  }
}
