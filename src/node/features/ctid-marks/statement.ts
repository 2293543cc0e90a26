/**
 * Rewrites a comparison of `ctid::text` with constants or parameters, so that neither side has a mark (schema.sql).
 * Also applies the rewrite of watermarks.ts.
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
  type StatementRule,
  type Tree,
} from '../../feature-api.ts'
import { checkWatermarks, mayCompareXmin } from './watermarks.ts'

const queryTypes = /^(?:Select|Insert|Update|Delete|Merge|DeclareCursor|Copy|Prepare)Stmt$/

/** Tokens that become the argument of a function. */
interface Operand {
  readonly location: unknown
  readonly tokenCount: number
  readonly wrapper: 'plain_ctid' | 'plain_ctids'
}

const isString = (cast: Tree): boolean => /^(?:text|varchar)$/.test(names(tree(cast['typeName'])['names']).at(-1) ?? '')

function castColumn(node: unknown): Operand | undefined {
  const { type, body } = unwrap(node)
  const { fields, location } = tree(tree(body['arg'])['ColumnRef'])
  const path = names(fields)
  return type === 'TypeCast' && isString(body) && path.at(-1) === 'ctid'
    ? { location, tokenCount: 2 * path.length - 1, wrapper: 'plain_ctid' }
    : undefined
}

/** Returns the strings and parameters of which an expression consists, with undefined for any other part. */
function constantsOf(node: unknown, wrapper: Operand['wrapper']): (Operand | undefined)[] {
  const { type, body } = unwrap(node)
  if (type === 'ParamRef' || (type === 'A_Const' && body['sval'] !== undefined))
    return [{ location: body['location'], tokenCount: 1, wrapper }]
  if (type === 'TypeCast' && isString(body)) return constantsOf(body['arg'], wrapper)
  if (type !== 'List' && type !== 'A_ArrayExpr') return [undefined]
  return list(body['items'] ?? body['elements']).flatMap((item) => constantsOf(item, 'plain_ctid'))
}

function operandsOf({ kind, name, lexpr, rexpr }: Tree): Operand[] {
  if (names(name).at(-1) === '||') return []
  const left = castColumn(lexpr)
  const isArray = kind === 'AEXPR_OP_ANY' || kind === 'AEXPR_OP_ALL'
  const all = left
    ? [left, ...constantsOf(rexpr, isArray ? 'plain_ctids' : 'plain_ctid')]
    : [castColumn(rexpr), ...constantsOf(lexpr, 'plain_ctid')]
  return kind !== 'AEXPR_NULLIF' && all.every((operand) => operand !== undefined) ? all : []
}

const mayCastCtid = (sql: string): boolean => /\bctid"?\s*(?:::|as\b)/i.test(sql)

function removeMarks(sql: string): string {
  const parsed = parse(sql)
  const operands: Operand[] = []
  some(parsed.kind === 'statements' ? parsed.pieces[0]?.node : undefined, ({ A_Expr: comparison }) => {
    if (comparison !== undefined) operands.push(...operandsOf(tree(comparison)))
    return false
  })
  const all = operands.length === 0 ? [] : tokens(sql)
  const indexes = new Map<unknown, number>(all.map(({ start }, index) => [start, index]))
  return operands
    .toSorted((a, b) => Number(b.location) - Number(a.location))
    .reduce((rewritten, { location, tokenCount, wrapper }) => {
      const at = indexes.get(location) ?? 0
      const parts = all.slice(at, at + tokenCount)
      const call = ` allwrite.${wrapper}(${parts.map(({ text }) => text).join('')})`
      return replaceBytes(rewritten, Number(location), parts.at(-1)?.end ?? 0, call)
    }, sql)
}

export const comparisons: StatementRule = {
  mayRewrite: (sql) => mayCastCtid(sql) || mayCompareXmin(sql),
  rewrite({ type }, sql) {
    if (!queryTypes.test(type)) return undefined
    const unmarked = mayCastCtid(sql) ? removeMarks(sql) : sql
    return mayCompareXmin(sql) ? checkWatermarks(unmarked) : unmarked
  },
}
