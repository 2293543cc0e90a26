/**
 * Proves that a query runs only built-in, non-writing code (RULES 4). The check is an allowlist: a node type that is
 * not listed here fails it. New syntax therefore runs in an implicit transaction until a developer has reviewed it.
 *
 * This module cannot see the following, so the caller or the context must handle them:
 * - The session's temporary views and domains (`temporaryObjects`).
 * - Literals and parameters that take their type from a column (named-relations.ts), and parameters whose type a Parse
 *   message declares (session/protocol/bound-statement.ts).
 * - Functions in index expressions that are falsely declared IMMUTABLE.
 *
 * @module
 */
import { poolSelect } from '../../wire/pgwire/traces.ts'
import type { CatalogFacts } from './contract.ts'
import { isTree, list, names, text, tree } from '../parser/tree.ts'
import type { Tree } from '../parser/tree.ts'

/** Expression and clause nodes without code of their own. */
const passive = new Set(
  `SelectStmt ResTarget A_Star String Integer Float Boolean BitString A_Const ParamRef BoolExpr NullTest BooleanTest
   JoinExpr RangeSubselect Alias CaseExpr CaseWhen CoalesceExpr MinMaxExpr SQLValueFunction RowExpr A_ArrayExpr A_Indices
   WindowDef GroupingSet GroupingFunc CommonTableExpr List NamedArgExpr RangeFunction SetToDefault`.split(/\s+/),
)

/**
 * The additional node types of INSERT, UPDATE, DELETE and MERGE. They are allowed when checking whether a write is
 * opaque.
 */
const modifying = new Set(
  `InsertStmt UpdateStmt DeleteStmt MergeStmt MergeWhenClause MultiAssignRef ReturningOption IndexElem`.split(/\s+/),
)

/** The recursion limit. A deeper tree fails the check. V8's default stack allows about ten times this depth. */
const depthMax = 1_000

interface Walk {
  readonly context: CatalogFacts
  readonly temporaryObjects: boolean
  readonly modifies: boolean
  readonly mayCall?: MayCall | undefined
}

/** Returns true if the caller takes over the proof for the user functions of this name (code/effects.ts). */
type MayCall = (schema: string | undefined, name: string) => boolean

type Names = ReadonlySet<string>
const noNames: Names = new Set()

/** True only if the SELECT (VALUES, TABLE) can neither write, lock rows nor run user code. */
export function isProvablyReadOnly(query: unknown, context: CatalogFacts, temporaryObjects: boolean): boolean {
  if (!isTree(query) || query['SelectStmt'] === undefined) return false
  if (context.hasUserCasts || context.hasUserOperators) return false
  return passes(query, { context, temporaryObjects, modifies: false }, noNames, 0)
}

/** True only if a data-modifying statement runs nothing but built-in, non-volatile code besides its own writes and triggers. */
export function runsOnlyBuiltins(
  query: unknown,
  context: CatalogFacts,
  temporaryObjects: boolean,
  mayCall?: MayCall,
): boolean {
  if (context.hasUserCasts || context.hasUserOperators) return false
  return passes(query, { context, temporaryObjects, modifies: true, mayCall }, noNames, 0)
}

function passes(value: unknown, walk: Walk, outer: Names, depth: number): boolean {
  if (depth > depthMax) return false
  if (Array.isArray(value)) return value.every((item) => passes(item, walk, outer, depth + 1))
  if (!isTree(value)) return true
  let scope = outer
  const withClause = value['withClause']
  if (withClause !== undefined) {
    const inner = commonTables(tree(withClause), walk, outer, depth)
    if (inner === undefined) return false
    scope = inner
  }
  for (const field in value) {
    const child = value[field]
    const first = field.charCodeAt(0)
    const ok =
      first >= 65 && first <= 90
        ? nodePasses(field, tree(child), walk, scope, depth)
        : fieldPasses(field, child, walk, scope, depth)
    if (!ok) return false
  }
  return true
}

/** Checks a field whose value is not wrapped in its node type. */
function fieldPasses(field: string, child: unknown, walk: Walk, scope: Names, depth: number): boolean {
  switch (field) {
    case 'withClause':
      return true
    case 'intoClause':
      return false
    case 'lockingClause':
      return walk.modifies && list(child).length > 0
    case 'coldeflist':
      return list(child).length === 0
    case 'typeName':
      return typePasses(tree(child), walk)
    case 'relation':
      // This is the target of a write. Its triggers are detected by their effects.
      return walk.modifies
    case 'useOp':
      return operatorPasses(child)
    default:
      return passes(child, walk, scope, depth + 1)
  }
}

function nodePasses(type: string, body: Tree, walk: Walk, scope: Names, depth: number): boolean {
  switch (type) {
    case 'RangeVar':
      return relationPasses(body, walk, scope)
    case 'FuncCall': {
      const path = names(body['funcname'])
      const known =
        functionPasses(path, walk.context) ||
        (walk.modifies && (isNotify(path, walk.context) || isOpenConnection(path))) ||
        (path.length <= 2 && walk.mayCall?.(path.at(-2), path.at(-1) ?? '') === true)
      return known && passes(omit(body, 'funcname'), walk, scope, depth + 1)
    }
    case 'ColumnRef':
      return columnPasses(list(body['fields']), walk)
    case 'A_Indirection': {
      const calls = names(body['indirection']).some((name) => name !== '' && mayCallOpaque(name, walk))
      return !calls && passes(body, walk, scope, depth + 1)
    }
    case 'A_Expr':
      return operatorPasses(body['name']) && passes(omit(body, 'name'), walk, scope, depth + 1)
    case 'SubLink':
      return operatorPasses(body['operName']) && passes(omit(body, 'operName'), walk, scope, depth + 1)
    case 'TypeCast':
    case 'SortBy':
    case 'CollateClause':
      return passes(body, walk, scope, depth + 1)
    case 'TypeName':
      return typePasses(body, walk)
    default:
      return (passive.has(type) || (walk.modifies && modifying.has(type))) && passes(body, walk, scope, depth + 1)
  }
}

function omit(body: Tree, field: string): Tree {
  return Object.fromEntries(Object.entries(body).filter(([name]) => name !== field))
}

/**
 * Checks a WITH clause and returns the names visible to its statement, or undefined if the check fails. Without
 * RECURSIVE, a CTE sees only earlier CTEs. Its own name then refers to an outer relation, which may be a view.
 */
function commonTables(clause: Tree, walk: Walk, outer: Names, depth: number): Names | undefined {
  const tables = list(clause['ctes']).map((item) => tree(tree(item)['CommonTableExpr']))
  const all = new Set(outer)
  if (clause['recursive'] === true) for (const table of tables) all.add(text(table['ctename']) ?? '')
  for (const table of tables) {
    if (table['search_clause'] !== undefined || table['cycle_clause'] !== undefined) return undefined
    if (!passes(table['ctequery'], walk, new Set(all), depth + 1)) return undefined
    all.add(text(table['ctename']) ?? '')
  }
  return all
}

function relationPasses(body: Tree, walk: Walk, scope: Names): boolean {
  const name = text(body['relname']) ?? ''
  const schema = text(body['schemaname'])
  if (body['catalogname'] !== undefined) return false
  if (schema === undefined && scope.has(name)) return true
  if (schema === undefined && walk.temporaryObjects) return false
  return walk.context.isPlainRelation(schema, name)
}

/** The pool calls these for itself. They change nothing, and only the agent creates functions in its schema. */
const poolFunctions: ReadonlySet<string> = new Set([
  'left_in_session',
  'holds_advisory_lock',
  'movable_state',
  'find_settings',
  'has_unnamed_settings',
  'sequence_values',
  'insert_columns',
  'guard_clock',
])

const ownPrefix = 'WITH own AS ('

/** Returns true for the SQL with which the pool calls one of those functions. It reads only the session's own state. */
export const isPoolQuery = (sql: string): boolean =>
  sql.startsWith(poolSelect, sql.startsWith(ownPrefix) ? ownPrefix.length : 0) ||
  poolFunctions.has(/^(?:WITH own AS \()?SELECT (?:\* FROM )?allwrite\.(\w+)\(/.exec(sql)?.[1] ?? '')

/** An unqualified name must be free of user functions: search_path may put any schema before pg_catalog. */
function functionPasses(path: readonly string[], context: CatalogFacts): boolean {
  const name = path.at(-1) ?? ''
  if (path.length === 1) return !context.isUserFunctionName(name) && context.isNonVolatileBuiltin(name)
  if (path.length === 2 && path[0] === 'allwrite') return poolFunctions.has(name)
  // A user function may have been put into pg_catalog too.
  return (
    path.length === 2 &&
    path[0] === 'pg_catalog' &&
    !context.isUserFunctionName(name) &&
    context.isNonVolatileBuiltin(name)
  )
}

/**
 * Returns true for the built-in pg_notify(). Like NOTIFY, it writes a row that is visible to logical decoding (ADR 20),
 * and it changes no session state.
 */
const isNotify = (path: readonly string[], context: CatalogFacts): boolean =>
  path.at(-1) === 'pg_notify' &&
  (path.length === 1 || (path.length === 2 && path[0] === 'pg_catalog')) &&
  !context.isUserFunctionName('pg_notify')

/** A pool calls this function on every new backend, where the checks for opaque code are slowest. It only inserts a row (ADR 29). */
const isOpenConnection = (path: readonly string[]): boolean =>
  path.length === 2 && path[0] === 'allwrite' && path[1] === 'open_connection'

/**
 * Checks a column reference. If t has no column f, `t.f` calls the function f(t) (ParseFuncOrColumn). The only volatile
 * built-ins that can be called this way are some pg_… functions that accept any type (pg_restore_relation_stats). A
 * test verifies this against the catalog.
 */
function columnPasses(fields: readonly unknown[], walk: Walk): boolean {
  if (fields.length < 2) return true
  const last = text(tree(tree(fields.at(-1))['String'])['sval'])
  return last === undefined || !(mayCallOpaque(last, walk) || last.startsWith('pg_'))
}

const mayCallOpaque = (field: string, { context, mayCall }: Walk): boolean =>
  context.isUserFunctionName(field) && mayCall?.(undefined, field) !== true

function operatorPasses(path: unknown): boolean {
  const parts = names(path)
  return parts.length < 2 || (parts.length === 2 && parts[0] === 'pg_catalog')
}

function typePasses(body: Tree, walk: Walk): boolean {
  const path = names(body['names'])
  if (body['pct_type'] === true || path.length < 1 || path.length > 2) return false
  const [first, second] = path
  if (second !== undefined) return walk.context.isPlainType(first, second)
  return !walk.temporaryObjects && walk.context.isPlainType(undefined, first ?? '')
}
