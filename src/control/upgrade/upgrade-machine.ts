/**
 * Replaces this machine's running processes with those of the installed release, while the cluster keeps serving.
 *
 * The supervisor is replaced first. The new one adopts the other processes, and restarts them one at a time
 * (supervisor/takeover.ts). If the upgrade is interrupted, running it again completes it.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import { locateBinaries, processAlive } from '../../postgres/index.ts'
import { checkUserConfigFiles } from '../config/user-config-files.ts'
import { readClusterFile } from '../data-dir/cluster-dir.ts'
import { readLockHolder } from '../data-dir/lock.ts'
import { requestSupervisor, requestUpgrade } from '../ipc/control-client.ts'
import type { ProgressCallback } from '../ipc/control-server.ts'
import { readJson } from '../json.ts'
import type { ClusterStatus } from '../status.ts'
import { agentConfigPath } from '../supervisor/node-slot.ts'
import { requireCompatibleAgents } from './releases.ts'
import { replaceOldSupervisor } from './replace-old-supervisor.ts'
import type { Successor } from './successor.ts'

/** How long the directory may be without a supervisor before the start of the new one counts as failed, in ms. */
const startWithinMsMax = 30_000
const pollEveryMs = 100

/**
 * @param before the status that the running supervisor has reported
 * @param installed the release that runs this function
 * @returns the status after the upgrade
 * @throws AllwriteError if the upgrade is not possible or does not finish. The processes that were running keep serving.
 */
export async function upgradeMachine(
  before: ClusterStatus,
  installed: Omit<Successor, 'args'>,
  onProgress: ProgressCallback,
): Promise<ClusterStatus> {
  const { dir, pid } = before
  if (before.state !== 'up' || pid === null)
    throw new AllwriteError('unavailable', 'the cluster is starting or stopping')
  const successor = { ...installed, args: await checkInstalledRelease(dir) }
  let logFile: string | undefined
  if (before.release === undefined) logFile = await replaceOldSupervisor(dir, pid, successor, onProgress)
  else {
    const { status, isHandingOver } = await requestUpgrade(dir, successor, onProgress)
    if (!isHandingOver) return status
  }
  await waitForSuccessor(dir, pid, logFile)
  const { status, isHandingOver } = await requestUpgrade(dir, successor, onProgress)
  if (!isHandingOver) return status
  throw new AllwriteError('configuration', 'the supervisor was restarted from another installation', {
    hint: 'Make the service start the installed release, and run "allwrite upgrade" again.',
  })
}

/**
 * Runs the checks of a start that could fail in the new release, while the old supervisor is still in place.
 * @returns the options that keep the nodes on their PostgreSQL binaries, which `restart --pg-bin` may have changed
 */
async function checkInstalledRelease(dir: string): Promise<readonly string[]> {
  const configPaths = (readClusterFile(dir)?.members ?? []).map((node) => agentConfigPath(dir, node))
  requireCompatibleAgents(configPaths)
  await checkUserConfigFiles(dir)
  const pgBin = configPaths.map((path) => readJson(path)?.['pgBin']).find((value) => typeof value === 'string')
  if (pgBin === undefined) return []
  // With "path", the binaries depend on the supervisor's PATH.
  if (pgBin !== 'path') await locateBinaries(pgBin)
  return ['--pg-bin', pgBin]
}

/** Waits for as long as the new supervisor is starting, because that may include installing PostgreSQL or waiting for a quorum. */
async function waitForSuccessor(dir: string, oldPid: number, logFile: string | undefined): Promise<void> {
  for (let seenAt = performance.now(); performance.now() - seenAt < startWithinMsMax; await delay(pollEveryMs)) {
    const holder = readLockHolder(dir)
    if (holder === undefined || holder === oldPid || !processAlive(holder)) continue
    seenAt = performance.now()
    if ((await requestSupervisor(dir, 'status').catch(() => undefined))?.state === 'up') return
  }
  throw new AllwriteError('unavailable', 'the new supervisor did not start', {
    detail: `The other processes keep serving. The reason is in ${logFile === undefined ? "the supervisor's output" : `"${logFile}"`}.`,
    hint: 'Correct the problem, and run "allwrite up" with the usual options.',
  })
}
