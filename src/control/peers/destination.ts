/**
 * Asks a backup destination which cluster and generation it belongs to. It is the only witness of a recovery that machines
 * have if they cannot reach the recovered one.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import {
  chooseHistory,
  findSurvivingHistory,
  openDestination,
  readArchive,
  recordHistory,
  withCancellableReads,
  type DestinationOptions,
} from '../../backup/index.ts'
import { AllwriteError } from '../../core/errors.ts'
import { timeLimit, whenAborted } from '../../journal/cancel.ts'
import type { UpOptions } from '../config/options.ts'
import type { Lineage } from '../model/lineage.ts'
import { quoteShellWord } from '../../core/quote.ts'

const answerMsMax = 10_000
/** An idle cluster writes to its archive every 10 s, and another machine takes that over within 5 s. */
const inactivityMsMin = 30_000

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
export const tellDestination = (place: DestinationOptions, own: Lineage, signal: AbortSignal): Promise<void> =>
  inTime(
    place,
    signal,
    openDestination(place).then((root) => recordHistory(root, own)),
  )

/** Watches the surviving history, and returns true if it grows. */
export async function isStillWritten(
  place: DestinationOptions,
  onProgress: (text: string) => void,
  signal: AbortSignal,
): Promise<boolean> {
  const root = withCancellableReads(await openDestination(place), signal)
  const readEnd = async (): Promise<string> => {
    const { end, seen } = await readArchive((await chooseHistory(root)).destination)
    return `${end} ${seen?.ms}`
  }
  onProgress(`checking for ${inactivityMsMin / 1000} s that no cluster still writes to "${place.where}"`)
  const before = await readEnd()
  await delay(inactivityMsMin, undefined, { signal }).catch(() => undefined)
  return (await readEnd()) !== before
}

/** Returns the command that creates `target` from a destination, for a hint. */
export function formatRestoreCommand(
  command: 'restore' | 'clone',
  { where, keyFile, history }: ArchiveSource,
  target: string,
  { nodes, pgBin }: { readonly nodes?: number | undefined; readonly pgBin: string | undefined },
): string {
  const options = Object.entries({ from: where, to: target, 'key-file': keyFile, history, nodes, 'pg-bin': pgBin })
  const words = options.flatMap(([name, value]) => (value === undefined ? [] : [`--${name}`, String(value)]))
  return ['allwrite', command, ...words].map(quoteShellWord).join(' ')
}

export interface ArchiveSource extends DestinationOptions {
  /** The history to read. If undefined, it is the surviving one. */
  readonly history: string | undefined
}
