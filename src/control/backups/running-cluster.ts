/**
 * Gives backups and clones access to the cluster that is running in a directory.
 *
 * @module
 */
import type { LiveCopyOptions } from '../../backup/index.ts'
import { nodeId } from '../../core/ids.ts'
import { rereading } from '../../core/secrets.ts'
import { timeLimit } from '../../journal/cancel.ts'
import type { Journal } from '../../journal/contract.ts'
import { connectFileJournal } from '../../journal/file/client.ts'
import { pathsOf, readClusterFile, readSecrets, type ClusterFile } from '../data-dir/cluster-dir.ts'
import { database } from '../config/options.ts'
import { findSocketDir, socketsIn } from '../data-dir/socket-dir.ts'
import { notRunningError } from '../processes/unattended.ts'
import { createInterruptSignal, printProgress } from '../terminal.ts'

/** If the journal does not respond within this time, the cluster is considered down. In ms. */
const journalMsMax = 5_000

export interface RunningCluster extends LiveCopyOptions {
  readonly file: ClusterFile
  readonly dataDirOf: (node: number) => string
  /** The files in the cluster directory that are copied to a new cluster, if they exist. */
  readonly clusterFiles: readonly string[]
}

/**
 * @param identity the identity that the journal must have, in hexadecimal
 * @throws AllwriteError unavailable if the cluster is not running
 */
export async function withCluster(
  dir: string,
  work: (cluster: RunningCluster) => Promise<void>,
  { signal = createInterruptSignal(), identity }: { readonly signal?: AbortSignal; readonly identity?: string } = {},
): Promise<void> {
  const runtime = findSocketDir(dir)
  const file = readClusterFile(dir)
  const secrets = readSecrets(dir)
  if (runtime === undefined || file === undefined || secrets === undefined) throw notRunningError(dir)
  const paths = pathsOf(dir)
  const journal = connectFileJournal({
    socketPath: socketsIn(runtime).journal,
    ...(identity !== undefined && { identity: Buffer.from(identity, 'hex') }),
  })
  try {
    await requireAnswer(journal, dir, signal)
    await work({
      file,
      journal,
      nodes: file.members.map((node) => ({
        node: nodeId(node),
        runtimeDir: socketsIn(runtime).node(node),
        nodeDir: paths.node(node),
      })),
      dataDirOf: paths.pgData,
      database,
      secrets: rereading(() => readSecrets(dir) ?? secrets),
      clusterFiles: [paths.cluster, paths.secret, paths.hba, paths.settings, paths.root, paths.aws],
      onProgress: printProgress,
      wallClock: Date.now,
      signal,
    })
  } finally {
    await journal[Symbol.asyncDispose]()
  }
}

async function requireAnswer(journal: Journal, dir: string, signal: AbortSignal): Promise<void> {
  using limit = timeLimit(signal, journalMsMax)
  await journal.tail(limit.signal).catch((thrown: unknown) => {
    throw signal.aborted ? thrown : notRunningError(dir)
  })
}
