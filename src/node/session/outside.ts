/**
 * What commands have in common that run outside of transaction blocks, in parts: a transaction of ours, and waiting for somebody else.
 *
 * @module
 */
import { AllwriteError, cancelledError } from '../../core/errors.ts'
import type { ErrorFields } from '../../wire/pgwire/errors.ts'
import { conflictError } from './answers.ts'
import { ClientGone } from './copy.ts'
import type { Core } from './core.ts'
import { retriesMax } from './retry.ts'
import type { Failure } from './transaction.ts'

/** An error that PL/pgSQL has told again says of no detail that it is empty. */
export const errorOf = ({ message, sqlState, detail, hint }: ErrorFields): AllwriteError =>
  new AllwriteError('postgres', message, { sqlState, detail: detail || undefined, hint: hint || undefined })

/**
 * What is to be told of an end that has failed; undefined: it may be tried again, this node has what won.
 * @param tries so far
 */
export async function toldOf(core: Core, failure: Failure, tries: number): Promise<AllwriteError | undefined> {
  if (failure.kind === 'error') return errorOf(failure.fields)
  const { conflict } = failure
  if (tries >= retriesMax) return conflictError(conflict)
  if (conflict.position !== undefined) await core.options.gate.whenApplied(conflict.position)
  return undefined
}

/**
 * Waits for what others do, or for the client's cancel; what was begun goes on by itself. A client that leaves frees its backend, whose locks
 * that may wait for.
 * @throws ClientGone
 */
export async function awaited<Result>(
  core: Core,
  work: Promise<Result>,
  cancel: Promise<'cancelled'>,
): Promise<Result | AllwriteError> {
  // What came before its answer may be shown now: the client may wait for long.
  core.out.flush()
  const outcome = await Promise.race([work, cancel, core.input.left]).finally(() => {
    core.onCancel = undefined
  })
  core.assertWanted()
  if (outcome === undefined) throw new ClientGone()
  if (outcome !== 'cancelled') return outcome
  return cancelledError({ detail: 'What is in the journal goes on at all nodes.' })
}
