/**
 * Everything that a feature may use of the agent's core. A feature imports no other module of the core, so this list is the whole
 * dependency (docs/design/README.md, Features).
 *
 * @module
 */
export type {
  CaptureWatch,
  DatabaseHooks,
  DatabaseHost,
  Feature,
  NodeMonitor,
  NodeServices,
  ServingHooks,
  ServingHost,
  SessionHost,
  ThreadHooks,
  ThreadHost,
  UpcallSource,
} from './feature.ts'
export { serviceKey } from './feature.ts'

export { copyIn } from './util/copy-in.ts'
export { databasesMax, subscriptionsMax, userSlotsMax } from './util/limits.ts'
export type { LockReport, LockReporter } from './util/lock-reports.ts'
export { choicesMax, type KeptId, type ProcessIds } from './util/process-ids.ts'
export type { Query } from './util/query.ts'
export { callLater, createPoller, type PollerOptions } from './util/timers.ts'

export type { NodeLog } from './status.ts'

export type { ClientDescription, Condition, Conflict, NodeApi, SessionActivity } from './contract.ts'

export { parse, replaceBytes, some, tokens, type ParsedStatement, type Token } from './parser/parser.ts'
export {
  isReservedSlot,
  slotCopyPrefix,
  type CommandOptions,
  type ReplicationRequest,
} from './parser/replication-commands.ts'
export { booleanWord, constant, isTree, list, names, optionOn, text, tree, unwrap, type Tree } from './parser/tree.ts'

export { agentRole } from './catalog/agent-role.ts'
export { exportDirectory, exportPrefix } from './catalog/bulk-loads.ts'
export { parseJournaled } from './catalog/describe-ddl.ts'
export { removesIamRole } from './catalog/migrations/iam-role.ts'
export { namesIn } from './catalog/mentioned-names.ts'
export { parseCommand, relationName } from './catalog/renames.ts'
export { sqlFile } from './catalog/sql-file.ts'
export { moveBuiltinSql, upcallSqlState } from './catalog/sql/builtins.ts'
export { hiddenWriteState } from './catalog/hidden-writes.ts'
export { sharedCatalogNames, sharedCatalogs } from './catalog/sql/ddl/ddl.ts'
export { losslessSetClauses, losslessSettings, parsingSetClauses, rowSettings } from './catalog/sql/value-settings.ts'

export type {
  CatalogFacts,
  ClassifiedStatement,
  ConcurrentRequest,
  DatabaseRequest,
  RejectedStatement,
  SubscriptionRequest,
} from './statement/contract.ts'
export { blankLiterals } from './statement/parse/lexer.ts'
export { catalogWritePlan, isJournaled, planOf, type Plan } from './statement/plan.ts'
export { runsOnlyBuiltins } from './statement/read-only-proof.ts'
export type { StatementRule } from './statement/rules.ts'
export { invalidValue, lambdaTimeoutDefaults, parseTimeoutMs } from './statement/settings/allwrite-settings.ts'
export { booleanOf } from './statement/settings/read-only-guard.ts'
export { targetsOf } from './statement/targets.ts'
export { protectedSettings, unsafeEncoding } from './statement/settings/set-and-show.ts'
export { refuse } from './statement/unsupported.ts'

export { firstCaptureSlot, type Capture } from './capture/capture.ts'
export { savepointsPerRow, type StreamedTransaction } from './capture/decoder.ts'
export { nameHash } from './capture/key-plan.ts'
export { sameValue } from './capture/old-values.ts'
export type { Writeset } from './capture/writeset.ts'

export { hiddenMessagePrefix } from './apply/internal-rows.ts'
export { createCheckBypass } from './apply/sql-applier/check-bypass.ts'
export { isResourceError, raisedLimits } from './apply/sql-applier/remedies.ts'
export {
  keyColumns,
  rowChangeSql,
  tableOf,
  textOf,
  type Scope,
  type SqlStatement,
} from './apply/sql-applier/row-sql.ts'
export type { SqlApplier } from './apply/sql-applier/sql-applier.ts'
export { isDataError } from './apply/sql-applier/waivers.ts'
export { hashText, packedHash, tableName } from './apply/table-set.ts'

export { createAdvisoryCodec, type WithoutDatabase } from './order/advisory-messages.ts'
export type { CertifiedEntry } from './order/certification-loop.ts'
export {
  readCommittedChanges,
  readEntryTimes,
  type ChangeVisitor,
  type EntryTime,
  type HistoryReader,
  type JournaledChange,
  type TimeReader,
  type Transaction,
} from './order/committed-changes.ts'
export type { Labeller } from './order/executor.ts'
export type { KeyChanges } from './order/key-changes.ts'
export type { Order } from './order/order.ts'
export {
  createRowTracker,
  rowValuesOf,
  type RowValues,
  type ConditionalWrite,
  type TableIdentity,
} from './order/row-tracker.ts'
export type { SpeculativeApplyRequest } from './order/submissions.ts'

export { connectOnDemand } from './server/on-demand.ts'
export { postgresError } from './server/postgres-error.ts'
export { captureSettings, queryOf, type LocalServer } from './server/server.ts'

export type { SchemaCache } from './schema/schema-cache.ts'

export type { RoundTripResult } from './session/backend/channel.ts'
export { asciiJson, escapeJson, rejectIfConverted } from './session/core/client-encoding.ts'
export { connectBackend } from './session/backend/connect.ts'
export type { SessionHandle } from './session/core/handle.ts'
export type { BulkLoad, SessionHooks } from './session/core/hooks.ts'
export {
  awaitResult,
  executeJournaled,
  respond,
  runJournaled,
  type JournaledCommand,
} from './session/journaled-command.ts'
export { waitOrCancel, whenCancelled, withStatementTimeout } from './session/core/cancellable-wait.ts'
export { changeField, conflictError, errorFrame, withoutContext } from './session/protocol/errors.ts'
export { wantsNotices } from './session/transaction/response-rewriting.ts'
export type { BuildResult, SessionUpcalls } from './session/core/session-options.ts'
export { awaitUnlessCancelled, commitErrorOrRetry, errorOf } from './session/transaction/non-transactional-steps.ts'
export { StatementReservation } from './session/transaction/reservation-after-conflicts.ts'
export { TransactionAborted, type Failure, type Transaction as SessionTransaction } from './session/core/state.ts'

export {
  cancelUntilSettled,
  IncomingRequests,
  renewMs,
  Responders,
  type IncomingRequest,
  type RespondersOptions,
  type Unacknowledged,
} from './coordination/advisory-requests.ts'
export type { LockingConnection, SpeculativeApplyConnection } from './coordination/helper-connections.ts'
export {
  createInternalTransactions,
  type InternalTransactions,
  type InTransaction,
} from './coordination/internal-transaction.ts'
export { heartbeatMs, isRolledBack, watchLeases, type LeaseKind, type LeaseServices } from './coordination/lease.ts'
export {
  createUpcallResponder,
  createUpcallTracker,
  parseUpcallNotice,
  type UpcallRequest,
  type UpcallResponder,
} from './coordination/upcall.ts'

export type { ReplicationHandler, ReplicationSession } from './replication/contract.ts'
export { errorOfResponse } from './replication/hidden-query.ts'
export { createChangeFilter, type ChangeFilter } from './replication/stream.ts'
