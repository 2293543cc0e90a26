/**
 * Builds the view of the cluster that is sent to the proxies. Pure.
 *
 * @module
 */
import type { ClusterView } from '../../proxy/index.ts'
import { lastPosition, type NodeReport } from '../supervisor/node-report.ts'
import { listenHost, nodePort } from '../config/options.ts'
import type { Regions } from '../regions/index.ts'
import type { NodeState } from '../status.ts'

interface ViewOptions extends Omit<ClusterView, 'nodes' | 'conflicts' | 'isolated' | 'region' | 'primaryRegion'> {
  readonly basePort: number
  readonly regions?: Pick<Regions, 'own' | 'primary' | 'regionOfNode'>
}

export function clusterView(slots: readonly NodeReport[], { basePort, regions, ...rest }: ViewOptions): ClusterView {
  const states = slots.map((slot) => ({ slot, state: slot.state }))
  const journalPosition = lastPosition(slots)
  // If an overloaded machine makes all nodes unresponsive, a node that might respond is better than none.
  const orders: readonly NodeState[] = ['serving', 'silent', 'isolated']
  const chosen = orders.find((order) => states.some(({ slot, state }) => state === order && !slot.draining))
  return {
    ...rest,
    ...(regions && { region: regions.own, primaryRegion: regions.primary }),
    conflicts: conflictsOf(slots),
    isolated: chosen === 'isolated',
    nodes: states.map(({ slot, state }) => ({
      id: slot.id,
      host: listenHost,
      port: nodePort(basePort, slot.id),
      far: slot.isFar,
      ...(regions && { region: regions.regionOfNode(slot.id) }),
      state,
      serving: state === chosen,
      alive: isAlive(state),
      draining: slot.draining,
      lag: Math.max(journalPosition - (slot.word?.position ?? 0), 0),
      sessions: slot.word?.sessions ?? 0,
      pooled: slot.word?.pooled ?? 0,
      pinnedSessions: slot.word?.pinnedSessions ?? 0,
    })),
  }
}

/** Limits the tables in a view, so that its size does not grow with the schema. */
const conflictTablesMax = 256

function conflictsOf(slots: readonly NodeReport[]): ClusterView['conflicts'] {
  const sums = new Map<string, { database: string; table: string; count: number }>()
  for (const { database, conflicts } of slots.flatMap(({ word }) => word?.counts ?? []))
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
