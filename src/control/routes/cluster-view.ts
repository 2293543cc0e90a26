/**
 * Builds the view of the cluster that is sent to the proxies. Pure.
 *
 * @module
 */
import type { ClusterView, NodeView } from '../../proxy/index.ts'
import { lastPosition, wouldServe, type NodeReport } from '../model/node-report.ts'
import { listenHost, nodePort } from '../config/options.ts'
import type { Regions } from '../model/regions.ts'
import type { NodeState } from '../model/status.ts'
import { writeNodeOf, type WriteNodes } from '../../core/write-nodes.ts'
import type { NodeEvidence } from '../../liveness/failure-detector.ts'

interface ViewOptions extends Omit<ClusterView, 'nodes' | 'conflicts' | 'isolated' | 'region' | 'primaryRegion'> {
  readonly basePort: number
  readonly regions?: Pick<Regions, 'own' | 'primary' | 'regionOfNode'>
  /** Returns the nodes that clients should use. By default, each node's own state decides. */
  readonly judge?: (nodes: readonly NodeEvidence[]) => ReadonlySet<number>
  /** Returns the address of the link on the node's machine, unless that is this machine. */
  readonly linkOf?: (node: number) => NodeView['link']
  /** Returns the age of the data at a position, in ms. */
  readonly staleMsOf?: (position: number) => number | undefined
}

export function clusterView(
  slots: readonly NodeReport[],
  { basePort, regions, staleMsOf, judge, linkOf, ...rest }: ViewOptions,
): ClusterView {
  const inService = judge?.(slots.map((slot) => evidenceOf(slot, regions?.regionOfNode(slot.id), rest.writeNodes)))
  const stateOf = ({ id, state }: NodeReport): NodeState => {
    if (inService === undefined) return state
    return inService.has(id) ? 'serving' : wouldServe(state) ? 'silent' : state
  }
  const nodes = slots.map((slot) => ({ slot, state: stateOf(slot), region: regions?.regionOfNode(slot.id) }))
  const nodesIn = (region: string | undefined) => nodes.filter((node) => node.region === region)
  // If the serving nodes of a region fail too, a node that might respond is better than none.
  const orders: readonly NodeState[] = ['serving', 'silent', 'isolated']
  const servingStateIn = (region: string | undefined): NodeState | undefined =>
    orders.find((order) => nodesIn(region).some(({ slot, state }) => state === order && !slot.draining))
  // A secondary region lags as a whole, and no choice among its nodes can change that.
  const endIn = (region: string | undefined): number =>
    region === regions?.primary
      ? lastPosition(slots)
      : Math.max(
          0,
          ...nodesIn(region).map(({ slot, state }) => (isAlive(state) ? (slot.agentStatus?.position ?? 0) : 0)),
        )
  return {
    ...rest,
    ...(regions && { region: regions.own, primaryRegion: regions.primary }),
    conflicts: conflictsOf(slots),
    isolated: servingStateIn(regions?.own) === 'isolated',
    nodes: nodes.map(({ slot, state, region }) => {
      const position = slot.agentStatus?.position ?? 0
      const staleMs = staleMsOf?.(position)
      const link = rest.acceptsDirect ? linkOf?.(slot.id) : undefined
      return {
        id: slot.id,
        host: listenHost,
        port: nodePort(basePort, slot.id),
        far: slot.isFar,
        ...(link && { link }),
        ...(region !== undefined && { region }),
        state,
        serving: state === servingStateIn(region),
        alive: isAlive(state),
        draining: slot.draining,
        lag: Math.max(endIn(region) - position, 0),
        ...(staleMs !== undefined && { staleMs }),
        sessions: slot.agentStatus?.sessions ?? 0,
        pooled: slot.agentStatus?.pooled ?? 0,
        pinnedSessions: slot.agentStatus?.pinnedSessions ?? 0,
        sessionsMax: slot.agentStatus?.sessionsMax ?? 0,
        saturation: slot.agentStatus?.saturation,
        writes: writesOf(slot, region),
        ...(slot.agentStatus?.locks && { locks: slot.agentStatus.locks }),
      }
    }),
  }
}

const conditions: Partial<Record<NodeState, NodeEvidence['condition']>> = {
  serving: 'serving',
  silent: 'stalled',
  hung: 'stalled',
  catching_up: 'recovering',
}

function evidenceOf(slot: NodeReport, region: string | undefined, writeNodes: WriteNodes | undefined): NodeEvidence {
  const { id, state, silentMs, draining } = slot
  const assigned = writesOf(slot, region).map(
    (name) => (writeNodes && writeNodeOf(writeNodes, name, region ?? '')) ?? id,
  )
  const [isWriteNode, isReplaced] = [assigned.includes(id), assigned.some((node) => node !== id)]
  return {
    id,
    region,
    condition: conditions[state] ?? 'absent',
    silentMs,
    isDraining: draining,
    isWriteNode,
    isReplaced,
  }
}

/** A node that has not learned of a move yet still accepts claims, so its own copy of the assignments counts too. */
function writesOf({ id, agentStatus }: NodeReport, region = ''): string[] {
  const { claims = [], writeNodes } = agentStatus ?? {}
  const assigned = (writeNodes?.assignments ?? []).filter((one) => one.node === id && one.region === region)
  return [...new Set([...claims, ...assigned.map(({ database }) => database)])]
}

/** Limits the tables in a view, so that its size does not grow with the schema. */
const conflictTablesMax = 256

function conflictsOf(slots: readonly NodeReport[]): ClusterView['conflicts'] {
  const sums = new Map<string, { database: string; table: string; count: number }>()
  for (const { database, conflicts } of slots.flatMap(({ agentStatus }) => agentStatus?.counts ?? []))
    for (const { table, count } of conflicts) {
      const key = JSON.stringify([database, table])
      const sum = sums.get(key)
      if (sum) sum.count += count
      else sums.set(key, { database, table, count })
    }
  return [...sums.values()].sort((one, other) => other.count - one.count).slice(0, conflictTablesMax)
}

/** In any other state, connections to the node either still work or are closed by its agent. */
const isAlive = (state: NodeState): boolean => !['down', 'hung', 'starting', 'joining'].includes(state)
