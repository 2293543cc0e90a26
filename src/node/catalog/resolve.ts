/**
 * Makes the text of a DDL command independent of the session that ran it, before the origin node appends it to the journal (ADR 62).
 *
 * The event triggers supply the facts, and PostgreSQL's parser finds the places where they belong. A command that cannot be resolved is rejected,
 * which rolls its transaction back.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { quoteIdentifier, quoteLiteral } from '../../core/quote.ts'
import { parse, replaceBytes, some, tokens, type ParsedStatement, type Token } from '../parser/parser.ts'
import { isTree, list, text, tree } from '../parser/tree.ts'

/** What the origin's backend knew when it ran the command. */
export interface OriginFacts {
  readonly sessionUser?: string
  /** The text may hold several statements, and this many DDL commands have started in its context (sql/ddl/ddl-text.sql). */
  readonly ordinal?: number
  /** Values for `SET name FROM CURRENT`, by lower-case name. */
  readonly current?: Readonly<Record<string, string>>
  /** `FOR VALUES …` clauses with constants, by the partition's name. */
  readonly bounds?: Readonly<Record<string, string>>
  /** The other nodes receive the converted rows, so they must not evaluate a type change (sql/ddl/origin-only.sql). */
  readonly nullUsing?: boolean
  /** New columns whose default the other nodes must not evaluate. */
  readonly nullDefaults?: readonly string[]
}

/** Replaces a range of UTF-8 bytes. */
interface Edit {
  readonly start: number
  readonly end: number
  readonly text: string
}

/** A token in lower case, with the number of parentheses and brackets around it. */
interface Word extends Token {
  readonly depth: number
}

/** Kinds of statement that the agent writes itself. They hold the user's data and need no resolution. */
const generatedKinds = new Set(['import foreign schema', 'rows', 'value', 'restart'])

/**
 * Returns the text that the other nodes replay.
 * @param kind the lower-case command tag, or one of the kinds that ddl.ts lists
 * @throws AllwriteError `unsupported`
 */
export const resolveStatement = (source: string, kind: string, facts: OriginFacts): string => {
  if (generatedKinds.has(kind) || !mayNeedResolution(source, facts)) return source
  const piece = runningStatement(source, kind, facts.ordinal)
  const words = wordsOf(piece.source)
  const edits = [
    ...sessionUserEdits(piece, facts),
    ...fromCurrentEdits(piece, words, facts),
    ...boundEdits(piece, words, facts),
    ...columnEdits(piece, words, facts),
  ]
  const resolved = edits
    .toSorted((a, b) => b.start - a.start)
    .reduce((result, edit) => replaceBytes(result, edit.start, edit.end, edit.text), piece.source)
  // A text that other nodes cannot parse must never reach the journal.
  runningStatement(resolved, kind)
  if (piece.type !== 'DropStmt') rejectTemporarySchema(kind, wordsOf(resolved))
  return resolved
}

const mayNeedResolution = (source: string, facts: OriginFacts): boolean =>
  facts.ordinal !== undefined ||
  facts.bounds !== undefined ||
  facts.nullUsing === true ||
  (facts.nullDefaults ?? []).length > 0 ||
  /\b(?:session_user|current)\b|\bpg_temp/i.test(source)

const unsupported = (message: string, hint: string): AllwriteError =>
  new AllwriteError('unsupported', message, { hint })

const wordsOf = (source: string): readonly Word[] => {
  let depth = 0
  return tokens(source).map((token) => {
    if (token.text === ')' || token.text === ']') depth -= 1
    const word = { ...token, text: token.text.toLowerCase(), depth }
    if (token.text === '(' || token.text === '[') depth += 1
    return word
  })
}

const ddlVerbs = /^(?:create|alter|drop|grant|revoke|comment|security|reindex|refresh|import)$/
/** Commands about shared objects and about event triggers fire no event trigger. */
const sharedStatements = /Role|Database|TableSpace|EventTrig|^(?:Createdb|Dropdb|AlterSystem)Stmt$/
const sharedObjects = /^OBJECT_(?:ROLE|DATABASE|TABLESPACE|EVENT_TRIGGER|PARAMETER_ACL)$/

const verbOf = (piece: ParsedStatement): string => tokens(piece.source)[0]?.text.toLowerCase() ?? ''

const firesEventTrigger = (piece: ParsedStatement): boolean => {
  const { type, body } = piece
  if (type === 'SelectStmt') return isTree(body['intoClause'])
  const object = text(body['removeType'] ?? body['renameType'] ?? body['objectType'] ?? body['objtype']) ?? ''
  return ddlVerbs.test(verbOf(piece)) && !sharedStatements.test(type) && !sharedObjects.test(object)
}

/** Picks the statement that fired the event trigger. A loop may run the same string many times, so the ordinal wraps around. */
const runningStatement = (source: string, kind: string, ordinal = 0): ParsedStatement => {
  const parsed = parse(source)
  const pieces = parsed.kind === 'statements' ? parsed.pieces : []
  if (pieces.length === 1) return pieces[0]!
  const commands = pieces.filter(firesEventTrigger)
  const running = commands[(ordinal - 1) % commands.length]
  if (running !== undefined && kind.startsWith(verbOf(running))) return running
  throw unsupported(
    `cannot identify the text of a ${kind.toUpperCase()} command for replication`,
    'Pass one statement to each EXECUTE, and leave standard_conforming_strings on.',
  )
}

/** The replay runs as the command's role, so CURRENT_USER is right there. SESSION_USER would be the agent. */
const sessionUserEdits = ({ node }: ParsedStatement, { sessionUser }: OriginFacts): Edit[] => {
  const edits: Edit[] = []
  some(node, ({ roletype, location }) => {
    if (roletype === 'ROLESPEC_SESSION_USER' && typeof location === 'number' && sessionUser !== undefined)
      edits.push({ start: location, end: location + 'session_user'.length, text: quoteIdentifier(sessionUser) })
    return false
  })
  return edits
}

/** SET quotes each element of these lists by itself, so one literal cannot express their value. */
const listSettings = /^(?:temp_tablespaces|(?:local|session)_preload_libraries)$/

const fromCurrentEdits = ({ node }: ParsedStatement, words: readonly Word[], { current = {} }: OriginFacts): Edit[] => {
  if (!some(node, ({ kind }) => kind === 'VAR_SET_CURRENT')) return []
  return words.flatMap((word, index) => {
    const next = words[index + 1]
    if (word.text !== 'from' || next?.text !== 'current') return []
    let first = index - 1
    while (words[first - 1]?.text === '.') first -= 2
    if (words[first - 1]?.text !== 'set') return []
    const name = words
      .slice(first, index)
      .map((part) => part.text.replaceAll('"', ''))
      .join('')
    // The replay runs with the origin's search_path.
    if (name === 'search_path') return []
    const value = Object.hasOwn(current, name) && !listSettings.test(name) ? current[name] : undefined
    if (value === undefined)
      throw unsupported(`SET ${name} FROM CURRENT is not supported`, 'Specify the value explicitly.')
    return [{ start: word.start, end: next.end, text: `TO ${quoteLiteral(value)}` }]
  })
}

const boundEdits = ({ node }: ParsedStatement, words: readonly Word[], { bounds = {} }: OriginFacts): Edit[] => {
  const edits: Edit[] = []
  some(node, (inner) => {
    const { location, strategy } = tree(inner['partbound'] ?? inner['bound'])
    const name = text(tree(inner['relation'] ?? inner['name'])['relname']) ?? ''
    // A hash bound holds only integers. CREATE TABLE IF NOT EXISTS may have skipped the table.
    if ((strategy !== 'l' && strategy !== 'r') || !Object.hasOwn(bounds, name)) return false
    // The location is that of IN or FROM, which follows FOR VALUES.
    const first = words.findIndex(({ start }) => start === location)
    const closing = words.slice(first).filter((word) => word.text === ')' && word.depth === words[first]?.depth)
    edits.push({ start: words[first - 2]!.start, end: closing[strategy === 'r' ? 1 : 0]!.end, text: bounds[name]! })
    return false
  })
  return edits
}

/** The words of each subcommand of an ALTER TABLE. */
const subcommandsOf = (words: readonly Word[]): readonly (readonly Word[])[] => {
  const subcommands: Word[][] = [[]]
  for (const word of words) {
    if (word.depth === 0 && word.text === ',') subcommands.push([])
    else if (word.text !== ';') subcommands.at(-1)!.push(word)
  }
  return subcommands
}

const columnEdits = ({ type, body }: ParsedStatement, words: readonly Word[], facts: OriginFacts): Edit[] => {
  if (type !== 'AlterTableStmt') return []
  const subcommands = subcommandsOf(words)
  return list(body['cmds']).flatMap((item, index) => {
    const { subtype, def } = tree(tree(item)['AlterTableCmd'])
    const column = tree(tree(def)['ColumnDef'])
    const own = subcommands[index] ?? []
    const end = own.at(-1)?.end ?? 0
    if (subtype === 'AT_AlterColumnType' && facts.nullUsing === true) {
      const using = own.find((word) => word.text === 'using' && word.depth === 0)
      return [{ start: using?.start ?? end, end, text: ' USING NULL' }]
    }
    if (subtype !== 'AT_AddColumn' || facts.nullDefaults?.includes(text(column['colname']) ?? '') !== true) return []
    const clauses = [
      ...list(column['constraints']).map((each) => tree(tree(each)['Constraint'])),
      tree(column['collClause']),
    ]
    const start = clauses.find(({ contype }) => contype === 'CONSTR_DEFAULT')?.['location']
    if (typeof start !== 'number') return []
    const following = clauses.map(({ location }) => Number(location)).filter((location) => location > start)
    return [{ start, end: Math.min(end, ...following), text: 'DEFAULT NULL ' }]
  })
}

/** The event triggers reject a dependency on a temporary object. This catches the references that leave none. */
const rejectTemporarySchema = (kind: string, words: readonly Word[]): void => {
  const isReference = ({ text: name }: Word, index: number): boolean =>
    /^"?pg_temp(?:_\d+)?"?$/.test(name) &&
    (words[index + 1]?.text === '.' ||
      words.slice(0, index).findLast(({ text: before }) => /^(?:schema|set)$/.test(before))?.text === 'schema')
  if (words.some(isReference))
    throw unsupported(
      `${kind.toUpperCase()} that refers to the temporary schema is not supported`,
      'Other nodes do not have this session’s temporary objects. Use a permanent object.',
    )
}
