/**
 * Decides from the machines' current statuses whether the cluster can spare a node or a machine. Pure.
 *
 * @module
 */
import { voterCountFor } from '../../etcd/membership-plan.ts'
import { whyNotStop } from '../model/copies.ts'
import { isReady } from '../model/health.ts'
import { inRegionOfEtcd, missingQuorum } from '../model/quorum.ts'
import type { ClusterStatus, NodeStatus } from '../model/status.ts'
import { wouldServe } from '../model/node-report.ts'

export type MachineView = Pick<
  ClusterStatus,
  'state' | 'disruptions' | 'isAboutToStop' | 'isWaitingToStop' | 'machines' | 'nodes' | 'region' | 'regions'
> & {
  /** The machine that reports the status. */
  readonly machine: string
}

export interface View {
  readonly own: MachineView
  /** The machines that have responded. */
  readonly others: readonly MachineView[]
}

/** Release 0.5.0 announces only a stop, with `isAboutToStop`. */
const staying = (machines: readonly MachineView[]): readonly MachineView[] =>
  machines.filter(({ state, isAboutToStop }) => state !== 'stopping' && !isAboutToStop)

const servingNodesOf = ({ machine, nodes }: MachineView): readonly NodeStatus[] =>
  nodes.filter((node) => (node.machine ?? machine) === machine && isReady(node) && !node.stopped)

const hasRunningMember = ({ machine, machines = [] }: MachineView): boolean =>
  machines.some(({ id, etcd }) => id === machine && etcd === 'up')

/** Returns true if one of the candidates, other than the node itself, can take over its sessions. All are names such as `n1`. */
export const canSpareNode = ({ own, others }: View, node: string, candidates: readonly string[]): boolean =>
  [own, ...staying(others)].flatMap(servingNodesOf).some(({ id }) => id !== node && candidates.includes(id))

/** A machine whose supervisor is starting or has crashed does not respond, but its clients may depend on the quorum. */
function whySilentMachineNeedsVote({ own, others }: View): string | undefined {
  const { machine: self, machines = [] } = own
  const isAmong = (views: readonly MachineView[], id: string): boolean => views.some(({ machine }) => machine === id)
  const silent = machines.find(({ id, etcd }) => id !== self && etcd === 'up' && !isAmong(others, id))
  const voters = machines.filter(({ vote }) => vote === true)
  const remaining = voters.filter(({ id, etcd }) => etcd === 'up' && isAmong(staying(others), id))
  const isNeeded = voters.some(({ id }) => id === self) && remaining.length <= voters.length / 2
  return silent && isNeeded ? `${silent.id} is running but does not respond, and may lose the quorum` : undefined
}

/** Returns why a stop would harm the machines that keep running. A cluster that serves nowhere else may stop. */
export function whyStopHarms({ own, others }: View): string | undefined {
  const remaining = staying(others)
  const isLeaving = (id: string): boolean => id !== own.machine && !remaining.some(({ machine }) => machine === id)
  const machines = (own.machines ?? []).map((one) => (isLeaving(one.id) ? { ...one, stopping: true as const } : one))
  const near = remaining.filter(({ region }) => region === own.region)
  const hasNode = ({ machine, nodes }: MachineView): boolean => nodes.some((node) => node.machine === machine)
  const isLast = servingNodesOf(own).length > 0 && near.flatMap(servingNodesOf).length === 0
  return (
    whyNotStop({ ...own, machines }, own.machine) ??
    whySilentMachineNeedsVote({ own, others }) ??
    (isLast && near.some(hasNode) ? 'no serving node would remain' : undefined)
  )
}

/**
 * Returns why the cluster needs the machine that has the view. Unlike {@link whyStopHarms}, it also objects if all others are about to
 * stop, or if the quorum seems to be lost already.
 */
export function whyMachineIsNeeded({ own, others }: View): string | undefined {
  const { machine: self, machines = [], nodes, region } = own
  if (missingQuorum(machines) !== undefined) return 'the cluster has no quorum'
  const near = staying(others).filter((one) => one.region === region)
  const voters = machines.filter(({ vote }) => vote === true)
  const remaining = voters.filter(
    ({ id, etcd }) => etcd === 'up' && near.some((one) => one.machine === id && hasRunningMember(one)),
  )
  // With fewer than three machines, no other machine will ever vote.
  const canBeSpared = voterCountFor(inRegionOfEtcd(machines).length) > 1
  if (canBeSpared && voters.some(({ id }) => id === self) && remaining.length <= voters.length / 2)
    return `only ${remaining.length} of ${voters.length} voting members would remain`
  const inRegion = nodes.filter((node) => node.region === region)
  const hasRunningNode = inRegion.some(({ machine, state }) => machine === self && wouldServe(state))
  const hasOtherNodes = inRegion.some(({ machine }) => machine !== self)
  if (hasRunningNode && hasOtherNodes && near.flatMap(servingNodesOf).length === 0)
    return 'no serving node would remain'
  return undefined
}
