/**
 * Converts a machine's journal and nodes to the history that a failover has started. The journal process and the nodes must
 * be stopped. If the supervisor is killed at any point, the next one repeats the conversion.
 *
 * - If the journal ends at or before the fork, it only gets the new identity.
 * - Otherwise it moves to `DIR/lost`, and the nodes are rebuilt.
 *
 * @module
 */
import { copyFileSync, existsSync, mkdirSync, renameSync, rmSync } from 'node:fs'
import { dirname, join, relative } from 'node:path'
import { certificationLogFile, markForRebuild } from '../../backup/index.ts'
import { nodeDisk } from '../../journal/file/disk.ts'
import { changeIdentity, mayLackAppliedEntries, readIdentity, readLastPosition } from '../../journal/regions/history.ts'
import { fsyncDirectorySync } from '../../wire/durable-file.ts'
import { pathsOf, type ClusterDir } from '../data-dir/cluster-dir.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import { readJson, writeJson } from '../json.ts'
import type { Registry } from '../model/registry.ts'
import { currentEpoch } from '../model/epochs.ts'
import { lostPaths, lostRoot, type LostManifest } from '../data-dir/lost-directory.ts'
import { findFork, type LocalState } from '../model/region-protocol.ts'

export const convertHistory = async (
  cluster: ClusterDir,
  local: LocalState,
  registry: Registry,
  onProgress: ProgressCallback,
): Promise<void> => {
  const { dir } = cluster
  const { journal } = pathsOf(dir)
  publishLost(dir)
  const stored = await readIdentity(journal)
  if (stored === undefined) return rebuildNodes(cluster, 'this machine had no journal after a failover')
  const fork = findFork(stored, local, registry)
  if (fork === undefined) return
  const last = await readLastPosition(journal)
  if (last <= fork.after) {
    if (mayLackAppliedEntries(journal)) rebuildNodes(cluster, 'the node may have commits that a failover lost')
    return changeIdentity(journal, currentEpoch(registry).identity)
  }
  rebuildNodes(cluster, `a failover lost the commits after position ${fork.after}`)
  const { number, region } = local.epochs.at(-1)!
  let epoch = number
  // Rival failovers give the same number to different epochs.
  while (existsSync(lostPaths(dir, epoch).root)) epoch++
  const { after, survivingNodes = [] } = fork
  stageLost(cluster, { version: 1, epoch, region, after, last, survivingNodes, time: new Date().toISOString() })
  publishLost(dir)
  onProgress(
    `the failover lost journal positions ${after + 1} to ${last}; "allwrite region lost" lists their transactions`,
  )
}

const rebuildNodes = ({ dir, file }: ClusterDir, why: string): void => {
  const paths = pathsOf(dir)
  for (const node of file.members.filter((member) => existsSync(join(paths.pgData(member), 'PG_VERSION')))) {
    markForRebuild(paths.node(node), 'diverged', why)
    fsyncDirectorySync(paths.node(node))
  }
}

/** Returns the paths of a lost directory that is being assembled. */
const stagedPaths = (dir: string) => {
  const root = join(lostRoot(dir), 'partial')
  const final = lostPaths(dir, 0)
  const staged = (path: string): string => join(root, relative(final.root, path))
  return {
    root,
    manifest: staged(final.manifest),
    journal: staged(final.journal),
    certificationResults: (node: number) => staged(final.certificationResults(node)),
  }
}

/** Moves the journal last, so that a directory that has the journal is complete. */
const stageLost = ({ dir, file }: ClusterDir, manifest: LostManifest): void => {
  const [paths, staged] = [pathsOf(dir), stagedPaths(dir)]
  rmSync(staged.root, { recursive: true, force: true })
  mkdirSync(staged.root, { recursive: true, mode: 0o700 })
  for (const node of file.members) {
    const [from, to] = [join(paths.node(node), certificationLogFile), staged.certificationResults(node)]
    if (!existsSync(from)) continue
    mkdirSync(dirname(to), { mode: 0o700 })
    copyFileSync(from, to)
    const copy = nodeDisk.open(to, 'write')
    copy.datasyncNow()
    copy.close()
    fsyncDirectorySync(dirname(to))
  }
  writeJson(staged.manifest, manifest)
  for (const directory of [staged.root, lostRoot(dir), dir]) fsyncDirectorySync(directory)
  renameSync(paths.journal, staged.journal)
  for (const directory of [staged.root, dir]) fsyncDirectorySync(directory)
}

const publishLost = (dir: string): void => {
  const staged = stagedPaths(dir)
  if (!existsSync(staged.journal)) return
  renameSync(staged.root, lostPaths(dir, Number(readJson(staged.manifest)?.['epoch'])).root)
  fsyncDirectorySync(lostRoot(dir))
}
