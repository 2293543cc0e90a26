/**
 * Disaster recovery after the quorum is permanently lost. One surviving machine continues alone, with its nodes and its
 * copy of the journal. Other machines can then join it.
 *
 * The cluster enters its next generation, with a new CA. If a lost machine does come back, it gives way (survey.ts). A machine
 * of a secondary region becomes another cluster instead, because the primary region may still be running.
 *
 * @module
 */
import { randomUUID } from 'node:crypto'
import { existsSync, mkdirSync, renameSync } from 'node:fs'
import { join } from 'node:path'
import { reconcileSurvivors, type Survivor } from '../../backup/index.ts'
import { AllwriteError } from '../../core/errors.ts'
import { stopEtcdMember } from '../../etcd/index.ts'
import { nodeId, type Position } from '../../core/ids.ts'
import { leaveEtcd, openCopy, type SurvivorProgress } from '../../journal/etcd/leave.ts'
import { installPostgres } from '../../postgres/index.ts'
import { makeAuthority } from '../../trust/certificates.ts'
import { fsyncDirectory } from '../../wire/durable-file.ts'
import { makeClusterDir, openClusterDir, pathsOf, type ClusterDir, timestamp } from '../data-dir/cluster-dir.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import { lockCluster } from '../data-dir/lock.ts'
import { deleteRegionState } from '../data-dir/region-file.ts'
import { discardKeys } from '../rotation/keys.ts'
import { readLastPgBin } from '../processes/node-slot.ts'
import { database } from '../config/options.ts'
import { findRunningProcesses } from '../processes/unattended.ts'
import { issueMachineCertificate, machineName } from '../members/credentials.ts'
import type { MachineEntry, Registry } from '../model/registry.ts'
import { readRegistry, writeRegistry } from '../data-dir/registry-file.ts'
import { unforkedHistory } from '../../backup/history/history.ts'
import { acceptedSecrets } from '../../core/secrets.ts'
import { ownDataState } from '../data-dir/data-state.ts'
import { recordedRemoval } from '../members/revocation.ts'
import { probeAll } from '../members/probe.ts'
import { currentEpoch, regionOf } from '../model/epochs.ts'
import { withRecovery } from '../model/lineage.ts'
import { readLaterGeneration, settleLineage, writeNextLineage } from '../data-dir/lineage-file.ts'
import { nextGeneration, recoveredRegistry, requireLost } from './plan.ts'

/**
 * Returns the last position in this machine's copy of the journal.
 * @throws AllwriteError configuration if the cluster is running
 */
export const readLocalJournalPosition = (directory: string): Promise<Position> =>
  alone(directory, async (dir) => {
    await using journal = await openCopy(pathsOf(dir).journal)
    return (await journal.tail()).last
  })

/**
 * Turns this machine into a single-machine cluster.
 * @throws AllwriteError configuration if the cluster is running or has only one machine
 */
export const recoverSingleMachine = (directory: string, onProgress: ProgressCallback): Promise<void> =>
  alone(directory, async (dir) => {
    const cluster = openClusterDir(dir, { nodes: undefined, basePort: undefined, fsync: undefined, journal: undefined })
    const registry = readRegistry(dir)
    const { machine, journal, members } = cluster.file
    const self = registry?.machines.find((entry) => entry.machine === machine)
    const hasRegions = registry?.epochs !== undefined
    const later = readLaterGeneration(dir)
    const removal = recordedRemoval(dir)
    if (removal !== undefined) throw removal
    if (later === undefined && (self === undefined || (journal === undefined && !hasRegions))) {
      throw new AllwriteError('configuration', 'cannot recover a single-machine cluster: it has no quorum to lose')
    }
    const lineage = ownDataState(cluster) === 'complete' ? await settleLineage(dir) : undefined
    if (lineage === undefined) {
      throw new AllwriteError('configuration', `${machineName(machine ?? 1)} has no node with complete data`, {
        hint: 'Run "allwrite recover" on a machine that has one, or restore a backup with "allwrite restore".',
      })
    }
    const isSecondary = registry !== undefined && regionOf(self) !== currentEpoch(registry).region
    if (registry !== undefined && !isSecondary) {
      const others = registry.machines.filter((entry) => entry !== self)
      requireLost(registry, lineage, await probeAll(others, acceptedSecrets(cluster.secrets)))
    }
    const generation = nextGeneration(lineage, later)
    const formerMachines = registry?.machines.map(({ id }) => id) ?? []
    await stopEtcdMember(join(dir, 'etcd'))
    const { removed, journal: journalDir } = pathsOf(dir)
    const stamp = timestamp()
    mkdirSync(removed, { recursive: true, mode: 0o700 })
    onProgress('copying the journal')
    const last = await leaveEtcd(journalDir, {
      aside: join(removed, `journal-${stamp}`),
      members,
      mayBeLocal: hasRegions || journal === undefined,
      onFork: (fork) =>
        writeNextLineage(
          dir,
          isSecondary
            ? unforkedHistory(fork.identity)
            : withRecovery(lineage, fork, { generation, ms: Date.now(), formerMachines }),
        ),
      onUncleanStop: (copied) => reconcileNodes(cluster, copied, onProgress),
    })
    await settleLineage(dir)
    if (registry !== undefined && self !== undefined) await forgetOtherMachines(cluster, registry, self)
    if (existsSync(join(dir, 'etcd'))) renameSync(join(dir, 'etcd'), join(removed, `etcd-${stamp}`))
    cluster.change({ journal: undefined, nextNode: Math.max(registry?.nextNode ?? 0, cluster.file.nextNode) })
    await fsyncDirectory(dir)
    const names = members.map((node) => `n${node}`).join(', ')
    onProgress(
      `${machineName(machine ?? 1)} is now the only machine of ${isSecondary ? 'a new cluster' : `the cluster, in generation ${generation}`}, with ${names}, recovered to position ${last}; start it with "allwrite up"`,
    )
  })

async function forgetOtherMachines({ dir, file }: ClusterDir, registry: Registry, self: MachineEntry): Promise<void> {
  discardKeys(dir)
  await issueMachineCertificate(dir, self.machine, self.host, await makeAuthority('allwrite'))
  deleteRegionState(dir)
  writeRegistry(dir, recoveredRegistry(registry, self, randomUUID(), file.members))
}

const reconcileNodes = async (
  { dir, file, secrets }: ClusterDir,
  last: Position,
  onProgress: ProgressCallback,
): Promise<SurvivorProgress> => {
  const paths = pathsOf(dir)
  const nodes = file.members.map((node): Survivor => ({
    node: nodeId(node),
    nodeDir: paths.node(node),
    dataDir: paths.pgData(node),
    pgBin: readLastPgBin(dir, node) ?? undefined,
  }))
  if (nodes.some(({ pgBin }) => pgBin === undefined)) await installPostgres(onProgress)
  const login = { database, agentPassword: secrets.agentSecret, originalSecret: secrets.originalSecret }
  return reconcileSurvivors({ ...login, dir, nodes, last, userSettings: paths.settings, onProgress })
}

const alone = async <T>(directory: string, work: (dir: string) => Promise<T>): Promise<T> => {
  const dir = makeClusterDir(directory)
  const lock = await lockCluster(dir)
  try {
    if (findRunningProcesses(dir) !== undefined) {
      throw new AllwriteError('configuration', `the cluster in "${dir}" is still running without a supervisor`, {
        hint: 'Stop it first with "allwrite stop".',
      })
    }
    return await work(dir)
  } finally {
    await lock[Symbol.asyncDispose]()
  }
}
