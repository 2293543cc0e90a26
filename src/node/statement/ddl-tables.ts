/**
 * Finds the tables that a schema change, TRUNCATE or LOCK TABLE locks against writers, as far as its SQL names them.
 * Other nodes are asked to pause their writers to these tables (docs/adr/0018). This is only advisory: a missed table
 * costs at most a conflict that could have been avoided.
 *
 * @module
 */
import { quoteIdentifier } from '../../core/quote.ts'
import { subcommandOf } from '../catalog/ddl-scopes.ts'
import { parse, some } from '../parser/parser.ts'
import { list, names, text, tree } from '../parser/tree.ts'
import type { Tree } from '../parser/tree.ts'
import type { AdvanceLock, SchemaTables } from './contract.ts'
import { beginsStatement, codeTokens } from './parse/procedural-code.ts'
import { codeOfDo } from './transaction-control.ts'

/**
 * Statements in which every RangeVar is a table, or part of one, that they lock against writers. Queries are not
 * listed, because they only read the tables that they name.
 */
const lockTheirs = new Set(
  `AlterTableStmt IndexStmt RenameStmt CreateTrigStmt CreateStmt CreatePolicyStmt AlterPolicyStmt RuleStmt AlterObjectSchemaStmt
   CreateStatsStmt TruncateStmt LockStmt`.split(/\s+/),
)

/** Object types whose name consists of the relation's name followed by their own. */
const partsOfTables = new Set(['OBJECT_TRIGGER', 'OBJECT_POLICY', 'OBJECT_RULE'])
const relationKinds = new Set(['OBJECT_TABLE', 'OBJECT_INDEX', 'OBJECT_FOREIGN_TABLE', 'OBJECT_MATVIEW'])

/** SHARE, the lowest PostgreSQL lock level that blocks writers (src/include/storage/lockdefs.h). */
const shareLock = 5

const quoted = (...parts: readonly string[]): string => parts.map(quoteIdentifier).join('.')

/** Returns the tables that the statement locks against writers, or undefined if it names none. */
export function schemaTables(type: string, body: Tree): SchemaTables | undefined {
  if (type === 'DoStmt') return tablesOfCode(codeOfDo(body) ?? '')
  const onlyLocks = type === 'LockStmt'
  if (onlyLocks && Number(body['mode'] ?? 0) < shareLock) return undefined
  const renamed = renamedObject(type, body)
  if (renamed !== undefined) return { relations: [renamed], drops: false, onlyLocks, first: [[renamed, 'EXCLUSIVE']] }
  // A new table has no writers.
  const existing = type === 'CreateStmt' ? { ...body, relation: undefined } : body
  const relations = type === 'DropStmt' ? dropped(body) : lockTheirs.has(type) ? named(existing) : []
  if (relations.length === 0) return undefined
  const drops = type === 'DropStmt' || (type === 'TruncateStmt' && body['behavior'] === 'DROP_CASCADE')
  return { relations: [...new Set(relations)], drops, onlyLocks, first: firstLocks(type, body, relations) }
}

const schemaVerbs: ReadonlySet<string> = new Set(['alter', 'create', 'drop', 'truncate'])

/** Returns the tables of the code's static DDL. They are not locked in advance, because a condition may skip it. */
function tablesOfCode(code: string): SchemaTables | undefined {
  const [found, bytes] = [codeTokens(code), Buffer.from(code)]
  const all = found.flatMap(({ text: word, start }, at) => {
    if (!schemaVerbs.has(word.toLowerCase()) || !beginsStatement(found, at)) return []
    let end = at
    while (end < found.length && found[end]?.text !== ';') end++
    const parsed = parse(bytes.toString('utf8', start, found[end]?.start))
    return parsed.kind === 'statements' ? parsed.pieces.flatMap(({ type, body }) => schemaTables(type, body) ?? []) : []
  })
  if (all.length === 0) return undefined
  const relations = [...new Set(all.flatMap((one) => one.relations))]
  return { relations, drops: all.some(({ drops }) => drops), onlyLocks: false, first: [] }
}

/** Names an object whose rename locks other tables, in the form that `allwrite.tables_named` accepts. */
function renamedObject(type: string, body: Tree): string | undefined {
  if (type === 'AlterEnumStmt' && body['oldVal'] !== undefined) return `ENUM ${quoted(...names(body['typeName']))}`
  if (body['renameType'] === 'OBJECT_INDEX') return `INDEX ${relationName(tree(body['relation']))}`
  return body['renameType'] === 'OBJECT_SCHEMA' ? `SCHEMA ${quoted(text(body['subname']) ?? '')}` : undefined
}

function firstLocks(type: string, body: Tree, relations: readonly string[]): AdvanceLock[] {
  // Altering the index itself hardly affects its table.
  if (body['objtype'] === 'OBJECT_INDEX') return []
  const target = relationName(tree(body['relation']))
  const own = (mode: AdvanceLock[1]): AdvanceLock[] => (target === undefined ? [] : [[target, mode]])
  switch (type) {
    case 'TruncateStmt':
      return relations.map((relation) => [relation, 'ACCESS EXCLUSIVE', 'TRUNCATE'])
    case 'DropStmt':
      return relations.map((relation) => [relation, 'ACCESS EXCLUSIVE'])
    case 'IndexStmt':
      return own('EXCLUSIVE')
    case 'CreateTrigStmt':
      return target === undefined ? [] : [[target, 'EXCLUSIVE', 'TRIGGER']]
    case 'CreateStmt':
      return referenced(body)
    case 'AlterTableStmt': {
      const commands = list(body['cmds']).map((command) => tree(tree(command)['AlterTableCmd']))
      if (commands.every((command) => subcommandOf(command)?.admits === 'writers')) return []
      const letsRead = commands.every(
        (command) => subcommandOf(command)?.admits === 'readers' || addsReference(command),
      )
      return [...own(letsRead ? 'EXCLUSIVE' : 'ACCESS EXCLUSIVE'), ...referenced(body)]
    }
    case 'RenameStmt':
    case 'AlterObjectSchemaStmt':
      return own('ACCESS EXCLUSIVE')
    default:
      return []
  }
}

const addsReference = (command: Tree): boolean =>
  command['subtype'] === 'AT_AddConstraint' && tree(tree(command['def'])['Constraint'])['contype'] === 'CONSTR_FOREIGN'

/** Returns locks on the tables that the statement's foreign keys reference. */
function referenced(body: Tree): AdvanceLock[] {
  const found: AdvanceLock[] = []
  some(body, (node) => {
    const name = relationName(tree(node['pktable']))
    if (name !== undefined) found.push([name, 'EXCLUSIVE', 'REFERENCES'])
    return false
  })
  return found
}

function relationName(node: Tree): string | undefined {
  const [schema, name] = [text(node['schemaname']), text(node['relname'])]
  return name === undefined ? undefined : quoted(...(schema === undefined ? [] : [schema]), name)
}

function named(body: Tree): string[] {
  const found: string[] = []
  some(body, (node) => {
    const name = relationName(node)
    if (name !== undefined) found.push(name)
    return false
  })
  return found
}

function dropped(body: Tree): string[] {
  const kind = text(body['removeType']) ?? ''
  const parts = partsOfTables.has(kind)
  if (!parts && !relationKinds.has(kind)) return []
  return list(body['objects']).flatMap((object) => {
    const path = names(tree(tree(object)['List'])['items'])
    const relation = parts ? path.slice(0, -1) : path
    return relation.length > 0 ? [quoted(...relation)] : []
  })
}
