/**
 * The entry point of the process that starts a restored node without clients, lets it apply its journal, and stops it.
 *
 * It receives one request and responds with one outcome (messages.ts). Its parent then kills it, and stops any server that
 * it has left.
 *
 * @module
 */
import { join } from 'node:path'
import pino from 'pino'
import { newestClusterVersion } from '../../core/cluster-version.ts'
import { AllwriteError, assert } from '../../core/errors.ts'
import { nodeName } from '../../core/ids.ts'
import type { Journal } from '../../journal/contract.ts'
import { fenceOthers } from '../../journal/fence.ts'
import { openFileJournal } from '../../journal/file/local.ts'
import { startAndCatchUp, type NodeOptions, type RunningNode } from '../../node/node.ts'
import { appVerifier } from '../../node/server/app-role.ts'
import { createInspector } from '../../node/server/inspector.ts'
import { queryOf, type LocalServer } from '../../node/server/server.ts'
import type { Inconsistency } from '../../node/status.ts'
import { fsyncDirectory } from '../../wire/durable-file.ts'
import { backtrackDatabases } from '../backtrack.ts'
import { disableSubscriptions, holdLambdaEvents, invalidateSlots } from '../external-work.ts'
import { readTableChecksums } from '../table-checksums.ts'
import type { ReplayMessage, ReplayOutcome, ReplayRequest } from './messages.ts'

/**
 * The server uses only 1/`memoryShares` of the memory that a node may use, because a cluster may be running on the same
 * machine.
 */
const memoryShares = 4
/** How long an apply worker may take to exit, in ms. */
const workerExitMsMax = 60_000

const send = (message: ReplayMessage): void => void process.send?.(message)
const onProgress = (text: string): void => send({ type: 'progress', text })

function fail(thrown: unknown): void {
  const { code, message, detail, hint } = AllwriteError.from(thrown)
  send({ type: 'failed', code, message, detail, hint })
}

process.on('uncaughtException', fail)
process.on('unhandledRejection', fail)
process.once('disconnect', () => process.exit(1))
process.once('message', (request: ReplayRequest) => void replay(request).then(send, fail))

async function replay(request: ReplayRequest): Promise<ReplayOutcome> {
  // Only `finish` closes the journal. A node that is still running would report that as a failure.
  const journal = await openFileJournal({ directory: request.journalDir, capBytes: Infinity })
  await fenceOthers(journal, request.members)
  const begun: { server?: LocalServer } = {}
  const inconsistent = Promise.withResolvers<Inconsistency>()
  const started = await Promise.race([
    inconsistent.promise,
    startAndCatchUp(nodeOptionsOf(request, journal, inconsistent.resolve), begun),
  ])
  assert(begun.server !== undefined, 'the server runs before any record is applied')
  // A skipped change precedes a record that has failed, so it is reported first.
  if (await hasSkippedChanges(begun.server))
    return { type: 'inconsistent', note: 'the journal changes rows that the copied data lacks' }
  if ('note' in started) return { type: 'inconsistent', ...started }
  return await Promise.race([
    inconsistent.promise.then((found): ReplayOutcome => ({ type: 'inconsistent', ...found })),
    finish(started, journal, request),
  ])
}

/**
 * Returns true if an apply worker has skipped a change to a missing row. A running worker publishes its counters about a
 * second late, so the workers are terminated first. PostgreSQL restarts them.
 */
async function hasSkippedChanges(server: LocalServer): Promise<boolean> {
  const client = await server.connectSpare('replay')
  try {
    const query = queryOf(client)
    const workersSql = `SELECT pid FROM pg_stat_get_activity(NULL) WHERE backend_type = 'logical replication apply worker'`
    await query(`SELECT allwrite.raw_pg_terminate_backend(pid, $1) FROM (${workersSql}) AS workers`, [workerExitMsMax])
    return (await createInspector(query).applyConflicts()) > 0
  } finally {
    await client.end()
  }
}

/** Runs the final steps on a node that has applied the whole journal, and stops it. */
async function finish(running: RunningNode, journal: Journal, request: ReplayRequest): Promise<ReplayOutcome> {
  const { back, readsChecksums, fsync, nodeDir } = request
  if (readsChecksums) {
    onProgress('reading all rows')
    return { type: 'done', checksums: await readTableChecksums(running.server) }
  }
  if (back !== undefined) {
    onProgress(`backtracking to position ${back}`)
    await backtrackDatabases(running, back)
  }
  for (const name of await disableSubscriptions(running)) {
    onProgress(`subscription "${name}" is disabled: its slot on the publisher belongs to the original cluster`)
  }
  for (const name of await invalidateSlots(running))
    onProgress(`replication slot "${name}" is lost: its consumer has followed the original cluster`)
  const held = await holdLambdaEvents(running)
  if (held > 0) onProgress(`held ${held} undelivered Lambda event(s): the original cluster may deliver them`)
  await running.stop()
  await journal[Symbol.asyncDispose]()
  if (fsync) await fsyncDirectory(nodeDir)
  return { type: 'done', checksums: undefined }
}

function nodeOptionsOf(
  request: ReplayRequest,
  journal: Journal,
  onInconsistent: NodeOptions['onInconsistent'],
): NodeOptions {
  const { node, nodeDir, dataDir, fsync, agentSecret, appUser, pgBin, database, userSettings } = request
  return {
    node,
    nodes: request.members.at(-1) ?? node,
    machine: 1,
    nodeDir,
    runtimeDir: join(request.socketDir, nodeName(node)),
    server: {
      pgBin,
      dataDir,
      templateDir: dataDir,
      fsync,
      sessionsMax: 10,
      database,
      userSettings,
      nodesHere: memoryShares,
    },
    agentSecret,
    secrets: () => request,
    appRole: { name: appUser, verifier: appVerifier(appUser, request.appPassword, request) },
    journal,
    peers: () => [],
    placement: () => ({ region: '', primaryRegion: '', peers: [] }),
    clusterVersion: () => newestClusterVersion,
    isCutOff: () => false,
    hasFailed: () => false,
    hasProxyExited: () => true,
    goneMachineListeners: new Set(),
    readGlobalDatabase: () => Promise.resolve({ regions: [], nodes: [] }),
    addresses: () => [],
    copyRate: 0,
    awsConfig: () => undefined,
    slotWalBytesMax: Infinity,
    history: () => 1,
    keepsPast: request.back !== undefined,
    diagnosticApply: request.diagnosticApply,
    log: pino({ base: { node: nodeName(node) } }, pino.destination({ dest: join(nodeDir, 'agent.log'), sync: true })),
    onFatal: fail,
    onInconsistent,
    onProgress,
    now: () => performance.now(),
    wallClock: Date.now,
  }
}
