/**
 * Tells a pool what statements leave in their backend although they may change no session state (wire/pgwire/traces.ts). Proven code
 * can take the fast path, which calls no hook, so session/transaction/proven-code.ts reports that.
 *
 * @module
 */
import { isParseSetting } from '../../../wire/pgwire/parse-settings.ts'
import { tracesReport } from '../../../wire/pgwire/traces.ts'
import type { Feature, Plan, SessionHandle } from '../../feature-api.ts'

function reportTraces({ out, options, state, work }: SessionHandle, plans: readonly Plan[]): undefined {
  if (state === 'failed') return
  for (const { statement } of plans) {
    if (statement?.kind === 'write' && statement.opaque)
      out.report(tracesReport({ catalogVersion: options.catalogState() }))
    else if (statement?.kind === 'setting' && statement.local && statement.name.includes('.'))
      out.report(tracesReport({ defines: statement.name }))
    else if (statement?.kind === 'setting' && statement.action === 'show')
      out.report(
        tracesReport({ schemaChangedAt: work.ddl ? Number.MAX_SAFE_INTEGER : (options.schemaChangedAt?.() ?? 0) }),
      )
    else if (statement?.kind === 'setting' && statement.local && isParseSetting(statement.name))
      out.report(tracesReport({ setsParseSetting: true }))
  }
}

export const backendTraces: Feature = {
  inThread: () => ({ session: (session) => ({ withStatements: (plans) => reportTraces(session, plans) }) }),
}
