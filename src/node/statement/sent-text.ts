/**
 * Chooses the SQL that is sent to the server for a statement. The client's original string is used if it is equivalent.
 *
 * @module
 */
import { unreachable } from '../../core/errors.ts'
import type { BeginStatement, ClassifiedStatement } from './contract.ts'
import { guardText } from './settings/read-only-guard.ts'

/**
 * @param whole the client's SQL string, which contains only this statement
 * @param readOnly the client's default for transactions that specify no access mode
 */
export function sentText(statement: ClassifiedStatement, whole: string, readOnly: boolean): string {
  switch (statement.kind) {
    case 'begin':
      return beginText(statement, whole, readOnly)
    case 'guard_setting':
      return guardText(statement)
    case 'write':
    case 'readOnly':
    case 'journaled':
    case 'setting':
      return isWhole(statement.text, whole) ? whole : statement.text
    // Never rewritten.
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

/**
 * Returns a BEGIN whose explicit access mode follows the client's requested default. `written` is the client's SQL,
 * which may specify READ WRITE.
 */
export function beginText(statement: BeginStatement, written: string, readOnly: boolean): string {
  if (!readOnly || statement.readOnly || /read\s+write/i.test(written)) return statement.text
  return statement.text.replace('READ WRITE', 'READ ONLY')
}
