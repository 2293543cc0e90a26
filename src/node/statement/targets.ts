/**
 * Detects writes to PostgreSQL's catalogs and the agent's schema, whose rows are not replicated. A superuser's INSERT,
 * UPDATE, DELETE, MERGE, COPY FROM or TRUNCATE on them would silently change one node only (RULES 5).
 *
 * This module inspects only the SQL. allwrite.unseen_writes() detects such writes by functions and DO blocks.
 *
 * @module
 */
import { agentRole } from '../catalog/agent-role.ts'
import { proxyRole } from '../../login/proxy-token.ts'
import type { CatalogFacts } from './contract.ts'
import { some, type ParsedStatement } from '../parser/parser.ts'
import { isTree, list, text, tree, unwrap } from '../parser/tree.ts'
import type { Tree } from '../parser/tree.ts'

/** The schemas whose rows are not replicated. */
export const ownSchemas: ReadonlySet<string> = new Set(['pg_catalog', 'pg_toast', 'information_schema', 'allwrite'])

/** Node types that write rows. Each names its table in `relation`, except TRUNCATE, which uses `relations`. */
const writers = ['InsertStmt', 'UpdateStmt', 'DeleteStmt', 'MergeStmt', 'TruncateStmt', 'CopyStmt']

/** Part of CatalogFacts. */
type SystemNames = Pick<CatalogFacts, 'isSystemRelation'>

/**
 * Returns true for a system or agent relation. An unqualified name resolves to pg_catalog first, unless search_path
 * says otherwise.
 */
function isOwn(relation: Tree, names: SystemNames): boolean {
  const schema = text(relation['schemaname'])
  return schema === undefined ? names.isSystemRelation(text(relation['relname']) ?? '') : ownSchemas.has(schema)
}

/** True if the statement, at any depth of it, writes rows of a system table. */
export function writesSystemTable(statement: Tree, names: SystemNames): boolean {
  return some(statement, (node) =>
    writers.some((type) => {
      const body = node[type]
      if (!isTree(body) || (type === 'CopyStmt' && body['is_from'] !== true)) return false
      // This view changes only the session (features/settings-view).
      if (tree(body['relation'])['relname'] === 'pg_settings') return false
      const named = list(body['relations']).map((item) => tree(tree(item)['RangeVar']))
      return [tree(body['relation']), ...named].some((relation) => isOwn(relation, names))
    }),
  )
}

const databaseFlags: ReadonlySet<unknown> = new Set(['datallowconn', 'datistemplate'])

/**
 * Returns true for the UPDATE of pg_database that older scripts use instead of ALTER DATABASE. It is replicated as that
 * command (features/shared-objects).
 */
export const updatesDatabaseFlags = ({ type, body }: ParsedStatement): boolean =>
  type === 'UpdateStmt' &&
  body['withClause'] === undefined &&
  tree(body['relation'])['relname'] === 'pg_database' &&
  list(body['targetList']).every((item) => databaseFlags.has(tree(tree(item)['ResTarget'])['name']))

const rowWriters = ['InsertStmt', 'UpdateStmt', 'DeleteStmt', 'MergeStmt']

/** The tables to which INSERT, UPDATE, DELETE and MERGE write, at any depth of the statement. */
export function targetsOf(statement: Tree): Tree[] {
  const targets: Tree[] = []
  some(statement, (node) => {
    for (const type of rowWriters) {
      const body = node[type]
      if (isTree(body)) targets.push(tree(body['relation']))
    }
    return false
  })
  return targets
}

/** The roles that the agents and proxies log in as. */
export const ownRoles: ReadonlySet<unknown> = new Set([agentRole, proxyRole])

/**
 * Returns true if a role statement names one of Allwrite's roles. The agents on other nodes are logged in with that
 * role and could not repeat the statement. GRANTED BY does not count: PostgreSQL records the agent's role as the grantor of
 * every membership that a superuser grants, and pg_dumpall writes that clause.
 */
export function namesOwnRole(statement: Tree): boolean {
  const { type, body } = unwrap(statement)
  return some(
    type === 'GrantRoleStmt' ? { ...body, grantor: undefined } : statement,
    (node) => ownRoles.has(node['rolename']) || ownRoles.has(node['priv_name']) || ownRoles.has(node['subname']),
  )
}
