/**
 * Classifies CREATE, DROP and ALTER DATABASE. A statement is either executed by every node at one position
 * (DatabaseRequest), replicated as a shared-catalog change like a role change, or rejected.
 *
 * @module
 */
import { quoteIdentifier, quoteLiteral } from '../../../core/quote.ts'
import {
  constant,
  list,
  refuse,
  text,
  tree,
  type ClassifiedStatement,
  type DatabaseRequest,
  type ParsedStatement,
  type RejectedStatement,
  type Tree,
} from '../../feature-api.ts'

const command = (piece: ParsedStatement, tag: string, request: Omit<DatabaseRequest, 'kind'>): ClassifiedStatement => ({
  kind: 'concurrently',
  text: piece.source,
  tag,
  offset: piece.offset,
  request: { kind: 'database', ...request },
})

const optionNodes = (piece: ParsedStatement): Tree[] =>
  list(piece.body['options']).map((item) => tree(tree(item)['DefElem']))

/** Returns an option's value, or undefined if it is omitted or DEFAULT. */
const valueOf = (option: Tree): string | undefined =>
  option['arg'] === undefined ? undefined : constant(option['arg'])

const optionsOf = (piece: ParsedStatement): ReadonlyMap<string, string | undefined> =>
  new Map(optionNodes(piece).map((option) => [text(option['defname']) ?? '', valueOf(option)]))

const optionText = (option: Tree): string => {
  const value = valueOf(option)
  const isString = tree(option['arg'])['String'] !== undefined
  const sql = value === undefined ? 'DEFAULT' : isString ? quoteLiteral(value) : value
  return `${quoteIdentifier(text(option['defname']) ?? '')} = ${sql}`
}

/** PostgreSQL ignores case and punctuation in the name of an encoding, and also accepts its number. */
const isUtf8 = (encoding: string): boolean => /^(?:utf8|unicode|6)$/i.test(encoding.replaceAll(/[^a-z0-9]/gi, ''))

/** Returns the rejection for an option that neither CREATE nor ALTER DATABASE supports. */
const refusedOption = (
  piece: ParsedStatement,
  tag: string,
  options: ReadonlyMap<string, string | undefined>,
): RejectedStatement | undefined => {
  const no = (feature: string, detail: string, hint: string): RejectedStatement =>
    refuse(piece.source, tag, piece.offset, `${tag} … ${feature}`, { detail, hint })
  const tablespace = options.get('tablespace')
  if (tablespace !== undefined && tablespace !== 'pg_default')
    return no('TABLESPACE', 'A tablespace is a directory that is local to one node.', 'Use pg_default.')
  const encoding = options.get('encoding')
  if (encoding !== undefined && !isUtf8(encoding))
    return no(`ENCODING '${encoding}'`, 'All databases in a cluster use the UTF8 encoding.', 'Use UTF8.')
  if (options.has('oid')) return no('OID', 'The cluster assigns database OIDs.', 'Omit the option.')
  return undefined
}

/** Classifies CREATE DATABASE. The statement is rebuilt without its template, which `journal_database` appends. */
export const classifyCreateDatabase = (piece: ParsedStatement, tag: string): ClassifiedStatement => {
  const options = optionsOf(piece)
  const refused = refusedOption(piece, tag, options)
  if (refused !== undefined) return refused
  const name = text(piece.body['dbname']) ?? ''
  const nodes = optionNodes(piece)
  const template = nodes.findLast((option) => option['defname'] === 'template')
  const others = nodes.filter((option) => option !== template).map(optionText)
  return command(piece, tag, {
    command: 'create',
    name,
    template: options.get('template') ?? 'template1',
    statement: ['CREATE DATABASE', quoteIdentifier(name), ...others].join(' '),
  })
}

/** Classifies DROP DATABASE. */
export const classifyDropDatabase = (piece: ParsedStatement, tag: string): ClassifiedStatement =>
  command(piece, tag, {
    command: 'drop',
    name: text(piece.body['dbname']) ?? '',
    missingOk: piece.body['missing_ok'] === true,
    force: optionsOf(piece).has('force'),
    statement: piece.source,
  })

/** Classifies ALTER DATABASE … RENAME TO. */
export const classifyRenameDatabase = (piece: ParsedStatement, tag: string): ClassifiedStatement =>
  command(piece, tag, {
    command: 'rename',
    name: text(piece.body['subname']) ?? '',
    newName: text(piece.body['newname']) ?? '',
    statement: piece.source,
  })

/**
 * Classifies ALTER DATABASE with options. Returns undefined if it is replicated like a role change. Two forms have
 * nothing to do: every database is in pg_default, and the agent refreshes collation versions itself.
 */
export const classifyAlterDatabase = (piece: ParsedStatement, tag: string): ClassifiedStatement | undefined => {
  const options = optionsOf(piece)
  const refused = refusedOption(piece, tag, options)
  if (refused !== undefined) return refused
  return piece.type === 'AlterDatabaseRefreshCollStmt' || (options.size === 1 && options.has('tablespace'))
    ? command(piece, tag, { command: 'check', name: text(piece.body['dbname']) ?? '', statement: piece.source })
    : undefined
}
