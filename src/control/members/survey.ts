/**
 * Decides whether a member of a cluster may serve, from the answers of the other machines. Pure.
 *
 * Rules
 * 1. A later generation supersedes this machine. An earlier one is ignored, because it applies the same rule.
 * 2. If the peer list names another cluster, neither gives up its data. A cluster stays ready only if it was serving
 *    already and has a majority of the listed machines.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { addressKey } from './address.ts'
import type { Registry } from '../model/registry.ts'
import type { PeerState, ProbeResult } from './probe.ts'
import { relationOf, type Lineage, type Relation } from '../model/lineage.ts'

export interface Surveyor {
  readonly lineage: Lineage | undefined
  readonly registry: Pick<Registry, 'machines'>
  /** The peer list, if there is one. */
  readonly listed: readonly string[]
}

export interface Survey {
  readonly later: Lineage | undefined
  /** The listed addresses at which another cluster answers. */
  readonly foreign: readonly string[]
  readonly hasMajority: boolean
  /** The addresses of the machines that serve in this generation, with a quorum. */
  readonly serving: readonly string[]
  readonly silent: readonly string[]
}

export function relationOfPeer(
  peer: PeerState & { kind: 'member' },
  { lineage, registry }: Omit<Surveyor, 'listed'>,
): Relation {
  if (peer.lineage !== undefined && lineage !== undefined) return relationOf(peer.lineage, lineage)
  // A machine has no lineage until its journal has started (stored.ts). Only the machine IDs then tell clusters apart.
  if (registry.machines.some(({ id }) => peer.machines.includes(id))) return 'same'
  const former = lineage?.branches.flatMap(({ recovery }) => recovery?.formerMachines ?? []) ?? []
  return former.some((id) => peer.machines.includes(id)) ? 'earlier' : 'foreign'
}

export function survey(own: Surveyor, results: ReadonlyMap<string, ProbeResult>): Survey {
  const { lineage, registry, listed } = own
  const where = (test: (result: ProbeResult) => boolean): string[] =>
    [...results].flatMap(([address, result]) => (test(result) ? address : []))
  const foreign = where((one) => one.kind === 'member' && relationOfPeer(one, own) === 'foreign').filter((address) =>
    listed.includes(address),
  )
  const registered = new Set(registry.machines.map(addressKey))
  const reported = [...results.values()].flatMap((one) => (one.kind === 'unknown' ? [] : (one.lineage ?? [])))
  return {
    later: lineage && reported.find((theirs) => relationOf(theirs, lineage) === 'later'),
    foreign,
    hasMajority:
      listed.filter((address) => registered.has(address) && !foreign.includes(address)).length > listed.length / 2,
    serving: where((one) => one.kind === 'member' && one.isServing && relationOfPeer(one, own) === 'same'),
    silent: where(({ kind }) => kind === 'unknown'),
  }
}

export const differentClustersError = (peers: readonly string[]): AllwriteError =>
  new AllwriteError('configuration', `this machine and ${peers.join(', ')} hold different clusters`, {
    hint: 'Keep the data directory of one cluster, and start the other machines with empty ones.',
  })
