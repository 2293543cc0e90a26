/**
 * The node's features. This is the only module outside `features/` that imports from it. Their SQL is installed, and
 * their hooks are called, in this order.
 *
 * @module
 */
import type { Feature } from './feature.ts'
import { activity } from './features/activity/index.ts'
import { advisoryLocks } from './features/advisory-locks/index.ts'
import { aws } from './features/aws/index.ts'
import { backendTraces } from './features/backend-traces/index.ts'
import { backtrack } from './features/backtrack/index.ts'
import { bulkLoads } from './features/bulk-loads/index.ts'
import { concurrentIndexes } from './features/concurrent-indexes/index.ts'
import { cron } from './features/cron/index.ts'
import { ctidMarks } from './features/ctid-marks/index.ts'
import { databases } from './features/databases/index.ts'
import { exportedSnapshots } from './features/exported-snapshots/index.ts'
import { generatedValues } from './features/generated-values/index.ts'
import { iam } from './features/iam/index.ts'
import { largeObjects } from './features/large-objects/index.ts'
import { largeTransactions } from './features/large-transactions/index.ts'
import { logicalMessages } from './features/logical-messages/index.ts'
import { missedNotifications } from './features/missed-notifications/index.ts'
import { pidRegistry } from './features/pid-registry/index.ts'
import { maintenance } from './features/maintenance/index.ts'
import { replicaRole } from './features/replica-role/index.ts'
import { rowTypes } from './features/row-types/index.ts'
import { sequences } from './features/sequences/index.ts'
import { settingsView } from './features/settings-view/index.ts'
import { sharedObjects } from './features/shared-objects/index.ts'
import { slots } from './features/slots/index.ts'
import { statementStatistics } from './features/statement-statistics/index.ts'
import { subscriptions } from './features/subscriptions/index.ts'
import { tableLocks } from './features/table-locks/index.ts'
import { uniqueViolations } from './features/unique-violations/index.ts'
import { transactionIds } from './features/transaction-ids/index.ts'
import { verify } from './features/verify/index.ts'

export const features: readonly Feature[] = [
  ctidMarks,
  advisoryLocks,
  pidRegistry,
  activity,
  missedNotifications,
  transactionIds,
  exportedSnapshots,
  tableLocks,
  largeObjects,
  slots,
  logicalMessages,
  sequences,
  rowTypes,
  backtrack,
  subscriptions,
  iam,
  aws,
  cron,
  // The replica role must be left before changes to shared objects are journaled.
  replicaRole,
  sharedObjects,
  concurrentIndexes,
  largeTransactions,
  bulkLoads,
  databases,
  maintenance,
  uniqueViolations,
  generatedValues,
  settingsView,
  statementStatistics,
  backendTraces,
  verify,
]

export const statementRules = features.flatMap(({ statements }) => statements ?? [])
