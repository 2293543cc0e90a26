/**
 * Disaster recovery after the quorum is permanently lost. One surviving machine continues alone, with its nodes and its
 * copy of the journal. Other machines can then join it.
 *
 * The machine gets a new CA. If a lost machine does come back, it is rejected and can write only to its own cluster.
 * It also gets a new ID. Otherwise such a machine would take this cluster for its own, and give up its data (revocation.ts).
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
import type { ProgressCallback } from '../ipc/control-server.ts'
import { lockCluster } from '../data-dir/lock.ts'
import { deleteRegionState } from '../regions/local-state.ts'
import { discardKeys } from '../rotation/keys.ts'
import { withoutRotation } from '../rotation/record.ts'
import { readLastPgBin } from '../supervisor/node-slot.ts'
import { database } from '../config/options.ts'
import { findRunningProcesses } from '../supervisor/unattended.ts'
import { issueMachineCertificate, machineName } from './credentials.ts'
import { readRegistry, withoutRegions, writeRegistry } from './registry.ts'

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
    if (registry === undefined || self === undefined || (journal === undefined && !hasRegions)) {
      throw new AllwriteError('configuration', 'cannot recover a single-machine cluster: it has no quorum to lose')
    }
    if (members.length === 0) {
      throw new AllwriteError('configuration', `${machineName(self.machine)} has the journal, but no node with data`, {
        hint: 'Run "allwrite recover" on a machine that has a node.',
      })
    }
    await stopEtcdMember(join(dir, 'etcd'))
    const { removed, journal: journalDir } = pathsOf(dir)
    const stamp = timestamp()
    mkdirSync(removed, { recursive: true, mode: 0o700 })
    onProgress('copying the journal')
    const last = await leaveEtcd(journalDir, {
      aside: join(removed, `journal-${stamp}`),
      members,
      hasRegions,
      onUncleanStop: (copied) => reconcileNodes(cluster, copied, onProgress),
    })
    discardKeys(dir)
    await issueMachineCertificate(dir, self.machine, self.host, await makeAuthority('allwrite'))
    const left = members.map((node) => ({ node, machine: self.machine }))
    deleteRegionState(dir)
    writeRegistry(dir, {
      ...withoutRegions(withoutRotation(registry)),
      machines: [{ ...self, id: randomUUID() }],
      members: left,
    })
    if (existsSync(join(dir, 'etcd'))) renameSync(join(dir, 'etcd'), join(removed, `etcd-${stamp}`))
    cluster.change({ journal: undefined, nextNode: Math.max(registry.nextNode, cluster.file.nextNode) })
    await fsyncDirectory(dir)
    const names = members.map((node) => `n${node}`).join(', ')
    onProgress(
      `${machineName(self.machine)} is now the only machine of the cluster, with ${names}, recovered to position ${last}; start it with "allwrite up"`,
    )
  })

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
