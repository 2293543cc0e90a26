/**
 * Classifies statements before they run. This is the first half of the read-only guard (RULES 4). A client's SQL string
 * is split into statements, and each is classified by what the session must do: run it unchanged on a read-only
 * backend, run it as a write in a transaction, journal its SQL, run it on this node only, or reject it.
 *
 * Contract:
 * 1. `readOnly` means provably read-only, based on an allowlist and the catalog: no write, no row lock and no user
 *     code. Anything unknown is a `write`.
 * 2. The pieces are exactly the statements that PostgreSQL's parser sees. Each must be sent in a Parse message, in
 *     which the server rejects multiple statements. A difference between lexers therefore cannot run an unclassified
 *     statement.
 * 3. A classification depends only on the SQL, {@link SessionFacts} and the catalog ({@link CatalogFacts}). Call
 *     `setContext` after every catalog change.
 *  4. A `journaled` statement never contains a plaintext password.
 *
 * Classification never throws. A syntax error is `invalid`, and the server supplies the message. A statement that
 * exhausts the parser is `refused` with statement_too_complex (54001).
 *
 * Anything that the SQL does not show is checked elsewhere: SERIALIZABLE set by `set_config` or ALTER DATABASE (check
 * `transaction_isolation` before the append), domain-typed parameters, and writes by triggers and functions (they
 * appear in the writeset, RULES 5).
 *
 * @module
 */
export type {
  BeginStatement,
  ClassifiedQuery,
  ClassifiedStatement,
  CopyInStatement,
  EmptyStatement,
  EndStatement,
  GuardSettingStatement,
  CatalogFacts,
  ReadOnlyStatement,
  InvalidStatement,
  Isolation,
  JournaledStatement,
  LocalStatement,
  RejectedStatement,
  SavepointStatement,
  SessionFacts,
  SettingStatement,
  TransactionModes,
  WriteStatement,
} from './contract.ts'
export { createStatementClassifier, freshSession, needsLongParse } from './classifier.ts'
export type { ClassifierOptions, StatementClassifier } from './classifier.ts'
export { createContextReader, loadBuiltins, loadCatalogFacts, emptyCatalogFacts } from './context.ts'
export type { ContextQuery } from './context.ts'
export { loadParser } from '../parser/parser.ts'
export type { RandomBytes } from './roles.ts'
export { settingRefusal } from './settings/set-and-show.ts'
export { splitStatements } from './parse/split.ts'
