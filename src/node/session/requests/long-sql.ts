/**
 * Has a long SQL string classified in another thread, before the session handles its message. The request keeps the result,
 * and core/decode-sql.ts uses it for as long as the catalog and the session's facts stay the same.
 *
 * @module
 */
import { cancelledError } from '../../../core/errors.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import { readParse, readQuery } from '../../../wire/pgwire/messages.ts'
import { longTextMin, parsedTextMax } from '../../../wire/sql-length.ts'
import type { RejectedStatement } from '../../statement/contract.ts'
import { whenCancelled } from '../core/cancellable-wait.ts'
import type { Core } from '../core/core.ts'
import { classifiedAhead, factsOf, scopeOf } from '../core/decode-sql.ts'
import { batchTypes } from '../transaction/batch.ts'

/** If DDL outdates this many results, the session's own thread classifies the string. */
const attemptsMax = 3

/** Returns undefined if there is nothing to wait for. After a cancel during the wait, the string is rejected. */
export function classifyAhead(core: Core, { type, bytes }: ClientFrame): Promise<void> | undefined {
  // A character takes up to four bytes.
  if (bytes.length < longTextMin || bytes.length > 4 * parsedTextMax) return undefined
  if (type !== batchTypes.query && type !== batchTypes.parse) return undefined
  const sql = type === batchTypes.query ? readQuery(bytes) : readParse(bytes).sql
  return classify(core, sql.toString(core.encoding))
}

async function classify(core: Core, text: string): Promise<void> {
  const { request } = core
  for (let attempt = 0; attempt < attemptsMax && classifiedAhead(core, text) === undefined; attempt++) {
    const scope = scopeOf(core)
    const classifying = core.options.classifyLong?.(text, factsOf(core))
    if (classifying === undefined) return
    const result = await Promise.race([classifying, whenCancelled(core)]).finally(() => (request.onCancel = undefined))
    core.assertAlive()
    request.longSql = result === 'cancelled' ? { text, statements: [cancelled()] } : { ...result, text, scope }
  }
}

function cancelled(): RejectedStatement {
  const { message, sqlState } = cancelledError()
  return { kind: 'refused', text: '', tag: '', offset: 0, message, sqlState }
}
