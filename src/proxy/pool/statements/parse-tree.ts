/**
 * Answers the few questions about SQL that no agent can answer, because its node is lost, is not chosen yet, or does not know the session's
 * prepared statements (ADR 98). PostgreSQL's own parser decides, and a pattern only saves its call.
 *
 * @module
 */
import type { Node } from 'libpg-query'
import { assert } from '../../../core/errors.ts'
import { isTooLongForCommands } from '../../../wire/sql-length.ts'

/** Longer SQL would stall the other sessions of the thread. */
const lengthMax = 64 * 1024

let parser: typeof import('libpg-query') | undefined

/** Must resolve before a session starts. */
export async function loadParser(): Promise<void> {
  if (parser) return
  const imported = await import('libpg-query')
  await imported.loadModule()
  parser = imported
}

/** Returns undefined if the statements are unknown. */
function parse(sql: string): (Node | undefined)[] | undefined {
  assert(parser, 'the parser is loaded before its first use')
  if (sql.length > lengthMax) return undefined
  try {
    return parser.parseSync(sql).stmts?.map(({ stmt }) => stmt)
  } catch {
    return undefined
  }
}

export type Command = 'commit' | 'rollback' | 'commit and chain' | 'rollback and chain' | 'other' | 'unknown'

/** A statement begins after a semicolon or a comment, and a keyword has no other spelling. */
const mayEndTransaction = /(?:^|[;\n\r]|\*\/)[ \t\f\v]*(?:commit|end|rollback|abort)\b/i
const mayHaveSeveral = /;\s*\S/

/** Returns how each statement of the SQL ends a transaction. The list may have too many `other` commands. */
export function commandsOf(sql: string): readonly Command[] {
  if (isTooLongForCommands(sql)) return ['other']
  const isSingle = !mayHaveSeveral.test(sql)
  if (!mayEndTransaction.test(sql)) return isSingle ? ['other'] : ['other', 'other']
  // With a backslash, the end of a literal depends on the session's settings.
  const statements = isSingle || !sql.includes('\\') ? parse(sql) : undefined
  return statements?.map(commandOf) ?? (isSingle ? ['unknown'] : ['unknown', 'unknown'])
}

function commandOf(node: Node | undefined): Command {
  const { kind, chain } = node && 'TransactionStmt' in node ? node.TransactionStmt : {}
  if (kind === 'TRANS_STMT_COMMIT') return chain ? 'commit and chain' : 'commit'
  if (kind === 'TRANS_STMT_ROLLBACK') return chain ? 'rollback and chain' : 'rollback'
  return 'other'
}

const isBegin = (node: Node | undefined): boolean =>
  node !== undefined && 'TransactionStmt' in node && /_(?:BEGIN|START)$/.test(node.TransactionStmt.kind ?? '')

/** Returns false if the SQL has no BEGIN or START TRANSACTION. */
export const mayBeginBlock = (sql: string): boolean => /begin|start/i.test(sql) && (parse(sql)?.some(isBegin) ?? true)

export const startsWithBegin = (sql: string): boolean => isBegin(parse(sql)?.[0])

/** Returns true if the SQL is empty, or only deallocates statements and closes cursors. */
export const isCleanUpSql = (sql: string): boolean =>
  parse(`;${sql}`)?.every((node) => node && ('DeallocateStmt' in node || 'ClosePortalStmt' in node)) === true

export interface Reference {
  readonly name: string
  /** False if only the existence of the name matters. */
  readonly isExecuted: boolean
}

/** Returns the prepared statements that the SQL names. Only the first mention of a name can refer to an earlier statement. */
export function referencesOf(sql: string): Reference[] {
  const all = /\b(?:deallocate|execute|prepare)\b/i.test(sql) ? (parse(sql)?.flatMap(referencesIn) ?? []) : []
  return [...new Map(all.toReversed().map((reference) => [reference.name, reference])).values()]
}

function referencesIn(node: Node | undefined): Reference[] {
  const named = (name: string | undefined, isExecuted: boolean): Reference[] => (name ? [{ name, isExecuted }] : [])
  if (node === undefined) return []
  if ('ExecuteStmt' in node) return named(node.ExecuteStmt.name, true)
  if ('DeallocateStmt' in node) return named(node.DeallocateStmt.name, false)
  if ('PrepareStmt' in node) return named(node.PrepareStmt.name, false)
  if ('ExplainStmt' in node) return referencesIn(node.ExplainStmt.query)
  return 'CreateTableAsStmt' in node ? referencesIn(node.CreateTableAsStmt.query) : []
}

/** Returns true for a statement whose result is that of a cursor or of another statement. */
export const hasVariableResult = (sql: string): boolean =>
  parse(sql)?.some((node) => node && ('FetchStmt' in node || 'ExecuteStmt' in node)) === true

const analyzedTypes = /^(?:Select|Insert|Update|Delete|Merge|Explain|DeclareCursor|CreateTableAs|Call)Stmt$/

/** Returns false for a command that PostgreSQL analyzes only when it runs (analyze.c, stmt_requires_parse_analysis). */
export const isAnalyzedAtParse = (sql: string): boolean =>
  parse(sql)?.some((node) => analyzedTypes.test(Object.keys(node ?? {}).join())) ?? true

/** Returns the string that the SQL assigns to a setting, unless a statement other than SET or transaction control comes first. */
export function valueSetBy(sql: string, name: string): string | undefined {
  for (const node of parse(sql) ?? []) {
    if (node && 'TransactionStmt' in node) continue
    if (!node || !('VariableSetStmt' in node)) break
    const [value] = node.VariableSetStmt.args ?? []
    if (node.VariableSetStmt.name?.toLowerCase() === name && value && 'A_Const' in value)
      return value.A_Const.sval?.sval
  }
  return undefined
}
