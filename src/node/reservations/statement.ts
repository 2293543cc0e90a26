/**
 * Reads table names from a statement's SQL. These functions parse it again, so they run only while a table is reserved, or
 * for the first statement of a SERIALIZABLE transaction.
 *
 * @module
 */
import { namesIn } from '../catalog/mentioned-names.ts'
import { objectName, parseCommand, relationName, type ObjectName } from '../catalog/renames.ts'
import { some } from '../parser/parser.ts'
import { constant, isTree, list, names, tree } from '../parser/tree.ts'
import type { ClassifiedStatement, WriteStatement } from '../statement/contract.ts'
import { targetsOf } from '../statement/targets.ts'

/** Longer SQL is not parsed again. Its transaction waits at COMMIT instead. */
const parsedMax = 1024 * 1024

/** Returns the tables that the statement writes, alters, or locks rows of. */
export const writtenTables = (statement: ClassifiedStatement): readonly ObjectName[] => {
  const command = statement.text.length > parsedMax ? undefined : parseCommand(statement.text)
  if (command === undefined) return []
  if (statement.kind === 'copy_in') return [relationName(tree(command.body['relation']))]
  const altered = statement.kind === 'write' ? (statement.schemaTables?.relations ?? []) : []
  const tables = [...targetsOf(command.node).map(relationName), ...altered.map((name) => objectName(namesIn(name)))]
  // NOWAIT and SKIP LOCKED must not wait.
  if (some(command.node, ({ waitPolicy }) => waitPolicy === 'LockWaitBlock'))
    some(command.node, ({ RangeVar }) => isTree(RangeVar) && tables.push(relationName(RangeVar)) < 0)
  return tables
}

export interface FunctionCall {
  readonly name: string
  /** The string arguments, read as table names. */
  readonly tables: readonly ObjectName[]
}

/** Recognizes `SELECT f('t', …)` with a user-defined function. */
export const tableArguments = ({ text, opaque }: WriteStatement): FunctionCall | undefined => {
  if (!opaque || text.length > parsedMax || !/\(\s*'/.test(text)) return undefined
  const [target] = list(parseCommand(text)?.body['targetList'])
  const call = tree(tree(tree(target)['ResTarget'])['val'])['FuncCall']
  if (!isTree(call)) return undefined
  const tables = list(call['args']).map((argument) => objectName(namesIn(constant(argument) ?? '')))
  return { name: names(call['funcname']).at(-1) ?? '', tables }
}
