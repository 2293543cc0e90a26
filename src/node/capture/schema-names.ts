/**
 * Determines the names on which DDL depends. Two schema changes conflict if one changes a name that the other mentions
 * (ADR 8).
 *
 * Every node runs the DDL's text after all earlier records. It must therefore find the same objects as on its origin
 * node, and no new object that shadows one of them, in any schema. Unqualified names cover both cases. The text is
 * simply split into words, because an extra word can only cause an extra conflict.
 *
 * Names cannot fully describe some DDL: statements with ALL, and DDL on extensions, operators, casts and default
 * privileges. Such DDL conflicts with all other DDL in its database. DDL on role privileges or on databases also
 * conflicts with DDL in other databases.
 *
 * @module
 */
import type { Statement } from '../../core/writeset.ts'

export interface SchemaNames {
  /** The names of the objects that the DDL creates, alters or drops. */
  readonly changes: readonly string[]
  /** The possible previous names, in any schema, of the objects that it renames or moves. */
  readonly former: readonly string[]
  /** All names that its text and its session mention. */
  readonly names: readonly string[]
  /** The mentioned names that may be roles. */
  readonly roles: readonly string[]
  readonly beyond: 'nothing' | 'database' | 'cluster'
  /** Whether it creates a role, which all databases share. */
  readonly ofRole: boolean
  /** Whether it changes code, or an object that calls code, and thus affects how statements are classified. */
  readonly ofCode: boolean
}

export interface JournaledChange {
  readonly statement: Statement
  /** A lower-case command tag, or another kind defined in catalog/ddl.ts. */
  readonly kind: string
  /** The names of the objects that the server reports as changed. */
  readonly objects: readonly string[]
  /** The names of the tables that the command has locked. */
  readonly tables: readonly string[]
}

const told =
  /^(?:(?:create|alter|drop) (?:table|index|view|sequence|type|domain|function|procedure|trigger|rule|policy|schema)|(?:create|refresh) materialized view|create table as|select into|alter large object|comment|grant|revoke)$/
/** The agent's own statement kinds, which concern rows of tables that other commands in the transaction change. */
const ofRows = /^(?:value|rows|restart)$/
const code = /^(?:create|alter|drop) (?:view|function|procedure|trigger|rule|policy|domain|type)$/
const newRole = /^\s*create\s+(?:role|user|group)\s+("(?:[^"]|"")*"|[^\s";]+)/i
const rights = /\b(?:in\s+role|in\s+group|admin|role|user)\s/i
const untold =
  /\ball\s+(?:tables|sequences|functions|procedures|routines|in)\b|\bon\s+(?:database|language|foreign|parameter|type|domain)\b|\bu&"/i
/**
 * Matches commands that affect a role's objects beyond those named, or that concern a database. Default privileges on
 * large objects are included, because creating one depends on them ({@link roleNames}).
 */
const shared = /\bowned\b|\bon\s+(?:database|parameter|large\s+objects)\b/i
/** Matches a statement that may mention a role. */
const mentionsRoles = /\b(?:to|from|owner|owned|authorization|role|user|group)\b/i
/** Captures the object list between ON and TO or FROM, without the object type. */
const granted = /\bon\s+(?:(?:table|sequence|function|procedure|routine|schema)\s+)?(.*?)\s+(?:to|from)\s/is

/** Matches a command that gives an object a new name or schema. The server reports only the new one. */
const moving = /\brename\s+to\b|\bset\s+schema\b/i

const word = /"((?:[^"]|"")*)"|[\p{L}_][\p{L}\p{N}_$]*/gu
/** PostgreSQL truncates a name to this many bytes. */
const nameBytes = 63

const normal = (name: string): string => {
  const bytes = Buffer.from(name)
  if (bytes.length <= nameBytes) return name
  let end = nameBytes
  while (((bytes[end] ?? 0) & 0xc0) === 0x80) end--
  return bytes.toString('utf8', 0, end)
}

/** Folds an unquoted name to lower case. PostgreSQL folds only ASCII letters. */
const folded = (name: string): string => name.replaceAll(/[A-Z]+/g, (letters) => letters.toLowerCase())

const wordsOf = (text: string): string[] =>
  [...text.matchAll(word)].map(([plain, quoted]) => normal(quoted?.replaceAll('""', '"') ?? folded(plain)))

/** Returns each name in a list without its schema and arguments. */
const lastWords = (list: string): string[] =>
  list
    .replaceAll(/\([^)]*\)/g, '')
    .split(',')
    .flatMap((name) => wordsOf(name).at(-1) ?? [])

/**
 * Strips a numeric suffix. PostgreSQL adds one if a generated name is taken, so the DDL also depends on the base name.
 */
const withoutNumber = (name: string): string => name.replace(/\d+$/, '')

/** Returns the names that the session contributes: its role and its search path. */
const surroundings = ({ role, settings }: Statement): string[] => [
  normal(role),
  ...wordsOf(settings['search_path'] ?? ''),
]

export const schemaNames = ({ statement, kind, objects, tables }: JournaledChange): SchemaNames => {
  const { text } = statement
  const around = surroundings(statement)
  const words = ofRows.test(kind) ? [] : wordsOf(text)
  const roles = [normal(statement.role), ...(mentionsRoles.test(text) ? words : [])]
  const former = kind.startsWith('alter ') && moving.test(text) ? words : []
  const usual = { beyond: 'nothing', roles, former, ofRole: false, ofCode: false } as const
  const untoldOf = (beyond: 'database' | 'cluster'): SchemaNames => ({
    ...usual,
    beyond,
    changes: tables,
    names: [...around, ...words],
  })
  if (ofRows.test(kind)) return { ...usual, changes: tables, names: around }
  if (kind === 'statement') {
    const [found, name] = newRole.exec(text) ?? []
    if (found === undefined || name === undefined || rights.test(text.slice(found.length))) return untoldOf('cluster')
    return { ...usual, changes: wordsOf(name), names: around, ofRole: true }
  }
  if (!told.test(kind) || untold.test(text)) return untoldOf(shared.test(text) ? 'cluster' : 'database')
  const isGrant = kind === 'grant' || kind === 'revoke'
  const target = isGrant ? granted.exec(text)?.[1] : undefined
  if (isGrant && target === undefined) return untoldOf('cluster')
  const changes = [...objects, ...tables, ...former, ...lastWords(target ?? '')]
  return {
    ...usual,
    changes,
    names: [...around, ...words, ...changes.map(withoutNumber)],
    ofCode: code.test(kind),
  }
}

/** Returns the names of a record that has no DDL, but that other nodes apply as this role. */
export const roleNames = (role: string): SchemaNames => ({
  changes: [],
  former: [],
  names: [],
  roles: [role],
  beyond: 'nothing',
  ofRole: false,
  ofCode: false,
})
