/**
 * Handles NOTIFY inside a function body, DO block or rule, which the server would execute on this node only. In
 * PL/pgSQL and SQL code, NOTIFY is rewritten as an ordinary call of pg_notify(). Anywhere else it is rejected.
 *
 * @module
 */
import { quoteLiteral } from '../../core/quote.ts'
import type { CatalogFacts, RejectedStatement, WriteStatement } from './contract.ts'
import { functionCallOf } from './notify.ts'
import { parse, replaceBytes, some, tokens } from '../parser/parser.ts'
import type { ParsedStatement, Token } from '../parser/parser.ts'
import { executesNotify } from './parse/dynamic-sql.ts'
import { beginsStatement, codeTokens } from './parse/procedural-code.ts'
import { refuse } from './unsupported.ts'
import { constant, isTree, list, names, text, tree } from '../parser/tree.ts'
import type { Tree } from '../parser/tree.ts'

/** Returns the statement with each NOTIFY in its code replaced by a function call, as far as the code can be lexed. */
export function replaceNotifyWithCalls(piece: ParsedStatement): ParsedStatement {
  const { type, body, source } = piece
  if (!/notify/i.test(source)) return piece
  const [code, second] = bodiesOf(type, body)
  if (code === undefined || second !== undefined || !notifies(code)) return piece
  const language = (optionOf(type, body, 'language')[0] ?? 'plpgsql').toLowerCase()
  const called = language === 'plpgsql' || language === 'sql' ? codeWithCalls(code, language) : code
  if (called === code) return piece
  const all = tokens(source)
  const literal = all.find((token, at) => isBody(type, token, all[at - 1]))
  if (literal === undefined) return piece
  const [quote = ''] = /^\$[^$]*\$/.exec(literal.text) ?? []
  const quoted = quote === '' ? quoteLiteral(called) : quote + called + quote
  const parsed = parse(replaceBytes(source, literal.start, literal.end, quoted))
  const [again, more] = parsed.kind === 'statements' ? parsed.pieces : []
  // Verify the rewrite by parsing it again.
  if (again?.type !== type || more !== undefined || bodiesOf(type, again.body)[0] !== called) return piece
  return { ...again, offset: piece.offset }
}

/** Returns true if the token is the literal that holds the code. In DO, the language name may also be a literal. */
const isBody = (type: string, token: Token, before: Token | undefined): boolean =>
  /^(?:e?'|\$[^$]*\$)/i.test(token.text) &&
  (type === 'DoStmt' ? before?.text.toLowerCase() !== 'language' : before?.text.toLowerCase() === 'as')

/**
 * Replaces each NOTIFY with a call. PL/pgSQL code uses IF, because IF and NOTIFY leave FOUND unchanged and PERFORM does
 * not. Line numbers are preserved for error messages.
 */
function codeWithCalls(code: string, language: 'plpgsql' | 'sql'): string {
  const found = codeTokens(code)
  const utf8 = Buffer.from(code)
  let result = code
  for (const at of notifyingAt(found).toReversed()) {
    const end = found.findIndex((token, index) => index > at && token.text === ';')
    const [first, last] = [found[at], found[end === -1 ? found.length - 1 : end - 1]]
    if (first === undefined || last === undefined) continue
    const source = utf8.toString('utf8', first.start, last.end)
    const call = functionCallOf(source)
    if (call === undefined) continue
    const lines = '\n'.repeat(source.split('\n').length - 1)
    const statement = language === 'sql' ? `SELECT ${call}` : `IF ${call} IS NULL THEN END IF`
    result = replaceBytes(result, first.start, last.end, statement + lines)
  }
  return result
}

/** Returns the rejection for code that still runs NOTIFY after {@link replaceNotifyWithCalls}, or undefined if none is found. */
export function rejectRemainingNotify(
  piece: ParsedStatement,
  tag: string,
  facts: CatalogFacts,
): RejectedStatement | undefined {
  const { type, body, source, offset } = piece
  if (!/notify/i.test(source)) return undefined
  if (type === 'RuleStmt') {
    const found = some(body['actions'], (node) => node['NotifyStmt'] !== undefined)
    return found
      ? refuse(source, tag, offset, 'NOTIFY in a rule', {
          hint: 'Use a trigger that calls pg_notify(channel, payload).',
        })
      : undefined
  }
  const passesNotify = passesCommand(piece.node, facts, ({ sval }) => typeof sval === 'string' && isNotifyCommand(sval))
  return passesNotify || bodiesOf(type, body).some(notifies) ? refuseInCode(source, tag, offset) : undefined
}

/** Returns true if a parameter is an argument of a function that may run it. See {@link rejectBoundNotify}. */
export const runsParameter = (statement: Tree, facts: CatalogFacts): boolean =>
  passesCommand(statement, facts, (node) => node['ParamRef'] !== undefined)

/** Returns the rejection for a statement that {@link runsParameter}, if one of these values is a NOTIFY command. */
export const rejectBoundNotify = (
  { text: source, tag, offset }: WriteStatement,
  values: readonly string[],
): RejectedStatement | undefined => (values.some(isNotifyCommand) ? refuseInCode(source, tag, offset) : undefined)

const refuseInCode = (source: string, tag: string, offset: number): RejectedStatement =>
  refuse(source, tag, offset, 'this form of NOTIFY inside a function or DO block', {
    detail: 'Listeners on other nodes would not be notified.',
    hint: 'Use PERFORM pg_notify(channel, payload), or SELECT.',
  })

function isNotifyCommand(sql: string): boolean {
  if (!/notify/i.test(sql)) return false
  const parsed = parse(sql)
  return parsed.kind === 'statements' && parsed.pieces.some(({ type }) => type === 'NotifyStmt')
}

/** Returns true if a call has such an argument, and its function may run an argument as a command. */
const passesCommand = (statement: Tree, facts: CatalogFacts, isCommand: (node: Tree) => boolean): boolean =>
  some(
    statement,
    ({ funcname, args }) =>
      funcname !== undefined && some(args, isCommand) && facts.runsGivenSql?.(names(funcname).at(-1) ?? '') === true,
  )

const bodiesOf = (type: string, body: Tree): readonly string[] => optionOf(type, body, 'as')

function optionOf(type: string, body: Tree, name: string): readonly string[] {
  const options = type === 'DoStmt' ? body['args'] : type === 'CreateFunctionStmt' ? body['options'] : undefined
  return list(options).flatMap((item) => {
    const { defname, arg } = tree(tree(item)['DefElem'])
    if (text(defname) !== name) return []
    const items = isTree(arg) && isTree(arg['List']) ? list(arg['List']['items']) : [arg]
    return items.flatMap((value) => constant(value) ?? [])
  })
}

/**
 * Uses PostgreSQL's lexer to check a function body for a NOTIFY statement, or for EXECUTE of a string with one. It
 * misses SQL that comes from outside the body, and bodies in languages that the lexer cannot read.
 */
function notifies(code: string): boolean {
  if (!/notify/i.test(code)) return false
  const found = codeTokens(code)
  return notifyingAt(found).length > 0 || executesNotify(found)
}

/** Returns the indexes of the tokens that begin a NOTIFY statement. */
function notifyingAt(found: readonly Token[]): number[] {
  let declaring = false
  return found.flatMap((token, at) => {
    const here = token.text.toLowerCase()
    if (here === 'declare') declaring = true
    if (here === 'begin') declaring = false
    const named = /^(?:"|u&"|[a-z_\u0080-\uffff])/i.test(found[at + 1]?.text ?? '')
    return here === 'notify' && !declaring && beginsStatement(found, at) && named ? [at] : []
  })
}
