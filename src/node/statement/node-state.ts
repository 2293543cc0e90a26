/**
 * Finds the queries whose result depends on the server that runs them, although they only read. The cluster endpoint runs them on
 * the write node, where row locations, OIDs, statistics and sequences match the application's writes (ADR 88).
 *
 * It examines only provably read-only statements. A user's view or function, a policy and TABLESAMPLE already fail that proof.
 *
 * @module
 */
import { some } from '../parser/parser.ts'
import { names, text, tree, type Tree } from '../parser/tree.ts'
import type { CatalogFacts, ReadOnlyStatement } from './contract.ts'

const setOf = (words: string): ReadonlySet<string> => new Set(words.split(/\s+/))

const systemColumns = setOf('ctid tableoid xmin xmax cmin cmax')

/** Text search takes regconfig and regdictionary as names, so they are not listed. */
const nodeTypes = setOf(
  `oid oidvector tid xid xid8 cid regclass regcollation regnamespace regoper regoperator regproc regprocedure regrole regtype`,
)

/** Built-ins that are not IMMUTABLE only because they depend on the session, the clock, chance or replicated definitions. */
const portableFunctions = setOf(
  `age array_to_json array_to_string clock_timestamp concat concat_ws convert convert_from convert_to current_database
   current_schema current_schemas current_setting date date_add date_part date_subtract date_trunc enum_first enum_last enum_range
   extract format gen_random_uuid generate_series json_agg json_agg_strict json_build_array json_build_object json_object_agg
   json_to_tsvector jsonb_agg jsonb_agg_strict jsonb_build_array jsonb_build_object jsonb_object_agg jsonb_to_tsvector length
   money now numeric overlaps pg_sleep pg_sleep_for pg_sleep_until phraseto_tsquery plainto_tsquery make_timestamptz quote_literal
   quote_nullable random random_normal row_to_json statement_timestamp time timeofday timestamp timestamptz timetz timezone
   to_char to_date to_json to_jsonb to_number to_timestamp to_tsquery to_tsvector transaction_timestamp ts_headline uuidv4 uuidv7
   version websearch_to_tsquery`,
)

/** Returns true if a built-in function means the same on all nodes. Some `pg_` functions take OIDs, but are declared IMMUTABLE. */
export const isPortableBuiltin = (name: string, isImmutable: boolean): boolean =>
  portableFunctions.has(name) || (isImmutable && !name.startsWith('pg_'))

const isNodeNumber = ({ schemaname, relname }: Tree): boolean => schemaname === 'allwrite' && relname === 'node'

function dependsOnNode(node: Tree, facts: CatalogFacts): boolean {
  const { relname, schemaname, funcname, fields, indirection, typeName } = node
  const isNodeFunction = (name: string): boolean => facts.isNodeFunction?.(name) !== false
  if (typeof relname === 'string')
    return !isNodeNumber(node) && facts.isNodeRelation?.(text(schemaname), relname) !== false
  if (funcname !== undefined) return isNodeFunction(names(funcname).at(-1) ?? '')
  if (typeName !== undefined) return nodeTypes.has(names(tree(typeName)['names']).at(-1)?.replace(/^_/, '') ?? '')
  const path = names(fields ?? indirection)
  // PostgreSQL reads `value.name` as a function call if there is no such column.
  const calls = fields === undefined ? path : path.slice(1).slice(-1)
  return 'ExplainStmt' in node || path.some((name) => systemColumns.has(name)) || calls.some(isNodeFunction)
}

/** Returns what a provably read-only statement reads of its server, if anything. */
export function readsNodeState(statement: unknown, facts: CatalogFacts): ReadOnlyStatement['readsNodeState'] {
  if (some(statement, (node) => dependsOnNode(node, facts))) return 'any'
  return some(statement, isNodeNumber) ? 'number' : undefined
}
