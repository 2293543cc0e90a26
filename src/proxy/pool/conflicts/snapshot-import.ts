/**
 * Decides whether a transaction that imports another node's snapshot moves to that node. The agent rejects such an
 * import. The pool hides the error and replays the transaction, which has not read anything yet, on the exporter's node.
 *
 * A pinned session *sets* its own connection *aside* meanwhile, and runs that one transaction on a second connection.
 *
 * @module
 */
import type { ErrorFields } from '../../../wire/pgwire/errors.ts'
import { parseSnapshotId } from '../../../wire/pgwire/snapshot-id.ts'

/**
 * The session state that a transaction can do without. A statement that uses it gets an error. Without any other state,
 * such as a temporary table or a role, a statement could silently mean something else.
 */
const dispensable: ReadonlySet<string> = new Set([
  'pg_backend_pid()',
  'LISTEN',
  'a statement made by PREPARE',
  'a WITH HOLD cursor',
])

/** Returns the node to which the transaction can move, if the error is the rejection of an import. */
export function exporterOf({ sqlState, message }: ErrorFields, pins: ReadonlySet<string>): number | undefined {
  const id = sqlState === '42704' ? /^snapshot "(.*)" does not exist$/.exec(message)?.[1] : undefined
  return id !== undefined && [...pins].every((pin) => dispensable.has(pin)) ? parseSnapshotId(id)?.node : undefined
}
