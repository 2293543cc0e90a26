/**
 * Decides from the parse tree which journaled statements a backtrack may cross. Any other statement stops it.
 *
 * @module
 */
import type { Statement } from '../../../core/writeset.ts'
import { list, names, parseJournaled, unwrap, type Tree } from '../../feature-api.ts'

const setOf = (prefix: string, words: string): ReadonlySet<unknown> =>
  new Set(words.split(/\s+/).map((word) => prefix + word))

const crossableCommands = setOf(
  '',
  `IndexStmt ReindexStmt ViewStmt RefreshMatViewStmt CreateFunctionStmt AlterFunctionStmt CreateSeqStmt AlterSeqStmt
   CreateRoleStmt AlterRoleStmt AlterRoleSetStmt DropRoleStmt GrantStmt GrantRoleStmt CommentStmt CreatePolicyStmt
   AlterPolicyStmt CreatePublicationStmt AlterPublicationStmt CreateStatsStmt AlterStatsStmt CreateSchemaStmt`,
)

const crossableObjects = setOf(
  'OBJECT_',
  'INDEX VIEW MATVIEW SEQUENCE FUNCTION PROCEDURE AGGREGATE ROLE POLICY PUBLICATION STATISTIC_EXT',
)

/** For each command on many types of object, the field that holds the type. */
const objectFields: Readonly<Record<string, string>> = {
  AlterObjectSchemaStmt: 'objectType',
  AlterOwnerStmt: 'objectType',
  AlterTableStmt: 'objtype',
  CreateTableAsStmt: 'objtype',
  DefineStmt: 'kind',
  DropStmt: 'removeType',
  RenameStmt: 'renameType',
}

/** The calls that refresh a materialized view, or that complete a unique index. */
const crossableCalls = setOf('allwrite.', 'begin_refresh end_refresh make_unique')
/** These statements carry the rows of a materialized view (catalog/sql/ddl/materialized-views.sql). */
const refreshedRows = 'INSERT INTO allwrite.refreshed_rows ('

/** Returns the name of the function that a SELECT calls. */
export const calledBy = ({ targetList }: Tree): string =>
  names(unwrap(unwrap(list(targetList)[0]).body['val']).body['funcname']).join('.')

/** Returns true if a statement changes neither the rows nor the storage of an existing table. */
export function keepsTables({ text }: Statement): boolean {
  // Only the agent journals an INSERT or a SELECT. This one may be too long to parse quickly.
  if (text.startsWith(refreshedRows)) return true
  const command = parseJournaled(text)
  if (command === undefined) return false
  const { type, body } = command
  if (type === 'SelectStmt') return crossableCalls.has(calledBy(body))
  const object = type === 'RenameStmt' && body['renameType'] === 'OBJECT_COLUMN' ? 'relationType' : objectFields[type]
  return object === undefined ? crossableCommands.has(type) : crossableObjects.has(body[object])
}
