/**
 * The join handler. A machine that presents a valid token receives its numbers and everything that a machine of the
 * cluster needs. When a second machine joins the primary region, the journal moves to etcd.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { readIdentity } from '../../journal/regions/history.ts'
import { fingerprintOf } from '../../trust/certificates.ts'
import { parseRegion } from '../config/options.ts'
import { ownEtcd, pathsOf, type OpenClusterDir } from '../data-dir/cluster-dir.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import { fieldsOf, type Fields } from '../json.ts'
import type { Declaration } from '../peers/declaration.ts'
import { answerProbe, isProbe } from '../members/probe.ts'
import { currentEpoch, regionNames } from '../model/epochs.ts'
import { admitMachine, machinesReplacedBy, requireNoRotation } from '../members/admit.ts'
import { requireJoinerVersion } from '../model/releases.ts'
import { recordOf, requiredVersion } from '../model/version-record.ts'
import { addressKey } from '../members/address.ts'
import { portableJournal, readUserConfigFiles, type Admission } from '../members/admission.ts'
import { machineName, readAuthority } from '../members/credentials.ts'
import type { RegistryCache } from '../registry/registry-cache.ts'
import { removedMachines, type MachineEntry, type Registry } from '../model/registry.ts'
import { checkToken } from '../members/token.ts'
import { readLineage } from '../data-dir/lineage-file.ts'

export interface JoinHandlerOptions {
  readonly cluster: OpenClusterDir
  readonly registry: RegistryCache
  readonly moveJournalToEtcd: (onProgress: ProgressCallback) => Promise<void>
  /** Reads the peer list and the secret. @throws AllwriteError configuration if this machine has none */
  readonly declaration: () => Declaration
  readonly probeSecrets: () => readonly string[]
  /** Returns true if this machine has started, and has a quorum. */
  readonly isServing: () => boolean
  readonly isLive: (machine: number) => boolean
  /** Returns the reason why this machine cannot admit another one yet, if there is one. */
  readonly obstacle: (isDeclared: boolean) => string | undefined
}

/**
 * Handles a machine's request to join, or the probe that precedes it.
 * @throws AllwriteError with the reason if the request is rejected
 */
export type JoinHandler = (request: Fields, onProgress: ProgressCallback) => Promise<object>

export const createJoinHandler = (options: JoinHandlerOptions): JoinHandler => {
  const { cluster, registry, moveJournalToEtcd, declaration } = options
  const { dir, secrets } = cluster
  let sharing: Promise<void> | undefined

  /** If no running machine listed the new one, it would be removed again (peers/departures.ts). */
  const requireDeclared = (asked: Omit<MachineEntry, 'machine'>): void => {
    if (!declaration().peers.some((peer) => addressKey(peer) === addressKey(asked)))
      throw new AllwriteError('configuration', `${addressKey(asked)} is not in the peer list of the other machines`)
    const running = machinesReplacedBy(registry.now(), asked).find(({ machine }) => options.isLive(machine))
    if (running !== undefined)
      throw new AllwriteError('unavailable', `${machineName(running.machine)} is still running at ${addressKey(asked)}`)
  }

  const admit = async (request: Fields, onProgress: ProgressCallback): Promise<Admission> => {
    const isDeclared = request['isDeclared'] === true
    const requireAdmissible = (against: Registry): void => {
      // A removal revokes tokens, but not the secret of the peer list, which is in no data directory.
      if (isDeclared) checkToken(declaration().secret, String(request['token']), Date.now(), 0)
      else checkToken(secrets.agentSecret, String(request['token']), Date.now(), removedMachines(against).length)
      requireNoRotation(against)
      requireJoinerVersion(request['versionMax'], requiredVersion(recordOf(against)))
    }
    requireAdmissible(registry.now())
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
    const flags = {
      ...(isDeclared && { isDeclared }),
      ...(request['isDetected'] === true && { isDetected: true as const }),
    }
    const asked = { id, host, port: Number(port), ...named, ...flags, nodes: Number(nodes), etcd: ports }
    if (isDeclared) requireDeclared(asked)
    const obstacle = options.obstacle(isDeclared)
    if (obstacle !== undefined) throw new AllwriteError('unavailable', obstacle, { hint: 'Try again later.' })
    if (!cluster.file.fsync) {
      throw new AllwriteError('configuration', 'cannot add a machine to a cluster that runs with "--fsync off"', {
        detail:
          'After a power failure, its nodes are rebuilt from the start of the journal, which a cluster of several machines does not retain.',
      })
    }
    const known = regionNames(registry.now())
    if (named.region !== undefined && !known.includes(named.region))
      onProgress(
        `creating the new region "${named.region}" beside ${known.map((name) => `"${name}"`).join(', ')}; if that name is a mistake, remove this machine and join it again`,
      )
    const isPrimary = (named.region ?? currentEpoch(registry.now()).region) === currentEpoch(registry.now()).region
    // With regions, a machine starts as a follower, and the primary region starts etcd by itself (regions/controller.ts).
    if (isPrimary && cluster.file.journal === undefined && registry.now().epochs === undefined)
      sharing ??= moveJournalToEtcd(onProgress).finally(() => (sharing = undefined))
    await sharing
    const { journal } = cluster.file
    if (isPrimary && journal === undefined && registry.now().etcd === 'external')
      throw new AllwriteError('configuration', 'to join the primary region, use a token from a machine of that region')
    const identity = isPrimary ? undefined : await readIdentity(pathsOf(dir).journal)
    const next = await registry.change((before) => {
      // This machine's copy of the registry may have missed a removal, or a rise of the cluster version.
      requireAdmissible(before)
      return admitMachine(isPrimary ? before : withRegions(before, identity, journal), asked)
    })
    const entry = next.machines.find((machine) => machine.id === id)
    if (entry === undefined) throw new AllwriteError('unavailable', 'the machine was removed while it was joining')
    return {
      machine: entry.machine,
      registry: next,
      authority: readAuthority(dir),
      lineage: readLineage(dir),
      secrets,
      basePort: cluster.file.basePort,
      ...portableJournal(isPrimary ? (journal ?? '') : ''),
      files: readUserConfigFiles(dir),
    }
  }

  return async (request, onProgress) =>
    isProbe(request)
      ? answerProbe(request, options.probeSecrets(), {
          kind: 'member',
          lineage: readLineage(dir),
          isServing: options.isServing(),
          authority: fingerprintOf(readAuthority(dir).cert),
          machines: registry.now().machines.map(({ id }) => id),
          removed: removedMachines(registry.now()),
          epochs: JSON.stringify(registry.now().epochs ?? []),
        })
      : admit(request, onProgress)
}

/** Records the first epoch, unless the cluster already has regions. */
const withRegions = (registry: Registry, identity: string | undefined, journal: string | undefined): Registry => {
  if (registry.epochs !== undefined) return registry
  if (identity === undefined) throw new AllwriteError('unavailable', 'this machine has not copied the journal yet')
  return {
    ...registry,
    version: 2,
    epochs: [{ ...currentEpoch(registry), identity }],
    holders: registry.machines.map(({ machine }) => machine),
    ...(journal !== undefined && { etcd: journal === ownEtcd ? 'own' : 'external' }),
  }
}
