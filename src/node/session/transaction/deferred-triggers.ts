/**
 * Decides how a transaction's deferred triggers fire (ADR 68).
 *
 * The agent usually fires them with SET CONSTRAINTS, and captures the transaction afterwards. That command also ends the
 * deferral for the triggers' own writes. If a trigger may write, only a real COMMIT gives PostgreSQL's result.
 *
 * @module
 */
import { parse } from '../../parser/parser.ts'
import type { Core } from '../core.ts'

/** @param calls the result of `allwrite.deferrable_triggers()` */
export function mayTriggersWrite(core: Core, calls: string): boolean {
  if (core.temporaryObjects || core.work.schemaChanged || core.provenCode.isOutdated) return true
  const parsed = parse(calls)
  const query = parsed.kind === 'statements' ? parsed.pieces[0]?.node : undefined
  return query === undefined || core.options.catalogFacts().effectsOf?.(query)?.mayWrite !== false
}
