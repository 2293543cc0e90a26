/**
 * Reads from an INSERT's parse tree which columns it leaves to their defaults.
 *
 * @module
 */
import { list, names, parse, runsOnlyBuiltins, some, text, tree, unwrap } from '../../feature-api.ts'
import type { CatalogFacts, Tree } from '../../feature-api.ts'
import { mayReadClock } from './clock.ts'

/** The argument of `allwrite.insert_columns()`. */
interface InsertDescription {
  /** The statement's column list, or null if it has none. */
  readonly columns: readonly string[] | null
  /** For each position of that list or of the table's columns, true if no row has DEFAULT, false if all have, and otherwise null. */
  readonly supplied: readonly (boolean | null)[]
  /** False if the statement's own expressions neither allocate nor read the value of a sequence. */
  readonly mayUseSequences: boolean
  /** False if they do not read the clock. */
  readonly mayReadClock: boolean
}

/** Returns undefined unless the SQL is one INSERT without WITH and ON CONFLICT, whose supplied columns are known. */
export function describeInsert(sql: string, facts: CatalogFacts): InsertDescription | undefined {
  const parsed = parse(sql)
  const [insert, ...others] = parsed.kind === 'statements' ? parsed.pieces : []
  if (insert?.type !== 'InsertStmt' || others.length > 0) return undefined
  const { body, node } = insert
  if (body['withClause'] !== undefined || body['onConflictClause'] !== undefined) return undefined
  const listed = list(body['cols']).map((column) => text(unwrap(column).body['name']) ?? '')
  const columns = listed.length > 0 ? listed : null
  const supplied = suppliedPositions(body) ?? columns?.map(() => true)
  const uses = { mayUseSequences: mayUseSequences(node, facts), mayReadClock: mayReadClock(node, facts) }
  return supplied && { columns, supplied, ...uses }
}

const mayUseSequences = (insert: Tree, facts: CatalogFacts): boolean =>
  !runsOnlyBuiltins(insert, facts, false) ||
  some(insert, (node) => {
    const { schemaname, relname } = tree(node['RangeVar'])
    if (typeof relname === 'string') return facts.isNodeRelation?.(text(schemaname), relname) !== false
    return ['currval', 'lastval'].includes(names(node['funcname']).at(-1) ?? '')
  })

/** Returns undefined if the rows come from a query, or if `row.*` expands to an unknown number of values. */
function suppliedPositions(insert: Tree): InsertDescription['supplied'] | undefined {
  if (insert['selectStmt'] === undefined) return []
  const valuesLists = list(unwrap(insert['selectStmt']).body['valuesLists'])
  const rows = valuesLists.map((row) => list(tree(tree(row)['List'])['items']).map(unwrap))
  if (rows.some((row) => row.some(({ body }) => endsWithStar(body)))) return undefined
  return rows[0]?.map((_, position) => {
    const count = rows.filter((row) => row[position]?.type !== 'SetToDefault').length
    return count === 0 || count === rows.length ? count > 0 : null
  })
}

const endsWithStar = (value: Tree): boolean =>
  unwrap(list(value['fields'] ?? value['indirection']).at(-1)).type === 'A_Star'
