/**
 * The hooks through which a feature recognises or rewrites statements (feature.ts).
 *
 * @module
 */
import type { ClassifiedStatement, CatalogFacts, SessionFacts, LockScope } from './contract.ts'
import type { ParsedStatement } from '../parser/parser.ts'

export interface StatementRule {
  /**
   * Classifies a statement that belongs to the feature. Returns undefined for any other statement.
   * @param asWrite classifies a statement as an ordinary write
   */
  readonly classify?: (
    piece: ParsedStatement,
    tag: string,
    asWrite: (piece: ParsedStatement, tag: string) => ClassifiedStatement,
  ) => ClassifiedStatement | undefined
  /** A prefilter for `rewrite`. SQL that passes it is cached by its exact text. */
  readonly mayRewrite?: (sql: string) => boolean
  /**
   * Returns the SQL to run instead of a query or write, or undefined to keep it.
   * @param sql the statement after the rewrites of earlier rules
   */
  readonly rewrite?: (
    piece: ParsedStatement,
    sql: string,
    catalogFacts: CatalogFacts,
    session?: SessionFacts,
  ) => string | undefined
  /** If a built-in function does nothing but acquire or release a lock, returns how long such a lock lasts. */
  readonly lockScopeOf?: (functionName: string) => LockScope | undefined
  /** Returns true if the statement only acquires locks. */
  readonly locksOnly?: (piece: ParsedStatement, catalogFacts: CatalogFacts) => boolean
}
