/**
 * The options of `up` and `join` that concern backups.
 *
 * @module
 */
import { resolve } from 'node:path'
import type { Schedule } from '../../backup/schedule.ts'
import { AllwriteError } from '../../core/errors.ts'
import { defaults, parseDuration, type RestoreOptions } from '../config/options.ts'
import type { Fields } from '../json.ts'

/** Parses `--backup-retain`. A unit is required, because `7` would otherwise keep seven seconds instead of seven days. */
export function parseRetention(text: string): number {
  if (/^\s*\d+\s*m\s*$/i.test(text))
    throw new AllwriteError('configuration', `ambiguous retention period: "${text}"`, {
      detail: 'For months, use days, such as 90d. For minutes, use "min".',
    })
  if (/[a-z]/i.test(text)) return parseDuration(text)
  throw new AllwriteError('configuration', `invalid retention period: "${text}"`, {
    detail: 'Expected a number with a unit, such as 7d.',
  })
}

/**
 * Returns undefined if the machine has no schedule.
 * @param fields the parsed options
 * @throws AllwriteError configuration
 */
export function readBackupSchedule(destination: string | undefined, fields: Fields): Schedule | undefined {
  const { backupEvery, backupRetain } = fields
  requireNoCredentials('--backup-to', destination)
  if (backupEvery === undefined && backupRetain !== undefined)
    throw new AllwriteError('configuration', '--backup-retain requires --backup-every')
  // A destination alone serves only the RDS API's snapshots. Retention must not delete from it unasked.
  if (typeof backupEvery !== 'number') return undefined
  if (destination === undefined) throw new AllwriteError('configuration', '--backup-every requires --backup-to')
  return {
    everyMs: backupEvery,
    retainMs: typeof backupRetain === 'number' ? backupRetain : parseDuration(defaults.backupRetain),
  }
}

/** The status and the log show a destination. */
function requireNoCredentials(option: string, destination = ''): void {
  if (!/^s3:\/\/[^/]*[:@]/.test(destination)) return
  throw new AllwriteError('configuration', `${option} must not contain credentials or a port`, {
    hint: 'Set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_ENDPOINT_URL instead.',
  })
}

export const resolveDestination = (where: string): string => (where.startsWith('s3://') ? where : resolve(where))

/** @throws AllwriteError configuration */
export function readRestoreOptions(from: string | undefined, time: string | undefined): RestoreOptions | undefined {
  requireNoCredentials('--restore-from', from)
  if (from !== undefined) return { from: resolveDestination(from), time }
  if (time !== undefined) throw new AllwriteError('configuration', '--restore-time requires --restore-from')
  return undefined
}
