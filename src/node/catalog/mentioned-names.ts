/**
 * Finds the names that a DDL command may look up when another node replays it. An extra name can only cause an extra
 * conflict, so every string in the parse tree counts, except those that only label something new. Literals and function
 * bodies can hold names too, as in `nextval('s')`, so they are split into words.
 *
 * @module
 */
import type { ObjectName } from './renames.ts'
import { some } from '../parser/parser.ts'
import { isTree, list, text, tree, type Tree } from '../parser/tree.ts'

/** PostgreSQL truncates a name to this many bytes. */
const nameBytes = 63

const truncated = (name: string): string => {
  const bytes = Buffer.from(name)
  if (bytes.length <= nameBytes) return name
  let end = nameBytes
  while (((bytes[end] ?? 0) & 0xc0) === 0x80) end--
  return bytes.toString('utf8', 0, end)
}

const plain = String.raw`[A-Za-z_\x80-\uffff][\w$\x80-\uffff]*`
const quoted = String.raw`"(?:[^"]|""){1,255}"`
const identifier = `${quoted}|${plain}`
const identifiers = new RegExp(identifier, 'g')
/**
 * Matches each identifier and the one that it qualifies. A quote may be unbalanced, as in the literal `5" disk`, so the
 * pattern consumes nothing and tries every quote as an opening one.
 */
const everyWord = new RegExp(String.raw`(?=(${quoted}|(?<![\w\x80-\uffff])${plain})(?:\s*\.\s*(${identifier}))?)`, 'g')

/** Converts an identifier to its name. PostgreSQL folds only ASCII letters. */
const nameOf = (word: string): string =>
  truncated(
    word.startsWith('"')
      ? word.slice(1, -1).replaceAll('""', '"')
      : word.replaceAll(/[A-Z]+/g, (letters) => letters.toLowerCase()),
  )

/** Returns the names in a well-formed list or dotted path of identifiers. */
export const namesIn = (source: string): string[] => [...source.matchAll(identifiers)].map(([word]) => nameOf(word))

/** Returns everything in free text that may be a name. */
const wordsOf = (source: string): ObjectName[] =>
  [...source.matchAll(everyWord)].flatMap(([, first = '', second]) => [
    { schema: undefined, name: nameOf(first) },
    ...(second === undefined ? [] : [{ schema: nameOf(first), name: nameOf(second) }]),
  ])

/** Fields whose list of strings is a qualified name, so that only its first name is looked up in the search path. */
const pathFields = new Set(['names', 'funcname', 'objname', 'items'])
/** The field of each node type that labels something new and refers to nothing. */
const labels: Readonly<Record<string, string>> = { ColumnDef: 'colname', ResTarget: 'name', CommentStmt: 'comment' }

const stringOf = (node: unknown): string | undefined => text(tree(tree(node)['String'])['sval'])

export interface MentionedNames {
  /** A name without a schema is looked up in the search path, or is the name of a schema or role. */
  readonly mentioned: readonly ObjectName[]
  /** Whether a literal or a function body may contain a name with Unicode escapes, which `mentioned` then lacks. */
  readonly hasEscapes: boolean
}

export const mentionedNames = (command: Tree): MentionedNames => {
  let hasEscapes = false
  const names = new Map<string, ObjectName>()
  const add = (object: ObjectName): void => void names.set(`${object.schema ?? ''}\0${object.name}`, object)
  const skipped = new Map<unknown, string>()
  const addText = (source: string | undefined): void => {
    hasEscapes ||= /\bu&"/i.test(source ?? '')
    wordsOf(source ?? '').forEach(add)
  }
  const addList = (field: string, items: readonly unknown[]): void => {
    for (const [i, item] of items.entries()) {
      const [schema, name] = [stringOf(items[i - 1]), stringOf(item)]
      if (schema === undefined || name === undefined) continue
      add({ schema, name: truncated(name) })
      if (pathFields.has(field)) skipped.set(tree(item)['String'], 'sval')
    }
  }
  some(command, (node) => {
    const schema = text(node['schemaname'])
    if (node['defname'] === 'as')
      list(tree(tree(node['arg'])['List'])['items'])
        .map(stringOf)
        .forEach(addText)
    for (const [field, value] of Object.entries(node)) {
      if (typeof value === 'string') {
        if (skipped.get(node) !== field)
          add({ schema: field === 'relname' ? schema : undefined, name: truncated(value) })
      } else if (Array.isArray(value)) addList(field, value)
      else if (field === 'sval' && isTree(value)) addText(text(value['sval']))
      else if (Object.hasOwn(labels, field)) skipped.set(value, labels[field]!)
    }
    return false
  })
  return { mentioned: [...names.values()], hasEscapes }
}
