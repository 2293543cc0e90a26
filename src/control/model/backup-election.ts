/**
 * Chooses the machine that runs the cluster's backups. Each supervisor applies the same rule to the machines' reports. Pure.
 *
 * The choice needs no consensus. If two machines have different reports, both may run the backups for a while, which the
 * archive tolerates (backup/schedule.ts).
 *
 * @module
 */
import type { BackupPoint } from '../../backup/backup-state.ts'

export interface BackupFailure {
  readonly message: string
  readonly detail?: string | undefined
  /** Unix time. */
  readonly ms: number
}

/** The state of a machine that has a backup schedule. It is sent to the other machines, so it must contain no secret. */
export interface BackupReport {
  readonly destination: string
  /** True if the machine has a node, is in the primary region and has a quorum. */
  readonly isCandidate: boolean
  /** True if it should yield to another candidate: it has just failed, is stopping, or has no serving node. */
  readonly isImpaired: boolean
  /** True if it runs the backups. */
  readonly isActive: boolean
  /** True if it archives the journal, and its last round of the schedule succeeded. */
  readonly isHealthy: boolean
  readonly backup?: BackupPoint | undefined
  readonly archived?: BackupPoint | undefined
  readonly failure?: BackupFailure | undefined
}

export interface MachineBackups {
  readonly machine: number
  readonly report: BackupReport
}

/** Prefers the active machine, so that a machine that returns does not interrupt a base backup. */
export const electMachine = (machines: readonly MachineBackups[]): number | undefined =>
  machines
    .filter(({ report }) => report.isCandidate)
    .sort(
      (one, other) =>
        Number(one.report.isImpaired) - Number(other.report.isImpaired) ||
        Number(other.report.isActive) - Number(one.report.isActive) ||
        one.machine - other.machine,
    )[0]?.machine
