/**
 * Rewrites a query that selects from a sequence, so that it shows the position in the cluster (positions.sql).
 *
 * @module
 */
import { quoteLiteral } from '../../../../core/quote.ts'
import {
  isTree,
  names,
  parse,
  replaceBytes,
  some,
  text,
  tokens,
  tree,
  type StatementRule,
  type Token,
  type Tree,
} from '../../../feature-api.ts'

const queryTypes = /^(?:Select|Insert|Update|Delete|Merge|DeclareCursor|Copy|Prepare)Stmt$/

const systemColumns = ['tableoid', 'ctid', 'xmin', 'xmax', 'cmin', 'cmax']

interface Column {
  readonly path: readonly string[]
  readonly location: unknown
}

/** Replaces a range of bytes. */
interface Edit {
  readonly start: number
  readonly end: number
  readonly text: string
}

type IsSequence = (schema: string | undefined, name: string) => boolean

/** Returns the sequences in FROM clauses. The target of a statement is not wrapped in a RangeVar node. */
function findSequences(statement: unknown, isSequence: IsSequence): Tree[] {
  const found: Tree[] = []
  const queries = new Set<unknown>()
  some(statement, ({ RangeVar: relation, ctename }) => {
    queries.add(ctename)
    if (isTree(relation) && isSequence(text(relation['schemaname']), text(relation['relname']) ?? ''))
      found.push(relation)
    return false
  })
  return found.filter(({ schemaname, relname }) => schemaname !== undefined || !queries.has(relname))
}

function findColumns(statement: unknown): Column[] {
  const found: Column[] = []
  some(statement, ({ ColumnRef: column }) => {
    if (isTree(column)) found.push({ path: names(column['fields']), location: column['location'] })
    return false
  })
  return found
}

function removeSchema(all: readonly Token[], { path, location }: Column): Edit {
  const at = all.findIndex(({ start }) => start === location)
  return { start: Number(location), end: all[at + 2 * (path.length - 2)]?.start ?? Number(location), text: '' }
}

/** Returns the tokens of the qualified name that begins at this location. */
function nameAt(all: readonly Token[], location: unknown): Token[] {
  const at = all.findIndex(({ start }) => start === location)
  let end = at + 1
  while (all[end]?.text === '.') end += 2
  return all.slice(at, end)
}

/** Replaces a system column of one of the sequences by a subquery of its own. */
function selectApart(all: readonly Token[], { path, location }: Column, sequences: readonly Tree[]): Edit[] {
  const owner = sequences.find(
    ({ alias, relname }) => path.length === 1 || path.at(-2) === (tree(alias)['aliasname'] ?? relname),
  )
  if (owner === undefined) return []
  const name = nameAt(all, owner['location']).map((part) => part.text)
  const end = nameAt(all, location).at(-1)?.end ?? 0
  return [{ start: Number(location), end, text: ` (SELECT ${path.at(-1)} FROM ONLY ${name.join('')})` }]
}

function replaceSequence(all: readonly Token[], { location, alias }: Tree, extra: readonly string[]): Edit {
  const at = all.findIndex(({ start }) => start === location)
  const parts = nameAt(all, location)
  const name = parts.map((part) => part.text).join('')
  const keyword = (index: number, word: string): boolean => all[index]?.text.toLowerCase() === word
  const only = keyword(at - 1, 'only') ? at - 1 : at
  const first = keyword(only - 1, 'table') ? only - 1 : only
  // Selecting from the sequence itself checks the privileges.
  const subquery =
    `(SELECT p.last_value, s.log_cnt, p.is_called${extra.map((column) => `, s.${column}`).join('')} FROM ONLY ${name} s,` +
    ` allwrite.scanned_position(${quoteLiteral(name)}, s.last_value, s.is_called) p)`
  const replacement = `${first < only ? 'SELECT * FROM' : ''} ${subquery} ${alias === undefined ? parts.at(-1)?.text : ''}`
  return { start: all[first]?.start ?? 0, end: parts.at(-1)?.end ?? 0, text: replacement }
}

export const sequenceReads: StatementRule = {
  rewrite(piece, sql, facts, session) {
    // A temporary table may shadow an unqualified name.
    const isSequence: IsSequence = (schema, name) =>
      (schema !== undefined || session?.temporaryObjects !== true) && facts.isSequence?.(schema, name) === true
    if (!queryTypes.test(piece.type) || findSequences(piece.node, isSequence).length === 0) return undefined
    // These locations are relative to the statement, after any earlier rewrite.
    const parsed = parse(sql)
    const statement = parsed.kind === 'statements' ? parsed.pieces[0]?.node : undefined
    const sequences = findSequences(statement, isSequence)
    const columns = findColumns(statement)
    const all = tokens(sql)
    // A subquery cannot hide a column from `*`, which has no name here.
    const used = new Set(columns.map(({ path }) => path.at(-1)))
    const extra = used.has('') ? [] : systemColumns.filter((column) => used.has(column))
    const isOnlyRelation = findSequences(statement, () => true).length === 1 && piece.type === 'SelectStmt'
    const apart = columns
      .filter(
        ({ path }) => used.has('') && systemColumns.includes(path.at(-1) ?? '') && (path.length > 1 || isOnlyRelation),
      )
      .flatMap((column) => selectApart(all, column, sequences))
    // A subquery has no schema.
    const qualified = columns
      .filter(({ path }) => path.length > 2 && isSequence(path.at(-3), path.at(-2) ?? ''))
      .filter(({ location }) => !apart.some(({ start }) => start === location))
    return [
      ...sequences.map((relation) => replaceSequence(all, relation, extra)),
      ...apart,
      ...qualified.map((column) => removeSchema(all, column)),
    ]
      .toSorted((a, b) => b.start - a.start)
      .reduce((rewritten, edit) => replaceBytes(rewritten, edit.start, edit.end, edit.text), sql)
  },
}
