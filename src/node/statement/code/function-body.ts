/**
 * Extracts the queries that a SQL or PL/pgSQL function can run (ADR 75). The check is an allowlist: a body with any other
 * construct, such as dynamic SQL, a cursor, CALL or an exception handler, has no result and stays opaque.
 *
 * @module
 */
import { parse, parseProcedural, some, tokens } from '../../parser/parser.ts'
import { text, tree, type Tree } from '../../parser/tree.ts'

/** Every query and expression of a function, as a SELECT, INSERT, UPDATE, DELETE or MERGE. */
export type FunctionBody = readonly Tree[]

const queryTypes: ReadonlySet<string> = new Set(['SelectStmt', 'InsertStmt', 'UpdateStmt', 'DeleteStmt', 'MergeStmt'])

/**
 * The PL/pgSQL nodes that run nothing but their expressions. An exception handler is not among them, because a failed
 * write can pause streaming (catalog/sql/capture/streaming.sql).
 */
const proceduralNodes: ReadonlySet<string> = new Set(
  `function var rec row recfield type expr if_elsif case_when raise_option diag_item stmt_block stmt_assign stmt_if stmt_case
   stmt_loop stmt_while stmt_fori stmt_fors stmt_foreach_a stmt_exit stmt_return stmt_return_next stmt_return_query stmt_raise
   stmt_assert stmt_execsql stmt_perform stmt_getdiag`
    .split(/\s+/)
    .map((name) => `PLpgSQL_${name}`),
)

/** Values of RawParseMode (parser.h). The higher ones are assignments. */
const parseMode = { statement: 0, expression: 2 } as const

/** Returns the statements of a SQL string, or undefined unless all of them are queries. */
export function queriesOf(sql: string): FunctionBody | undefined {
  // A session with standard_conforming_strings = off would see other literals.
  if (sql.includes("\\'")) return undefined
  // Only opaque code sees the client's value in place of the read-only guard.
  if (/default_transaction_read_only/i.test(sql)) return undefined
  const parsed = parse(sql)
  if (parsed.kind !== 'statements' || !parsed.pieces.every(({ type }) => queryTypes.has(type))) return undefined
  return parsed.pieces.map(({ node }) => node)
}

/** Reads the body of a PL/pgSQL function. @param signature the part of CREATE FUNCTION after the name and before LANGUAGE */
export function readProceduralBody(signature: string, source: string): FunctionBody | undefined {
  if (source.includes("\\'")) return undefined
  const parsed = parseProcedural(`CREATE FUNCTION f${signature} LANGUAGE plpgsql AS '${source.replaceAll("'", "''")}'`)
  if (parsed === undefined) return undefined
  const queries: Tree[] = []
  const isUnknown = some(parsed, (node) => {
    if (
      Object.keys(node).some((key) => key === 'dynquery' || (key.startsWith('PLpgSQL_') && !proceduralNodes.has(key)))
    )
      return true
    if (node['PLpgSQL_expr'] === undefined) return false
    const found = queriesOf(asQuery(tree(node['PLpgSQL_expr'])))
    for (const query of found ?? []) queries.push(query)
    return found?.length !== 1
  })
  return isUnknown ? undefined : queries
}

/** Returns a query that evaluates the same expressions as a PL/pgSQL expression. */
function asQuery(expression: Tree): string {
  const query = text(expression['query']) ?? ''
  const mode = expression['parseMode'] ?? parseMode.statement
  if (mode === parseMode.statement) return query
  if (mode === parseMode.expression) return `SELECT ${query}`
  // The target of an assignment may have subscripts, so it is selected too.
  let depth = 0
  for (const { text: token, start, end } of tokens(query)) {
    if (token === '[') depth += 1
    else if (token === ']') depth -= 1
    else if (depth === 0 && (token === ':=' || token === '=')) {
      const bytes = Buffer.from(query)
      return `SELECT ${bytes.toString('utf8', 0, start)}, ${bytes.toString('utf8', end)}`
    }
  }
  return ''
}
