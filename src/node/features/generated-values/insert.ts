/**
 * Reads from an INSERT's parse tree which columns it leaves to their defaults.
 *
 * @module
 */
import { isUtf8 } from 'node:buffer'
import { quoteLiteral } from '../../../core/quote.ts'
import { list, names, parse, some, text, tree, unwrap, type CatalogFacts, type Tree } from '../../feature-api.ts'

type FunctionFacts = Pick<CatalogFacts, 'isUserFunctionName'>

/** The argument of `allwrite.insert_columns()`. */
export interface InsertDescription {
  /** The statement's column list, or null if it has none. */
  readonly columns: readonly string[] | null
  /** For each position of that list or of the table's columns, true if any row has a value other than DEFAULT. */
  readonly supplied: readonly boolean[]
  /** False if the statement calls no function that could read a value that it has allocated from a sequence. */
  readonly mayReadSequences: boolean
}

const callPrefix = 'SELECT * FROM allwrite.insert_columns('

export const mayAskForColumns = (sql: string): boolean => sql.startsWith(callPrefix)

/** Returns the pool's call with a description in place of the INSERT, or undefined for any other SQL. */
export function withInsertDescribed(sql: string, facts: FunctionFacts): string | undefined {
  const [, table, hex] = (mayAskForColumns(sql) && /^(\d+), '([\da-f]*)'\)$/.exec(sql.slice(callPrefix.length))) || []
  if (hex === undefined) return undefined
  const insert = Buffer.from(hex, 'hex')
  const description = isUtf8(insert) ? describeInsert(insert.toString(), facts) : undefined
  return `${callPrefix}${table}, ${description ? quoteLiteral(asciiJson(description)) : 'NULL'})`
}

/** Escapes all other characters, so that the client's encoding does not matter. */
const asciiJson = (value: unknown): string =>
  JSON.stringify(value).replaceAll(/[^ -~]/g, (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, '0')}`)

/** Returns undefined unless the SQL is one INSERT without WITH and ON CONFLICT, whose supplied columns are known. */
export function describeInsert(sql: string, facts: FunctionFacts): InsertDescription | undefined {
  const parsed = parse(sql)
  const [insert, ...others] = parsed.kind === 'statements' ? parsed.pieces : []
  if (insert?.type !== 'InsertStmt' || others.length > 0) return undefined
  const { body, node } = insert
  if (body['withClause'] !== undefined || body['onConflictClause'] !== undefined) return undefined
  const listed = list(body['cols']).map((column) => text(unwrap(column).body['name']) ?? '')
  const columns = listed.length > 0 ? listed : null
  const supplied = suppliedPositions(body) ?? columns?.map(() => true)
  const mayReadSequences = some(node, (call) => {
    const name = names(call['funcname']).at(-1)
    return name !== undefined && (name === 'currval' || name === 'lastval' || facts.isUserFunctionName(name))
  })
  return supplied && { columns, supplied, mayReadSequences }
}

/** Returns undefined if the rows come from a query, or if `row.*` expands to an unknown number of values. */
function suppliedPositions(insert: Tree): readonly boolean[] | undefined {
  if (insert['selectStmt'] === undefined) return []
  const valuesLists = list(unwrap(insert['selectStmt']).body['valuesLists'])
  const rows = valuesLists.map((row) => list(tree(tree(row)['List'])['items']).map(unwrap))
  if (rows.some((row) => row.some(({ body }) => endsWithStar(body)))) return undefined
  return rows[0]?.map((_, position) => rows.some((row) => row[position]?.type !== 'SetToDefault'))
}

const endsWithStar = (value: Tree): boolean =>
  unwrap(list(value['fields'] ?? value['indirection']).at(-1)).type === 'A_Star'
