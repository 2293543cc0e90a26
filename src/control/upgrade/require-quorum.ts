/**
 * The check that a machine has a quorum before its upgrade, which restarts the journal process.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import { missingQuorum } from '../model/quorum.ts'
import type { ClusterStatus } from '../model/status.ts'

/** A quorum that has returned shows only after the next poll of etcd. Two polls take at most 30 s. */
const defaultTiming = { waitMsMax: 30_000, everyMs: 500 }

/** @throws AllwriteError if the status shows no quorum for the whole waiting time */
export async function requireQuorum(
  readStatus: () => Promise<Pick<ClusterStatus, 'machines'>>,
  onProgress: ProgressCallback,
  { waitMsMax, everyMs } = defaultTiming,
): Promise<void> {
  const deadline = performance.now() + waitMsMax
  for (let isFirst = true; ; isFirst = false) {
    const detail = missingQuorum((await readStatus()).machines ?? [])
    if (detail === undefined) return
    if (performance.now() >= deadline)
      throw new AllwriteError('unavailable', 'cannot restart the journal process without a quorum', { detail })
    if (isFirst) onProgress('waiting for a quorum')
    await delay(everyMs)
  }
}
