/**
 * Detects a peer list that names machines of two clusters, as after a trial start of one machine. Clients would write to both, so the
 * smaller cluster gives way.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { addressKey } from '../machines/address.ts'
import type { Registry } from '../machines/registry.ts'
import type { Declaration } from './declaration.ts'
import { isSameCluster, probe } from './probe.ts'

/** Returns an error if a listed peer belongs to another cluster that has at least as many machines as `registry`. */
export async function findOtherCluster(
  { peers, secret }: Declaration,
  registry: Registry,
): Promise<AllwriteError | undefined> {
  const registered = new Set(registry.machines.map(addressKey))
  const unregistered = peers.filter((peer) => !registered.has(addressKey(peer)))
  const states = await Promise.all(unregistered.map((peer) => probe(peer, secret)))
  const others = unregistered.filter((_, at) => {
    const state = states[at]
    return (
      state?.kind === 'member' && !isSameCluster(state, registry) && state.machines.length >= registry.machines.length
    )
  })
  return others.length === 0 ? undefined : differentClustersError(others.map(addressKey))
}

export const differentClustersError = (peers: readonly string[]): AllwriteError =>
  new AllwriteError('configuration', `this machine and ${peers.join(', ')} hold different clusters`, {
    hint: 'Keep the data directory of one cluster, and start the other machines with empty ones.',
  })
