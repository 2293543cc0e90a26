/**
 * Proves which values of an INSERT a column's default or identity has generated. A pool may restore only those after a
 * replay (proxy/pool/replay/restore-rows.ts, ADR 29).
 *
 * The pool has no parser. It calls `allwrite.insert_columns(table, statement)` with the INSERT's SQL in hexadecimal. The
 * agent replaces that argument with what the parse tree shows (statement.ts), and the function adds what the catalog shows
 * (schema.sql).
 *
 * @module
 */
import { sqlFile, type Feature } from '../../feature-api.ts'
import { mayAskForColumns, withInsertDescribed } from './statement.ts'

export const generatedValues: Feature = {
  sql: sqlFile('features/generated-values/schema.sql'),
  statements: {
    mayRewrite: mayAskForColumns,
    rewrite: (piece, _sql, catalogFacts) => withInsertDescribed(piece.source, catalogFacts),
  },
}
