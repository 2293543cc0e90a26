/** Procedures and DO blocks that end their own transactions (procedure.ts). */
import { query } from '../../../wire/pgwire/messages.ts'
import { sqlFile } from '../../catalog/sql-file.ts'
import { copySchemaPrefix } from '../../catalog/sql/ddl/ddl.ts'
import type { Feature } from '../../feature.ts'
import { queryOf } from '../../server/server.ts'
import type { RoundTripOptions } from '../../session/backend/channel.ts'
import type { Core } from '../../session/core.ts'
import { recordEffects } from '../../session/transaction/effects.ts'
import type { ProcedureRunner } from '../../session/procedure-runner.ts'
import { errorForClient } from '../../session/protocol/response-rewriting.ts'
import { createCommitBarriers, type ProcedureServices } from './commit-barriers.ts'
import { sendProcedureResult, procedureNoticeState, runProcedure } from './procedure.ts'
import { instrumentStatement, hideInstrumentedCopies, type ProcedureSession } from './instrumented-copies.ts'

export function procedureRunner(core: Core, services: ProcedureServices): ProcedureRunner {
  const session: ProcedureSession = { core, services, shownSchemas: new Map() }
  const error: RoundTripOptions['error'] = (fields, frame) => errorForClient(core, 0, fields, frame)
  return {
    editError: (frame) => hideInstrumentedCopies(frame, session.shownSchemas),
    instrument: (statement, isPrepared) => instrumentStatement(session, statement, isPrepared),
    async runQuery({ statement }, sql) {
      const result = await runProcedure(session, statement.tag, query(sql, core.encoding), { error }, true)
      return sendProcedureResult(core, result)
    },
    async runBatch({ segment, execute, plan, mayHold }) {
      if (mayHold) core.out.hold()
      segment.push(execute, { kind: 'execute', plan })
      recordEffects(core, plan)
      const options = { track: segment.track(core), error }
      const result = await runProcedure(session, plan.statement.tag, segment.take(true), options, false)
      const answered = await sendProcedureResult(core, result)
      return result.kind === 'done' ? undefined : answered
    },
  }
}

export const procedures: Feature = {
  sql: sqlFile('features/procedures/schema.sql', { procedureNoticeState, copySchemaPrefix }),
  resetSql: 'DELETE FROM allwrite.procedure',
  serve(host) {
    const services = createCommitBarriers(() =>
      host.connect('procedures', 'SET default_transaction_read_only = off').then(queryOf),
    )
    return { procedures: (core) => procedureRunner(core, services) }
  },
}
