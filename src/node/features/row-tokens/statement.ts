/**
 * Rewrites `xmin` and `ctid` where applications use them as tokens. An application reads them with a row and uses them
 * later, to check whether the row has changed (Entity Framework) or to identify it (editors for tables without a key).
 * That works on a single server. In a cluster, the later statement may run on another node, where the same row has a
 * different `xmin` and `ctid`. That would lose updates and delete the wrong rows. If a statement returns these
 * columns or compares them with a value, it therefore gets values that are derived from the row's contents and are the
 * same on all nodes (schema.sql).
 *
 * Any other use refers to the local server's values and is not rewritten: `age(xmin)`, `xmin::text::bigint > $1`, `ctid
 * IN (SELECT ctid …)`.
 *
 * @module
 */
import { quoteIdentifier, quoteLiteral } from '../../../core/quote.ts'
import {
  isTree,
  list,
  names,
  text,
  tokens,
  tree,
  unwrap,
  type CatalogFacts,
  type ParsedStatement,
  type Token,
  type Tree,
} from '../../feature-api.ts'
import { isEquality, translateOperand, type Replacement } from './ctid-operand.ts'

type System = Pick<CatalogFacts, 'isSystemRelation'>

/** The names that are in scope at one point in a statement. */
interface Scope {
  /** Maps a column qualifier to its table in regclass syntax, or to undefined for any other row source. */
  readonly rows: ReadonlyMap<string, string | undefined>
  /** The row source to which unqualified columns belong: the only one, or the target of a write. */
  readonly only: string | undefined
  /** The names of the WITH queries. */
  readonly named: ReadonlySet<string>
}

const nowhere: Scope = { rows: new Map(), only: undefined, named: new Set() }

/** The consumer of a query's output: the client, an enclosing query, or a condition. */
type Reader = 'client' | 'query' | 'condition'

interface Edit extends Replacement {
  /** If set, the edit is omitted when the statement needs this column's local values. */
  readonly column?: 'xmin' | 'ctid'
}

const queries = new Set(['SelectStmt', 'InsertStmt', 'UpdateStmt', 'DeleteStmt'])
const wrappers = new Set(['PrepareStmt', 'DeclareCursorStmt'])

/** A quick check whether {@link withRowTokens} might change this SQL string. */
export const mayUseRowTokens = (sql: string): boolean => /xmin|ctid/i.test(sql)

/** Returns the statement rewritten to use cluster-wide tokens, or undefined if it uses no tokens. */
export function withRowTokens(piece: ParsedStatement, system: System): string | undefined {
  const { source } = piece
  const { type, body } = wrappers.has(piece.type) ? unwrap(piece.body['query']) : piece
  if (!queries.has(type) || !mayUseRowTokens(source)) return undefined
  const reading = new Reading(source, system)
  // A cursor stays on its server, so its ctids need no locators, each of which costs a scan.
  reading.query(type, body, nowhere, piece.type === 'DeclareCursorStmt' ? 'query' : 'client')
  return reading.text
}

class Reading {
  readonly #source: string
  readonly #system: System
  readonly #tokens: readonly Token[]
  readonly #edits: Edit[] = []
  /** Columns that the statement also uses in another way. All of their uses keep the local server's values. */
  readonly #own = new Set<string>()

  constructor(source: string, system: System) {
    this.#source = source
    this.#system = system
    this.#tokens = tokens(source)
  }

  get text(): string | undefined {
    const edits = this.#edits.filter(({ column }) => !this.#own.has(column ?? '')).toSorted((a, b) => a.start - b.start)
    if (edits.length === 0) return undefined
    const utf8 = Buffer.from(this.#source)
    let [out, at] = ['', 0]
    for (const { start, end, text: instead } of edits) {
      out += utf8.toString('utf8', at, start) + instead
      at = end
    }
    return out + utf8.toString('utf8', at)
  }

  query(type: string, body: Tree, outer: Scope, reader: Reader): void {
    const queriesOf = list(tree(body['withClause'])['ctes']).map(
      (item) => tree(tree(item)['CommonTableExpr'])['ctename'],
    )
    const named = new Set([...outer.named, ...queriesOf.flatMap((name) => text(name) ?? [])])
    const rows = new Map(outer.rows)
    const own: string[] = []
    const add = (name: string | undefined, table: string | undefined): void => {
      if (name === undefined) return
      rows.set(name, table)
      own.push(name)
    }
    const from = [...list(body['fromClause']), ...list(body['usingClause'])]
    if (type !== 'SelectStmt') this.#from({ RangeVar: body['relation'] }, new Set(), add)
    for (const item of from) this.#from(item, named, add)
    const scope: Scope = {
      rows,
      only: own.length === 0 ? outer.only : own.length === 1 || type !== 'SelectStmt' ? own[0] : undefined,
      named,
    }
    const outputs = type === 'SelectStmt' ? body['targetList'] : tree(body['returningClause'])['exprs']
    for (const item of list(outputs)) this.#target(tree(tree(item)['ResTarget'])['val'], scope, reader)
    if (reader === 'client') this.#sortByPosition(body, scope)
    for (const item of list(body['sortClause'])) {
      const { body: key } = unwrap(tree(tree(item)['SortBy'])['node'])
      if (this.#columnOf(key['lexpr'], scope) ?? this.#columnOf(key['rexpr'], scope)) this.#comparison(key, scope)
    }
    for (const [field, value] of Object.entries(body)) {
      if (['relation', 'returningClause', 'sortClause'].includes(field) || value === outputs) continue
      // The two sides of a UNION.
      if (field === 'larg' || field === 'rarg') this.query('SelectStmt', tree(value), { ...outer, named }, reader)
      else this.#visit(value, scope)
    }
  }

  /** Adds the row sources of a FROM item to the scope. */
  #from(
    item: unknown,
    named: ReadonlySet<string>,
    add: (name: string | undefined, table: string | undefined) => void,
  ): void {
    const { type, body } = unwrap(item)
    const alias = text(tree(body['alias'])['aliasname'])
    if (type === 'JoinExpr') {
      this.#from(body['larg'], named, add)
      this.#from(body['rarg'], named, add)
    } else if (type === 'RangeVar') {
      const [schema, name] = [text(body['schemaname']), text(body['relname']) ?? '']
      const isSystem =
        schema === undefined ? this.#system.isSystemRelation(name) : /^(pg_|information_schema$)/.test(schema)
      const written = [schema, name].flatMap((part) => (part === undefined ? [] : quoteIdentifier(part))).join('.')
      add(alias ?? name, isSystem || (schema === undefined && named.has(name)) ? undefined : written)
    } else add(alias, undefined)
  }

  #target(value: unknown, scope: Scope, reader: Reader): void {
    const column = this.#columnOf(value, scope)
    if (column === undefined) return this.#visit(value, scope)
    const { name, row, table, start, end } = column
    if (reader === 'condition') return name === 'xmin' ? void this.#own.add(name) : undefined
    if (name === 'ctid' && reader !== 'client') return undefined
    const token =
      name === 'xmin' ? `allwrite.row_version(${row}.*)` : `allwrite.row_place(${table}, ${row}.ctid, ${row}.*)`
    // The subquery preserves the output column's name.
    this.#edits.push({ column: name, start, end, text: `(SELECT ${token} AS ${name})` })
  }

  #visit(value: unknown, scope: Scope): void {
    if (Array.isArray(value)) {
      for (const item of value as unknown[]) this.#visit(item, scope)
      return
    }
    if (!isTree(value)) return
    for (const [type, body] of Object.entries(value)) {
      if (queries.has(type)) this.query(type, tree(body), scope, 'query')
      else if (type === 'SubLink') this.#condition(tree(body), scope)
      else if (type === 'A_Expr') this.#comparison(tree(body), scope)
      else if (type === 'ColumnRef') this.#other({ ColumnRef: body }, scope)
      else if (type !== 'NullTest') this.#visit(body, scope)
    }
  }

  /** Visits a subquery in EXISTS or IN (SELECT …), whose output is not returned to the client. */
  #condition(body: Tree, scope: Scope): void {
    const { type, body: query } = unwrap(body['subselect'])
    this.query(type, query, scope, 'condition')
    const tested = this.#columnOf(body['testexpr'], scope)
    if (tested === undefined) this.#visit(body['testexpr'], scope)
    else if (tested.name === 'xmin') this.#own.add('xmin')
  }

  #comparison(body: Tree, scope: Scope): void {
    const { lexpr, rexpr } = body
    const [operand, value] = isGiven(lexpr) ? [rexpr, lexpr] : [lexpr, rexpr]
    const column = this.#columnOf(operand, scope)
    if (column === undefined || !isGiven(value)) return this.#visit([lexpr, rexpr], scope)
    const { name, row, table, start, end } = column
    if (!isEquality(body)) this.#own.add(name)
    if (name === 'xmin')
      return void this.#edits.push({ column: name, start, end, text: `allwrite.row_version(${row}.*)` })
    const cast = names(tree(unwrap(operand).body['typeName'])['names']).at(-1)
    const type = cast === 'text' || cast === 'varchar' ? 'text' : 'tid'
    this.#edits.push(...translateOperand({ body, value, table, type }, this.#tokens))
  }

  /** Qualifies `ORDER BY ctid`, which would otherwise sort by the locator in the output column of that name. */
  #sortByPosition(body: Tree, scope: Scope): void {
    const isLocator = (item: unknown): boolean => {
      const { name = 'ctid', val } = tree(tree(item)['ResTarget'])
      return name === 'ctid' && unwrap(val).type === 'ColumnRef' && this.#columnOf(val, scope)?.name === 'ctid'
    }
    if (body['distinctClause'] !== undefined || !list(body['targetList']).some(isLocator)) return
    for (const item of list(body['sortClause'])) {
      const column = this.#columnOf(tree(tree(item)['SortBy'])['node'], scope)
      if (column?.name === 'ctid') this.#edits.push({ ...column, column: 'ctid', text: `${column.row}.ctid` })
    }
  }

  #other(reference: Tree, scope: Scope): void {
    if (this.#columnOf(reference, scope)?.name === 'xmin') this.#own.add('xmin')
  }

  /** Matches a reference to `xmin` or `ctid` of a non-system table, optionally with a cast such as `::text`. */
  #columnOf(
    value: unknown,
    scope: Scope,
  ): { name: 'xmin' | 'ctid'; row: string; table: string; start: number; end: number } | undefined {
    const { type, body } = unwrap(value)
    if (type === 'TypeCast') {
      const isText = ['text', 'varchar', 'xid', 'tid'].includes(names(tree(body['typeName'])['names']).at(-1) ?? '')
      return isText ? this.#columnOf(body['arg'], scope) : undefined
    }
    const path = type === 'ColumnRef' ? names(body['fields']) : []
    const name = path.at(-1)
    if (name !== 'xmin' && name !== 'ctid') return undefined
    const row = path.at(-2) ?? scope.only
    const table = row === undefined ? undefined : scope.rows.get(row)
    if (row === undefined || table === undefined) return undefined
    const first = this.#tokens.findIndex((token) => token.start === (body['location'] ?? 0))
    const [start, last] = [this.#tokens[first], this.#tokens[first + 2 * path.length - 2]]
    if (start === undefined || last === undefined) return undefined
    return {
      name,
      row: path.length === 3 ? `${quoteIdentifier(path[0] ?? '')}.${quoteIdentifier(row)}` : quoteIdentifier(row),
      table: `${quoteLiteral(table)}::pg_catalog.regclass`,
      start: start.start,
      end: last.end,
    }
  }
}

/** Whether an expression is a parameter, a constant or a list of them. */
function isGiven(value: unknown): boolean {
  const { type, body } = unwrap(value)
  if (type === 'TypeCast') return isGiven(body['arg'])
  if (type === 'List') return list(body['items']).every(isGiven)
  if (type === 'A_ArrayExpr') return list(body['elements']).every(isGiven)
  return type === 'ParamRef' || type === 'A_Const'
}
