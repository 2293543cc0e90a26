/**
 * Finds the names that a table has had. The journal identifies tables only by name, and a name can pass from one table to another by
 * DROP and CREATE, or by RENAME. This module traces each table back through the journaled DDL to its creation.
 *
 * @module
 */
import { hashBytes, keyBytes, type Statement, type WritesetRecord } from '../../../core/writeset.ts'
import {
  hashText,
  list,
  nameHash,
  names,
  packedHash,
  parse,
  readCommittedChanges,
  text,
  tree,
  unwrap,
  type ParsedStatement,
} from '../../feature-api.ts'
import type { Range, Scanner, TableId } from './scans.ts'

/** A table had this name while the count of DDL statements since the start of the range was between `first` and `last`, inclusive. */
export interface NameSpan {
  readonly table: TableId
  readonly first: number
  readonly last: number
}

export interface TableNameHistory {
  readonly spans: readonly NameSpan[]
  /** Returns the name that a column had after this many DDL statements. */
  readonly columnName: (current: string, statements: number) => string
}

/** A table, or without a name a whole schema. */
type Named = readonly [schema: string, name?: string]

/** A creation has no `from`, and a drop has no `to`. */
interface Move {
  readonly from?: Named
  readonly to?: Named
  /** Set if only a column of the table is renamed. */
  readonly column?: { readonly from: string; readonly to: string }
}

type Resolve = (schema: string | undefined, name: string) => TableId

const movesOf = ({ type, body }: ParsedStatement, resolve: Resolve): readonly Move[] => {
  const relation = (): TableId => {
    const { schemaname, relname } = tree(body['relation'])
    return resolve(text(schemaname), text(relname) ?? '')
  }
  const field = (name: string): string => text(body[name]) ?? ''
  if (type === 'CreateStmt') return [{ to: relation() }]
  if (type === 'CreateSchemaStmt') return [{ to: [field('schemaname')] }]
  if (type === 'DropStmt' && body['removeType'] === 'OBJECT_TABLE') {
    const dropped = list(body['objects']).map((object) => names(unwrap(object).body['items']))
    return dropped.map((parts) => ({ from: resolve(parts.at(-2), parts.at(-1) ?? '') }))
  }
  if (type === 'AlterObjectSchemaStmt' && body['objectType'] === 'OBJECT_TABLE') {
    const from = relation()
    return [{ from, to: [field('newschema'), from[1]] }]
  }
  if (type !== 'RenameStmt') return []
  if (body['renameType'] === 'OBJECT_SCHEMA') return [{ from: [field('subname')], to: [field('newname')] }]
  if (body['renameType'] === 'OBJECT_COLUMN') {
    return [{ from: relation(), column: { from: field('subname'), to: field('newname') } }]
  }
  // PostgreSQL lets ALTER INDEX rename a table.
  if (body['renameType'] !== 'OBJECT_TABLE' && body['renameType'] !== 'OBJECT_INDEX') return []
  const from = relation()
  return [{ from, to: [from[0], field('newname')] }]
}

const schemasOf = ({ settings, role }: Statement): readonly string[] =>
  [...(settings['search_path'] ?? '').matchAll(/"((?:[^"]|"")*)"|[^\s,]+/g)]
    .map(([bare, quoted]) => quoted?.replaceAll('""', '"') ?? bare.toLowerCase())
    .map((schema) => (schema === '$user' ? role : schema))

/**
 * The record has a certification key for each table that its DDL locked, which shows where in the search path an unqualified name was
 * found. A partition has its root's key, so it is looked up in today's catalog.
 */
const resolverOf =
  ({ database, schema: catalog }: Scanner, statement: Statement, { keys }: WritesetRecord): Resolve =>
  (qualifier, name) => {
    if (qualifier !== undefined) return [qualifier, name]
    const isLocked = (schema: string): boolean => {
      const hash = hashText(packedHash(nameHash(database, 'table', { schema, name })))
      for (let at = 0; at < keys.length; at += keyBytes)
        if (hashText(keys.subarray(at, at + hashBytes)) === hash) return true
      return false
    }
    const exists = (schema: string): boolean => catalog.tableHash(`${schema}.${name}`) !== undefined
    const schemas = schemasOf(statement)
    return [schemas.find(isLocked) ?? schemas.find(exists) ?? schemas.at(-1) ?? '', name]
  }

const covers = (named: Named | undefined, [schema, name]: TableId): boolean =>
  named?.[0] === schema && (named[1] ?? name) === name

/** Traces the tables (one, with its partitions) that have the names in `range.tables` at the end of the range. */
export const traceTableNames = async (
  scanner: Scanner,
  { after, to, tables = [] }: Range,
): Promise<TableNameHistory> => {
  const moves: (Move & { readonly count: number })[] = []
  let statements = 0
  await readCommittedChanges(scanner, after, to, {
    wants: () => false,
    change: () => undefined,
    truncate: () => undefined,
    statement(_, statement, record) {
      statements += 1
      const parsed = parse(statement.text)
      for (const piece of parsed.kind === 'statements' ? parsed.pieces : []) {
        for (const move of movesOf(piece, resolverOf(scanner, statement, record)))
          moves.push({ ...move, count: statements })
      }
    },
  })
  moves.reverse()
  const trace = (current: TableId): readonly NameSpan[] => {
    const spans: NameSpan[] = []
    let [table, last] = [current, statements]
    for (const { from, to: target, column, count } of moves) {
      if (column !== undefined || (!covers(target, table) && !covers(from, table))) continue
      spans.push({ table, first: count, last })
      // The table was created here, or the name belonged to another table until here.
      if (from === undefined || !covers(target, table)) return spans
      table = [from[0], from[1] ?? table[1]]
      last = count - 1
    }
    return [...spans, { table, first: 0, last }]
  }
  const spans = tables.flatMap(trace)
  const renames = moves.filter(
    ({ from, column, count }) =>
      column !== undefined &&
      spans.some(({ table, first, last }) => covers(from, table) && first <= count && count <= last),
  )
  return {
    spans,
    columnName: (current, at) =>
      renames.reduce((name, { column, count }) => (count > at && column?.to === name ? column.from : name), current),
  }
}
