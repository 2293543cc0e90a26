/**
 * The numbers that the main thread publishes to the session threads. They change too often for messages, or must never be
 * out of date (docs/design/threads.md).
 *
 * @module
 */
import { SharedNumbers } from '../../threads/shared-numbers.ts'

const nodeNames = [
  // The positions of NodeApi. `committing` and `visible` are raised before the server can show their changes.
  'applied',
  'committing',
  'visible',
  // The position that claimed sessions must see, and the number of unanswered bypasses and short pauses (api/required-position.ts).
  'required',
  'bypasses',
  // Increases when the node's data may have become stale.
  'healthVersion',
  // See `ServerOptions.onSettingsVersion`.
  'settingsVersion',
  // 1 if log_line_prefix asks for the client's address.
  'logsClients',
  // The slots in use. The session threads count them.
  'sessions',
  'replications',
] as const

const databaseNames = [
  'schemaEpoch',
  'schemaChangedAt',
  'walPassed',
  'hasReservation',
  'hasRemoteReservation',
  'isUnbatched',
] as const

export type NodeNumbers = SharedNumbers<(typeof nodeNames)[number]>
export type DatabaseNumbers = SharedNumbers<(typeof databaseNames)[number]>

export const openNodeNumbers = (memory?: SharedArrayBuffer): NodeNumbers => new SharedNumbers(nodeNames, memory)
export const openDatabaseNumbers = (memory?: SharedArrayBuffer): DatabaseNumbers =>
  new SharedNumbers(databaseNames, memory)
