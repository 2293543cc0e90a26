/**
 * Backup and restore. An archive contains base backups of a cluster and its journal, and new clusters can be created
 * from it.
 *
 * @module
 */
export { certificationLogFile } from '../node/join/donor.ts'
export { hasCompleteData, markForRebuild } from '../node/join/provision.ts'
export { journalIdentity, missingFiles, readBackupFile, type StoredBackup } from './archive/catalog.ts'
export {
  chooseBackup,
  latestRestorePoint,
  readArchive,
  type Archive,
  type RestorePlan,
  type RestoreTarget,
} from './restore-target.ts'
export { cloneNode, type CloneOptions } from './clone.ts'
export { differingTables, type TableChecksums } from './table-checksums.ts'
export { followJournal } from './follow.ts'
export { gapsText } from './archive/gaps.ts'
export { chooseHistory, requireNoDoubt } from './history/choose.ts'
export { recordRegion } from './history/regions.ts'
export { findSurvivingHistory, recordHistory } from './history/stored.ts'
export { runSchedule } from './schedule.ts'
export { inspectBackup, requireNoProblems } from './inspect.ts'
export type { LiveCopyOptions } from './live-copy.ts'
export type { NewNodeOptions } from './new-node.ts'
export { openDestination, type DestinationOptions } from './destination/open.ts'
export { archiveFile, withCancellableReads, type Destination } from './destination/destination.ts'
export { UnrestorableError } from './replay/restore-failure.ts'
export { restoreNode } from './restore.ts'
export { reconcileSurvivors, type Survivor } from './survivor.ts'
export { takeBackup, type BackupOptions } from './take-backup.ts'
export { timeText } from './archive/times.ts'
export { withFreeSpace } from './free-space.ts'
