/**
 * Creates the first node of a new cluster from a copy of a node's data and the old journal's entries up to the target
 * position. The node applies those entries as after any restart (ADR 57). It then has the same data that every node had
 * at that position.
 *
 * The result is incomplete until the last step has finished. The caller must ensure that a partial result is not
 * mistaken for a cluster.
 *
 * @module
 */
import { rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import pino from 'pino'
import { deferred } from '../core/deferred.ts'
import { newestClusterVersion } from '../core/cluster-version.ts'
import { AllwriteError } from '../core/errors.ts'
import { nodeId, nodeName, type NodeId, type Position } from '../core/ids.ts'
import type { StoredEntry } from '../journal/contract.ts'
import { fenceOthers } from '../journal/fence.ts'
import { openFileJournal } from '../journal/file/local.ts'
import { writeSuccessor } from '../journal/file/successor.ts'
import { appVerifier } from '../node/server/app-role.ts'
import { writeCopyMarker } from '../node/join/copy-marker.ts'
import { certificationLogFile } from '../node/join/donor.ts'
import { startAndCatchUp, type RunningNode } from '../node/node.ts'
import type { LocalServer } from '../node/server/server.ts'
import { runtimeDir } from '../postgres/index.ts'
import { fsyncDirectory } from '../wire/durable-file.ts'
import type { BackupManifest } from './archive/catalog.ts'
import { disableSubscriptions, holdLambdaEvents } from './external-work.ts'
import { backtrackDatabases } from './backtrack.ts'
import { initialAdmissions } from './initial-admissions.ts'

export interface NewNodeOptions {
  /** The cluster's directory, followed by the paths in it that this module uses. `nodeDir` must already exist. */
  readonly dir: string
  readonly nodeDir: string
  readonly dataDir: string
  readonly journalDir: string
  readonly userSettings: string
  readonly node: NodeId
  /** The node numbers of the new cluster, in ascending order. */
  readonly members: readonly number[]
  readonly database: string
  readonly appUser: string
  readonly appPassword: string
  readonly agentSecret: string
  readonly pgBin: string | undefined
  readonly fsync: boolean
  readonly onProgress: (text: string) => void
  /**
   * Called when the node has applied everything, before it is stopped. Use it only if the node will not be started
   * again.
   */
  readonly inspect?: (server: LocalServer) => Promise<void>
  readonly signal: AbortSignal
}

/** The journal state that belongs to the data already in the node's directory. */
export interface InitialJournalState {
  readonly copy: Pick<BackupManifest, 'node' | 'from' | 'position' | 'nodes'>
  readonly verdicts: Buffer
  /** The last position that the cluster will contain. It must not be before the copy's position. */
  readonly to: Position
  /** If set, the cluster is then backtracked to this position. The copied node must have had a backtrack window. */
  readonly back?: Position | undefined
  readonly entries: (from: Position, to: Position) => AsyncIterable<readonly StoredEntry[]>
}

/** @throws AllwriteError postgres if the copy does not start, and any error of `entries` */
export const initializeNode = async (options: NewNodeOptions, beginning: InitialJournalState): Promise<void> => {
  const { copy, verdicts, to, back, entries } = beginning
  writeFileSync(join(options.nodeDir, certificationLogFile), verdicts, { mode: 0o600 })
  writeCopyMarker(options.dataDir, { donor: nodeId(copy.node), verdictsAt: copy.position }, options.fsync)
  options.onProgress(`restoring the journal up to position ${to}`)
  await writeSuccessor({
    directory: options.journalDir,
    first: copy.from,
    before: await initialAdmissions(entries(copy.from, copy.position), copy.nodes),
    entries: entries(copy.from, to),
  })
  if (options.signal.aborted) throw cancelled()
  await replay(options, back)
}

export const cancelled = (): AllwriteError => new AllwriteError('cancelled', 'cancelled')

/** Runs the final steps on a node that has applied the whole journal. */
const settle = async (
  running: RunningNode,
  { inspect, onProgress }: NewNodeOptions,
  back: Position | undefined,
): Promise<void> => {
  if (inspect !== undefined) return inspect(running.server)
  if (back !== undefined) {
    onProgress(`backtracking to position ${back}`)
    await backtrackDatabases(running, back)
  }
  for (const name of await disableSubscriptions(running)) {
    onProgress(`subscription "${name}" is disabled: its slot on the publisher belongs to the original cluster`)
  }
  const held = await holdLambdaEvents(running)
  if (held > 0) onProgress(`held ${held} undelivered Lambda event(s): the original cluster may deliver them`)
}

/**
 * The server uses only 1/`memoryShares` of the memory that a node may use, because a cluster may be running on the same
 * machine.
 */
const memoryShares = 4

/** Starts the node without clients, lets it apply its journal, and stops it. */
const replay = async (options: NewNodeOptions, back: Position | undefined): Promise<void> => {
  const { node, nodeDir, dataDir, fsync, agentSecret, appUser, dir } = options
  await using journal = await openFileJournal({ directory: options.journalDir, capBytes: Infinity })
  await fenceOthers(journal, options.members)
  const log = pino(
    { base: { node: nodeName(node) } },
    pino.destination({ dest: join(nodeDir, 'agent.log'), sync: true }),
  )
  const begun: { server?: LocalServer } = {}
  const failure = deferred<never>()
  const sockets = runtimeDir(dir)
  const onAbort = (): void => failure.reject(cancelled())
  options.signal.addEventListener('abort', onAbort, { once: true })
  try {
    const running = await Promise.race([
      failure.promise,
      startAndCatchUp(
        {
          node,
          nodes: options.members.at(-1) ?? node,
          machine: 1,
          nodeDir,
          runtimeDir: join(sockets, nodeName(node)),
          server: {
            pgBin: options.pgBin,
            dataDir,
            templateDir: dataDir,
            fsync,
            sessionsMax: 10,
            database: options.database,
            userSettings: options.userSettings,
            nodesHere: memoryShares,
          },
          agentSecret,
          appRole: { name: appUser, verifier: appVerifier(appUser, options.appPassword, agentSecret) },
          journal,
          peers: () => [],
          placement: () => ({ region: '', primaryRegion: '', peers: [] }),
          clusterVersion: () => newestClusterVersion,
          isCutOff: () => false,
          readGlobalDatabase: () => Promise.resolve({ regions: [], nodes: [] }),
          addresses: () => [],
          copyRate: 0,
          awsConfig: () => undefined,
          slotWalBytesMax: Infinity,
          keepsPast: back !== undefined,
          log,
          onFatal: failure.reject,
          onInconsistent: ({ note }) => failure.reject(new AllwriteError('postgres', note)),
          onProgress: options.onProgress,
          now: () => performance.now(),
          wallClock: Date.now,
        },
        begun,
      ),
    ])
    await Promise.race([failure.promise, settle(running, options, back)])
    const { state, note } = running.status()
    await running.stop()
    if (state === 'inconsistent')
      throw new AllwriteError('postgres', `the journal does not match the copied data: ${note}`)
    if (fsync) await fsyncDirectory(nodeDir)
  } catch (error) {
    await begun.server?.postgres.stop('immediate')
    throw error
  } finally {
    options.signal.removeEventListener('abort', onAbort)
    rmSync(sockets, { recursive: true, force: true })
  }
}
