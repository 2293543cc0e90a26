/**
 * Recognizes commands that rename an object or move it to another schema. The server reports only the new name, so the
 * old one comes from the command's parse tree.
 *
 * @module
 */
import { parse, type ParsedStatement } from '../parser/parser.ts'
import { names, text, tree, unwrap, type Tree } from '../parser/tree.ts'

/** An object's name. Without a schema, it stands for the objects of that name in all schemas. */
export interface ObjectName {
  readonly schema: string | undefined
  readonly name: string
}

export interface Rename {
  /**
   * - `object`, `schema`: an object or a schema gets a new name.
   * - `move`: an object gets a new schema.
   * - `constraint`: a table's constraint, and its index, get a new name.
   * - `part`: another part of a relation or domain, such as a column or a trigger, gets a new name.
   * - `member`: a label of an enum or an attribute of a type gets a new name.
   */
  readonly kind: 'object' | 'schema' | 'move' | 'constraint' | 'part' | 'member'
  /** The old name as written. For a `part` or a `member`, the name of the object that contains it. */
  readonly from: ObjectName
}

/** Returns the last name of a dotted path, with the name before it as its schema. */
export const objectName = (path: readonly string[]): ObjectName => ({ schema: path.at(-2), name: path.at(-1) ?? '' })

/** Returns the object that a RangeVar, ObjectWithArgs, List or String node names. */
export const nameOfNode = (node: unknown): ObjectName => {
  const { type, body } = unwrap(node)
  if (type === 'RangeVar') return relationName(body)
  return objectName(type === 'String' ? names([node]) : names(body['objname'] ?? body['items']))
}

/** Returns the name in the body of a RangeVar. */
export const relationName = (node: Tree): ObjectName => ({
  schema: text(node['schemaname']),
  name: text(node['relname']) ?? '',
})

/** The first name of an operator class or family is its access method, which would pass for a schema. */
const ofAccessMethod = /^OBJECT_OP(?:CLASS|FAMILY)$/

export const renameOf = ({ type, body }: ParsedStatement): Rename | undefined => {
  if (type === 'AlterEnumStmt' && body['oldVal'] !== undefined)
    return { kind: 'member', from: objectName(names(body['typeName'])) }
  if (type !== 'RenameStmt' && type !== 'AlterObjectSchemaStmt') return undefined
  const objectType = text(body['renameType'] ?? body['objectType']) ?? ''
  // An extension moves objects that the command does not name.
  if (objectType === 'OBJECT_EXTENSION' || ofAccessMethod.test(objectType)) return undefined
  const subname = text(body['subname'])
  if (objectType === 'OBJECT_SCHEMA') return { kind: 'schema', from: objectName([subname ?? '']) }
  const from = body['relation'] === undefined ? nameOfNode(body['object']) : relationName(tree(body['relation']))
  if (type === 'AlterObjectSchemaStmt') return { kind: 'move', from }
  if (subname === undefined) return { kind: 'object', from }
  if (objectType === 'OBJECT_TABCONSTRAINT') return { kind: 'constraint', from: { ...from, name: subname } }
  return { kind: objectType === 'OBJECT_ATTRIBUTE' ? 'member' : 'part', from }
}

/** Returns the command's parse tree, or undefined if the SQL string is not exactly one statement. */
export const parseCommand = (source: string): ParsedStatement | undefined => {
  const parsed = parse(source)
  return parsed.kind === 'statements' && parsed.pieces.length === 1 ? parsed.pieces[0] : undefined
}
