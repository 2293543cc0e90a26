/**
 * Prepares the nodes of a stopped machine for `allwrite recover`, if its copy of the journal may have lost its end.
 *
 * A machine syncs its copy in the background, so after a power loss a node can hold commits that the copy lacks. The node's replication
 * origin shows that for remote commits. Its own commits leave no position behind, so no check can rule them out, and two nodes can differ
 * even if both seem to fit the journal. Therefore:
 *
 * 1. The most advanced node becomes the reference. All others are rebuilt from it, and their data is kept aside.
 * 2. The new journal skips every position and incarnation that the reference has seen.
 * 3. Backtrack stops at the recovery, because it cannot undo commits that the journal lacks.
 *
 * Every step can be repeated after a crash.
 *
 * @module
 */
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { AllwriteError } from '../core/errors.ts'
import { nodeName, position, type NodeId, type Position } from '../core/ids.ts'
import type { SurvivorProgress } from '../journal/etcd/leave.ts'
import { certificationLogFile } from '../node/join/donor.ts'
import { hasCompleteData, keepsData, markForRebuild } from '../node/join/provision.ts'
import { openCertificationLog } from '../node/recovery/certification-log.ts'
import { originPosition } from '../node/recovery/progress.ts'
import { queryOf, startServer, type LocalServer, type ServerOptions } from '../node/server/server.ts'
import { runtimeDir } from '../postgres/index.ts'

export interface Survivor extends Pick<ServerOptions, 'dataDir' | 'pgBin'> {
  readonly node: NodeId
  readonly nodeDir: string
}

export interface SurvivorOptions extends Pick<
  ServerOptions,
  'database' | 'agentPassword' | 'originalSecret' | 'userSettings'
> {
  /** The cluster's directory. */
  readonly dir: string
  readonly nodes: readonly Survivor[]
  /** The last position in this machine's copy of the journal. */
  readonly last: Position
  readonly onProgress: (text: string) => void
}

/** @throws AllwriteError configuration: no node has usable data | postgres: a server does not start */
export const reconcileSurvivors = async (options: SurvivorOptions): Promise<SurvivorProgress> => {
  const { nodes, last, onProgress } = options
  const candidates: { readonly survivor: Survivor; readonly held: Position }[] = []
  for (const survivor of nodes.filter(hasCompleteData)) {
    onProgress(`running crash recovery on ${nodeName(survivor.node)}`)
    const held = await withServer(survivor, options, async (server) =>
      originPosition(queryOf(await server.connect('recover'))),
    )
    candidates.push({ survivor, held })
  }
  const [reference] = candidates.toSorted((one, other) => other.held - one.held)
  if (reference === undefined) {
    throw new AllwriteError('configuration', 'no node on this machine has usable data', {
      hint: 'Recover on another machine, or restore a backup.',
    })
  }
  const { survivor, held } = reference
  const certificationLog = openCertificationLog(join(survivor.nodeDir, certificationLogFile), () => position(0), true)
  certificationLog.close()
  const { aborted, fences } = certificationLog.remembered
  const newestFences = [...fences].flatMap(([node, known]) => known.slice(-1).map((fence) => ({ node, ...fence })))
  const seen = [...aborted.keys(), ...newestFences.map((fence) => fence.position), held, last]
  const end = position(seen.reduce((max, at) => Math.max(max, at), 0))
  await withServer(survivor, options, (server) => limitBacktrack(server, end))
  for (const other of nodes.filter((node) => node !== survivor && keepsData(node))) {
    onProgress(`${nodeName(other.node)} will be rebuilt from ${nodeName(survivor.node)}`)
    markForRebuild(other.nodeDir, 'diverged', `the cluster was recovered from ${nodeName(survivor.node)} after a crash`)
  }
  const incarnations = new Map(newestFences.map(({ node, incarnation }) => [node, incarnation]))
  return { node: survivor.node, held, end, incarnations }
}

const limitBacktrack = async (server: LocalServer, since: Position): Promise<void> => {
  const databases = await queryOf(await server.connect('recover'))(
    `SELECT datname::text AS name FROM pg_database
      WHERE datallowconn AND datconnlimit <> -2 AND datname <> 'template0'`,
  )
  for (const { name } of databases) {
    const query = queryOf(await server.connect('recover', name ?? undefined))
    const [table] = await query(`SELECT to_regclass('allwrite.backtrack_window')::text AS name`)
    if (table?.['name'] == null) continue
    await query('SET default_transaction_read_only = off')
    await query('SET session_replication_role = replica')
    await query('UPDATE allwrite.backtrack_window SET since = $1', [since])
  }
}

/** Runs the node's server without apply workers or clients. The clean stop ends all connections and makes any change durable. */
const withServer = async <T>(
  { nodeDir, dataDir, pgBin }: Survivor,
  { dir, database, agentPassword, originalSecret, userSettings, nodes }: SurvivorOptions,
  work: (server: LocalServer) => Promise<T>,
): Promise<T> => {
  const sockets = runtimeDir(dir)
  let server: LocalServer | undefined
  try {
    server = await startServer({
      pgBin,
      dataDir,
      database,
      agentPassword,
      originalSecret,
      userSettings,
      templateDir: null,
      socketDir: join(sockets, 'recover'),
      logFile: join(nodeDir, 'postgres.log'),
      fsync: true,
      sessionsMax: 0,
      nodesHere: nodes.length,
      settings: { max_logical_replication_workers: '0', autovacuum: 'off' },
      onExit: () => undefined,
    })
    return await work(server)
  } finally {
    await server?.postgres.stop('fast')
    rmSync(sockets, { recursive: true, force: true })
  }
}
