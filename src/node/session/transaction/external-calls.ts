/**
 * Ensures that the cluster never repeats a call to an external service, such as a Lambda invocation (ADR 80). A rollback
 * cannot undo such a call, so neither the agent nor a pool may run its request again.
 *
 * @module
 */
import { AllwriteError, cancelledError } from '../../../core/errors.ts'
import type { Core } from '../core.ts'

const rejection = (call: string, detail: string): AllwriteError =>
  new AllwriteError('conflict', `cannot call ${call} in this transaction`, { detail, hint: 'Retry the transaction.' })

/**
 * Records that the running statement is about to make a call. Returns an error if it must not make the call.
 * @param call names the target in error messages
 * @param repeatable true if the user allows the call to be repeated
 */
export function admitExternalCall(core: Core, call: string, repeatable: boolean): AllwriteError | undefined {
  // A backend that is sending a row has stopped waiting for the call.
  if (core.channel.midFrame) return cancelledError()
  // After a serialization failure in a batch, each of its statements runs alone on its client's node.
  if (core.work.batched && core.state === 'implicit')
    return rejection(call, 'The transaction contains statements of other clients.')
  if (core.aborting) return rejection(call, 'The transaction has lost a conflict with another node.')
  // An import from S3 may continue as a bulk load, although its statement is a query (features/aws/s3.sql).
  core.work.mayHaveExcluded = true
  if (repeatable) return undefined
  core.out.release()
  core.out.reportNow({ effect: 'externalCall' })
  core.request.externalCall = call
  if (!core.request.isReplay) return undefined
  return rejection(
    call,
    'The connection to another node was lost during this statement, which may already have made the call.',
  )
}
