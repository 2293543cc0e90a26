/**
 * Decides from the parse tree whether lost DDL may discard data that was written after the failover.
 *
 * @module
 */
import { parseJournaled } from '../../node/catalog/describe-ddl.ts'

const objectsWithData: ReadonlySet<unknown> = new Set(['OBJECT_TABLE', 'OBJECT_SEQUENCE', 'OBJECT_EXTENSION'])

/** Returns true if the node, or one below it, drops or rewrites a column, cascades, or restarts a sequence. */
const discards = (node: unknown): boolean =>
  typeof node === 'object' &&
  node !== null &&
  Object.entries(node).some(
    ([field, value]: readonly [string, unknown]) =>
      (field === 'subtype' && (value === 'AT_DropColumn' || value === 'AT_AlterColumnType')) ||
      (field === 'behavior' && value === 'DROP_CASCADE') ||
      (field === 'defname' && value === 'restart') ||
      discards(value),
  )

/** The parser must be loaded. A statement that it cannot read counts as discarding data. */
export function discardsData(statement: string): boolean {
  const command = parseJournaled(statement)
  if (command === undefined) return true
  const { type, body } = command
  if (type === 'DropdbStmt' || type === 'DropOwnedStmt' || type === 'TruncateStmt') return true
  return (type === 'DropStmt' && objectsWithData.has(body['removeType'])) || discards(body)
}
