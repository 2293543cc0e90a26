/**
 * Finds the tables that a SQL string writes or whose rows it locks, to predict the best node for its transaction. It
 * cannot see writes by functions and triggers, but a wrong prediction costs at most a conflict. Pure.
 *
 * @module
 */

/** Only this many characters at the start of a SQL string are examined. */
const textMax = 4_096

/**
 * Matches, in order: white space, comments, strings and dollar quotes; a quoted identifier; a word; any other
 * character.
 */
const tokens =
  /\s+|--[^\n]*|\/\*.*?\*\/|[eE]'(?:[^'\\]|''|\\.)*'|'(?:[^']|'')*'|\$(\w*)\$.*?\$\1\$|"((?:[^"]|"")*)"|([\p{L}_][\p{L}\p{N}_$]*)|(.)/gsu

interface Token {
  /** A word in lower case, a quoted identifier, or a single other character. */
  readonly text: string
  readonly isName: boolean
  /** True for a quoted identifier, which cannot be a keyword. */
  readonly isQuoted: boolean
}

function tokensOf(text: string, countMax = Infinity): Token[] {
  const found: Token[] = []
  for (const [, , quoted, word, sign] of text.slice(0, textMax).matchAll(tokens)) {
    if (quoted !== undefined) found.push({ text: quoted.replaceAll('""', '"'), isName: true, isQuoted: true })
    else if (word !== undefined) found.push({ text: word.toLowerCase(), isName: true, isQuoted: false })
    else if (sign !== undefined) found.push({ text: sign, isName: false, isQuoted: false })
    if (found.length === countMax) break
  }
  return found
}

/**
 * After these words, UPDATE is not followed by a table name: ON CONFLICT DO UPDATE, MERGE … THEN UPDATE, ON UPDATE
 * CASCADE and trigger events.
 */
const notBeforeUpdate: ReadonlySet<string> = new Set(['do', 'then', 'on', 'or', 'before', 'after', 'of'])

/**
 * Returns the distinct table names as the catalog stores them. They are unqualified, because the search_path is not
 * known here.
 */
export function writtenTables(text: string): readonly string[] {
  const all = tokensOf(text)
  const written = new Set<string>()
  const read = new Set<string>()
  let locks = false
  const word = (at: number): string | undefined => {
    const token = all[at]
    return token === undefined || token.isQuoted ? undefined : token.text
  }
  /** Skips ONLY and TABLE, and returns the last part of the qualified name that follows. */
  const nameAt = (start: number): string | undefined => {
    let at = start
    while (word(at) === 'only' || word(at) === 'table') at++
    while (all[at + 1]?.text === '.' && all[at + 2]?.isName === true) at += 2
    return all[at]?.isName === true ? all[at]?.text : undefined
  }
  const take = (into: Set<string>, at: number): void => {
    const name = nameAt(at)
    if (name !== undefined) into.add(name)
  }
  for (let at = 0; at < all.length; at++) {
    const before = word(at - 1)
    switch (word(at)) {
      case 'into':
        if (before === 'insert' || before === 'merge') take(written, at + 1)
        break
      case 'update':
        if (before === 'for' || before === 'key') locks = true
        else if (!notBeforeUpdate.has(before ?? '')) take(written, at + 1)
        break
      case 'share':
        if (before === 'for' || before === 'key') locks = true
        break
      case 'from':
        take(before === 'delete' ? written : read, at + 1)
        break
      case 'join':
        take(read, at + 1)
        break
      case 'lock':
        if (at === 0 && locksFirst(text)) take(written, at + 1)
        break
      case 'truncate':
        take(written, at + 1)
        break
      case 'copy':
        if (at === 0 && all.find(({ text: one }) => one === 'from' || one === 'to')?.text === 'from') take(written, 1)
        break
      default:
    }
  }
  return locks ? [...new Set([...written, ...read])] : [...written]
}

/**
 * Returns true if the SQL locks rows or a table before writing, so that competing transactions should wait. Excludes
 * ACCESS SHARE, which pg_dump takes on the tables that it reads.
 */
export const locksFirst = (text: string): boolean =>
  /\bfor\s+(?:no\s+key\s+)?update\b|^\s*lock\b(?!.*\baccess\s+share\b)/is.test(text)

/** Returns true if the SQL starts with BEGIN or START TRANSACTION. */
export const beginsTransaction = (text: string): boolean => /^(?:begin|start)$/.test(tokensOf(text, 1)[0]?.text ?? '')

/** Normalizes a transaction's first statement by removing the literals that change between calls. */
export const shapeOf = (text: string): string =>
  text
    .slice(0, shapeMax)
    .replaceAll(/'(?:[^']|'')*'|\b\d+(?:\.\d+)?\b/g, '?')
    .replaceAll(/\s+/g, ' ')
    .trim()
    .toLowerCase()

/** Statements count as the same if this many leading characters match. */
const shapeMax = 256
