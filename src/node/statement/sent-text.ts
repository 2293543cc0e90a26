/**
 * Chooses the SQL that is sent to the server for a statement. The client's original string is used if it is equivalent.
 *
 * @module
 */
import { unreachable } from '../../core/errors.ts'
import type { ClassifiedStatement } from './contract.ts'
import { beginText } from './transaction.ts'

/**
 * @param whole the client's SQL string, which contains only this statement
 * @param readOnly the access mode to add to a BEGIN that specifies none, which would otherwise inherit the read-only
 * guard. Undefined if a transaction is open: that BEGIN must leave its mode unchanged.
 */
export function sentText(statement: ClassifiedStatement, whole: string, readOnly: boolean | undefined): string {
  switch (statement.kind) {
    case 'begin':
      return beginText(readOnly === undefined ? statement.modes : { readOnly, ...statement.modes }, statement.tag)
    case 'write':
    case 'readOnly':
    case 'journaled':
    case 'setting':
      return isWhole(statement.text, whole) ? whole : statement.text
    // Never rewritten.
    case 'guard_setting':
    case 'invalid':
    case 'refused':
    case 'empty':
    case 'commit':
    case 'rollback':
    case 'savepoint':
    case 'release':
    case 'rollback_to':
    case 'local':
    case 'copy_in':
    case 'concurrently':
      return whole
    default:
      return unreachable(statement)
  }
}

/**
 * Returns true if only whitespace and semicolons surround the statement. Comments do not qualify, because one could
 * contain text that a rewrite removed.
 */
function isWhole(text: string, whole: string): boolean {
  if (text === whole) return true
  const start = whole.indexOf(text)
  return start >= 0 && /^[\s;]*$/.test(whole.slice(0, start)) && /^[\s;]*$/.test(whole.slice(start + text.length))
}
