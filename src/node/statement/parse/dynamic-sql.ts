/**
 * Follows the strings of a PL/pgSQL body to its EXECUTE statements.
 *
 * @module
 */
import type { Token } from '../../parser/parser.ts'
import { beginsStatement, codeTokens } from './procedural-code.ts'

/** Returns the text of a string literal without its quotes, or undefined for another token. Escapes become spaces. */
const literalText = ({ text: source }: Token): string | undefined => {
  const [quote] = /^(?:e?'|\$[^$]*\$)/i.exec(source) ?? []
  if (quote === undefined) return undefined
  return source.slice(quote.length, quote.endsWith("'") ? -1 : -quote.length).replaceAll(/\\[nrt]/g, ' ')
}

/** Returns true if the token is a string in which a NOTIFY statement begins. The string may end in the middle of it. */
function holdsNotify(token: Token): boolean {
  const source = literalText(token)
  if (source === undefined) return false
  // An unterminated quote after the keyword would stop the lexer.
  return [...source.matchAll(/notify\b/gi)].some(({ index }) => {
    const before = codeTokens(`${source.slice(0, index)}notify`)
    return before.at(-1)?.text === 'notify' && beginsStatement(before, before.length - 1)
  })
}

/** Splits PL/pgSQL code into its statements and declarations. A condition counts as a statement. */
function statementsOf(found: readonly Token[]): Token[][] {
  const statements: Token[][] = []
  let openCases = 0
  for (const [at, token] of found.entries()) {
    const [word, before] = [token.text.toLowerCase(), found[at - 1]?.text.toLowerCase()]
    const begins = before === ';' || (openCases === 0 && (beginsStatement(found, at) || before === 'declare'))
    if (begins) statements.push([])
    statements.at(-1)?.push(token)
    // THEN and ELSE do not end a statement inside a CASE expression.
    if (begins) openCases = 0
    else if (word === 'case' && before !== 'end') openCases += 1
    else if (word === 'end' && openCases > 0) openCases -= 1
  }
  return statements
}

/** The value of an assignment or declaration follows one of these. */
const valueWords: ReadonlySet<string> = new Set([':=', '=', 'default', 'select'])

/** Returns the variable that a statement or declaration assigns, in lower case. */
function assignedVariable(words: readonly string[]): string | undefined {
  if (['for', 'foreach'].includes(words[0] ?? '')) return words[1]
  if (['select', 'with'].includes(words[0] ?? '')) {
    const into = words.findIndex((word, at) => word === 'into' && !['insert', 'merge'].includes(words[at - 1] ?? ''))
    return into === -1 ? undefined : words.slice(into + 1).find((word) => word !== 'strict')
  }
  const isCommand = /^(?:if|elsif|when|case|while|raise|perform|execute|insert|update|delete|return)$/.test(
    words[0] ?? '',
  )
  return !isCommand && words.some((word) => [':=', '=', 'default'].includes(word)) ? words[0] : undefined
}

/** The right operand of these is a key, which is no part of the result. */
const keyOperators: ReadonlySet<string> = new Set(['->', '->>', '?'])

/** Returns true if a string with a NOTIFY statement reaches an EXECUTE, directly or through variables. */
export function executesNotify(found: readonly Token[]): boolean {
  const statements = statementsOf(found)
  const variables = new Set<string>()
  const carries = (token: Token, at: number, statement: readonly Token[]): boolean =>
    !keyOperators.has(statement[at - 1]?.text ?? '') && (variables.has(token.text.toLowerCase()) || holdsNotify(token))
  for (let known = -1; known < variables.size;) {
    known = variables.size
    for (const statement of statements) {
      const words = statement.map((token) => token.text.toLowerCase())
      const variable = assignedVariable(words)
      if (variable !== undefined && statement.some(carries)) variables.add(variable)
      if (words[0] !== 'execute') continue
      // The parameters after USING are not executed.
      const end = words.findIndex((word) => word === 'using' || word === 'into')
      if (statement.slice(0, end === -1 ? undefined : end).some(carries)) return true
    }
  }
  return false
}

/** The tokens that may precede the first string of an expression without changing how its value begins. */
const transparent: ReadonlySet<string> = new Set(['(', 'format', 'concat', 'pg_catalog', '.'])

/**
 * Returns true if the code may run a command that it has received. That is so unless each of its commands begins with one of its own
 * words, as in `EXECUTE format('INSERT INTO %I …')`.
 */
export function runsGivenSql(code: string): boolean {
  const statements = statementsOf(codeTokens(code)).map((found) => ({
    found,
    words: found.map((token) => token.text.toLowerCase()),
  }))
  const followed = new Set<string>()
  const isOwn = (expression: readonly Token[]): boolean => {
    const first = expression.find((token) => !transparent.has(token.text.toLowerCase()))
    if (first === undefined) return false
    const literal = literalText(first)
    if (literal !== undefined) return /^[\s(]*[a-z][^;]*$/i.test(literal)
    const variable = first.text.toLowerCase()
    if (followed.has(variable)) return true
    followed.add(variable)
    const values = statements
      .filter(({ words }) => assignedVariable(words) === variable)
      .map(({ found, words }) => found.slice(words.findIndex((word) => valueWords.has(word)) + 1))
    const sources = values.filter(([head]) => head?.text.toLowerCase() !== variable)
    return sources.length > 0 && sources.every(isOwn)
  }
  return statements.some(({ found, words }) => words[0] === 'execute' && !isOwn(found.slice(1)))
}
