/**
 * Wraps PostgreSQL's own parser (libpg-query, WASM) and returns its result as data: statements with their offsets, a
 * syntax error, or "too complex".
 *
 * @module
 */
import { assert } from '../../core/errors.ts'
import { isTree, list, tree, unwrap } from './tree.ts'
import type { Tree } from './tree.ts'

/** One statement of a SQL string. */
export interface ParsedStatement {
  /** Node type, such as `InsertStmt`. */
  readonly type: string
  readonly body: Tree
  /** The wrapper `{type: body}`, for walks. */
  readonly node: Tree
  /** The exact source, without its `;`. */
  readonly source: string
  /** The number of code points before `source` in the SQL string. */
  readonly offset: number
}

export type Parsed =
  | { readonly kind: 'statements'; readonly pieces: readonly ParsedStatement[] }
  | { readonly kind: 'syntax_error' }
  /** The parser ran out of stack or memory. Nothing is known about the SQL. */
  | { readonly kind: 'too_complex' }

type Library = typeof import('libpg-query')

let loaded: Library | undefined

/** Loads the parser, which reserves 128 MiB. Must resolve before {@link parse} is called. Idempotent. */
export async function loadParser(): Promise<void> {
  const imported = await import('libpg-query')
  await imported.loadModule()
  loaded = imported
}

function library(): Library {
  assert(loaded !== undefined, 'the parser is loaded before its first use')
  return loaded
}

/**
 * Parses a SQL string. If it contains one statement, that statement's source is the whole string, including surrounding
 * comments.
 */
export function parse(source: string): Parsed {
  // A lone surrogate has no UTF-8 form, so the parser's offsets would not match the string.
  if (/\p{Cs}/u.test(source)) return { kind: 'syntax_error' }
  if (source.includes('\0')) return { kind: 'syntax_error' }
  if (source === '') return { kind: 'statements', pieces: [] }
  const { parseSync, SqlError } = library()
  let raw: unknown
  try {
    raw = parseSync(source)
  } catch (error) {
    if (error instanceof SqlError && !/stack depth|memory/.test(error.message)) return { kind: 'syntax_error' }
    return { kind: 'too_complex' }
  }
  const statements = list(tree(raw)['stmts']).map(tree)
  const only = statements[0]
  if (statements.length === 1 && only !== undefined) {
    return { kind: 'statements', pieces: [piece(only, blankEmptyStatements(only, source), 0)] }
  }
  return { kind: 'statements', pieces: slices(statements, source) }
}

/**
 * Parses a CREATE FUNCTION in PL/pgSQL. Returns undefined if that fails. The parser has no catalog, so it also rejects
 * some valid uses of user-defined types.
 */
export function parseProcedural(definition: string): Tree | undefined {
  const { parsePlPgSQLSync } = library()
  try {
    const functions = list(tree(parsePlPgSQLSync(definition))['plpgsql_funcs'])
    return functions.length === 1 ? tree(functions[0]) : undefined
  } catch {
    return undefined
  }
}

/** Replaces the semicolons before a statement with spaces. Its first token is then its keyword, and all positions stay. */
function blankEmptyStatements(statement: Tree, source: string): string {
  const start = number(statement['stmt_location'])
  if (start === 0 || !source.slice(0, start).includes(';')) return source
  const utf8 = Buffer.from(source)
  for (const semicolon of tokens(utf8.toString('utf8', 0, start))) utf8.write(' ', semicolon.start)
  return utf8.toString()
}

function piece(statement: Tree, source: string, offset: number): ParsedStatement {
  const node = tree(statement['stmt'])
  return { ...unwrap(node), node, source, offset }
}

function slices(statements: readonly Tree[], source: string): ParsedStatement[] {
  const utf8 = Buffer.from(source)
  let before = 0
  let offset = 0
  return statements.map((statement) => {
    const start = number(statement['stmt_location'])
    const length = number(statement['stmt_len'])
    offset += codePoints(utf8.toString('utf8', before, start))
    before = start
    if (start > 0) shiftLocations(statement, start)
    return piece(statement, utf8.toString('utf8', start, length === 0 ? utf8.length : start + length), offset)
  })
}

/** Makes the tree's locations count from the start of the statement's own source. An unknown location is -1. */
function shiftLocations(statement: Tree, start: number): void {
  some(statement, (node) => {
    const location = number(node['location'])
    if (location >= start) Object.assign(node, { location: location - start })
    return false
  })
}

function number(value: unknown): number {
  return typeof value === 'number' ? value : 0
}

function codePoints(value: string): number {
  let count = 0
  for (const _ of value) count++
  return count
}

/** A token and its range in UTF-8 bytes. */
export interface Token {
  readonly start: number
  readonly end: number
  readonly text: string
}

/** libpg-query puts these characters into its JSON without escaping them, and then cannot parse it. */
// oxlint-disable-next-line no-control-regex
const unescaped = /[\u0001-\u0008\v\f\u000E-\u001F]/g

/** Returns the tokens of a valid SQL string, without comments. */
export function tokens(source: string): readonly Token[] {
  const scanned = source.replaceAll(unescaped, ' ')
  const original = scanned === source ? undefined : Buffer.from(source)
  return library()
    .scanSync(scanned)
    .tokens.filter((token) => !token.text.startsWith('--') && !token.text.startsWith('/*'))
    .map(({ start, end, text }) => ({ start, end, text: original?.toString('utf8', start, end) ?? text }))
}

/** Replaces a range of UTF-8 bytes. */
export function replaceBytes(source: string, start: number, end: number, replacement: string): string {
  const utf8 = Buffer.from(source)
  return utf8.toString('utf8', 0, start) + replacement + utf8.toString('utf8', end)
}

/**
 * Calls `visit` on every object in the tree, whether or not it is a `{NodeType: body}` wrapper. Returns true as soon as
 * `visit` does.
 */
export function some(value: unknown, visit: (node: Tree) => boolean): boolean {
  const stack: unknown[] = [value]
  while (stack.length > 0) {
    const next = stack.pop()
    if (Array.isArray(next)) for (const item of next as unknown[]) stack.push(item)
    else if (isTree(next)) {
      if (visit(next)) return true
      for (const field in next) stack.push(next[field])
    }
  }
  return false
}
