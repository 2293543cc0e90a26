/**
 * Decides from the parse tree whether lost DDL may discard data that was written after the failover.
 *
 * @module
 */
import { parseJournaled } from '../../node/catalog/describe-ddl.ts'

const objectsWithData: ReadonlySet<unknown> = new Set(['OBJECT_TABLE', 'OBJECT_SEQUENCE', 'OBJECT_EXTENSION'])

/** A rename can swap a table with an older copy. */
const discardingCommands: ReadonlySet<unknown> = new Set([
  'DropdbStmt',
  'DropOwnedStmt',
  'TruncateStmt',
  'RenameStmt',
  'AlterObjectSchemaStmt',
  'AlterRoleStmt',
])
const discardingAlterations: ReadonlySet<unknown> = new Set([
  'AT_DropColumn',
  'AT_AlterColumnType',
  'AT_DetachPartition',
  'AT_DropInherit',
])

/** Returns true if the node, or one below it, is such an alteration, cascades, or restarts a sequence. */
const discards = (node: unknown): boolean =>
  typeof node === 'object' &&
  node !== null &&
  Object.entries(node).some(
    ([field, value]: readonly [string, unknown]) =>
      (field === 'subtype' && discardingAlterations.has(value)) ||
      (field === 'behavior' && value === 'DROP_CASCADE') ||
      (field === 'defname' && value === 'restart') ||
      discards(value),
  )

/** The parser must be loaded. A statement that it cannot read counts as discarding data. */
export function discardsData(statement: string): boolean {
  const command = parseJournaled(statement)
  if (command === undefined) return true
  const { type, body } = command
  if (discardingCommands.has(type) || body['replace'] === true) return true
  return (type === 'DropStmt' && objectsWithData.has(body['removeType'])) || discards(body)
}
