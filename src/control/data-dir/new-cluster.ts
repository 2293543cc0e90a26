/**
 * Creates a cluster directory from another cluster's backup or live data.
 *
 * `cluster.json` is written last. Until it exists, no command treats the directory as a cluster, and the next attempt
 * starts over. If the creation fails or is cancelled, its files are deleted.
 *
 * @module
 */
import { existsSync, mkdirSync, readdirSync, renameSync, rmdirSync, rmSync } from 'node:fs'
import { basename, join } from 'node:path'
import type { NewNodeOptions } from '../../backup/index.ts'
import { newestClusterVersion } from '../../core/cluster-version.ts'
import { AllwriteError } from '../../core/errors.ts'
import { nodeId } from '../../core/ids.ts'
import { assertReachable, stopLeftoverServer, serverIdentity } from '../../postgres/index.ts'
import {
  machineFiles,
  makeNodeDir,
  setMachineAside,
  pathsOf,
  readClusterFile,
  readSecrets,
  writeClusterFile,
  type ClusterFile,
} from './cluster-dir.ts'
import { lockCluster } from './lock.ts'
import { appUser, database } from '../config/options.ts'

/** The subdirectory for the source cluster's files. Its presence marks the target directory as incomplete. */
const mark = 'restoring'

export interface NewClusterOptions extends Pick<
  NewNodeOptions,
  'pgBin' | 'fsync' | 'onChecksums' | 'onProgress' | 'signal'
> {
  /** The new directory. It must be absent, empty, or left over from an interrupted restore. */
  readonly target: string
  /** The number of nodes. If undefined, the source cluster's node count is used. */
  readonly nodes: number | undefined
  /** If undefined, the source cluster's base port is used. */
  readonly basePort?: number
  /** Set if `allwrite up` restores into its own directory, whose lock it holds. `onFilled` runs before the last step. */
  readonly inPlace?: { readonly onFilled: () => void }
}

/** The source cluster. */
export interface ClusterSource {
  /** Copies the source cluster's configuration files into `folder`. */
  readonly bringFiles: (directory: string) => Promise<void>
  /** All node numbers that the source cluster ever used. None is assigned to a different node. */
  readonly numbers: readonly number[]
  /** Creates the first node with its data, and the journal. */
  readonly begin: (options: NewNodeOptions) => Promise<void>
}

/**
 * Creates the cluster. Only the first member receives the data, and the others copy it when the cluster starts.
 * @throws AllwriteError configuration if the directory is in use or files are missing | cancelled; any error from `origin`
 */
export async function makeCluster(options: NewClusterOptions, origin: ClusterSource): Promise<void> {
  const { target } = options
  // Check this before copying anything.
  assertReachable(pathsOf(target).pgData(1), serverIdentity())
  const isNew = !existsSync(target)
  mkdirSync(target, { recursive: true, mode: serverIdentity() ? 0o711 : 0o700 })
  await using _ = options.inPlace ? undefined : await lockCluster(target)
  const clear = options.inPlace ? clearInterruptedRestore : clearTarget
  await clear(target)
  // These are the remains of a first start that failed.
  if (options.inPlace && machineFiles(target).length > 0) setMachineAside(target)
  await fill(options, origin).catch(async (thrown: unknown) => {
    try {
      await clear(target)
      if (isNew) rmdirSync(target)
    } catch (error) {
      options.onProgress(`could not delete "${target}": ${AllwriteError.from(error).message}`)
    }
    throw options.signal.aborted ? new AllwriteError('cancelled', 'cancelled') : thrown
  })
}

async function fill(
  { target, nodes, basePort, inPlace, ...options }: NewClusterOptions,
  origin: ClusterSource,
): Promise<void> {
  const old = join(target, mark)
  mkdirSync(old, { mode: 0o700 })
  await origin.bringFiles(old)
  const [secrets, stored] = [readSecrets(old), readClusterFile(old)]
  if (secrets === undefined || stored === undefined) {
    throw new AllwriteError('configuration', 'configuration files of the source cluster are missing')
  }
  const file = clusterOf({ ...stored, basePort: basePort ?? stored.basePort }, origin.numbers, nodes)
  const [first = 1] = file.members
  const paths = pathsOf(target)
  for (const path of [paths.hba, paths.settings, paths.root, paths.aws, paths.secret]) {
    const kept = join(old, basename(path))
    if (existsSync(kept) && !existsSync(path)) renameSync(kept, path)
  }
  makeNodeDir(target, first)
  await origin.begin({
    ...options,
    ...secrets,
    nodeDir: paths.node(first),
    dataDir: paths.pgData(first),
    journalDir: paths.journal,
    userSettings: paths.settings,
    node: nodeId(first),
    members: file.members,
    database,
    appUser,
  })
  inPlace?.onFilled()
  writeClusterFile(target, file)
  rmSync(old, { recursive: true })
}

/**
 * Returns the configuration of the new cluster, which has one machine and a file journal. It keeps as many of the old
 * members as requested. Additional nodes get numbers that no machine has used. It gets the newest cluster version,
 * because the source's version may have risen after its configuration was copied.
 */
function clusterOf(stored: ClusterFile, numbers: readonly number[], nodes: number | undefined): ClusterFile {
  const { members, basePort, fsync } = stored
  const next = Math.max(stored.nextNode, ...numbers.map((node) => node + 1))
  const count = nodes ?? members.length
  const added = Array.from({ length: Math.max(0, count - members.length) }, (_, i) => next + i)
  return {
    clusterVersion: newestClusterVersion,
    members: [...members.slice(0, count), ...added],
    nextNode: next + added.length,
    basePort,
    fsync,
  }
}

/**
 * Deletes the remains of an interrupted restore, after stopping its server.
 * @throws AllwriteError configuration if the directory contains anything else
 */
async function clearTarget(target: string): Promise<void> {
  const names = readdirSync(target).filter((name) => name !== 'lost+found')
  if (names.length === 0) return
  if (!names.includes(mark) || names.includes('cluster.json')) {
    throw new AllwriteError('configuration', `"${target}" is not empty`, {
      hint: 'Choose another directory with --to. A restore creates a new cluster and never modifies an existing one.',
    })
  }
  await deleteRemains(target, names)
}

/** Deletes the remains of a restore that `allwrite up` did not finish, if there are any. Call with the lock held. */
export async function clearInterruptedRestore(dir: string): Promise<void> {
  const names = machineFiles(dir)
  if (names.includes(mark) && !names.includes('cluster.json')) await deleteRemains(dir, names)
}

async function deleteRemains(target: string, names: readonly string[]): Promise<void> {
  for (const name of names) {
    if (/^n\d+$/.test(name)) await stopLeftoverServer(join(target, name, 'pgdata'))
  }
  // Delete the marker last, so that the next attempt still recognizes the directory after a crash.
  for (const name of [...names.filter((one) => one !== mark), mark]) {
    rmSync(join(target, name), { recursive: true, force: true })
  }
}
