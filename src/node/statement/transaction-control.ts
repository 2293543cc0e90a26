/**
 * Finds COMMIT and ROLLBACK in PL/pgSQL, and generates a procedure's instrumented copy. In the copy, each of them is
 * followed by statements that register the next transaction with the agent (session/procedures/procedures.sql).
 *
 * No lines are added, so line numbers in messages stay the same.
 *
 * @module
 */
import { quoteString } from '../../core/quote.ts'
import { parse, replaceBytes } from '../parser/parser.ts'
import type { Token } from '../parser/parser.ts'
import { beginsStatement, codeTokens } from './parse/procedural-code.ts'
import { constant, list, tree } from '../parser/tree.ts'
import type { Tree } from '../parser/tree.ts'

/** The transaction control in a procedure body. */
export interface TransactionControl {
  /** True if the body has a COMMIT or a ROLLBACK. */
  readonly ends: boolean
  /** The names of the procedures that it calls, as written. */
  readonly calls: readonly string[]
}

const openTransaction = 'CALL allwrite.open_transaction();'
/** A new transaction starts with the session's default, READ ONLY, until it is opened. */
const readWrite = 'SET TRANSACTION READ WRITE;'

const word = (found: readonly Token[], at: number): string | undefined => found[at]?.text.toLowerCase()

/** If a name of one or two parts starts at `at` and is followed by `(`, returns the index after the name. */
function calledName(found: readonly Token[], at: number): { readonly end: number } | undefined {
  const end = word(found, at + 1) === '.' ? at + 3 : at + 1
  return word(found, end) === '(' ? { end } : undefined
}

const textOf = (found: readonly Token[], from: number, end: number): string =>
  found
    .slice(from, end)
    .map((token) => token.text)
    .join('')

const isEnd = (found: readonly Token[], at: number): boolean =>
  /^(?:commit|rollback)$/.test(word(found, at) ?? '') &&
  beginsStatement(found, at) &&
  /^(?:;|and)$/.test(word(found, at + 1) ?? '')

const isCall = (found: readonly Token[], at: number): boolean =>
  word(found, at) === 'call' && beginsStatement(found, at) && calledName(found, at + 1) !== undefined

/** Returns the code of a nested DO block, and the index of its string literal. */
function codeInside(found: readonly Token[], at: number): { readonly at: number; readonly code: string } | undefined {
  if (word(found, at) !== 'do' || !beginsStatement(found, at)) return undefined
  const literal = word(found, at + 1) === 'language' ? at + 3 : at + 1
  if (literal > at + 1 && word(found, at + 2) !== 'plpgsql') return undefined
  const [, plain, dollars, body] = /^(?:'([^]*)'|(\$[^$]*\$)([^]*)\2)$/.exec(found[literal]?.text ?? '') ?? []
  const code = dollars === undefined ? plain?.replaceAll("''", "'") : body
  return code === undefined ? undefined : { at: literal, code }
}

const mentionsControl = /commit|rollback|call/i

export function readTransactionControl(code: string): TransactionControl {
  if (!mentionsControl.test(code)) return { ends: false, calls: [] }
  const found = codeTokens(code)
  const inside = found.flatMap((_, at) => {
    const block = codeInside(found, at)
    return block ? [readTransactionControl(block.code)] : []
  })
  const calls = found.flatMap((_, at) => {
    const name = isCall(found, at) ? calledName(found, at + 1) : undefined
    return name ? [textOf(found, at + 1, name.end)] : []
  })
  return {
    ends: found.some((_, at) => isEnd(found, at)) || inside.some(({ ends }) => ends),
    calls: [...calls, ...inside.flatMap((control) => control.calls)],
  }
}

/**
 * Returns true if the code ends transactions, either directly or through a procedure for whose name `ending` returns
 * true.
 */
export const mayEnd = (control: TransactionControl, ending: (name: string) => boolean): boolean =>
  control.ends || control.calls.some((called) => ending(lastName(called)))

/**
 * Returns the names of the procedures that end transactions, directly or through calls.
 * @param bodies the bodies by name; several if the name is overloaded
 * @param nameOf maps a called name, as written, to its key in `bodies`
 */
export function findTransactionEndingProcedures(
  bodies: ReadonlyMap<string, readonly TransactionControl[]>,
  nameOf: (called: string) => string,
): ReadonlySet<string> {
  const ending = new Set<string>()
  const ends = ({ ends: itself, calls }: TransactionControl): boolean =>
    itself || calls.some((called) => ending.has(nameOf(called)))
  for (let size = -1; size < ending.size;) {
    size = ending.size
    for (const [name, controls] of bodies) if (controls.some(ends)) ending.add(name)
  }
  return ending
}

/** Returns the last part of a qualified name, normalized: `"S"."Odd"` gives Odd, and `s.P` gives p. */
export const lastName = (called: string): string => {
  const quoted = /"((?:[^"]|"")*)"$/.exec(called)?.[1]
  return quoted === undefined ? called.slice(called.lastIndexOf('.') + 1).toLowerCase() : quoted.replaceAll('""', '"')
}

/** Applies replacements to a source string. Offsets are UTF-8 bytes, and replacements must be made in order. */
class Edits {
  readonly #source: Buffer
  readonly #parts: string[] = []
  #from = 0

  constructor(source: string) {
    this.#source = Buffer.from(source)
  }

  replace(start: number, end: number, text: string): void {
    this.#parts.push(this.#source.toString('utf8', this.#from, start), text)
    this.#from = end
  }

  finish(): string {
    return this.#parts.join('') + this.#source.toString('utf8', this.#from)
  }
}

const accessMode = /^(?:write|transaction_read_only)$/i

function setsTransactionMode(found: readonly Token[], at: number): boolean {
  const name = /^(?:local|session)$/.test(word(found, at + 1) ?? '') ? at + 2 : at + 1
  return /^transaction(?:_isolation|_read_only|_deferrable)?$/.test(word(found, name) ?? '')
}

/** Skips the SET statements that follow a COMMIT, up to the last SET TRANSACTION, because that must precede any query. */
function afterSettings(found: readonly Token[], from: number): number {
  let settled = from
  // `set` may also be a variable.
  for (
    let at = from;
    word(found, at) === 'set' && /^[\w"]/.test(word(found, at + 1) ?? '');
    at = statementEnd(found, at)
  )
    if (setsTransactionMode(found, at)) settled = statementEnd(found, at)
  return settled
}

/** Returns the index after the next semicolon. */
function statementEnd(found: readonly Token[], from: number): number {
  const end = found.findIndex((token, at) => at >= from && token.text === ';')
  return end === -1 ? found.length : end + 1
}

/** Skips compiler options such as `#variable_conflict use_column`, which must come first. */
function afterOptions(found: readonly Token[]): number {
  let at = 0
  while (word(found, at) === '#') at += 3
  return at
}

function isDeclaration(found: readonly Token[], at: number): boolean {
  const section = found.slice(0, at).findLast(({ text }) => /^(?:declare|begin)$/i.test(text))
  return section?.text.toLowerCase() === 'declare'
}

/** Returns true for any CALL or DO statement, even if its name or code cannot be read. */
function runsOtherCode(found: readonly Token[], at: number): boolean {
  const command = word(found, at)
  if ((command !== 'call' && command !== 'do') || !beginsStatement(found, at)) return false
  // `call varchar(9);` may declare a variable, and MERGE has THEN DO NOTHING.
  if (isDeclaration(found, at)) return false
  if (command === 'do') return word(found, at + 1) !== 'nothing'
  let end = at + 2
  while (word(found, end) === '.') end += 2
  return (
    word(found, end) === '(' &&
    /^[\w"\P{ASCII}]/u.test(word(found, at + 1) ?? '') &&
    !continuesCase.test(word(found, at + 1) ?? '')
  )
}

/** The keywords that can stand between a column named `call` and a parenthesis, as in `THEN call ELSE (…)`. */
const continuesCase = /^(?:else|when|and|or|in|between|like|ilike|operator)$/

/** Ends a block that runs as a subtransaction, in which COMMIT and ROLLBACK fail (2D000). */
const endAtomic = 'EXCEPTION WHEN invalid_transaction_termination THEN RAISE; END;'

/** The instrumented copies that replace a called name. */
export interface CalledCopy {
  /** Qualified with the schema. */
  readonly name: string
  readonly schema: string
}

const checkCall = (called: string, { schema }: CalledCopy): string =>
  `CALL allwrite.check_call(${quoteString(JSON.stringify([called]))}, '${schema}'); `

/** `lock` may also be a variable, or a column after THEN in an SQL statement. */
function isLock(found: readonly Token[], at: number): boolean {
  if (word(found, at) !== 'lock' || !beginsStatement(found, at) || isDeclaration(found, at)) return false
  const words = found.slice(at, statementEnd(found, at)).map(({ text }) => text)
  return parse(words.join(' ')).kind === 'statements'
}

/** COMMIT keeps ROW_COUNT, but the SET after it does not. Only a statement that processes as many rows can restore it. */
const saveRowCount =
  ' DECLARE allwrite_count bigint; allwrite_found found%TYPE; allwrite_rows pg_catalog.refcursor;' +
  ' BEGIN GET DIAGNOSTICS allwrite_count = ROW_COUNT;'
const restoreRowCount =
  ' allwrite_found := found; OPEN allwrite_rows NO SCROLL FOR SELECT pg_catalog.generate_series(1, allwrite_count);' +
  ' MOVE FORWARD ALL FROM allwrite_rows; CLOSE allwrite_rows; found := allwrite_found; END;'

/**
 * Returns the body of the instrumented copy. The original is nested in an outer block that opens the transaction first,
 * so an exception that the original catches does not undo the opening.
 * @param renamed returns the replacement for a called name as written, or undefined to keep it
 */
export function instrumentBody(code: string, renamed: (called: string) => CalledCopy | undefined): string {
  const found = codeTokens(code)
  const edits = new Edits(code)
  const endBefore = (at: number): number => found[at - 1]?.end ?? 0
  const readsRowCount = /row_count/i.test(code)
  const first = found[afterOptions(found)]
  if (first) edits.replace(first.start, first.start, `BEGIN ${openTransaction} `)
  for (let at = 0; at < found.length; at++) {
    const name = isCall(found, at) ? calledName(found, at + 1) : undefined
    const start = found[at]?.start ?? 0
    const called = name ? textOf(found, at + 1, name.end) : ''
    const instead = name && renamed(called)
    if (name && instead !== undefined) {
      edits.replace(start, start, checkCall(called, instead))
      edits.replace(found[at + 1]?.start ?? 0, endBefore(name.end), instead.name)
    }
    if (isLock(found, at)) edits.replace(start, start, 'CALL allwrite.check_lock(); ')
    const block = codeInside(found, at)
    if (block) {
      edits.replace(
        found[block.at]?.start ?? 0,
        endBefore(block.at + 1),
        quoteString(instrumentBody(block.code, renamed)),
      )
    }
    // A ROLLBACK in code that is not instrumented would undo the read-only guard, and open no transaction.
    if (!block && instead === undefined && runsOtherCode(found, at)) {
      at = statementEnd(found, at) - 1
      edits.replace(start, start, 'BEGIN ')
      edits.replace(endBefore(at + 1), endBefore(at + 1), ` ${endAtomic}`)
    }
    if (!isEnd(found, at)) continue
    const end = statementEnd(found, at)
    const settled = afterSettings(found, end)
    // The procedure's own SET also resets ROW_COUNT.
    const [save, restore] = readsRowCount && settled === end ? [saveRowCount, restoreRowCount] : ['', '']
    // A chained transaction inherits its access mode.
    const isChained = word(found, at + 2) === 'chain'
    const hasMode = isChained || found.slice(end, settled).some(({ text }) => accessMode.test(text))
    const applyDefault = `CALL allwrite.apply_read_only_default(${hasMode});`
    edits.replace(endBefore(end), endBefore(end), isChained ? save : `${save} ${readWrite}`)
    edits.replace(endBefore(settled), endBefore(settled), ` ${applyDefault} ${openTransaction}${restore}`)
  }
  const last = found.at(-1)
  if (last) edits.replace(last.end, last.end, last.text === ';' ? ' END' : '; END')
  return edits.finish()
}

/** Rewrites a CALL to call another procedure with the same arguments. */
export function renameCall(source: string, instead: string): string {
  const found = codeTokens(source)
  const name = calledName(found, 1)
  if (name === undefined) return source
  return replaceBytes(source, found[1]?.start ?? 0, found[name.end - 1]?.end ?? 0, instead)
}

/** The name that a CALL calls, as written. */
export function nameCalled(source: string): string | undefined {
  const found = codeTokens(source)
  const name = calledName(found, 1)
  return name && textOf(found, 1, name.end)
}

/** Returns the code of a PL/pgSQL DO block, or undefined for another language. */
export function codeOfDo(body: Tree): string | undefined {
  const option = (name: string): string | undefined =>
    list(body['args']).flatMap((item) => {
      const { defname, arg } = tree(tree(item)['DefElem'])
      return defname === name ? (constant(arg) ?? []) : []
    })[0]
  return (option('language') ?? 'plpgsql') === 'plpgsql' ? option('as') : undefined
}

/** Wraps code in a DO block. */
export const doBlock = (code: string): string => `DO LANGUAGE plpgsql ${quoteString(code)}`
