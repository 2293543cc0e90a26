/**
 * Creates the template data directory. initdb runs and Allwrite's SQL is installed once per cluster, so that all nodes start
 * from identical bytes.
 *
 * @module
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { renameSync, rmSync } from 'node:fs'
import { text } from 'node:stream/consumers'
import { AllwriteError } from '../../core/errors.ts'
import { checkDataDir, initDatabase, runtimeDir, stopLeftoverServer, syncTree } from '../../postgres/index.ts'
import type { PostgresBinaries } from '../../postgres/index.ts'
import { fsyncDirectory } from '../../wire/durable-file.ts'
import { appUser, database } from '../config/options.ts'
import { pathsOf, type ClusterDir } from './cluster-dir.ts'

/** The input of the process that installs the SQL (main/template.ts). The supervisor does not load the agent's code. */
export interface TemplateRequest {
  readonly binaries: PostgresBinaries
  readonly dataDir: string
  /** A private directory for the server's socket and log. */
  readonly runtimeDir: string
  readonly database: string
  readonly appUser: string
  readonly secrets: ClusterDir['secrets']
}

/**
 * Creates `DIR/template` unless it exists. The directory gets that name only once it is complete.
 * @param program installs the SQL. Without it, each node does so at its first start.
 * @throws AllwriteError configuration | postgres
 */
export async function makeTemplate(cluster: ClusterDir, binaries: PostgresBinaries, program?: string): Promise<void> {
  const { template } = pathsOf(cluster.dir)
  if (checkDataDir(template, binaries.major) === 'ours') return
  const { secrets, file } = cluster
  const dataDir = `${template}.unfinished`
  // A start that was killed may have left the server.
  await stopLeftoverServer(dataDir)
  rmSync(dataDir, { recursive: true, force: true })
  await initDatabase({ binaries, dataDir, password: secrets.agentSecret, fsync: false })
  if (program !== undefined)
    await installSql(program, { binaries, dataDir, runtimeDir: runtimeDir(dataDir), database, appUser, secrets })
  if (file.fsync) await syncTree(dataDir)
  rmSync(template, { recursive: true, force: true })
  renameSync(dataDir, template)
  if (file.fsync) await fsyncDirectory(cluster.dir)
}

async function installSql(program: string, request: TemplateRequest): Promise<void> {
  // Detached, so that Ctrl-C reaches only the supervisor, which cancels the start after this step.
  const child = spawn(process.execPath, [program], { detached: true, stdio: ['pipe', 'ignore', 'pipe'] })
  try {
    // If the process exits before it has read its input, its exit status reports that.
    child.stdin.on('error', () => undefined).end(JSON.stringify(request))
    const [reason] = await Promise.all([text(child.stderr), once(child, 'exit')])
    if (child.exitCode !== 0)
      throw new AllwriteError('postgres', 'could not install the schema "allwrite" in the new database', {
        detail: reason.trim() || `The process was terminated by ${child.signalCode}.`,
      })
  } finally {
    await stopLeftoverServer(request.dataDir)
    rmSync(request.runtimeDir, { recursive: true, force: true })
  }
}
