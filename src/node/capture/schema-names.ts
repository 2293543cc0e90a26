/**
 * Determines the names on which DDL depends. Two schema changes conflict if one changes a name that the other mentions
 * (ADR 8).
 *
 * Every node runs the DDL's text after all earlier records. It must therefore find the same objects as on its origin
 * node, and no new object that shadows one of them. An unqualified name thus counts in each schema in which the server
 * may look for it.
 *
 * Names cannot fully describe some DDL: statements with ALL, and DDL on extensions, operators, casts and default
 * privileges. Such DDL conflicts with all other DDL in its database. DDL on role privileges or on databases also
 * conflicts with DDL in other databases.
 *
 * @module
 */
import type { Statement } from '../../core/writeset.ts'
import type { QualifiedName } from '../catalog/relations.ts'
import { nameOfNode, objectName, parseCommand, renameOf, type ObjectName, type Rename } from '../catalog/renames.ts'
import type { ParsedStatement } from '../parser/parser.ts'
import { list, text } from '../parser/tree.ts'
import { mentionedNames, namesIn, wordsOf } from './mentioned-names.ts'

/** Selects the tables with this schema and name. A missing part matches all. */
export interface TablePattern {
  readonly schema: string | undefined
  readonly name: string | undefined
}

/**
 * Each name is either `schema.name`, or a bare name that stands for that name in all schemas and for objects outside
 * schemas. Whoever depends on `schema.name` also depends on the bare name and on the schema.
 */
export interface SchemaNames {
  /** The names of the objects that the DDL creates, alters or drops, including the old name of a renamed object. */
  readonly changes: readonly string[]
  /** The previous names of the tables that it may rename or move. */
  readonly former: readonly TablePattern[]
  /** All names on which its text and its session depend. */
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
  /** The objects that the server reports as changed, as SQL names (catalog/sql/ddl/changed-objects.sql). */
  readonly objects: readonly string[]
  /** The tables that the command has locked. */
  readonly tables: readonly QualifiedName[]
}

/** The commands whose effects names describe, in addition to renames. */
const described =
  /^(?:(?:create|alter|drop) (?:table|index|view|sequence|type|domain|function|procedure|trigger|rule|policy|schema)|(?:create|alter|drop|refresh) materialized view|create table as|select into|alter large object|comment|grant|revoke)$/
/** The agent's own statement kinds, which concern rows of tables that other commands in the transaction change. */
const ofRows = /^(?:value|rows|restart)$/
/** The commands, among those that names describe, that change no code. */
const withoutCode =
  /^(?:(?:create|alter|drop) (?:table|index|materialized view|sequence|schema)|refresh materialized view|create table as|select into|alter large object|comment|grant|revoke)$/
const newRole = /^\s*create\s+(?:role|user|group)\s+("(?:[^"]|"")*"|[^\s";]+)/i
const rights = /\b(?:in\s+role|in\s+group|admin|role|user)\s/i
/** Matches a name with escapes, which cannot be recognized inside a literal or a function body. */
const escapedName = /\bu&"/i
/**
 * Matches commands that affect a role's objects beyond those named, or that concern a database. Default privileges on
 * large objects are included, because creating one depends on them ({@link roleNames}).
 */
const shared = /\bowned\b|\bon\s+(?:database|parameter|large\s+objects)\b/i
/** Matches a statement that may mention a role. */
const mentionsRoles = /\b(?:to|from|owner|owned|authorization|role|user|group)\b/i
const grantable = /^OBJECT_(?:TABLE|SEQUENCE|FUNCTION|PROCEDURE|ROUTINE|SCHEMA|LARGEOBJECT)$/
/** Matches a name to which PostgreSQL may have added a number, because the name that it generated first was taken. */
const numbered = /^(.*_(?:p?key|idx|excl|seq))(\d{1,3})$/

/** Returns the name under which an object is certified. */
const keyName = ({ schema, name }: ObjectName): string => (schema === undefined ? name : `${schema}.${name}`)

/** Returns the names whose change affects a command that refers to the object. */
export const dependenciesOf = (object: ObjectName): string[] =>
  object.schema === undefined ? [object.name] : [keyName(object), object.name, object.schema]

const inAnySchema = (name: string): ObjectName => ({ schema: undefined, name })

/** Returns the names that must stay taken for PostgreSQL to generate this name again. */
const takenBefore = ({ schema, name }: ObjectName): ObjectName[] => {
  const [, base, number] = numbered.exec(name) ?? []
  return Array.from({ length: Number(number ?? 0) }, (_, i) => ({ schema, name: `${base}${i === 0 ? '' : i}` }))
}

/** The array type `_t` is created, renamed and dropped with `t`. */
const withElementType = (object: ObjectName): ObjectName[] =>
  object.name.startsWith('_') ? [object, { ...object, name: object.name.replace(/^_+/, '') }] : [object]

const isDescribed = (kind: string, { type, body }: ParsedStatement, rename: Rename | undefined): boolean => {
  // Other commands use a label or an attribute without naming its type.
  if (rename !== undefined) return rename.kind !== 'member'
  if (type === 'GrantStmt')
    return body['targtype'] === 'ACL_TARGET_OBJECT' && grantable.test(text(body['objtype']) ?? '')
  return described.test(kind) && type !== 'AlterTableMoveAllStmt'
}

/** Returns the names that a rename gives up. @param reported the changed objects, under their new names */
const oldNames = ({ kind, from }: Rename, reported: readonly ObjectName[]): ObjectName[] => {
  // The indexes and sequences of a table move with it.
  if (kind === 'move') return [from, ...reported.map(({ name }) => ({ ...from, name }))]
  // The object stays in its schema. The server reports it first.
  return [{ ...from, schema: from.schema ?? reported[0]?.schema }]
}

const formerTables = (rename: Rename | undefined, old: readonly ObjectName[]): readonly TablePattern[] => {
  if (rename?.kind === 'schema') return [{ schema: rename.from.name, name: undefined }]
  return rename?.kind === 'object' || rename?.kind === 'move' ? old.slice(0, 1) : []
}

const unique = (names: readonly string[]): string[] => [...new Set(names)]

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

export const schemaNames = ({ statement, kind, objects, tables }: JournaledChange): SchemaNames => {
  const { text: source, role, settings } = statement
  const searchPath = namesIn(settings['search_path'] ?? '')
  const session: SchemaNames = {
    ...roleNames(role),
    changes: tables.map(keyName),
    names: [role, ...searchPath, ...tables.flatMap(dependenciesOf)],
  }
  if (ofRows.test(kind)) return session
  const rolesIn = (names: readonly ObjectName[]): string[] =>
    unique([role, ...(mentionsRoles.test(source) ? names.map(({ name }) => name) : [])])
  if (kind === 'statement') {
    const [found, name] = newRole.exec(source) ?? []
    const roles = rolesIn(wordsOf(source))
    if (found === undefined || name === undefined || rights.test(source.slice(found.length)))
      return { ...session, roles, beyond: 'cluster' }
    return { ...session, roles, changes: namesIn(name), ofRole: true }
  }
  const command = parseCommand(source)
  // If this is a rename, the record also conflicts with all writers (catalog/lock-protected-ddl.ts).
  if (command === undefined) return { ...session, beyond: 'cluster' }
  const mentioned = mentionedNames(command.node)
  const roles = rolesIn(mentioned)
  const reported = objects.map((object) => objectName(namesIn(object)))
  const rename = renameOf(command)
  const old = rename === undefined ? [] : oldNames(rename, reported)
  const former = formerTables(rename, old)
  if (!isDescribed(kind, command, rename) || escapedName.test(source))
    return { ...session, roles, former, beyond: shared.test(source) ? 'cluster' : 'database' }

  // `$user` may stand for the role. Some commands resolve names in the schema of their object.
  const schemas = unique(['pg_catalog', role, ...searchPath, ...reported.flatMap(({ schema }) => schema ?? [])])
  const inPath = (object: ObjectName): ObjectName[] =>
    object.schema === undefined ? schemas.map((schema) => ({ schema, name: object.name })) : [object]
  // The server reports no objects for GRANT and REVOKE.
  const granted = command.type === 'GrantStmt' ? list(command.body['objects']).map(nameOfNode) : []
  const changed = [...reported, ...tables, ...old, ...granted]
  const needed = [...mentioned.flatMap(withElementType).flatMap(inPath), ...changed.flatMap(takenBefore)]
  return {
    ...session,
    roles,
    former,
    changes: unique(changed.map(keyName)),
    names: unique([...needed, ...changed, ...schemas.map(inAnySchema)].flatMap(dependenciesOf)),
    ofCode: !withoutCode.test(kind),
  }
}
