/**
 * The tables that a statement's text names as written, or whose rows it locks: for a guess where its transaction runs best. What functions
 * and triggers write is not in a text; a guess that is wrong costs a conflict, no more. Pure.
 *
 * @module
 */

/** Of a longer text only its beginning is looked at, characters. */
const textMax = 4_096

/** Blanks, comments, strings and dollar quotes; a quoted name; a word; anything else. */
const tokens =
  /\s+|--[^\n]*|\/\*.*?\*\/|[eE]'(?:[^'\\]|''|\\.)*'|'(?:[^']|'')*'|\$(\w*)\$.*?\$\1\$|"((?:[^"]|"")*)"|([\p{L}_][\p{L}\p{N}_$]*)|(.)/gsu

interface Token {
  /** A word in lower case, or the sign. */
  readonly text: string
  readonly isName: boolean
  /** No key word. */
  readonly isQuoted: boolean
}

function tokensOf(text: string): Token[] {
  const found: Token[] = []
  for (const [, , quoted, word, sign] of text.slice(0, textMax).matchAll(tokens)) {
    if (quoted !== undefined) found.push({ text: quoted.replaceAll('""', '"'), isName: true, isQuoted: true })
    else if (word !== undefined) found.push({ text: word.toLowerCase(), isName: true, isQuoted: false })
    else if (sign !== undefined) found.push({ text: sign, isName: false, isQuoted: false })
  }
  return found
}

/** Words in front of UPDATE behind which no table is named: ON CONFLICT DO UPDATE, MERGE … THEN UPDATE, ON UPDATE CASCADE, triggers' events. */
const notBeforeUpdate: ReadonlySet<string> = new Set(['do', 'then', 'on', 'or', 'before', 'after', 'of'])

/** The names without their schemas, as the catalog has them: a search_path is not known here. Each once. */
export function writtenTables(text: string): readonly string[] {
  const all = tokensOf(text)
  const written = new Set<string>()
  const read = new Set<string>()
  let locks = false
  const word = (at: number): string | undefined => {
    const token = all[at]
    return token === undefined || token.isQuoted ? undefined : token.text
  }
  /** Behind ONLY and TABLE: the last part of the name that begins there. */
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

/** The text locks rows, or a table, before it writes: whoever does the same is to wait. Not pg_dump, which locks what it reads. */
export const locksFirst = (text: string): boolean =>
  /\bfor\s+(?:no\s+key\s+)?update\b|^\s*lock\b(?!.*\baccess\s+share\b)/is.test(text)

/** What a transaction's first statement is known by: its text without what changes from call to call. */
export const shapeOf = (text: string): string =>
  text
    .slice(0, shapeMax)
    .replaceAll(/'(?:[^']|'')*'|\b\d+(?:\.\d+)?\b/g, '?')
    .replaceAll(/\s+/g, ' ')
    .trim()
    .toLowerCase()

/** Statements that begin alike so far count as the same, characters. */
const shapeMax = 256
