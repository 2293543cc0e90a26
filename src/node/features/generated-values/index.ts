/**
 * Proves which values of an INSERT a pool may restore after a replay (proxy/pool/replay/restore-rows.ts, ADR 29).
 *
 * The pool has no parser. It passes SQL to two functions, and the agent replaces that SQL with what its parse tree shows
 * (pool-calls.ts). The functions add what the catalog shows (schema.sql).
 *
 * - `allwrite.insert_columns()` reports the columns whose values a default or an identity has generated (insert.ts).
 * - `allwrite.guard_clock()` protects a restored timestamp. The replay has a later `now()`, so the call fails if another
 *   statement of the transaction may have read the clock (clock.ts). So does every further statement that may read it.
 *
 * @module
 */
import { mayBindClockInput } from '../../../wire/pgwire/clock-input.ts'
import {
  asciiJson,
  sqlFile,
  withoutContext,
  type Feature,
  type SessionHandle,
  type SessionHooks,
} from '../../feature-api.ts'
import { tablesWithDefaults } from './clock.ts'
import { isGuardCall, mayBePoolCall, withSqlDescribed } from './pool-calls.ts'

function clockGuardHooks(session: SessionHandle): SessionHooks {
  /** Identifies the transaction that has a restored timestamp. */
  let guarded: SessionHandle['work'] | undefined
  let hasBoundClock = false
  const isGuarded = (): boolean => guarded === session.work && session.state === 'explicit'
  return {
    delays: (statement) => isGuarded() || (statement !== undefined && isGuardCall(statement.text)),
    onBind(message) {
      hasBoundClock ||= isGuarded() && mayBindClockInput(message)
    },
    async beforeStatements(plans) {
      const texts = plans.flatMap(({ statement }) => statement?.text ?? [])
      const isUnknown = hasBoundClock || texts.length < plans.length
      hasBoundClock = false
      if (!isGuarded()) {
        if (texts.some(isGuardCall)) guarded = session.work
        return undefined
      }
      const tables = isUnknown ? undefined : tablesWithDefaults(texts, session.options.catalogFacts())
      if (tables?.length === 0) return undefined
      // The server raises the error, so that the transaction fails there too.
      const answer = await session.call('guard_clock', [asciiJson(tables ?? null)])
      if (answer.errorFrame === undefined) return undefined
      session.out.push(withoutContext(answer.errorFrame))
      return answer
    },
  }
}

export const generatedValues: Feature = {
  sql: sqlFile('features/generated-values/schema.sql'),
  statements: {
    mayRewrite: mayBePoolCall,
    rewrite: (piece, _sql, catalogFacts) => withSqlDescribed(piece.source, catalogFacts),
  },
  inThread: () => ({ session: clockGuardHooks }),
}
