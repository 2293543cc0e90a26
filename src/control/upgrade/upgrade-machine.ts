/**
 * Replaces this machine's running processes with those of the installed release, while the cluster keeps serving.
 *
 * The supervisor is replaced first. The new one adopts the other processes, and restarts them one at a time
 * (operations/rolling-restart.ts). If the upgrade is interrupted, running it again completes it.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import { processAlive } from '../../postgres/index.ts'
import { readLockHolder } from '../data-dir/lock.ts'
import { requestSupervisor, requestUpgrade } from '../control-socket/client.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import type { ClusterStatus } from '../model/status.ts'
import { requireQuorum } from './require-quorum.ts'
import type { Successor } from '../control-socket/successor.ts'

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
  installed: Successor,
  onProgress: ProgressCallback,
): Promise<ClusterStatus> {
  const { dir, pid } = before
  if (before.state !== 'up' || pid === null)
    throw new AllwriteError('unavailable', 'the cluster is starting or stopping')
  await requireQuorum(() => statusOf(dir, pid), onProgress)
  const first = await requestUpgrade(dir, installed, onProgress)
  if (!first.isHandingOver) return first.status
  await waitForSuccessor(dir, pid)
  const second = await requestUpgrade(dir, installed, onProgress)
  if (!second.isHandingOver) return second.status
  throw new AllwriteError('configuration', 'the supervisor was restarted from another installation', {
    hint: 'Make the service start the installed release, and run "allwrite upgrade" again.',
  })
}

/** @throws AllwriteError if the supervisor with this PID no longer runs the cluster */
async function statusOf(dir: string, pid: number): Promise<ClusterStatus> {
  const status = await requestSupervisor(dir, 'status')
  if (status?.state === 'up' && status.pid === pid) return status
  throw new AllwriteError('unavailable', 'the cluster is starting or stopping')
}

/** Waits for as long as the new supervisor is starting, because that may include installing PostgreSQL or waiting for a quorum. */
async function waitForSuccessor(dir: string, oldPid: number): Promise<void> {
  for (let seenAt = performance.now(); performance.now() - seenAt < startWithinMsMax; await delay(pollEveryMs)) {
    const holder = readLockHolder(dir)
    if (holder === undefined || holder === oldPid || !processAlive(holder)) continue
    seenAt = performance.now()
    const status = await requestSupervisor(dir, 'status').catch(() => undefined)
    if (status?.state === 'up') return
  }
  throw new AllwriteError('unavailable', 'the new supervisor did not start', {
    detail: "The other processes keep serving. The reason is in the supervisor's output.",
    hint: 'Correct the problem, and run "allwrite up" with the usual options.',
  })
}
