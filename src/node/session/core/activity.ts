/**
 * Derives what a session is doing from the state that it has anyway. Load samples and monitoring views use it.
 *
 * @module
 */
import { consoleApplicationName } from '../../../core/activity/internal-sql.ts'
import type { AgentWait } from '../../../core/activity/load.ts'
import { proxyRole } from '../../../login/proxy-token.ts'
import type { SessionActivity } from '../../contract.ts'
import type { Core } from './core.ts'
import type { SessionInit } from './session-options.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import { typeByte } from '../../../wire/pgwire/frames.ts'
import { readBind, readParse, readQuery } from '../../../wire/pgwire/messages.ts'
import type { ClassifiedStatement } from '../../statement/contract.ts'
import { isPoolQuery } from '../../statement/read-only-proof.ts'
import { sequenceValuesName } from '../../../wire/pgwire/login-messages.ts'

/** Corresponds to the default of track_activity_query_size. */
const lengthMax = 1_023

const poolSql =
  /^(?:DISCARD (?:SEQUENCES|PLANS)$|SELECT (?:allwrite\.open_connection\(|1 FROM \(SELECT\) AS allwrite_|pg_catalog\..{0,60} AS allwrite_))/
const setSequenceValues = `SET ${sequenceValuesName} `

/** Returns true for the statements that a pool sends before and after those of its client. */
const isFromPool = (sql: string): boolean => isPoolQuery(sql) || poolSql.test(sql) || sql.startsWith(setSequenceValues)

/** Remembers the client's running or latest statement. */
export function recordStatement(core: Core, statement: ClassifiedStatement | undefined): void {
  if (statement === undefined) return
  core.request.first = undefined
  if (core.pooled === undefined || !isFromPool(statement.text)) core.latestSql = statement.text
}

function statementOf(core: Core): string {
  const next = core.request.first && sqlOf(core, core.request.first)
  const sql = next === undefined || isFromPool(next) ? core.latestSql : next
  // The conversion replaces half of a surrogate pair, which PostgreSQL would reject in JSON.
  return Buffer.from(sql.slice(0, lengthMax)).toString()
}

function sqlOf({ encoding, names }: Core, { type, bytes }: ClientFrame): string | undefined {
  try {
    if (type === typeByte('Q')) return readQuery(bytes).toString(encoding, 0, lengthMax).replaceAll('\0', '')
    if (type === typeByte('P')) return readParse(bytes).sql.toString(encoding, 0, lengthMax)
    return type === typeByte('B') ? names.statement(readBind(bytes).statement)?.text : undefined
  } catch {
    // The session reports a malformed message when it runs the request.
    return undefined
  }
}

function commitWaitOf(core: Core): AgentWait | undefined {
  const wait = core.options.nodeApi.commitWaitOf(core)
  // Unless it is paused inside its COMMIT, a busy backend has reached its place in the commit order.
  return wait === 'CommitOrder' && core.channel.busy && core.onCommitStep === undefined ? undefined : wait
}

/** Implemented in batching/queue.ts. */
interface Batches {
  find(core: Core): { readonly leader?: Core } | undefined
}

function waitOf(core: Core, batches: Batches | undefined): AgentWait | undefined {
  if (core.state === 'submitted') return commitWaitOf(core)
  if (core.request.waitsFor !== undefined) return core.request.waitsFor
  if (core.channel.busy) return undefined
  if (core.work.isCommitting) return 'CommitOrder'
  if (core.request.onCancel === undefined) return undefined
  const batch = batches?.find(core)
  return batch === undefined ? 'Command' : ((batch.leader && commitWaitOf(batch.leader)) ?? 'Batch')
}

function clientOf({ vouched, pooled, parameters }: SessionInit, role: string): SessionActivity['client'] {
  if (vouched !== true) return 'direct'
  if (role === proxyRole) return 'internal'
  if (pooled !== undefined) return 'pool'
  return parameters.get('application_name') === consoleApplicationName ? 'internal' : 'direct'
}

export function activityOf(core: Core, start: SessionInit, batches: Batches | undefined): SessionActivity {
  const { request, options } = core
  const role = options.user ?? ''
  const event = waitOf(core, batches)
  return {
    client: clientOf(start, role),
    role,
    database: start.database,
    statement: statementOf(core),
    isBackendBusy: core.channel.busy,
    isInTransaction: core.state !== 'idle',
    wait: event === undefined || request.start === undefined ? undefined : { event, requestStart: request.start },
  }
}
