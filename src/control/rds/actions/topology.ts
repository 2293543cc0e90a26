/**
 * Presents the cluster's nodes as instances, and derives the statuses that waiters poll.
 *
 * @module
 */
import { deriveId } from '../../../aws/cluster-access.ts'
import type { NodeState, NodeStatus } from '../../model/status.ts'
import { invalidValue, RdsError } from '../protocol/errors.ts'
import type { RdsRequest } from '../request.ts'
import {
  emptyResource,
  instanceOfNode,
  type Change,
  type InstanceRecord,
  type RdsState,
} from '../../model/rds-state.ts'

export interface Instance {
  /** The stored record, or a default for a node that has none. */
  readonly record: InstanceRecord
  /** Undefined if the node is not a member yet, or no longer. */
  readonly node: NodeStatus | undefined
  readonly status: string
}

const instanceChanges: Partial<Record<Change['kind'], string>> = {
  createInstance: 'creating',
  deleteInstance: 'deleting',
  rebootInstance: 'rebooting',
}

const clusterChanges: Partial<Record<Change['kind'], string>> = {
  rebootCluster: 'rebooting',
  stopCluster: 'stopping',
  startCluster: 'starting',
}

const nodeStatuses: Partial<Record<NodeState, string>> = {
  serving: 'available',
  // A busy machine can cause a short silence, and a waiter gives up at the first `failed`.
  silent: 'available',
  catching_up: 'starting',
  starting: 'starting',
  joining: 'starting',
  stopping: 'stopping',
}

const pendingStatus = (changes: readonly Change[], statuses: typeof clusterChanges): string | undefined =>
  changes.map(({ kind }) => statuses[kind]).findLast(Boolean)

export function instancesOf(request: RdsRequest, state = request.state): readonly Instance[] {
  const ownChange = ({ id }: InstanceRecord): string | undefined =>
    pendingStatus(
      state.changes.filter(({ target }) => target === id),
      instanceChanges,
    )
  const members = request.status.nodes.map((node): Instance => {
    const number = Number(node.id.slice(1))
    const record = instanceOfNode(state, number) ?? {
      ...emptyResource(),
      id: node.id,
      node: number,
      resourceId: `db-${deriveId(request.clusterResourceId, node.id, 26)}`,
    }
    const settled = node.stopped ? 'stopped' : (nodeStatuses[node.state] ?? 'failed')
    return { record, node, status: ownChange(record) ?? pendingStatus(state.changes, clusterChanges) ?? settled }
  })
  const others = state.instances
    .filter((record) => !members.some((member) => member.record === record))
    .filter((record) => record.hasFailed ?? ownChange(record))
    .map((record) => ({ record, node: undefined, status: ownChange(record) ?? 'failed' }))
  return [...members, ...others]
}

/** @throws RdsError */
export function findInstance(request: RdsRequest, id: string, state = request.state): Instance {
  const found = instancesOf(request, state).find(({ record }) => record.id === id)
  if (found === undefined) throw new RdsError('DBInstanceNotFound', `DBInstance ${id} not found.`)
  return found
}

/** Like {@link findInstance}, but adds the instance's record to the draft if it has none, so that it can be changed. */
export function editInstance(request: RdsRequest, id: string, draft: RdsState): Instance {
  const found = findInstance(request, id, draft)
  if (!draft.instances.includes(found.record)) draft.instances.push(found.record)
  return found
}

export function clusterStatusOf(request: RdsRequest, state = request.state): string {
  const pending = pendingStatus(state.changes, { ...clusterChanges, backtrack: 'backtracking' })
  const statuses = instancesOf(request, state).flatMap(({ node, status }) =>
    node === undefined ? [] : [nodeStatuses[node.state] ?? status],
  )
  if (pending !== undefined) return pending
  if (statuses.every((status) => status === 'stopped')) return 'stopped'
  return ['available', 'starting', 'rebooting', 'stopping'].find((status) => statuses.includes(status)) ?? 'failed'
}

/** @throws RdsError unless the request names this cluster, and the cluster has one of these statuses */
export function requireClusterStatus(request: RdsRequest, state: RdsState, allowed = ['available']): void {
  request.requireCluster()
  const status = clusterStatusOf(request, state)
  if (!allowed.includes(status))
    throw new RdsError('InvalidDBClusterStateFault', `The cluster is ${status}. It must be ${allowed.join(' or ')}.`)
}

export const promotionTierOf = ({ attributes }: InstanceRecord): number => Number(attributes['PromotionTier'] ?? 1)

/** Returns the zones of all machines, or that of the named one. If no zone is set, it returns `local`. */
export function zonesOf({ status, host }: RdsRequest, machine?: string): readonly string[] {
  const machines = status.machines?.filter(({ id }) => machine === undefined || id === machine) ?? [host.options]
  const zones = new Set(machines.flatMap(({ zone }) => zone ?? []))
  return zones.size > 0 ? [...zones] : ['local']
}

/** @throws RdsError if the request names a version other than the running one or its major version */
export function requireEngineVersion({ parameters, server: { version: current } }: RdsRequest): void {
  const wanted = parameters.text('EngineVersion')
  if (wanted && wanted !== current && wanted !== current.split('.')[0])
    throw invalidValue(
      `The engine version is ${current}. To change the binaries, use "allwrite restart --all --pg-bin".`,
    )
}
