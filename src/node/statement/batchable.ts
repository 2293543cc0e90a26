/**
 * Decides which writes may be batched in one transaction with other clients' statements (session/batching/queue.ts). Such
 * a statement cannot observe the batching: it neither reads nor changes session or transaction state.
 *
 * Like read-only-proof.ts, this is an allowlist, so anything unreviewed runs alone. batching/tables.ts checks the defaults and
 * constraints of the tables.
 *
 * @module
 */
import type { BatchTarget } from './contract.ts'
import { targetsOf } from './targets.ts'
import { isTree, list, names, text, tree } from '../parser/tree.ts'
import type { Tree } from '../parser/tree.ts'

const statements = new Set(['InsertStmt', 'UpdateStmt', 'DeleteStmt'])

/**
 * Built-in functions that depend only on their arguments, the clock, randomness, or settings that all sessions of a
 * batch queue share. Functions that expose the backend, the transaction or the session's sequence values are excluded.
 * So is `now()`, because statements that use it as a key or a version would collide.
 */
export const sessionIndependentFunctions: ReadonlySet<string> = new Set(
  `statement_timestamp clock_timestamp timezone date_trunc date_part extract age make_interval make_date make_timestamp
   make_timestamptz to_char to_date to_timestamp to_number date_bin justify_interval isfinite random gen_random_uuid uuidv4 uuidv7
   abs ceil ceiling floor round trunc sign mod div power sqrt exp ln log greatest least width_bucket gcd lcm
   lower upper initcap length char_length character_length octet_length btrim ltrim rtrim trim lpad rpad left right substr substring
   strpos position overlay replace translate reverse repeat split_part starts_with string_to_array array_to_string concat concat_ws format
   regexp_replace regexp_match regexp_matches regexp_split_to_array md5 sha224 sha256 sha384 sha512 encode decode convert_to convert_from chr ascii
   to_hex quote_literal quote_ident quote_nullable hashtext
   array_append array_prepend array_cat array_remove array_replace array_length array_position array_positions cardinality unnest generate_series
   to_json to_jsonb row_to_json array_to_json json_build_object json_build_array jsonb_build_object jsonb_build_array jsonb_set jsonb_set_lax
   jsonb_insert jsonb_strip_nulls json_strip_nulls jsonb_array_length json_array_length jsonb_typeof json_typeof jsonb_array_elements
   jsonb_array_elements_text jsonb_each jsonb_each_text jsonb_object_keys jsonb_extract_path jsonb_extract_path_text json_extract_path
   json_extract_path_text jsonb_path_exists jsonb_path_query jsonb_path_query_array jsonb_path_query_first to_tsvector to_tsquery plainto_tsquery
   websearch_to_tsquery phraseto_tsquery setweight tsvector_to_array
   count sum avg min max bool_and bool_or every array_agg string_agg json_agg jsonb_agg json_object_agg jsonb_object_agg row_number rank dense_rank
   lag lead first_value last_value`.split(/\s+/),
)

/**
 * System columns. If several clients change a row in one transaction, these columns do not distinguish its versions.
 */
const systemColumns: ReadonlySet<string> = new Set(['xmin', 'xmax', 'cmin', 'cmax', 'ctid', 'tableoid'])

/** Matches text that, as a date or time, would depend on the start of the transaction that reads it. */
export const relativeTime = /(?<![a-z])(?:now|today|tomorrow|yesterday)(?![a-z])/i

/**
 * Returns the target tables of a batchable statement, or undefined if it must run alone.
 * @param statement a statement that runs no opaque code
 */
export function batchTargets(type: string, statement: Tree): readonly BatchTarget[] | undefined {
  if (!statements.has(type) || !isBlind(statement)) return undefined
  const usesDefaults = type === 'InsertStmt' || has(statement, 'InsertStmt') || has(statement, 'SetToDefault')
  return targetsOf(statement).map((target) => {
    const schema = text(target['schemaname'])
    return { ...(schema === undefined ? {} : { schema }), name: text(target['relname']) ?? '', usesDefaults }
  })
}

function isBlind(value: unknown): boolean {
  if (Array.isArray(value)) return value.every(isBlind)
  if (!isTree(value)) return true
  const call = value['FuncCall']
  if (isTree(call) && !sessionIndependentFunctions.has(names(call['funcname']).at(-1) ?? '')) return false
  if (/^SVFOP_(CURRENT_|LOCAL)TIME/.test(text(tree(value['SQLValueFunction'])['op']) ?? '')) return false
  if (relativeTime.test(text(tree(tree(value['A_Const'])['sval'])['sval']) ?? '')) return false
  // Catalogs and system views expose the connected sessions and their locks.
  const relation = value['RangeVar']
  if (
    isTree(relation) &&
    /^(pg_|information_schema$)/.test(text(relation['schemaname']) ?? text(relation['relname']) ?? '')
  )
    return false
  const column = value['ColumnRef']
  if (isTree(column)) {
    const last = text(tree(tree(list(column['fields']).at(-1))['String'])['sval'])
    if (last !== undefined && systemColumns.has(last)) return false
  }
  return Object.values(value).every(isBlind)
}

const has = (value: unknown, type: string): boolean =>
  Array.isArray(value)
    ? value.some((item) => has(item, type))
    : isTree(value) && (value[type] !== undefined || Object.values(value).some((item) => has(item, type)))
