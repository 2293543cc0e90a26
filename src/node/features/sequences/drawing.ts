/**
 * From which sequences a statement may draw, as far as texts tell: names of the tables that it inserts into, of the sequences that it draws from, of the functions
 * that it calls; and, with a `*` before them, of tables whose triggers alone it may fire. The server knows what is behind them (numbering.sql).
 *
 * Texts are read loosely, words in literals too: who asks for a numbering that he does not need loses some milliseconds. What they do not tell, such
 * as an INSERT that a function puts together, draws from the node's own share.
 *
 * @module
 */
import type { ClassifiedStatement } from '../../statement/contract.ts'

const dialects = {
  javascript: { letter: String.raw`[\p{L}_]`, inside: String.raw`[\p{L}\p{N}_$]` },
  postgresql: { letter: '[[:alpha:]_]', inside: '[[:alnum:]_$]' },
} as const

/**
 * A pattern that finds in its groups: 1. the table of an INSERT or COPY, what an ALTER may give other numbers; 2. the table of an UPDATE or DELETE; 3. the sequence of a nextval(); 4. what else is called.
 * Each word is looked at once, however long it is.
 */
export const drawingOf = (dialect: keyof typeof dialects): string => {
  const { letter, inside } = dialects[dialect]
  const identifier = `(?:"[^"]+"|${letter}${inside}*(?!${inside}))`
  const name = String.raw`(${identifier}(?:\s*\.\s*${identifier})?)`
  const places = [
    String.raw`(?:into|copy|alter\s+(?:table|sequence)(?:\s+if\s+exists)?(?:\s+only)?)\s+${name}`,
    String.raw`(?:update|delete\s+from)\s+(?:only\s+)?${name}`,
    String.raw`nextval\s*\(\s*'${name}'`,
    String.raw`${name}(?=\s*\()`,
  ]
  return `(?<!${inside})(?:${places.join('|')})`
}

const drawing = new RegExp(drawingOf('javascript'), 'giu')
const inserting = /\b(?:into|copy|nextval|default|alter\s+sequence|alter\s+table\b.*\btype)\b/is
/** Rows stand behind the names. */
const charactersMax = 16_384

const none: readonly string[] = []

const read = (text: string): readonly string[] => {
  const names = new Set<string>()
  // UPDATE … SET id = DEFAULT.
  const fires = /\bdefault\b/i.test(text.slice(0, charactersMax)) ? '' : '*'
  for (const [, inserted, changed, sequence, called] of text.slice(0, charactersMax).matchAll(drawing)) {
    names.add(inserted ?? sequence ?? called ?? `${fires}${changed}`)
  }
  return names.size === 0 ? none : [...names]
}

/** Of prepared statements, which come again. */
const known = new WeakMap<ClassifiedStatement, readonly string[]>()

export const drawnNames = (statement: ClassifiedStatement | undefined): readonly string[] => {
  if (statement?.kind !== 'write' && statement?.kind !== 'copy_in') return none
  let names = known.get(statement)
  if (names === undefined) {
    // What runs no code of users draws only where it says so.
    const may =
      statement.kind === 'copy_in' ||
      (statement.opaque && !statement.ddl) ||
      inserting.test(statement.text.slice(0, charactersMax))
    known.set(statement, (names = may ? read(statement.text) : none))
  }
  return names
}
