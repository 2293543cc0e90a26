/**
 * Asks a backup destination which cluster and generation it belongs to. It is the only witness of a recovery that machines
 * have if they cannot reach the recovered one.
 *
 * @module
 */
import { findSurvivingHistory, openDestination, recordHistory, type DestinationOptions } from '../../backup/index.ts'
import { AllwriteError } from '../../core/errors.ts'
import { timeLimit, whenAborted } from '../../journal/cancel.ts'
import type { UpOptions } from '../config/options.ts'
import type { Lineage } from './lineage.ts'

const answerMsMax = 10_000

export const destinationOf = ({ backupTo: where, backupKeyFile: keyFile }: UpOptions): DestinationOptions | undefined =>
  where === undefined ? undefined : { where, keyFile }

async function inTime<T>({ where }: DestinationOptions, signal: AbortSignal, work: Promise<T>): Promise<T> {
  using limit = timeLimit(signal, answerMsMax)
  return await new Promise((resolve, reject) => {
    whenAborted(limit.signal, (cancelled) =>
      reject(signal.aborted ? cancelled : new AllwriteError('unavailable', `"${where}" is not responding`)),
    )
    work.then(resolve, reject)
  })
}

/**
 * Returns undefined if the destination has no archive.
 * @throws AllwriteError if it cannot be read
 */
export const askDestination = (place: DestinationOptions, signal: AbortSignal): Promise<Lineage | undefined> =>
  inTime(place, signal, openDestination(place).then(findSurvivingHistory))

/** Records a new generation in the archive of an earlier one. */
export const tellDestination = (
  place: DestinationOptions,
  own: Lineage,
  clusterVersion: number,
  signal: AbortSignal,
): Promise<void> =>
  inTime(
    place,
    signal,
    openDestination(place).then((root) => recordHistory(root, own, clusterVersion)),
  )
