/**
 * Rewrites the value with which a statement compares `ctid`. It may be a locator that a client has received (schema.sql), which
 * must become the row's ctid on this server.
 *
 * @module
 */
import { list, names, tree, unwrap, type Token, type Tree } from '../../feature-api.ts'

/** Replaces a range of UTF-8 bytes. */
export interface Replacement {
  readonly start: number
  readonly end: number
  readonly text: string
}

export interface CtidComparison {
  /** The A_Expr. */
  readonly body: Tree
  /** Its operand that has only parameters and constants. */
  readonly value: unknown
  /** The table, as an expression of type regclass. */
  readonly table: string
  /** The type as which the statement compares the column. */
  readonly type: 'tid' | 'text'
}

/** Such a literal is no locator, and the planner needs its value. */
const localCtid = /^'\(\d+,\d{1,3}\)'$/

export const isEquality = (body: Tree): boolean => ['=', '<>'].includes(names(body['name']).at(-1) ?? '')

export function translateOperand(comparison: CtidComparison, tokens: readonly Token[]): readonly Replacement[] {
  const { body, value, table, type } = comparison
  const { kind } = body
  const translator = type !== 'tid' ? 'place_text_here' : isEquality(body) ? 'place_here' : 'range_bound'
  // Subqueries run once instead of for each row.
  const call = `(SELECT allwrite.${translator}(${table}, `
  const close = (brackets: string): string => `::pg_catalog.${type}${brackets}))::pg_catalog.${type}${brackets}`
  if (kind !== 'AEXPR_IN' && kind !== 'AEXPR_OP_ANY' && kind !== 'AEXPR_OP_ALL') {
    if (type !== 'tid' && !isEquality(body)) return []
    return leavesOf(value, tokens)
      .filter(({ text }) => !localCtid.test(text))
      .map((leaf) => ({ ...leaf, text: `${call}${leaf.text}${close('')}` }))
  }
  if (!isEquality(body)) return []
  // A list is translated as a whole, because equal rows share a locator.
  const start = Number(body['location'])
  const keyword = tokens.findIndex((token) => token.start >= start && /^(?:IN|ANY|SOME|ALL)$/i.test(token.text))
  const [opening, closing] = [tokens[keyword + 1]!, closingOf(tokens, keyword + 1)]
  if (kind !== 'AEXPR_IN')
    return [
      { ...opening, text: `(${call}(` },
      { ...closing, text: `)${close('[]')})` },
    ]
  const operator = names(body['name']).at(-1) === '=' ? '= ANY' : '<> ALL'
  return [
    { start, end: opening.end, text: `${operator} (${call}ARRAY[` },
    { ...closing, text: `]${close('[]')})` },
  ]
}

/** Returns the constants and parameters of a value, or of the bounds of a BETWEEN. */
function leavesOf(value: unknown, tokens: readonly Token[]): readonly Replacement[] {
  const { type, body } = unwrap(value)
  if (type === 'List') return list(body['items']).flatMap((item) => leavesOf(item, tokens))
  if (type !== 'TypeCast') return tokens.filter(({ start }) => start === body['location'])
  const typeName = tree(body['typeName'])
  const cast = names(typeName['names']).at(-1)
  return leavesOf(body['arg'], tokens).map(({ start, end, text }) => ({
    // The type may precede a literal.
    start: Math.min(start, Number(typeName['location'])),
    end,
    // The first cast determines the type of a parameter.
    text: cast === 'text' || cast === 'varchar' ? `${text}::pg_catalog.${cast}` : text,
  }))
}

function closingOf(tokens: readonly Token[], opening: number): Token {
  let depth = 0
  return tokens.slice(opening).find(({ text }) => (depth += Number(text === '(') - Number(text === ')')) === 0)!
}
