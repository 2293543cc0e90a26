/**
 * Handles a client's FunctionCall message (the legacy fast path). The function runs in a transaction and is
 * never retried. Unless a feature knows it, it is opaque code.
 *
 * @module
 */
import type { Core } from '../core.ts'
import { sendPlans, reportPendingError } from '../transaction/executor.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import { runRequest, type RequestResult } from '../transaction/retry.ts'
import { opaquePlan } from '../../statement/plan.ts'
import { errorFrame } from './errors.ts'
import { firstResult } from '../../util/hooks.ts'

/** Runs one FunctionCall, up to its ReadyForQuery. */
export async function runFunctionCall(core: Core, frame: ClientFrame): Promise<void> {
  await runRequest(core, () => call(core, frame))
}

/** The offset of the function's OID, after the message's type and length. */
const oidAt = 5

const done: RequestResult = { kind: 'done', answered: false }

async function call(core: Core, frame: ClientFrame): Promise<RequestResult> {
  const declined = core.placement.declines([undefined])
  if (declined) {
    core.out.push(errorFrame(declined))
    await core.failClient()
    return done
  }
  await core.restoreGuard()
  if (await reportPendingError(core, undefined)) return done
  const opensImplicit = core.state === 'idle'
  const sending = { opensImplicit, holds: false, goesOn: false }
  const options = { show: true, ready: false, keepComplete: opensImplicit }
  const oid = frame.bytes.length >= oidAt + 4 ? frame.bytes.readUInt32BE(oidAt) : 0
  const plan = firstResult(core.hooks.planOfCall, oid) ?? opaquePlan
  const answer = await sendPlans(core, [plan], sending, () => core.exchange(frame.bytes, options))
  if (!answer) return done
  if (answer.error) {
    if (opensImplicit) await core.rollbackImplicit()
    else core.followStatus(answer)
    return done
  }
  core.followStatus(answer)
  if (!opensImplicit) return done
  const failure = await core.end()
  if (failure?.kind === 'conflict') return { kind: 'conflict', conflict: failure.conflict, retryable: false }
  const frameToShow = failure ? failure.frame : answer.complete
  if (frameToShow) core.out.push(frameToShow)
  return done
}
