/**
 * Determines the names on which DDL depends. Two schema changes conflict if one changes a name that the other mentions
 * (ADR 8).
 *
 * Every node runs the DDL's text after all earlier records. It must therefore find the same objects as on its origin
 * node, and no new object that shadows one of them. An unqualified name thus counts in each schema in which the server
 * may look for it.
 *
 * Names cannot fully describe some DDL, such as commands on extensions, operators or role privileges. It conflicts with
 * all other DDL in its database, or in all databases (catalog/ddl-scopes.ts).
 *
 * @module
 */
import type { Statement } from '../../core/writeset.ts'
import type { DdlScopes } from '../catalog/ddl-scopes.ts'
import type { JournaledStatement } from '../catalog/ddl.ts'
import { commandOf, describeStatement } from '../catalog/describe-ddl.ts'
import { namesIn } from '../catalog/mentioned-names.ts'
import type { QualifiedName } from '../catalog/relations.ts'
import { objectName, type ObjectName, type Rename } from '../catalog/renames.ts'
import { truncatedBytesMin } from '../catalog/sql/ddl/ddl.ts'
import { some } from '../parser/parser.ts'

/** Selects the tables with this schema and name. A missing part matches all. */
export interface TablePattern {
  readonly schema: string | undefined
  readonly name: string | undefined
}

/**
 * Each name is either `schema.name`, or a bare name that stands for that name in all schemas and for objects outside
 * schemas. Whoever depends on `schema.name` also depends on the bare name and on the schema.
 */
export interface SchemaNames extends Pick<DdlScopes, 'beyond' | 'ofCode'> {
  /** The names of the objects that the DDL creates, alters or drops, including the old name of a renamed object. */
  readonly changes: readonly string[]
  /** The previous names of the tables that it may rename or move. */
  readonly former: readonly TablePattern[]
  /** All names on which its text and its session depend. */
  readonly names: readonly string[]
  /** The roles that it refers to, and the role that runs it. */
  readonly roles: readonly string[]
  /** Whether it creates a role, which all databases share. */
  readonly ofRole: boolean
}

export interface JournaledChange extends Pick<JournaledStatement, 'constraints'> {
  readonly statement: Statement
  /** A lower-case command tag, or another kind defined in catalog/ddl.ts. */
  readonly kind: string
  /** The objects that the server reports as changed, as SQL names (catalog/sql/ddl/changed-objects.sql). */
  readonly objects: readonly string[]
  /** The tables that the command has locked. */
  readonly tables: readonly QualifiedName[]
}

/** The agent's own statement kinds, which concern rows of tables that other commands in the transaction change. */
const ofRows: ReadonlySet<string> = new Set(['value', 'rows', 'restart'])
/** Matches a name to which PostgreSQL may have added a number, because the name that it generated first was taken. */
const numbered = /^(.*_(?:p?key|idx|excl|seq))(\d{1,3})$/

/** Returns the name under which an object is certified. */
export const keyName = ({ schema, name }: ObjectName): string => (schema === undefined ? name : `${schema}.${name}`)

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

/** Returns the names that a rename gives up. @param reported the changed objects, under their new names */
export const oldNames = ({ kind, from }: Rename, reported: readonly ObjectName[]): ObjectName[] => {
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

/** PostgreSQL generates a constraint name that is unique in its schema, but neither a lock nor an index keeps it so. */
export interface GeneratedNames {
  /** The constraint names that the command takes. */
  readonly taken: readonly string[]
  /** Those that PostgreSQL may have generated. They must still be free when another node runs the command. */
  readonly generated: readonly string[]
  /** The tables and domains whose constraints must keep their names until then. */
  readonly owners: readonly ObjectName[]
  /** False if a generated name depends on unknown objects. */
  readonly isComplete: boolean
}

/** Returns the names that a command spells out for its constraints and relations. */
const explicitNames = (statement: Statement): ReadonlySet<unknown> => {
  const names = new Set<unknown>()
  some(commandOf(statement)?.node, ({ conname, idxname, newname, relname, subtype, name }) => {
    names.add(subtype === 'AT_ValidateConstraint' ? name : (conname ?? idxname ?? newname ?? relname))
    return false
  })
  return names
}

export const generatedNames = ({ statement, kind, objects, constraints = [] }: JournaledChange): GeneratedNames => {
  // A number shortens the rest of a long name, so `takenBefore` cannot derive the earlier ones.
  const truncated = (/^(?:create|alter) /.test(kind) ? objects : [])
    .map((object) => objectName(namesIn(object)).name)
    .filter((name) => numbered.test(name) && Buffer.byteLength(name) >= truncatedBytesMin)
  const explicit = constraints.length + truncated.length === 0 ? new Set() : explicitNames(statement)
  const generated = constraints.filter(({ name, numberedAfter }) => numberedAfter !== null && !explicit.has(name))
  const owners = generated.flatMap(
    ({ schema, numberedAfter }) => numberedAfter?.map((name) => (name === null ? null : { schema, name })) ?? [],
  )
  return {
    taken: constraints.map(keyName),
    generated: generated.map(keyName),
    owners: owners.filter((owner) => owner !== null),
    isComplete: !owners.includes(null) && truncated.every((name) => explicit.has(name)),
  }
}

/** The OIDs that a command has assigned, as names. Two nodes may assign the same one, and only one object can keep it. */
export interface AssignedOids {
  readonly objects: readonly string[]
  readonly role: string | undefined
}

/** Reads the OIDs that other nodes must adopt (catalog/sql/ddl/oid-lists.sql). */
export const assignedOids = ({ settings }: Statement): AssignedOids => ({
  objects: (JSON.parse(settings['allwrite.objects'] ?? '[]') as [number, number][]).map(
    ([catalog, oid]) => `\0oid ${catalog} ${oid}`,
  ),
  role: 'allwrite.role_oid_certified' in settings ? `\0oid ${settings['allwrite.role_oid']}` : undefined,
})

export const schemaNames = (change: JournaledChange, implied = generatedNames(change)): SchemaNames => {
  const { statement, kind, objects, tables } = change
  const { role, settings } = statement
  const searchPath = namesIn(settings['search_path'] ?? '')
  const session: SchemaNames = {
    ...roleNames(role),
    changes: tables.map(keyName),
    names: [role, ...searchPath, ...tables.flatMap(dependenciesOf)],
  }
  if (ofRows.has(kind)) return session
  const { beyond, ofCode, names } = describeStatement(statement)
  const { mentioned, hasEscapes, newRole, granted, rename, roles: referenced } = names()
  const roles = unique([role, ...referenced])
  if (beyond === 'cluster') return { ...session, roles, beyond }
  if (newRole !== undefined) return { ...session, roles, changes: [newRole], ofRole: true }
  const reported = objects.map((object) => objectName(namesIn(object)))
  const old = rename === undefined ? [] : oldNames(rename, reported)
  const former = formerTables(rename, old)
  if (beyond === 'database' || hasEscapes || !implied.isComplete)
    return { ...session, roles, former, beyond: 'database' }

  // `$user` may stand for the role. Some commands resolve names in the schema of their object.
  const schemas = unique(['pg_catalog', role, ...searchPath, ...reported.flatMap(({ schema }) => schema ?? [])])
  const inPath = (object: ObjectName): ObjectName[] =>
    object.schema === undefined ? schemas.map((schema) => ({ schema, name: object.name })) : [object]
  const changed = [...reported, ...tables, ...old, ...granted]
  const needed = [
    ...mentioned.flatMap(withElementType).flatMap(inPath),
    ...changed.flatMap(takenBefore),
    ...implied.owners,
  ]
  return {
    ...session,
    roles,
    former,
    changes: unique([...changed.map(keyName), ...implied.generated]),
    names: unique([...needed, ...changed, ...schemas.map(inAnySchema)].flatMap(dependenciesOf).concat(implied.taken)),
    ofCode,
  }
}
