/**
 * Decides what an empty data directory starts with, if no other machine has the cluster: a backup, or a new cluster.
 *
 * Rules
 * 1. With `--restore-from`, the machine restores that archive, and never creates an empty cluster.
 * 2. If that archive is also `--backup-to`, the cluster continues as its next generation. That supersedes the old machines,
 *    so the archive must have stopped growing. Any other restore is a copy, with a new cluster ID.
 * 3. No cluster is created over the backups of another one.
 *
 * @module
 */
import {
  chooseBackup,
  chooseHistory,
  journalIdentity,
  openDestination,
  readArchive,
  requireNoDoubt,
  timeText,
  withCancellableReads,
  type Archive,
  type RestoreTarget,
} from '../../backup/index.ts'
import { AllwriteError } from '../../core/errors.ts'
import { chooseDefaultBinaries } from '../../postgres/index.ts'
import { formatRestoreCommand, askDestination, destinationOf, isStillWritten } from './destination.ts'
import { requireOwnDestination } from './generation.ts'
import { parseTime } from '../config/time.ts'
import { defaults, type RestoreOptions, type UpOptions } from '../config/options.ts'
import { pathsOf } from '../data-dir/cluster-dir.ts'
import { restoreClusterDir } from '../data-dir/restore-cluster.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import { generationOf, withRecovery, type Lineage } from '../model/lineage.ts'
import { writeLineage } from '../data-dir/lineage-file.ts'

export interface FirstStart {
  readonly options: UpOptions
  readonly onProgress: ProgressCallback
  readonly signal: AbortSignal
}

/**
 * Makes all checks that change nothing.
 * @returns the restore, which needs the directory's lock, or undefined if the machine may create a new cluster
 * @throws AllwriteError if it may do neither now
 */
export async function planFirstStart(start: FirstStart): Promise<(() => Promise<void>) | undefined> {
  const { options, signal } = start
  const { restore, backupKeyFile: keyFile } = options
  const place = destinationOf(options)
  const owner = place && (await askDestination(place, signal))
  const source = restore && (await askDestination({ where: restore.from, keyFile }, signal))
  if (restore !== undefined && source === undefined) {
    throw new AllwriteError('configuration', `there are no backups in "${restore.from}"`, {
      hint: 'To create an empty cluster, start without --restore-from.',
    })
  }
  if (place !== undefined) requireOwnDestination(place.where, owner, restore?.from)
  return restore && planRestore(start, restore, owner)
}

/** @param continued the lineage in `--backup-to`, if the cluster is to continue it */
async function planRestore(
  start: FirstStart,
  { from, time }: RestoreOptions,
  continued: Lineage | undefined,
): Promise<() => Promise<void>> {
  const { options, onProgress, signal } = start
  const { dir, backupKeyFile: keyFile, basePort = defaults.basePort } = options
  const wanted: RestoreTarget = time === undefined ? { kind: 'end' } : { kind: 'time', ms: parseTime(time, Date.now()) }
  if (time !== undefined && continued?.branches.some(({ recovery }) => recovery?.restoreTime === time)) {
    throw new AllwriteError('configuration', `the cluster has been restored to "${time}" before`, {
      hint: 'Doing that again would abandon all commits since. Remove --restore-time, or choose another time.',
    })
  }
  if (continued !== undefined && (await isStillWritten({ where: from, keyFile }, onProgress, signal))) {
    throw new AllwriteError('configuration', `a running cluster writes its backups to "${from}"`, {
      hint: 'To start a copy of it, choose another --backup-to, or none.',
    })
  }
  const { archive, history, notices } = await openArchive(start, from, wanted.kind === 'time' ? wanted.ms : undefined)
  const plan = await chooseBackup(archive, wanted).catch((thrown: unknown) => {
    const { code, message, detail } = AllwriteError.from(thrown)
    const hint =
      'See "allwrite backup list". Choose another --restore-time, or use "allwrite restore" with --position or --history.'
    throw new AllwriteError(code, message, { detail, hint })
  })
  const onFilled = (): void => {
    if (continued === undefined) return
    const fork = { identity: journalIdentity(pathsOf(dir).journal), position: plan.to, isExact: true }
    const recovery = {
      generation: generationOf(continued) + 1,
      ms: Date.now(),
      ...(time !== undefined && { restoreTime: time }),
    }
    writeLineage(dir, withRecovery(history, fork, recovery))
  }
  return async () => {
    for (const notice of notices) onProgress(notice)
    const pgBin = options.pgBin ?? (await chooseDefaultBinaries({ onProgress, signal })) ?? undefined
    const nodes = options.nodes ?? (options.peers && 1)
    const target = { target: dir, nodes, basePort, pgBin, fsync: true, onProgress, signal, inPlace: { onFilled } }
    await restoreClusterDir(
      target,
      archive,
      plan,
      formatRestoreCommand('restore', { where: from, keyFile, history: undefined }, dir, target),
    )
    const ms = wanted.kind === 'time' ? wanted.ms : (plan.endsAt ?? plan.copy).ms
    const result = continued ? `generation ${generationOf(continued) + 1} of its cluster` : 'a new cluster'
    onProgress(`restored "${from}" to position ${plan.to}, at ${timeText(ms)}, as ${result}`)
  }
}

async function openArchive(
  { options, signal }: FirstStart,
  where: string,
  atMs?: number,
): Promise<{ readonly archive: Archive; readonly history: Lineage; readonly notices: readonly string[] }> {
  const root = withCancellableReads(await openDestination({ where, keyFile: options.backupKeyFile }), signal)
  const chosen = await chooseHistory(root, undefined, atMs)
  if (atMs === undefined) requireNoDoubt(chosen, 'add --restore-time with a time that "allwrite backup list" shows')
  const { destination, history, notices } = chosen
  return { archive: await readArchive(destination), history, notices }
}
