/**
 * Rewrites `xmin::text::bigint > watermark` and `age(xmin) < age`, so that the server checks the bound (watermarks.sql).
 *
 * @module
 */
import {
  list,
  names,
  parse,
  replaceBytes,
  some,
  tokens,
  tree,
  unwrap,
  type Token,
  type Tree,
} from '../../feature-api.ts'

/** A longer operand is not checked, because finding its end takes quadratic time. */
const operandTokensMax = 200

export const mayCompareXmin = (sql: string): boolean => /\bxmin"?\s*(?:::|as\b|\))/i.test(sql)

function isXmin(node: unknown): boolean {
  const { type, body } = unwrap(node)
  return type === 'TypeCast' ? isXmin(body['arg']) : type === 'ColumnRef' && names(body['fields']).at(-1) === 'xmin'
}

/** Returns the function that checks the bound of this comparison, and the type that a parameter gets there. */
function checkOf({ name, lexpr }: Tree): readonly [check: string, type: string] | undefined {
  const operator = names(name).at(-1) ?? ''
  const { type, body } = unwrap(lexpr)
  if (type === 'FuncCall' && names(body['funcname']).at(-1) === 'age' && isXmin(list(body['args'])[0]))
    return /^<=?$/.test(operator) ? ['watermark_age', 'int4'] : undefined
  const cast = names(tree(body['typeName'])['names']).at(-1) ?? ''
  const isNumber = /^(?:int[48]|numeric)$/.test(cast) && isXmin(lexpr)
  return isNumber && /^(?:>=?|BETWEEN)$/.test(operator) ? ['watermark', cast] : undefined
}

const shapeOf = (node: unknown): string =>
  JSON.stringify(node, (key, value: unknown) => (/location$|list_(?:start|end)$/.test(key) ? undefined : value))

/** A parse tree has no end positions, so this returns the fewest tokens that parse to the operand. */
function tokensOf(operand: unknown, following: readonly Token[]): readonly Token[] {
  const count = following.findIndex((_, last) => {
    const parsed = parse(`SELECT WHERE ${textOf(following.slice(0, last + 1))}`)
    return parsed.kind === 'statements' && shapeOf(parsed.pieces[0]?.body['whereClause']) === shapeOf(operand)
  })
  return following.slice(0, count + 1)
}

const textOf = (parts: readonly Token[]): string => parts.map(({ text }) => text).join(' ')

export function checkWatermarks(sql: string): string {
  const parsed = parse(sql)
  const all = tokens(sql)
  const insertions: (readonly [at: number, text: string])[] = []
  some(parsed.kind === 'statements' ? parsed.pieces[0]?.node : undefined, (node) => {
    const comparison = tree(node['A_Expr'])
    const [check, type] = checkOf(comparison) ?? []
    if (check === undefined) return false
    const first = all.findIndex(({ start }) => start === comparison['location']) + 1
    const operand = list(tree(tree(comparison['rexpr'])['List'])['items'])[0] ?? comparison['rexpr']
    const parts = String(comparison['kind']).startsWith('AEXPR_OP_')
      ? []
      : tokensOf(operand, all.slice(first, first + operandTokensMax))
    const [start, end] = [parts[0]?.start, parts.at(-1)?.end]
    if (start !== undefined && end !== undefined)
      insertions.push([start, ` allwrite.${check}(coalesce(`], [end, `, NULL::pg_catalog.${type})) `])
    return false
  })
  return insertions
    .toSorted(([a], [b]) => b - a)
    .reduce((edited, [at, text]) => replaceBytes(edited, at, at, text), sql)
}
