/**
 * Runs DROP INDEX CONCURRENTLY, and CREATE INDEX CONCURRENTLY of an index that is not unique, for a session (ADR 21).
 *
 * @module
 */
import { clusterVersions } from '../../../core/cluster-version.ts'
import { AllwriteError, cancelledError } from '../../../core/errors.ts'
import type { ConcurrentRequest, SessionHandle } from '../../feature-api.ts'
import { quoteQualifiedName, type IndexName } from './repair.ts'
import {
  awaitBuilds,
  commitDdl,
  dropIndex,
  ignoredPrefix,
  runPlainly,
  startCommand,
  type IndexServices,
  type Outcome,
} from './steps.ts'

/** Makes sure that each node has built the index before it applies a later row (`allwrite.finish_build`). */
async function finishEverywhere(
  session: SessionHandle,
  name: IndexName,
  services: IndexServices,
): Promise<AllwriteError | undefined> {
  if (!(await awaitBuilds(session, name, services))) return cancelledError()
  const args = [session.options.journalSecret, quoteQualifiedName(name.schema, name.index)]
  const result = await commitDdl(session, () => session.call('journal_finish', args))
  return result instanceof AllwriteError ? result : undefined
}

/** Runs the command without responding to the client. */
export async function runConcurrently(
  session: SessionHandle,
  request: ConcurrentRequest,
  services: IndexServices,
): Promise<Outcome> {
  const { outcome, index } = await startCommand(session, request, services)
  const isCancelled = outcome instanceof AllwriteError
  if (index === undefined) {
    if (isCancelled) return outcome.code === 'cancelled' ? cancelledError() : outcome
    const reason = outcome.notices.find(({ message }) => message.startsWith(ignoredPrefix))
    return reason === undefined ? outcome : runPlainly(session, request, reason.message)
  }
  // Once the index has lost its name, a cancel comes too late.
  if (request.kind === 'drop') return isCancelled ? { notices: [] } : outcome
  const needsFinish = index.readsContext && services.clusterVersion() >= clusterVersions['0.6.0']
  if (!isCancelled && (outcome.error !== undefined || !needsFinish)) return outcome
  const error = isCancelled ? cancelledError() : await finishEverywhere(session, index, services)
  if (error !== undefined) await dropIndex(session, index, services, error)
  return error ?? outcome
}
