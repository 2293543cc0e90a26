/**
 * Chooses the node for each connection to an endpoint. Pure: the caller supplies the clock.
 *
 * An endpoint uses the nodes of the proxy's region, because each statement in another region would cost a round trip. The
 * exceptions are the pinned writer, the listed members of a custom endpoint, and a region that has no nodes.
 *
 * @module
 */
import { chooseAffinityNode } from '../core/affinity.ts'
import { assert } from '../core/errors.ts'
import { encodePreamble } from '../core/preamble.ts'
import { allDatabases } from '../core/write-nodes.ts'
import type { EndpointKind, EndpointRoutes, RouteEvent, Target } from './contract.ts'
import {
  noMembersResponse,
  noQuorumResponse,
  regionCutOffResponse,
  readerLagResponse,
  readerStaleResponse,
  noPinnedWriterResponse,
  noServingNodeResponse,
} from './rejections.ts'
import { WriteRoutes, type WriteRoutesOptions } from './write-routes.ts'
import { emptyView, topologyOfView, type ClusterView, type NodeView } from './view.ts'

export interface RoutesOptions extends WriteRoutesOptions {
  readonly kind: EndpointKind
  /** The numbers of the endpoint's nodes. If absent, all nodes. */
  readonly members?: ReadonlySet<number>
  /** The numbers of the nodes to exclude. */
  readonly excluded?: ReadonlySet<number>
  /**
   * The lag bound, in journal entries. A reader endpoint uses only nodes within it, and a cluster endpoint prefers
   * them.
   * @default {@link lagMaxDefault}
   */
  readonly lagMax?: number
  /** A reader endpoint uses only nodes whose data is at most this many ms old. If absent, there is no limit. */
  readonly staleMsMax?: number
  /** The result of {@link createLoads}, if the routes of several threads balance their sessions together. */
  readonly loads?: Int32Array
  readonly onUnreachable?: (node: number) => void
}

export interface Routes extends EndpointRoutes {
  /** Replaces the view of the cluster and sends the resulting events to the listeners. */
  update(view: ClusterView): void
  /** Replaces the endpoint's nodes. Transactions in progress on other nodes continue. */
  setMembers(nodes: { readonly members?: readonly number[]; readonly excluded?: readonly number[] }): void
  /** This thread's open connections by node. */
  connections(): ReadonlyMap<number, number>
}

/** About two seconds of journal entries in a small, busy cluster. */
export const lagMaxDefault = 1_000

/** How long a node that refused a connection ranks last, in ms. This is about two cluster status reports. */
export const failurePenaltyMs = 1_000

/** How long clients wait at an endpoint without nodes, in ms. A starting supervisor omits other machines' nodes for up to 4 s. */
export const noMembersGraceMs = 5_000

/** The relative imbalance that is tolerated before sessions move, because clients connect and disconnect constantly. */
const unevenBy = 1 / 8

/** The share of the imbalance that one step corrects. */
const reliefShare = 1 / 8

/**
 * The penalty for a node on another machine. A local node is preferred until its load exceeds `sessions` plus `factor`
 * times the remote node's load.
 */
const farCost = { sessions: 16, factor: 2 } as const

const noBytes = new Uint8Array(0)

/** Returns a session count for every possible node number. No node has number 0, so that element is the node picked last. */
export const createLoads = (): Int32Array =>
  new Int32Array(new SharedArrayBuffer(2 ** 16 * Int32Array.BYTES_PER_ELEMENT))

export function createRoutes(options: RoutesOptions): Routes {
  const { kind, now, staleMsMax, lagMax = lagMaxDefault, loads = createLoads() } = options
  let { members, excluded } = options
  let view = emptyView
  let topology = topologyOfView(view)
  /** The test for the region whose nodes this proxy uses. */
  let isInRegion = topology.isNear
  const counts = new Map<number, number>()
  const badUntil = new Map<number, number>()
  const listeners = new Set<(event: RouteEvent) => void>()
  const reportListeners = new Set<() => void>()
  const writes = new WriteRoutes(options)
  let emptySinceMs: number | undefined

  const emit = (event: RouteEvent): void => {
    for (const listener of listeners) listener(event)
  }
  const belongs = ({ id }: NodeView): boolean => (members?.has(id) ?? isInRegion(id)) && !(excluded?.has(id) ?? false)
  const isStale = ({ staleMs = Infinity }: NodeView): boolean =>
    kind === 'reader' && staleMsMax !== undefined && staleMs > staleMsMax
  const mayTake = (node: NodeView): boolean => {
    if (!node.serving || node.draining) return false
    if (kind === 'pinned') return node.id === view.pin.node
    return belongs(node) && !isStale(node) && (kind !== 'reader' || node.lag <= lagMax)
  }
  /** The view also lists the nodes that are down, so an endpoint without any will not recover by itself. */
  const checkMembers = (): void => {
    const isCustom = kind !== 'pinned' && (members !== undefined || Boolean(excluded?.size))
    const isEmpty = isCustom && view.nodes.length > 0 && !view.nodes.some(belongs)
    emptySinceMs = isEmpty ? (emptySinceMs ?? now()) : undefined
  }
  const hasNoMembers = (): boolean => emptySinceMs !== undefined && now() - emptySinceMs >= noMembersGraceMs
  const isTooStale = (): boolean => {
    const serving = view.nodes.filter((node) => node.serving && belongs(node))
    return serving.length > 0 && serving.every(isStale)
  }

  const preambleOf = (): Uint8Array => {
    if (kind === 'reader') return encodePreamble({ kind: 'reader' })
    return kind === 'pinned' ? encodePreamble({ kind: 'pinned', epoch: view.pin.epoch }) : noBytes
  }
  const targetOf = ({ id, host, port, link }: NodeView, preamble: Uint8Array): Target => ({
    node: id,
    host,
    port,
    ...(link && { link }),
    preamble,
    epoch: kind === 'pinned' ? view.pin.epoch : undefined,
  })

  const openedAt = ({ id }: NodeView): number => Atomics.load(loads, id)
  // The local count is current, but other proxies' sessions are known only from the last report. Pooled connections are
  // excluded because they outlive their clients: counting them would send clients away from nodes that have free
  // connections.
  const loadOf = (node: NodeView): number => Math.max(openedAt(node), node.sessions - node.pooled)
  /** Returns the load used to compare nodes, including the penalty for a node on another machine. */
  const costOf = (node: NodeView): number =>
    node.far ? farCost.sessions + farCost.factor * loadOf(node) : loadOf(node)
  const isBad = ({ id }: NodeView): boolean => (badUntil.get(id) ?? 0) > now()

  const isUsable = (node: NodeView): boolean => mayTake(node) && !isBad(node)

  /** Returns a sort key that is compared element by element. Smaller is better. */
  const rank = (node: NodeView): readonly number[] => [
    isBad(node) ? 1 : 0,
    isInRegion(node.id) ? 0 : 1,
    kind === 'cluster' && node.lag > lagMax ? 1 : 0,
    costOf(node),
    // Round robin: nodes after the last one picked come first.
    node.id > Atomics.load(loads, 0) ? 0 : 1,
    node.id,
  ]

  return {
    kind,
    get paused() {
      return view.paused
    },
    get isSecondary() {
      return !topology.isPrimary
    },
    get isCutOff() {
      return view.isolated && !topology.isPrimary
    },
    get isOnlyProxy() {
      return view.hasOneProxy
    },
    get isIsolated() {
      return view.isolated
    },
    get machine() {
      return view.machine?.number ?? 0
    },
    get proxy() {
      return view.proxy
    },
    get isPartitioned() {
      return view.machine?.isPartitioned ?? false
    },
    update(next) {
      const before = view
      const couldTake = before.paused ? [] : before.nodes.filter(mayTake).map(({ id }) => id)
      view = next
      writes.update(next)
      topology = topologyOfView(next)
      isInRegion = topology.others.some(topology.isNear) ? topology.isNear : topology.isInPrimary
      checkMembers()
      const isDead = (node: NodeView | undefined): boolean => !(node?.alive ?? false)
      for (const node of before.nodes) {
        const after = next.nodes.find(({ id }) => id === node.id)
        if (!after) badUntil.delete(node.id)
        const isStalled = (after?.state === 'silent' || after?.state === 'hung') && node.serving && !after.serving
        if (isStalled) emit({ type: 'silent', node: node.id })
        if (node.alive && isDead(after)) emit({ type: 'down', node: node.id })
        else if (after?.draining && !node.draining) emit({ type: 'draining', node: node.id })
      }
      if (kind === 'pinned' && next.pin.epoch > before.pin.epoch) emit({ type: 'pinned', ...next.pin })
      const takes = next.nodes.filter(mayTake)
      if (!next.paused && takes.some(({ id }) => !couldTake.includes(id))) emit({ type: 'available' })
      for (const listener of reportListeners) listener()
    },
    pick(avoid) {
      if (view.paused) return undefined
      let best: NodeView | undefined
      for (const node of view.nodes) {
        if (!mayTake(node) || avoid.has(node.id)) continue
        if (!best || compare(rank(node), rank(best)) < 0) best = node
      }
      if (!best) {
        // The first use of a write node makes the proxy choose it.
        if (kind === 'pinned') options.writeNodes?.of(allDatabases, mayTake)
        return undefined
      }
      Atomics.store(loads, 0, best.id)
      return targetOf(best, preambleOf())
    },
    at(number, isRequired = false) {
      const node = view.paused ? undefined : view.nodes.find(({ id }) => id === number)
      return node && (isRequired ? mayTake : isUsable)(node) ? targetOf(node, preambleOf()) : undefined
    },
    get hasWriteNodes() {
      return kind === 'cluster' && options.writeNodes !== undefined && view.writeNodes !== undefined
    },
    writeNode: (database) => options.writeNodes?.of(database, mayTake)?.id,
    writes,
    unreachable: (node) => options.onUnreachable?.(node),
    usage(number) {
      const node = view.nodes.find(({ id }) => id === number)
      return node?.sessionsMax ? node.sessions / node.sessionsMax : 0
    },
    saturated: () =>
      new Map(view.nodes.filter(mayTake).flatMap(({ id, saturation }) => (saturation ? [[id, saturation]] : []))),
    keyNode: (key) =>
      chooseAffinityNode(
        key,
        view.nodes.filter(mayTake).map(({ id }) => id),
      ),
    relief() {
      // A session that moves waits for the journal's end, which an isolated machine cannot read.
      if (kind === 'pinned' || view.paused || view.isolated) return undefined
      const nodes = view.nodes.filter((node) => isUsable(node) && node.lag <= lagMax)
      const from = nodes.toSorted((a, b) => openedAt(b) - openedAt(a))[0]
      const to = nodes.toSorted((a, b) => costOf(a) - costOf(b))[0]
      if (!from || !to) return undefined
      // Both measures must show an imbalance, because reports are delayed and this proxy cannot move other proxies'
      // sessions.
      const uneven = Math.min(openedAt(from) - openedAt(to), costOf(from) - costOf(to))
      if (uneven <= Math.max(1, openedAt(from) * unevenBy)) return undefined
      return { from: from.id, to: targetOf(to, preambleOf()), sessions: Math.ceil((uneven / 2) * reliefShare) }
    },
    takers() {
      const all = view.paused ? [] : view.nodes.filter(mayTake)
      const current = preferring(all, ({ lag }) => lag <= lagMax)
      return current.map(({ id }) => id).sort((a, b) => a - b)
    },
    conflicts: () => view.conflicts,
    any(avoid) {
      const [best] = view.nodes
        .filter((node) => node.serving && !avoid.has(node.id))
        .sort((a, b) => Number(a.draining) - Number(b.draining) || compare(rank(a), rank(b)))
      return best && targetOf(best, noBytes)
    },
    closed() {
      if (hasNoMembers()) return noMembersResponse
      if (isTooStale()) return readerStaleResponse
      if (!view.isolated || kind === 'any') return undefined
      if (topology.isPrimary) return noQuorumResponse
      return kind === 'reader' ? undefined : regionCutOffResponse
    },
    refusal() {
      if (hasNoMembers()) return noMembersResponse
      if (kind === 'pinned') return noPinnedWriterResponse
      if (isTooStale()) return readerStaleResponse
      return kind === 'reader' && view.nodes.some(({ id, serving }) => serving && isInRegion(id))
        ? readerLagResponse
        : noServingNodeResponse
    },
    find(number) {
      const node = view.nodes.find(({ id }) => id === number)
      return node && targetOf(node, noBytes)
    },
    failed({ node }) {
      if (view.nodes.some(({ id }) => id === node)) badUntil.set(node, now() + failurePenaltyMs)
    },
    opened({ node }, load = 1) {
      counts.set(node, (counts.get(node) ?? 0) + 1)
      Atomics.add(loads, node, load)
      let open = true
      return () => {
        if (!open) return
        open = false
        Atomics.sub(loads, node, load)
        const count = counts.get(node) ?? 0
        assert(count > 0, 'a connection is counted as open before it is closed')
        if (count === 1) counts.delete(node)
        else counts.set(node, count - 1)
      }
    },
    listen(listener) {
      listeners.add(listener)
      return () => void listeners.delete(listener)
    },
    onReport(listener) {
      reportListeners.add(listener)
      return () => void reportListeners.delete(listener)
    },
    setMembers(nodes) {
      members = nodes.members && new Set(nodes.members)
      excluded = nodes.excluded && new Set(nodes.excluded)
      checkMembers()
      if (view.nodes.some(mayTake)) emit({ type: 'available' })
    },
    connections: () => counts,
  }
}

/** Returns the nodes that pass the test, or all of them if none does. */
function preferring(nodes: readonly NodeView[], test: (node: NodeView) => boolean): readonly NodeView[] {
  return nodes.some(test) ? nodes.filter(test) : nodes
}

function compare(a: readonly number[], b: readonly number[]): number {
  for (const [index, value] of a.entries()) {
    const difference = value - (b[index] ?? 0)
    if (difference !== 0) return difference
  }
  return 0
}
