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

const arrayElement = /"((?:[^"\\]|\\.)*)"|[^{},]+/gs
const dottedPath = /(?:"[^"]*"|[^"(),[\] ])+/g

const elementsOf = (value: string): string[] =>
  /^[{[]/.test(value)
    ? Array.from(value.matchAll(arrayElement), ([bare, quoted]) => quoted?.replaceAll(/\\(.)/gs, '$1') ?? bare)
    : [value]

/** Returns the names on which the text of an object identifier, or of an array of them, depends. The stream omits `public`. */
export const namesInValue = (value: string): StoredNames => {
  const paths = elementsOf(value).flatMap((element) => element.match(dottedPath) ?? [])
  const named = paths.map((path) => objectName(namesIn(path))).filter(({ name }) => name !== '')
  return {
    objects: named.flatMap(({ schema = 'public', name }) => dependenciesOf({ schema, name })),
    roles: named.flatMap(({ schema, name }) => (schema === undefined ? name : [])),
  }
}

/** The server reports a dropped trigger, policy or rule under the name of its table. */
const dropsObjects = /^drop (?!trigger|policy|rule)/

/** Returns the names that a command gives up. DROP OWNED reports none, and conflicts with all writers instead. */
export const removedNames = ({ statement, kind, objects }: JournaledChange): StoredNames => {
  const reported = objects.map((object) => objectName(namesIn(object)))
  if (dropsObjects.test(kind)) return { objects: reported.map(keyName), roles: [] }
  const command = kind === 'statement' || kind.startsWith('alter ') ? commandOf(statement) : undefined
  const rename = command && renameOf(command)
  const keepsName = rename === undefined || rename.kind === 'part' || rename.kind === 'member'
  return {
    objects: keepsName ? [] : oldNames(rename, reported).map(keyName),
    roles: (command && sharedEffectsOf(command, statement)?.removed) ?? [],
  }
}
