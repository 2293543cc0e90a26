/**
 * Finds the queries whose result depends on the server that runs them, although they only read. The cluster endpoint runs them on
 * the write node, where statistics, sequences and sizes reflect the application's writes (ADR 88).
 *
 * @module
 */
import { some } from '../parser/parser.ts'
import { names, text } from '../parser/tree.ts'
import type { CatalogFacts } from './contract.ts'

const ofServer = /^(?:currval$|lastval$|txid_|pg_(?:stat_|current_|last_|lock_|sequence_|backend_|.*(?:_size|_pids)$))/

/** Returns true if a provably read-only statement names a system relation, a sequence, or a function that inspects its server. */
export const readsNodeState = (statement: unknown, context: CatalogFacts): boolean =>
  some(statement, ({ relname, schemaname, funcname }) => {
    if (funcname !== undefined) return ofServer.test(names(funcname).at(-1) ?? '')
    return typeof relname === 'string' && context.isNodeRelation?.(text(schemaname), relname) !== false
  })
