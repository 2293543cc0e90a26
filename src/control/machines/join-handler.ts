/**
 * The join handler. A machine that presents a valid token receives its numbers and everything that a machine of the
 * cluster needs. When the first machine joins, the journal moves to etcd.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { parseRegion } from '../config/options.ts'
import { ownEtcd, type OpenClusterDir } from '../data-dir/cluster-dir.ts'
import type { ProgressCallback } from '../ipc/control-server.ts'
import { fieldsOf, type Fields } from '../json.ts'
import { admitMachine, portableJournal, readUserConfigFiles, type Admission } from './admission.ts'
import { readAuthority } from './credentials.ts'
import type { RegistryCache } from './registry-cache.ts'
import type { ManagedEtcd } from './managed-etcd.ts'
import { removedMachines, type Registry } from './registry.ts'
import { checkToken } from './token.ts'

export interface JoinHandlerOptions {
  readonly cluster: OpenClusterDir
  readonly registry: RegistryCache
  readonly etcd: ManagedEtcd
  /** Reopens the journal with the current configuration. */
  readonly renewJournal: () => Promise<void>
}

/**
 * Handles a machine's request to join.
 * @throws AllwriteError with the reason if the request is rejected
 */
export type JoinHandler = (request: Fields, onProgress: ProgressCallback) => Promise<Admission>

export const createJoinHandler = ({ cluster, registry, etcd, renewJournal }: JoinHandlerOptions): JoinHandler => {
  const { dir, secrets } = cluster
  let sharing: Promise<void> | undefined
  /** Moves the journal to etcd, so that other machines can use it. */
  const shareJournal = async (onProgress: ProgressCallback): Promise<void> => {
    onProgress('starting etcd for the journal')
    await etcd.begin()
    // After a crash from this point on, the next start completes the move.
    cluster.change({ journal: ownEtcd })
    try {
      await renewJournal()
    } catch (thrown) {
      // Fall back to the file journal. If the journal did move after all, reopening it as a file journal fails, and it
      // continues in etcd.
      cluster.change({ journal: undefined })
      await renewJournal().catch(async () => {
        cluster.change({ journal: ownEtcd })
        await renewJournal()
      })
      if (cluster.file.journal === undefined) throw thrown
    }
    etcd.run()
  }

  return async (request, onProgress) => {
    const requireToken = (against: Registry): void =>
      checkToken(secrets.agentSecret, String(request['token']), Date.now(), removedMachines(against).length)
    requireToken(registry.now())
    const { id, host, port, nodes, zone, region } = request
    const { clients, peers } = fieldsOf(request['etcd'])
    if (
      typeof id !== 'string' ||
      typeof host !== 'string' ||
      ![port, nodes, clients, peers].every(Number.isSafeInteger)
    )
      throw new AllwriteError('protocol', 'incomplete join request')
    const ports = { clients: Number(clients), peers: Number(peers) }
    const isNamed = typeof zone === 'string'
    const named = { ...(isNamed && { zone }), ...(typeof region === 'string' && { region: parseRegion(region) }) }
    const asked = { id, host, port: Number(port), ...named, nodes: Number(nodes), etcd: ports }
    if (!cluster.file.fsync) {
      throw new AllwriteError('configuration', 'cannot add a machine to a cluster that runs with "--fsync off"', {
        detail:
          'After a power failure, its nodes are rebuilt from the start of the journal, which a cluster of several machines does not retain.',
      })
    }
    if (cluster.file.journal === undefined)
      await (sharing ??= shareJournal(onProgress).finally(() => (sharing = undefined)))
    const next = await registry.change((before) => {
      // This machine's copy of the registry may have missed a removal.
      requireToken(before)
      return admitMachine(before, asked)
    })
    const entry = next.machines.find((machine) => machine.id === id)
    if (entry === undefined) throw new AllwriteError('unavailable', 'the machine was removed while it was joining')
    return {
      machine: entry.machine,
      registry: next,
      authority: readAuthority(dir),
      secrets,
      basePort: cluster.file.basePort,
      ...portableJournal(cluster.file.journal ?? ''),
      files: readUserConfigFiles(dir),
    }
  }
}
