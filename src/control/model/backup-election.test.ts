import { deepEqual, equal, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { electMachine, type BackupReport, type MachineBackups } from './backup-election.ts'
import { parseRetention, readBackupSchedule } from '../backups/options.ts'
import { backupLines, backupStatusOf } from './backup-status.ts'

const standby = { destination: '/b', isCandidate: true, isImpaired: false, isActive: false, isHealthy: false }
const machines = (...reports: readonly Partial<BackupReport>[]): MachineBackups[] =>
  reports.map((report, at) => ({ machine: at + 1, report: { ...standby, ...report } }))

test('the active machine keeps the backups, unless it is impaired and another one is not', () => {
  equal(electMachine(machines({ isCandidate: false }, {}, {})), 2)
  equal(electMachine(machines({}, { isActive: true })), 2)
  equal(electMachine(machines({}, { isActive: true }, { isActive: true })), 2)
  equal(electMachine(machines({ isActive: true, isImpaired: true }, {})), 2)
  equal(electMachine(machines({ isImpaired: true }, { isActive: true, isImpaired: true })), 2)
  equal(electMachine(machines({ isCandidate: false, isActive: true })), undefined)
})

test('if the active machine is away, the status says that no machine runs the backups, and the lag grows', () => {
  const away = machines({ isActive: true, backup: { position: 5, ms: 0 }, archived: { position: 9, ms: 1_000 } })
  deepEqual(backupLines(backupStatusOf([], away, 61_000), String).slice(1), [
    'backups to /b: not running; the primary region needs a machine with --backup-every and a node',
    'last base backup: 1970-01-01T00:00:00.000Z, at position 5',
    'archive lag: 60 s, at position 9',
  ])
  equal(backupStatusOf([], [], 0), undefined)
})

test('only an interval turns the schedule on, and options that would lose backups or show a secret are rejected', () => {
  deepEqual(readBackupSchedule('/b', { backupEvery: 1_000 }), { everyMs: 1_000, retainMs: 7 * 86_400_000 })
  equal(readBackupSchedule('/b', { backupEvery: false }), undefined)
  equal(readBackupSchedule('/b', {}), undefined)
  throws(() => readBackupSchedule('/b', { backupRetain: 1_000 }), /requires --backup-every/)
  throws(() => readBackupSchedule(undefined, { backupEvery: 1_000 }), /requires --backup-to/)
  throws(() => readBackupSchedule('s3://key:secret@bucket', {}), /must not contain credentials/)
  throws(() => parseRetention('7'), /invalid retention period/)
})
