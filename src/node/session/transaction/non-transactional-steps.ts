/**
 * Helpers for commands that cannot run in a transaction block. Such a command has two parts: a transaction that the
 * agent opens, and a wait for work done outside the session.
 *
 * @module
 */
import { AllwriteError, cancelledError } from '../../../core/errors.ts'
import type { ErrorFields } from '../../../wire/pgwire/errors.ts'
import { conflictError } from '../protocol/errors.ts'
import { ClientGone } from './copy.ts'
import type { SessionHandle } from '../core/handle.ts'
import { firstResult } from '../../util/hooks.ts'
import { retriesMax } from './retry.ts'
import type { Failure } from '../core/state.ts'

/** Converts a server error. An error that PL/pgSQL has re-raised reports a missing detail as an empty string. */
export const errorOf = ({ message, sqlState, detail, hint }: ErrorFields): AllwriteError =>
  new AllwriteError('postgres', message, { sqlState, detail: detail || undefined, hint: hint || undefined })

/**
 * Returns the error to report for a failed commit. Returns undefined if the caller may retry, after this node has
 * applied the winning record or the error's remedy.
 * @param tries the number of attempts so far
 */
export async function commitErrorOrRetry(
  session: SessionHandle,
  failure: Failure,
  tries: number,
): Promise<AllwriteError | undefined> {
  if (failure.kind === 'error') {
    const remedy = tries < retriesMax ? firstResult(session.hooks.remedyOf, failure.fields) : undefined
    return (await remedy?.()) === true ? undefined : errorOf(failure.fields)
  }
  const { conflict } = failure
  if (tries >= retriesMax) return conflictError(conflict)
  if (conflict.position !== undefined) await session.options.nodeApi.whenApplied(conflict.position)
  return undefined
}

/**
 * Waits for work outside the session, or for the client's cancel. Work that has started continues in the background. If
 * the client disconnects, the wait ends and frees the backend, whose locks the work may be waiting for.
 * @throws ClientGone
 */
export async function awaitUnlessCancelled<Result>(
  session: SessionHandle,
  work: Promise<Result>,
  cancel: Promise<'cancelled'>,
): Promise<Result | AllwriteError> {
  // Flush earlier output now, because the client may have a long wait.
  session.out.flush()
  const outcome = await Promise.race([work, cancel, session.input.left]).finally(() => {
    session.request.onCancel = undefined
  })
  session.assertAlive()
  if (outcome === undefined) throw new ClientGone()
  if (outcome !== 'cancelled') return outcome
  return cancelledError({ detail: 'The command is already in the journal and continues on all nodes.' })
}
