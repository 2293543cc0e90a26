/**
 * Ensures that the cluster never repeats an effect outside the database, such as a Lambda invocation or a dblink call (ADR 80). A rollback
 * cannot undo such an effect, so neither the agent nor a pool may run its request again.
 *
 * @module
 */
import { AllwriteError, cancelledError } from '../../../core/errors.ts'
import { anyCode, eventTriggers } from '../../statement/code/summary.ts'
import type { ClassifiedStatement, Reach } from '../../statement/contract.ts'
import type { Core } from '../core/core.ts'
import { reclassify } from '../core/decode-sql.ts'
import { writeNodeMovedError } from '../protocol/errors.ts'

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

const externalCode = 'code that may act outside the database'

/** Returns an error if the statement must not run. Otherwise records whether it may act outside the database. @param statement undefined for unknown code */
export function admitStatement(core: Core, statement: ClassifiedStatement | undefined): AllwriteError | undefined {
  const { actsOutside, takesLocks } = currentReachOf(core, statement)
  if (takesLocks && core.isOnPreviousWriteNode && core.inExplicit) return writeNodeMovedError()
  if (!actsOutside || core.request.externalCall === externalCode) return undefined
  core.out.reportNow({ effect: 'externalCall', isExternalCode: true })
  core.request.externalCall = externalCode
  if (!core.request.isReplay) return undefined
  return new AllwriteError(
    'unavailable',
    'lost connection to node during a statement that may act outside the database',
    {
      sqlState: '08007',
      detail: 'The statement has changed nothing in this cluster, but it may have had its other effects.',
      hint: 'Check those effects before you run it again.',
    },
  )
}

function currentReachOf(core: Core, statement: ClassifiedStatement | undefined): Reach {
  if (statement === undefined) return core.options.catalogFacts().mayActOutside(anyCode) ? { actsOutside: true } : {}
  const [now = statement] = statement.kind === 'write' ? reclassify(core, statement) : []
  if (now.kind === 'write' && now.ddl && core.options.catalogFacts().mayActOutside(eventTriggers))
    return { ...now, actsOutside: true }
  return now.kind === 'write' || now.kind === 'copy_in' ? now : {}
}
