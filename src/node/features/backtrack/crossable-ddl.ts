/**
 * Decides from the parse tree which journaled statements a backtrack may cross. Any other statement stops it.
 *
 * @module
 */
import type { Statement } from '../../../core/writeset.ts'
import { list, names, parseJournaled, tree, unwrap, type Tree } from '../../feature-api.ts'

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

/** The calls that refresh a materialized view, or that complete a concurrent index build. */
const crossableCalls = setOf('allwrite.', 'begin_refresh end_refresh make_unique finish_build')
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

/** Returns true if DDL changes the names of tables in these schemas, or the text of values, without locking the tables. */
export function changesText(statement: Statement, schemas: readonly unknown[]): boolean {
  if (keepsTables(statement)) return false
  const { type, body = {} } = parseJournaled(statement.text) ?? {}
  if (type === 'AlterEnumStmt') return body['oldVal'] !== undefined
  if (type === 'AlterTableStmt') return body['objtype'] === 'OBJECT_TYPE'
  return (
    body['renameType'] === 'OBJECT_SCHEMA' && (schemas.includes(body['subname']) || schemas.includes(body['newname']))
  )
}

/** Returns true if a statement may detach one of these tables. An unqualified name matches in every schema. */
export function mayDetach({ text }: Statement, tables: readonly { schema: string; name: string }[]): boolean {
  const { type, body = {} } = (/detach/i.test(text) ? parseJournaled(text) : undefined) ?? {}
  if (type !== 'AlterTableStmt') return false
  return list(body['cmds']).some((one) => {
    const { subtype, def } = unwrap(one).body
    if (subtype !== 'AT_DetachPartition' && subtype !== 'AT_DetachPartitionFinalize') return false
    const { schemaname, relname } = tree(unwrap(def).body['name'])
    return tables.some(({ schema, name }) => name === relname && (schemaname ?? schema) === schema)
  })
}
