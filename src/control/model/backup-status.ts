/**
 * The cluster's backups as `allwrite status` shows them. Pure.
 *
 * @module
 */
import type { BackupPoint } from '../../backup/backup-state.ts'
import type { MachineBackups } from './backup-election.ts'

/** Times are in ISO 8601. */
export interface BackupStatus {
  readonly destination: string
  /** The machine that runs the backups, such as `m1`, or null if none does. */
  readonly machine: string | null
  /** The newest scheduled base backup, or null if none is known. */
  readonly lastBackup: { readonly position: number; readonly time: string } | null
  /** The archive contains every commit up to `position`, and every commit that is older than `lagMs`. */
  readonly archive: { readonly position: number; readonly lagMs: number } | null
  readonly failures: readonly { readonly machine: string; readonly time: string; readonly reason: string }[]
}

/**
 * @param live the machines that respond
 * @param away the last reports of the others, whose progress still counts
 * @param now Unix time, ms
 */
export function backupStatusOf(
  live: readonly MachineBackups[],
  away: readonly MachineBackups[],
  now: number,
): BackupStatus | undefined {
  const all = [...live, ...away]
  const active = live.find(({ report }) => report.isActive)
  const destination = (active ?? all[0])?.report.destination
  if (destination === undefined) return undefined
  const newest = (field: 'backup' | 'archived'): BackupPoint | undefined =>
    active?.report[field] ??
    all
      .flatMap(({ report }) => (report.destination === destination ? (report[field] ?? []) : []))
      .sort((one, other) => other.ms - one.ms)[0]
  const [backup, archived] = [newest('backup'), newest('archived')]
  return {
    destination,
    machine: active === undefined ? null : `m${active.machine}`,
    lastBackup: backup === undefined ? null : { position: backup.position, time: new Date(backup.ms).toISOString() },
    archive: archived === undefined ? null : { position: archived.position, lagMs: Math.max(now - archived.ms, 0) },
    failures: live.flatMap(({ machine, report: { failure } }) => {
      if (failure === undefined) return []
      return [{ machine: `m${machine}`, time: new Date(failure.ms).toISOString(), reason: failureText(failure) }]
    }),
  }
}

export const failureText = ({ message, detail }: { message: string; detail?: string | undefined }): string =>
  detail === undefined ? message : `${message}: ${detail}`

/** @param highlight marks a line that describes a problem */
export function backupLines(status: BackupStatus | undefined, highlight: (line: string) => string): readonly string[] {
  if (status === undefined) return []
  const { destination, machine, lastBackup, archive, failures } = status
  return [
    '',
    machine === null
      ? highlight(
          `backups to ${destination}: not running; the primary region needs a machine with --backup-every and a node`,
        )
      : `backups to ${destination}: running on ${machine}`,
    `last base backup: ${lastBackup === null ? 'none known' : `${lastBackup.time}, at position ${lastBackup.position}`}`,
    ...(archive === null
      ? []
      : [`archive lag: ${Math.round(archive.lagMs / 1000)} s, at position ${archive.position}`]),
    ...failures.map((failure) =>
      highlight(`backup failed on ${failure.machine} at ${failure.time}: ${failure.reason}`),
    ),
  ]
}
