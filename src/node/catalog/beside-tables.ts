/**
 * Schema changes that leave the columns, keys and triggers of all tables as they are: those of functions, new types, rights, roles and comments. A dump or
 * an installation has thousands.
 *
 * @module
 */
import { parse, type Piece } from '../statement/parser.ts'

const commands: ReadonlySet<string> = new Set([
  'AlterDefaultPrivilegesStmt',
  'AlterEnumStmt',
  'AlterFunctionStmt',
  'AlterOwnerStmt',
  'AlterRoleStmt',
  'CommentStmt',
  'CompositeTypeStmt',
  'CreateDomainStmt',
  'CreateEnumStmt',
  'CreateFunctionStmt',
  'CreateRoleStmt',
  'GrantRoleStmt',
  'GrantStmt',
])

const routines: ReadonlySet<unknown> = new Set(['OBJECT_FUNCTION', 'OBJECT_PROCEDURE', 'OBJECT_ROUTINE'])

const isBeside = ({ type, body }: Piece): boolean =>
  commands.has(type) || (type === 'DropStmt' && routines.has(body['removeType']) && body['behavior'] !== 'DROP_CASCADE')

export const isBesideTables = (text: string): boolean => {
  // Where a backslash ends a string is a setting of the session.
  if (text.includes("\\'")) return false
  const parsed = parse(text)
  return parsed.kind === 'statements' && parsed.pieces.every(isBeside)
}
