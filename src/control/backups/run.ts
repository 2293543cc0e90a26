/**
 * Connects a backup to the cluster that runs in a directory. `allwrite backup` and the supervisor's worker both use it.
 *
 * @module
 */
import { existsSync } from 'node:fs'
import { setTimeout as delay } from 'node:timers/promises'
import { writeBackupRanges, writeBackupState, type BackupPoint } from '../../backup/backup-state.ts'
import { findAncestor, generationOf, generationStart, type History } from '../../backup/history/history.ts'
import {
  chooseHistory,
  followJournal,
  journalIdentity,
  latestRestorePoint,
  readArchive,
  recordRegion,
  type BackupOptions,
} from '../../backup/index.ts'
import { AllwriteError } from '../../core/errors.ts'
import { notRunningError } from '../processes/unattended.ts'
import { withCluster } from './running-cluster.ts'
import { pathsOf, readClusterFile } from '../data-dir/cluster-dir.ts'
import { readRegistry } from '../data-dir/registry-file.ts'
import { historyFrom } from '../data-dir/lineage-file.ts'
import { currentEpoch, regionNames, regionOf } from '../model/epochs.ts'
import { readRegionState } from '../data-dir/region-file.ts'

export interface BackupRequest
  extends
    Pick<BackupOptions, 'destination' | 'copyRate' | 'keep' | 'onProgress' | 'signal'>,
    Partial<Pick<BackupOptions, 'onState'>> {
  readonly dir: string
}

/** The delay between attempts to continue after a failover, ms. */
const retryMs = 1_000

/**
 * Runs `work`, and records its progress in the data directory for the metrics and the console.
 * @throws AllwriteError unavailable if the cluster is not running
 */
export async function withBackupOptions(
  request: BackupRequest,
  work: (options: BackupOptions) => Promise<void>,
): Promise<void> {
  const { dir, signal } = request
  if (!existsSync(pathsOf(dir).journal)) throw notRunningError(dir)
  // The connection rejects any other identity, so a failover cannot add its entries to this history.
  const identity = journalIdentity(pathsOf(dir).journal)
  const recordState = stateRecorder(request)
  let isFollowing = false
  let listing = Promise.resolve()
  const onState: BackupOptions['onState'] = (field, point) => {
    recordState(field, point)
    request.onState?.(field, point)
    if (field === 'archived' && isFollowing) return
    isFollowing ||= field === 'archived'
    listing = listing.then(() => recordRanges(request, isFollowing))
  }
  await withCluster(
    dir,
    async (cluster) => {
      await work({ ...cluster, ...request, history: readHistory(dir, identity), onState })
      await listing
    },
    { signal, identity },
  )
}

/** Records in the destination that this machine's region writes to it. A cluster with one region records nothing. */
export async function recordOwnRegion(
  dir: string,
  { destination, history }: BackupOptions,
  isOneOff?: true,
): Promise<void> {
  const registry = readRegistry(dir)
  if (registry?.epochs === undefined) return
  const { number: epoch, region: primary } = currentEpoch(registry)
  await recordRegion(destination, {
    region: regionOf(readClusterFile(dir)),
    primary,
    regions: regionNames(registry),
    generation: generationOf(history),
    epoch,
    revision: registry.revision ?? 0,
    isOneOff,
  })
}

/** Runs `followJournal`, and keeps the destination's list of regions current. */
export async function followAndRecordRegion(dir: string, options: BackupOptions): Promise<void> {
  let recorded: string | undefined
  let recording: Promise<void> | undefined
  const record = async (): Promise<void> => {
    const registry = readRegistry(dir)
    const regions = JSON.stringify(registry?.epochs && [currentEpoch(registry).number, regionNames(registry)])
    if (regions !== recorded) await recordOwnRegion(dir, options)
    recorded = regions
  }
  // The follower reports its progress every second, and only once the destination is an archive of this cluster.
  const onState: BackupOptions['onState'] = (field, point) => {
    options.onState(field, point)
    recording ??= record()
      .catch((thrown: unknown) =>
        options.onProgress(`could not record the regions: ${AllwriteError.from(thrown).message}`),
      )
      .finally(() => (recording = undefined))
  }
  await followJournal({ ...options, onState })
  await recording
}

/** Archives the journal until the signal aborts. After a regional failover, it continues with the new history. */
export async function followAcrossFailovers(request: BackupRequest): Promise<void> {
  const { dir, signal, onProgress } = request
  /** The identity of the journal that was last archived. */
  let followed = tryReadIdentity(dir)
  let reported: string | undefined
  while (!signal.aborted) {
    const started = tryReadIdentity(dir)
    const onState: BackupOptions['onState'] = (field) => {
      if (field === 'archived') [followed, reported] = [started, undefined]
    }
    try {
      return await withBackupOptions({ ...request, onState }, (options) => followAndRecordRegion(dir, options))
    } catch (thrown) {
      const identity = tryReadIdentity(dir)
      if (followed === undefined || identity === followed || readRegionState(dir) === undefined) throw thrown
      // Until the new history is being archived, the journal and the nodes may be restarting or rebuilding.
      const { code, message } = AllwriteError.from(thrown)
      const isRejected = code === 'configuration' || code === 'unsupported'
      if (isRejected && started !== undefined && identity === started) throw thrown
      const text = reported === undefined ? 'a failover has replaced the journal; continuing' : `${message}; retrying`
      if (text !== reported) onProgress(text)
      reported = text
    }
    await delay(retryMs, undefined, { signal }).catch(() => undefined)
  }
}

/** Returns undefined while the directory has no journal, as on an old primary machine that is rebuilding. */
function tryReadIdentity(dir: string): string | undefined {
  try {
    return journalIdentity(pathsOf(dir).journal)
  } catch {
    return undefined
  }
}

/** @throws AllwriteError unavailable if the cluster has failed over, and no known history has this identity */
function readHistory(dir: string, identity: string): History {
  // The journal of a machine that has not entered the registry's epoch yet belongs to its local epochs.
  const known = [readRegistry(dir)?.epochs, readRegionState(dir)?.epochs].flatMap((epochs) =>
    epochs === undefined ? [] : [historyFrom(dir, epochs[0]!.identity, epochs)],
  )
  const [history] = known.flatMap((one) =>
    one.branches.at(-1)?.identity === identity ? one : (findAncestor(one, identity) ?? []),
  )
  if (history !== undefined) return history
  if (known.every((one) => generationStart(one) === one.branches.at(-1))) return historyFrom(dir, identity)
  throw new AllwriteError('unavailable', 'this machine has not finished the failover')
}

/** A full or read-only data directory must not stop a backup, so a failure is only reported, once. */
function stateRecorder({ dir, onProgress }: BackupRequest): BackupOptions['onState'] {
  let isFailing = false
  return (field, point) => {
    try {
      writeBackupState(dir, field, point)
      isFailing = false
    } catch (thrown) {
      if (!isFailing)
        onProgress(`could not record backup progress for monitoring: ${AllwriteError.from(thrown).message}`)
      isFailing = true
    }
  }
}

/** Records the destination's backups for the console's timeline. A failure is only reported. */
async function recordRanges({ dir, destination, onProgress }: BackupRequest, isFollowing: boolean): Promise<void> {
  const pointOf = ({ position, ms }: BackupPoint): BackupPoint => ({ position, ms })
  try {
    const archive = await readArchive((await chooseHistory(destination)).destination)
    const ranges = archive.copies.flatMap((copy) => {
      const end = latestRestorePoint(archive, copy)
      return end === undefined ? [] : [{ from: pointOf(copy), to: pointOf(end.ms < copy.ms ? copy : end) }]
    })
    writeBackupRanges(dir, destination.name, ranges, isFollowing)
  } catch (thrown) {
    onProgress(`could not record the list of backups for the console: ${AllwriteError.from(thrown).message}`)
  }
}
