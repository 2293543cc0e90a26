/**
 * Classifies CREATE and DROP INDEX CONCURRENTLY into the request that the origin node resolves and replicates.
 *
 * @module
 */
import {
  isTree,
  list,
  names,
  parse,
  replaceBytes,
  text,
  tokens,
  tree,
  unwrap,
  type ClassifiedStatement,
  type ConcurrentRequest,
  type ParsedStatement,
  type Tree,
} from '../../feature-api.ts'

/** Matches the temporary index names used by the node (index-builds.ts) and by PostgreSQL's REINDEX CONCURRENTLY. */
const reservedName = /^allwrite_dropped_|_cc(?:new|old)\d*$/

/** Returns a rejection, worded like PostgreSQL's. */
const refused = (piece: ParsedStatement, tag: string, message: string, hint?: string): ClassifiedStatement => ({
  kind: 'refused',
  text: piece.source,
  tag,
  offset: piece.offset,
  message,
  sqlState: '0A000',
  ...(hint === undefined ? {} : { hint }),
})

const concurrently = (piece: ParsedStatement, tag: string, request: ConcurrentRequest): ClassifiedStatement => ({
  kind: 'concurrently',
  text: piece.source,
  tag,
  offset: piece.offset,
  request,
})

/** Finds the keyword CONCURRENTLY. The only other unquoted use of that word is as a function or type name. */
const wordOf = (piece: ParsedStatement) => {
  const all = tokens(piece.source)
  const isWord = (index: number): boolean => all[index]?.text.toLowerCase() === 'concurrently'
  const afterIndex = all.findIndex((_, i) => isWord(i) && all[i - 1]?.text.toLowerCase() === 'index')
  return all[afterIndex < 0 ? all.findLastIndex((_, i) => isWord(i)) : afterIndex]
}

/** @param replacement by default, as many spaces as keep the positions of errors */
const blanked = (piece: ParsedStatement, replacement?: string): string | undefined => {
  const word = wordOf(piece)
  return word && replaceBytes(piece.source, word.start, word.end, replacement ?? ' '.repeat(word.end - word.start))
}

/** An event trigger may search `current_query()` for the keyword, and forbid a command that lacks it. */
const keywordComment = '/* CONCURRENTLY */'

/** Returns the statement without CONCURRENTLY, or undefined if the keyword could not be removed. */
export const withoutConcurrently = (piece: ParsedStatement): ParsedStatement | undefined => {
  const plain = blanked(piece)
  const parsed = plain === undefined ? undefined : parse(plain)
  const [only, ...more] = parsed?.kind === 'statements' ? parsed.pieces : []
  return only === undefined || more.length > 0 || only.type !== piece.type
    ? undefined
    : { ...only, offset: piece.offset }
}

/** ALTER TABLE … DETACH PARTITION … CONCURRENTLY. */
export const detachesConcurrently = (body: Tree): boolean =>
  list(body['cmds']).some((item) => {
    const command = tree(tree(item)['AlterTableCmd'])
    const definition = tree(command['def'])
    const partition = isTree(definition['PartitionCmd']) ? definition['PartitionCmd'] : definition
    return text(command['subtype']) === 'AT_DetachPartition' && partition['concurrent'] === true
  })

/** Expressions that PostgreSQL gives no name of their own. */
const nameless = new Set(['A_Expr', 'BoolExpr', 'NullTest', 'BooleanTest', 'A_Const', 'ParamRef'])
const named: Readonly<Record<string, string>> = {
  A_ArrayExpr: 'array',
  RowExpr: 'row',
  CoalesceExpr: 'coalesce',
}

/**
 * Returns the name that PostgreSQL derives from an expression (FigureColnameInternal). If it is `weak`, an enclosing
 * expression's name takes precedence. A result without `name` means that the expression has none. Returns undefined for
 * an unsupported expression.
 */
const figure = (node: unknown): { readonly name?: string; readonly weak: boolean } | undefined => {
  const { type, body } = unwrap(node)
  const last = (value: unknown): string | undefined => names(value).findLast((name) => name !== '')
  const strong = (name: string | undefined) => (name === undefined ? undefined : { name, weak: false })
  const fallback = (inner: unknown, name: string | undefined) => {
    const found = inner === undefined ? { weak: true } : figure(inner)
    return found === undefined || (!found.weak && 'name' in found) || name === undefined ? found : { name, weak: true }
  }
  switch (type) {
    case 'ColumnRef':
      return strong(last(body['fields']))
    case 'FuncCall':
      return strong(last(body['funcname']))
    case 'A_Indirection':
      return strong(last(body['indirection'])) ?? figure(body['arg'])
    case 'CollateClause':
      return figure(body['arg'])
    case 'TypeCast':
      return fallback(body['arg'], last(tree(body['typeName'])['names']))
    case 'CaseExpr':
      return fallback(body['defresult'], 'case')
    case 'MinMaxExpr':
      return strong(body['op'] === 'IS_LEAST' ? 'least' : 'greatest')
    case 'A_Expr':
      return body['kind'] === 'AEXPR_NULLIF' ? strong('nullif') : { weak: true }
    default:
      return nameless.has(type) ? { weak: true } : strong(named[type])
  }
}

/** Returns the name that one column contributes to a generated index name, or undefined if it is unknown. */
const columnName = (item: unknown): string | undefined => {
  const element = tree(tree(item)['IndexElem'])
  const name = text(element['name'])
  if (name !== undefined) return name
  const found = figure(element['expr'])
  return found && (found.name ?? 'expr')
}

const nameBytesMax = 63

/** Truncates a name, in whole characters, so that the suffix fits, and appends the suffix. */
const clip = (name: string, suffix: string): string => {
  let chars = Array.from(name)
  while (Buffer.byteLength(chars.join('')) + suffix.length > nameBytesMax) chars = chars.slice(0, -1)
  return `${chars.join('')}${suffix}`
}

/** Makes column names distinct by numbering the duplicates (ChooseIndexColumnNames). */
const distinct = (columns: readonly string[]): string[] => {
  const taken: string[] = []
  for (const column of columns) {
    let name = column
    for (let i = 1; taken.includes(name); i++) name = clip(column, String(i))
    taken.push(name)
  }
  return taken
}

/** Returns true for a unique index whose duplicates a query can find (unique.sql). */
export const isSearchable = (body: Tree): boolean =>
  body['accessMethod'] === 'btree' && body['nulls_not_distinct'] !== true

const uniqueParts = ({ body, source }: ParsedStatement): Pick<ConcurrentRequest, 'uniqueOn' | 'ifNotExists'> => {
  const on = body['unique'] === true ? tokens(source).find((token) => token.text.toLowerCase() === 'on') : undefined
  return on === undefined
    ? {}
    : { uniqueOn: Buffer.from(source).toString('utf8', on.start), ifNotExists: body['if_not_exists'] === true }
}

/** Classifies CREATE INDEX CONCURRENTLY. */
export const classifyCreate = (piece: ParsedStatement): ClassifiedStatement => {
  const { body, source } = piece
  const tag = 'CREATE INDEX'
  const relation = tree(body['relation'])
  const common = {
    kind: 'create' as const,
    ...(text(relation['schemaname']) === undefined ? {} : { schema: text(relation['schemaname']) ?? '' }),
    name: text(relation['relname']) ?? '',
    ...uniqueParts(piece),
  }
  const index = text(body['idxname'])
  if (index !== undefined && reservedName.test(index)) {
    return refused(
      piece,
      tag,
      `an index named "${index}" is not supported`,
      'Names of this form are reserved for indexes that are being rebuilt or dropped.',
    )
  }
  const plain = blanked(piece, keywordComment)
  if (plain === undefined) return refused(piece, tag, 'this form of CREATE INDEX CONCURRENTLY is not supported')
  if (index !== undefined) return concurrently(piece, tag, { ...common, index, statement: source, plain })
  const columns = [...list(body['indexParams']), ...list(body['indexIncludingParams'])].map(columnName)
  const word = wordOf(piece)
  if (word === undefined || columns.includes(undefined)) {
    return refused(
      piece,
      tag,
      'CREATE INDEX CONCURRENTLY on this expression is not supported without an index name',
      'Specify a name for the index.',
    )
  }
  const utf8 = Buffer.from(source)
  return concurrently(piece, tag, {
    ...common,
    columns: distinct(columns.map((column) => column ?? '')),
    statement: utf8.toString('utf8', 0, word.end),
    tail: utf8.toString('utf8', word.end),
    plain,
  })
}

/** Classifies DROP INDEX CONCURRENTLY. */
export const classifyDrop = (piece: ParsedStatement): ClassifiedStatement => {
  const { body, source } = piece
  const tag = 'DROP INDEX'
  const [only, second] = list(body['objects'])
  if (second !== undefined)
    return refused(piece, tag, 'DROP INDEX CONCURRENTLY does not support dropping multiple objects')
  if (body['behavior'] === 'DROP_CASCADE')
    return refused(piece, tag, 'DROP INDEX CONCURRENTLY does not support CASCADE')
  const items = tree(tree(only)['List'])['items']
  const [name = '', schema, database] = (isTree(only) ? names(items) : []).toReversed()
  const plain = blanked(piece, keywordComment)
  if (name === '' || database !== undefined || plain === undefined)
    return refused(piece, tag, 'DROP INDEX CONCURRENTLY with this form of index name is not supported')
  return concurrently(piece, tag, {
    kind: 'drop',
    ...(schema === undefined ? {} : { schema }),
    name,
    missingOk: body['missing_ok'] === true,
    statement: source,
    plain,
  })
}
