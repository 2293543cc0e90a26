/**
 * Rows contain the names of the objects in columns such as `regclass`, and other nodes look them up. The server takes no lock on
 * those objects, so a record must conflict with earlier DDL that has dropped or renamed one of them (ADR 8).
 *
 * @module
 */
import type { DatabaseId } from '../../core/ids.ts'
import { commandOf } from '../catalog/describe-ddl.ts'
import { namesIn } from '../catalog/mentioned-names.ts'
import { objectName, renameOf } from '../catalog/renames.ts'
import { dependenciesOf, keyName, oldNames, type JournaledChange } from './schema-names.ts'
import { sharedEffectsOf } from './shared-commands.ts'

export interface StoredNames {
  /** In the form of schema-names.ts. */
  readonly objects: readonly string[]
  readonly roles: readonly string[]
}

/** Returns the names in a form that is unique in the cluster. */
export const clusterNames = ({ objects, roles }: StoredNames, database: DatabaseId): string[] => [
  ...objects.map((name) => `${database} ${name}`),
  ...roles.map((name) => `role ${name}`),
]

/** Each command that gives up a name also gives up this one. */
export const wildcard = '*'

/** Stands for the names in rows that the agent does not examine. */
export const anyNames: StoredNames = { objects: [wildcard], roles: [wildcard] }

const field = /"([^"\\]*(?:(?:\\.|"")[^"\\]*)*)"|[^{}()[\],"]+/gs
const dottedPath = /(?:"[^"]*"|[^"(),[\] ])+/g
const aclItem = /^((?:"[^"]*")+|[^"=]*)=[A-Za-z*]*\/(.+)$/s

/** Splits the text of nested arrays, rows and ranges into its scalar values. */
const scalarsOf = (value: string): string[] =>
  /^[{[(]/.test(value)
    ? [...value.matchAll(field)].flatMap(([bare, quoted]) =>
        quoted === undefined ? bare : scalarsOf(quoted.replaceAll(/["\\](.)/gs, '$1')),
      )
    : [value]

/** An aclitem does not quote upper-case letters. */
const rolesInAclItem = (scalar: string): string[] =>
  (aclItem.exec(scalar)?.slice(1) ?? []).flatMap((role) => (role.startsWith('"') ? namesIn(role) : role))

/** Returns the names on which a value may depend. Every field of a row counts. The stream omits `public`. */
export const namesInValue = (value: string): StoredNames => {
  const scalars = scalarsOf(value)
  const paths = scalars.flatMap((scalar) => scalar.match(dottedPath) ?? [])
  const named = paths.map((path) => objectName(namesIn(path))).filter(({ name }) => name !== '')
  return {
    objects: named.flatMap(({ schema = 'public', name }) => dependenciesOf({ schema, name })),
    roles: [
      ...named.flatMap(({ schema, name }) => (schema === undefined ? name : [])),
      ...scalars.flatMap(rolesInAclItem),
    ],
  }
}

const withWildcard = (names: readonly string[] = []): string[] => (names.length === 0 ? [] : [...names, wildcard])

/** The server reports a dropped trigger, policy or rule under the name of its table. */
const dropsObjects = /^drop (?!trigger|policy|rule)/

/** Returns the names that a command gives up. DROP OWNED reports none, and conflicts with all writers instead. */
export const removedNames = ({ statement, kind, objects }: JournaledChange): StoredNames => {
  const reported = objects.map((object) => objectName(namesIn(object)))
  if (dropsObjects.test(kind)) return { objects: withWildcard(reported.map(keyName)), roles: [] }
  const command = kind === 'statement' || kind.startsWith('alter ') ? commandOf(statement) : undefined
  const rename = command && renameOf(command)
  const keepsName = rename === undefined || rename.kind === 'part' || rename.kind === 'member'
  return {
    objects: keepsName ? [] : withWildcard(oldNames(rename, reported).map(keyName)),
    roles: withWildcard(command && sharedEffectsOf(command, statement)?.removed),
  }
}
