/**
 * Decides whether a machine may join, and how that changes the registry. Pure.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { nodesMax } from '../config/options.ts'
import { missingCopy } from '../model/copies.ts'
import { currentEpoch, defaultRegion, regionOf } from '../model/epochs.ts'
import type { MachineEntry, Registry } from '../model/registry.ts'
import type { MachineStatus } from '../model/status.ts'
import { addressKey } from './address.ts'

/**
 * Assigns a machine number and node numbers. A machine that is already registered keeps its numbers. A declared machine replaces
 * its former self, which is marked as leaving.
 * @throws AllwriteError configuration if the cluster is full
 */
export const admitMachine = (
  registry: Registry,
  request: Omit<MachineEntry, 'machine'> & { readonly nodes: number },
): Registry => {
  const { nodes, ...asked } = request
  const { machines, members, nextMachine: machine, nextNode } = registry
  const known = machines.find((entry) => entry.id === asked.id)
  if (known !== undefined) {
    if (asked.region !== undefined && asked.region !== regionOf(known))
      throw new AllwriteError('configuration', `this machine is already registered in region "${regionOf(known)}"`)
    const entry = { ...known, ...asked }
    return { ...registry, machines: machines.map((other) => (other === known ? entry : other)) }
  }
  const former = new Set(machinesReplacedBy(registry, asked).map((entry) => entry.machine))
  const staying = members.filter((member) => !former.has(member.machine))
  if (staying.length + nodes > nodesMax)
    throw new AllwriteError('configuration', `the cluster has ${staying.length} nodes, and the maximum is ${nodesMax}`)
  const added = Array.from({ length: nodes }, (_, at) => ({ node: nextNode + at, machine }))
  const primary = currentEpoch(registry).region
  const region = asked.region ?? primary
  return {
    ...registry,
    machines: [
      ...machines.map((entry): MachineEntry => (former.has(entry.machine) ? { ...entry, leaving: true } : entry)),
      { machine, ...asked, ...(region !== defaultRegion && { region }) },
    ],
    members: [...members, ...added],
    nextMachine: machine + 1,
    nextNode: nextNode + nodes,
  }
}

/** Returns the machines that a joining machine replaces: those at its address, if it is declared. */
export const machinesReplacedBy = (
  { machines }: Registry,
  asked: Omit<MachineEntry, 'machine'>,
): readonly MachineEntry[] =>
  machines.filter((entry) => asked.isDeclared && entry.id !== asked.id && addressKey(entry) === addressKey(asked))

/**
 * Returns the reason why a machine must try again later. Only one with a peer list does that by itself. Its join would also remove
 * its former self, whose disk may only be unmounted.
 * @param missingQuorum the description of a lasting lack of the quorum
 */
export const joinObstacle = (
  isDeclared: boolean,
  machines: readonly MachineStatus[],
  missingQuorum: string | undefined,
): string | undefined => (isDeclared ? (missingCopy(machines) ?? missingQuorum) : undefined)

/**
 * A machine that joined during a rotation would lack one generation of keys.
 * @throws AllwriteError unavailable if a rotation is in progress
 */
export function requireNoRotation({ rotation }: Registry): void {
  if (rotation === undefined) return
  throw new AllwriteError('unavailable', "cannot add a machine while the cluster's keys are being rotated", {
    hint: 'Wait until "allwrite rotate" has completed, and then create a new token with "allwrite token".',
  })
}
