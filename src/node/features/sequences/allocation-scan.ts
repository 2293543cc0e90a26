/**
 * Scans a SQL string for names through which it may allocate sequence values: tables that it inserts into, sequences
 * that it passes to nextval(), and functions that it calls. The prefix `*` marks a table that matters only for its
 * triggers. In opaque code, it also finds the relations of FROM clauses, with the prefix `?`, because a view or
 * function that selects from a sequence reads this node's file. The server resolves the names to sequences (active-range.sql).
 *
 * The scan is approximate and also matches words in literals. Requesting an unneeded active range costs only a few
 * milliseconds. Allocations that the scan misses, such as an INSERT that a function builds dynamically, use the node's
 * own share, and are checked afterwards (reading/scans.sql).
 *
 * @module
 */
import type { ClassifiedStatement } from '../../feature-api.ts'

/** Stands for the names of all sequences. */
export const everySequence = '*every sequence'

/** Stands for the functions of all event triggers. */
export const eventTriggers = '*event triggers'

/** As in PostgreSQL's lexer, every character outside ASCII is a letter. The server's regular expressions use these classes too. */
const letter = String.raw`[^\u0000-\u0040\u005b-\u005e\u0060\u007b-\u007f]`
const inside = String.raw`[^\u0000-\u0023\u0025-\u002f\u003a-\u0040\u005b-\u005e\u0060\u007b-\u007f]`

/**
 * Returns a pattern with four capture groups:
 * 1. the table of an INSERT or COPY, or the object of an ALTER that may change a sequence;
 * 2. the table of an UPDATE or DELETE;
 * 3. the sequence of a nextval() call, or one whose position is selected;
 * 4. any other called function.
 *
 * It matches without a group if dynamic SQL selects the position of a sequence.
 *
 * The pattern scans each word once, however long it is.
 */
export const allocationPattern = (): string => {
  const identifier = `(?:"[^"]+"|${letter}${inside}*(?!${inside}))`
  const name = String.raw`(${identifier}(?:\s*\.\s*${identifier})?)`
  const selects = String.raw`(?:last_value|is_called)[^;(']{0,48}\sfrom\s+`
  const places = [
    String.raw`(?:into|copy|alter\s+(?:table|sequence)(?:\s+if\s+exists)?(?:\s+only)?)\s+${name}`,
    String.raw`(?:update|delete\s+from)\s+(?:only\s+)?${name}`,
    String.raw`(?:nextval\s*\(\s*'|${selects})${name}`,
    `${selects}[%']`,
    String.raw`${name}(?=\s*\()`,
  ]
  return `(?<!${inside})(?:${places.join('|')})`
}

/** Returns a pattern whose group is a name that may be an item of a FROM clause. */
export const fromItemPattern = (): string => {
  const identifier = `(?:"[^"]{1,63}"|${letter}${inside}*(?!${inside}))`
  const start = String.raw`(?:(?<!${inside})(?:from|join|table)(?!${inside})|,)`
  return String.raw`${start}\s*(?:only\s+)?(?!(?:from|join|table)\s)(${identifier}(?:\.${identifier})?)`
}

const fromItem = new RegExp(fromItemPattern(), 'giu')
const allocationRegExp = new RegExp(allocationPattern(), 'giu')
const inserting = /\b(?:into|copy|nextval|default|alter\s+sequence|alter\s+table\b.*\btype)\b/is
/** How much of a statement is scanned. Row data follows the names. */
const charactersMax = 16_384

/** Ends in ASCII, because the text of a multibyte client encoding is decoded byte by byte. */
const headOf = (text: string): string => {
  let end = charactersMax
  if (text.length <= end) return text
  while (end > 0 && text.codePointAt(end - 1)! > 0x7f) end--
  return text.slice(0, end)
}

const none: readonly string[] = []

const read = (text: string): readonly string[] => {
  const names = new Set<string>()
  // UPDATE … SET id = DEFAULT.
  const fires = /\bdefault\b/i.test(headOf(text)) ? '' : '*'
  for (const [, inserted, changed, sequence, called] of headOf(text).matchAll(allocationRegExp)) {
    names.add(inserted ?? sequence ?? called ?? (changed === undefined ? everySequence : `${fires}${changed}`))
  }
  return names.size === 0 ? none : [...names]
}

const readFromItems = (text: string): string[] => {
  const [clauses = ''] = /\b(?:from|table)\b.*/is.exec(headOf(text)) ?? []
  // reading/statement.ts has already dealt with these sequences.
  const rest = text.includes('allwrite.scanned_position(') ? clauses.replaceAll(/FROM ONLY \S+/g, '') : clauses
  return [...new Set([...rest.matchAll(fromItem)].map(([, name]) => `?${name}`))]
}

/** Returns true if the statement may select from a sequence without the rewrite of reading/statement.ts. */
export const mayScanSequences = (statement: ClassifiedStatement | undefined): boolean =>
  statement?.kind === 'write' &&
  statement.opaque &&
  (!statement.ddl || /^(?:CREATE TABLE AS|SELECT|DO)/.test(statement.tag))

/** Caches the names, because prepared statements run repeatedly. */
const known = new WeakMap<ClassifiedStatement, readonly string[]>()

export const findAllocatingNames = (statement: ClassifiedStatement | undefined): readonly string[] => {
  if (statement?.kind !== 'write' && statement?.kind !== 'copy_in') return none
  let names = known.get(statement)
  if (names === undefined) {
    // A statement that runs no user code allocates values only if its own text shows it.
    const may =
      statement.kind === 'copy_in' ||
      (statement.opaque && !statement.ddl) ||
      (statement.provenCode === true && statement.sequences?.length !== 0) ||
      inserting.test(headOf(statement.text))
    names = may ? read(statement.text) : none
    if (mayScanSequences(statement)) names = [...names, ...readFromItems(statement.text)]
    if (statement.kind === 'write' && statement.ddl) names = [...names, eventTriggers]
    known.set(statement, names)
  }
  return names
}
