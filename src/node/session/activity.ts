/**
 * Derives what a session is doing from the state that it has anyway. It runs only for a load sample or a monitoring view.
 *
 * @module
 */
import { consoleApplicationName } from '../../core/activity/internal-sql.ts'
import type { AgentWait } from '../../core/activity/load.ts'
import { proxyRole } from '../../login/proxy-token.ts'
import type { SessionActivity } from '../contract.ts'
import type { BatchQueues } from './batching/queue.ts'
import type { Core } from './core.ts'
import type { Handover } from './session-options.ts'

function commitWaitOf(core: Core): AgentWait | undefined {
  const wait = core.options.nodeApi.commitWaitOf(core)
  // Unless it is paused inside its COMMIT, a busy backend has reached its place in the commit order.
  return wait === 'CommitOrder' && core.channel.busy && core.onCommitStep === undefined ? undefined : wait
}

function waitOf(core: Core, batches: BatchQueues | undefined): AgentWait | undefined {
  if (core.state === 'submitted') return commitWaitOf(core)
  if (core.waitsFor !== undefined) return core.waitsFor
  if (core.channel.busy) return undefined
  if (core.ending.active) return 'CommitOrder'
  if (core.onCancel === undefined) return undefined
  const batch = batches?.find(core)
  return batch === undefined ? 'Command' : ((batch.leader && commitWaitOf(batch.leader)) ?? 'Batch')
}

function clientOf({ vouched, pooled, forwarded, parameters }: Handover, role: string): SessionActivity['client'] {
  if (vouched !== true) return 'direct'
  if (forwarded === true || role === proxyRole) return 'internal'
  if (pooled !== undefined) return 'pool'
  return parameters.get('application_name') === consoleApplicationName ? 'internal' : 'direct'
}

export function activityOf(core: Core, start: Handover, batches: BatchQueues | undefined): SessionActivity {
  const { request, options } = core
  const role = options.user ?? ''
  const event = waitOf(core, batches)
  return {
    client: clientOf(start, role),
    role,
    database: start.database,
    statement: request.statement,
    isBackendBusy: core.channel.busy,
    isInTransaction: core.state !== 'idle',
    wait: event === undefined || request.start === undefined ? undefined : { event, requestStart: request.start },
  }
}
