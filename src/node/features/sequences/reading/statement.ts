/**
 * Rewrites a query that selects from a sequence, so that it shows the position in the cluster (positions.sql).
 *
 * @module
 */
import { quoteLiteral } from '../../../../core/quote.ts'
import {
  isTree,
  parse,
  replaceBytes,
  some,
  text,
  tokens,
  type StatementRule,
  type Token,
  type Tree,
} from '../../../feature-api.ts'

const queryTypes = /^(?:Select|Insert|Update|Delete|Merge|DeclareCursor|Copy|Prepare)Stmt$/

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

function replaceSequence(sql: string, all: readonly Token[], { location, alias }: Tree): string {
  const at = all.findIndex(({ start }) => start === location)
  let end = at + 1
  while (all[end]?.text === '.') end += 2
  const parts = all.slice(at, end)
  const name = parts.map((part) => part.text).join('')
  const keyword = (index: number, word: string): boolean => all[index]?.text.toLowerCase() === word
  const only = keyword(at - 1, 'only') ? at - 1 : at
  const first = keyword(only - 1, 'table') ? only - 1 : only
  // Selecting from the sequence itself checks the privileges.
  const subquery =
    `(SELECT p.last_value, s.log_cnt, p.is_called FROM ONLY ${name} s,` +
    ` allwrite.cluster_position(${quoteLiteral(name)}, s.last_value, s.is_called) p)`
  const replacement = `${first < only ? 'SELECT * FROM' : ''} ${subquery} ${alias === undefined ? parts.at(-1)?.text : ''}`
  return replaceBytes(sql, all[first]?.start ?? 0, parts.at(-1)?.end ?? 0, replacement)
}

export const sequenceReads: StatementRule = {
  rewrite(piece, sql, facts, session) {
    // A temporary table may shadow an unqualified name.
    const isSequence: IsSequence = (schema, name) =>
      (schema !== undefined || session?.temporaryObjects !== true) && facts.isSequence?.(schema, name) === true
    if (!queryTypes.test(piece.type) || findSequences(piece.node, isSequence).length === 0) return undefined
    // These locations are relative to the statement, after any earlier rewrite.
    const parsed = parse(sql)
    const sequences = findSequences(parsed.kind === 'statements' ? parsed.pieces[0]?.node : undefined, isSequence)
    const all = tokens(sql)
    return sequences
      .toSorted((a, b) => Number(b['location']) - Number(a['location']))
      .reduce((rewritten, relation) => replaceSequence(rewritten, all, relation), sql)
  },
}
