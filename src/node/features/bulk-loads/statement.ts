/**
 * Reads from a COPY … FROM or an INSERT … SELECT what a bulk load needs to know.
 *
 * @module
 */
import { quoteIdentifier } from '../../../core/quote.ts'
import {
  constant,
  isTree,
  list,
  names,
  optionOn,
  parseCommand,
  relationName,
  targetsOf,
  text,
  tree,
  type Tree,
} from '../../feature-api.ts'

export interface LoadCommand {
  /** The quoted name of the table, qualified if the command qualifies it. */
  readonly table: string
  /** The columns whose defaults are not used. Undefined means all columns. */
  readonly given: readonly string[] | undefined
  readonly freeze: boolean
  /** For COPY … FROM STDIN: valid input without rows. */
  readonly emptyData: Buffer | undefined
  /** True for an INSERT, whose query may call functions. */
  readonly hasQuery: boolean
}

/** The signature, no flags, no header extension, and the trailer (PostgreSQL documentation, "COPY", "Binary Format"). */
const emptyBinary = Buffer.concat([Buffer.from('PGCOPY\n\xff\r\n\0', 'latin1'), Buffer.alloc(8), Buffer.alloc(2, 0xff)])

const tableOf = (body: Tree): string => {
  const { schema, name } = relationName(tree(body['relation']))
  return [...(schema === undefined ? [] : [schema]), name].map(quoteIdentifier).join('.')
}

/** WHERE may call any function, and HEADER MATCH rejects empty input. */
const readCopy = (body: Tree): LoadCommand | undefined => {
  const options = new Map(
    list(body['options']).map((item) => {
      const { defname, arg } = tree(tree(item)['DefElem'])
      return [text(defname), arg === undefined ? undefined : constant(arg)?.toLowerCase()]
    }),
  )
  if (body['is_from'] !== true || body['whereClause'] !== undefined || options.get('header') === 'match')
    return undefined
  const listed = names(body['attlist'])
  const emptyData = options.get('format') === 'binary' ? emptyBinary : Buffer.alloc(0)
  return {
    table: tableOf(body),
    given: options.has('default') ? [] : listed.length > 0 ? listed : undefined,
    freeze: optionOn(body['options'], 'freeze'),
    emptyData: body['filename'] === undefined ? emptyData : undefined,
    hasQuery: false,
  }
}

const readInsert = (node: Tree, body: Tree): LoadCommand | undefined => {
  const query = tree(body['selectStmt'])['SelectStmt']
  if (!isTree(query) || query['valuesLists'] !== undefined || targetsOf(node).length > 1) return undefined
  if (body['onConflictClause'] !== undefined || body['returningClause'] !== undefined) return undefined
  const given = list(body['cols']).map((item) => text(tree(tree(item)['ResTarget'])['name']) ?? '')
  return { table: tableOf(body), given, freeze: false, emptyData: undefined, hasQuery: true }
}

/** Returns undefined if the statement cannot be a bulk load. */
export const readLoadCommand = (sql: string): LoadCommand | undefined => {
  const command = parseCommand(sql)
  if (command?.type === 'CopyStmt') return readCopy(command.body)
  return command?.type === 'InsertStmt' ? readInsert(command.node, command.body) : undefined
}
