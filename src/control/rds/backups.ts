/**
 * The base backups behind the RDS API's snapshots. They are in the destination that `--backup-to` names.
 *
 * @module
 */
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { listBackups, type StoredBackup } from '../../backup/archive/catalog.ts'
import { deleteBackup } from '../../backup/archive/prune.ts'
import { archiveFile, type Destination } from '../../backup/destination/destination.ts'
import { openDestination } from '../../backup/destination/open.ts'
import { chooseHistory } from '../../backup/history/choose.ts'
import { AllwriteError } from '../../core/errors.ts'
import { fieldsOf } from '../json.ts'
import { ownMachine, type RdsHost } from './host.ts'
import type { RdsRequest } from './request.ts'
import { RdsError } from './protocol/errors.ts'
import type { SnapshotRecord } from '../model/rds-state.ts'

/** @throws RdsError if this machine has no destination */
export function requireDestination({ options }: RdsHost): string {
  if (options.backupTo !== undefined) return options.backupTo
  throw new RdsError('InvalidDBClusterStateFault', 'Snapshots need a destination. Start the cluster with --backup-to.')
}

/** Returns true if the snapshot is in this machine's destination. A directory of another machine may be a different one. */
export const isReachable = (host: RdsHost, { destination, machine }: SnapshotRecord): boolean =>
  destination === host.options.backupTo && (destination.startsWith('s3://') || machine === ownMachine(host))

const dayMs = 86_400_000

/** Returns the whole days of this machine's `--backup-retain`, or 0 if it has no backup schedule. */
export const retentionDaysOf = ({ host }: RdsRequest): number =>
  Math.floor((host.options.backupSchedule?.retainMs ?? 0) / dayMs)

/** Returns the time up to which the archive has every commit, if there is also a scheduled base backup. */
export function latestRestorableTimeOf({ commands }: RdsHost): Date | undefined {
  const nowMs = Date.now()
  const { lastBackup, archive } = commands.status().backups ?? {}
  return lastBackup && archive ? new Date(nowMs - archive.lagMs) : undefined
}

const open = (host: RdsHost): Promise<Destination> =>
  openDestination({ where: requireDestination(host), keyFile: host.options.backupKeyFile })

export async function readBackups(host: RdsHost): Promise<readonly StoredBackup[]> {
  const place = await open(host)
  return (await place.read(archiveFile)) === undefined ? [] : listBackups((await chooseHistory(place)).destination)
}

export async function removeBackup(host: RdsHost, name: string): Promise<void> {
  if (!(await readBackups(host)).some((backup) => backup.name === name)) return
  await deleteBackup((await chooseHistory(await open(host))).destination, name)
}

/** Runs `allwrite backup` as a separate process, because the supervisor must stay responsive to detect failed nodes. */
export async function takeSnapshot(host: RdsHost, signal: AbortSignal): Promise<Partial<SnapshotRecord>> {
  const { programs, cluster, options } = host
  if (programs.cli === undefined) throw new AllwriteError('internal', 'the command line program is not known')
  const destination = requireDestination(host)
  const words = ['backup', '--to', destination, '--data', cluster.dir]
  // A snapshot must not delete older ones.
  const env = { ...process.env, ALLWRITE_BACKUP_KEEP: undefined, ALLWRITE_BACKUP_KEY_FILE: options.backupKeyFile }
  const { stdout } = await promisify(execFile)(process.execPath, [programs.cli, ...words], { env, signal }).catch(
    (thrown: unknown) => {
      const detail = String(fieldsOf(thrown)['stderr']).trim().split('\n').slice(-3).join(' ')
      throw new AllwriteError('unavailable', 'the backup failed', { detail })
    },
  )
  const backup = (await readBackups(host)).find(({ name }) => name === stdout.trim())
  if (backup === undefined) throw new AllwriteError('unavailable', 'the backup has disappeared from its destination')
  const { name, position, ms } = backup
  return { destination, machine: ownMachine(host), createdMs: ms, backup: { name, position } }
}
