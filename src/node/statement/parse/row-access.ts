/**
 * Describes how a statement selects the existing rows that it changes or copies. The result does not depend on literals,
 * so it can be cached with the classification. It is only used for predictions.
 *
 * @module
 */
import { relationName, type ObjectName } from '../../catalog/renames.ts'
import { some } from '../../parser/parser.ts'
import { isTree, list, names, text, tree, unwrap, type Tree } from '../../parser/tree.ts'
import type { ChangedTable, RowAccess } from '../contract.ts'

const aggregates = new Set(['count', 'sum', 'min', 'max', 'avg', 'bool_and', 'bool_or', 'every'])

const readsRows = (expression: unknown): boolean => some(expression, (node) => 'ColumnRef' in node || 'SubLink' in node)

/** Returns the columns that a condition compares with one value, or with a short list of values. */
function equalColumns(condition: unknown): string[] {
  const { type, body } = unwrap(condition)
  if (type === 'BoolExpr') return body['boolop'] === 'AND_EXPR' ? list(body['args']).flatMap(equalColumns) : []
  if (
    type !== 'A_Expr' ||
    names(body['name']).at(-1) !== '=' ||
    !/^AEXPR_(?:OP|IN|OP_ANY)$/.test(text(body['kind']) ?? '')
  )
    return []
  const [left, right] = [body['lexpr'], body['rexpr']]
  const column = readsRows(right) ? (readsRows(left) ? undefined : right) : left
  return names(tree(tree(column)['ColumnRef'])['fields']).slice(-1)
}

function changedTables(statement: Tree): ChangedTable[] {
  const changed: ChangedTable[] = []
  some(statement, (node) => {
    const body = node['UpdateStmt'] ?? node['DeleteStmt'] ?? node['MergeStmt']
    if (!isTree(body)) return false
    const condition = body['whereClause'] ?? body['joinCondition']
    if (unwrap(condition).type === 'CurrentOfExpr') return false
    const { schema, name } = relationName(tree(body['relation']))
    changed.push({
      schema,
      name,
      equal: equalColumns(condition),
      empties: 'DeleteStmt' in node && condition === undefined,
    })
    return false
  })
  return changed
}

function tablesIn(value: unknown): ObjectName[] {
  const tables: ObjectName[] = []
  some(value, (node) => {
    if (typeof node['relname'] === 'string') tables.push(relationName(node))
    return false
  })
  return tables
}

/** Returns true for a query that aggregates its tables into one row. Its result is a decision rather than a copy. */
const isSingleRow = (query: Tree): boolean =>
  query['groupClause'] === undefined &&
  some(query['targetList'], ({ funcname, over }) => over === undefined && aggregates.has(names(funcname).at(-1) ?? ''))

function copyOf(type: string, body: Tree): RowAccess['copy'] {
  if (type === 'CreateStmt') {
    const from = list(body['tableElts']).flatMap((element) => tablesIn(tree(element)['TableLikeClause']))
    return from.length === 0 || tree(body['relation'])['relpersistence'] === 't'
      ? undefined
      : { into: undefined, from, equal: [] }
  }
  if (type !== 'InsertStmt' && type !== 'CreateTableAsStmt') return undefined
  const query = tree(tree(body['selectStmt'] ?? body['query'])['SelectStmt'])
  if ((query['fromClause'] ?? query['larg']) === undefined || isSingleRow(query)) return undefined
  if (tree(tree(body['into'])['rel'])['relpersistence'] === 't') return undefined
  const from = tablesIn([query, body['withClause']])
  const into = type === 'InsertStmt' ? relationName(tree(body['relation'])) : undefined
  return from.length === 0 ? undefined : { into, from, equal: equalColumns(query['whereClause']) }
}

/** Returns undefined if the statement neither changes existing rows nor copies a table. */
export function rowAccessOf(type: string, body: Tree, statement: Tree): RowAccess | undefined {
  const changed = /^(?:Insert|Update|Delete|Merge|Select)Stmt$/.test(type) ? changedTables(statement) : []
  const copy = copyOf(type, body)
  return changed.length === 0 && copy === undefined ? undefined : { changed, copy }
}
