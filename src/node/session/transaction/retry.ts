/**
 * Retries a client request whose implicit transaction lost a conflict with another node, as if the request had arrived
 * slightly later. A request is retried only if all of its output is still buffered (RULES 13). The number of retries is
 * bounded (RULES 16).
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError, cancelledError } from '../../../core/errors.ts'
import { timeLimit } from '../../../journal/cancel.ts'
import { proxyRole } from '../../../login/proxy-token.ts'
import type { ErrorFields } from '../../../wire/pgwire/errors.ts'
import { conflictError, errorFrame } from '../protocol/errors.ts'
import type { Conflict, NodeApi } from '../../contract.ts'
import type { Core } from '../core/core.ts'
import { ignoreAbort, TransactionAborted } from '../core/state.ts'
import { StatementReservation } from './reservation-after-conflicts.ts'
import type { Remedy } from '../core/hooks.ts'
import { awaitsLockPosition, waitForLockPosition } from './locking-statements.ts'
import { BackendLost } from '../backend/channel.ts'
import { selectChannels } from '../backend/held-notifications.ts'

/** The maximum number of retries before the conflict is reported to the client. */
export const retriesMax = 20
/**
 * The maximum number of retries for DDL. It loses to every record on its tables that other nodes append in the few
 * milliseconds between its capture and its append. Under steady load most attempts lose, until it gets a table
 * reservation (reservation-after-conflicts.ts).
 */
const schemaChangeRetriesMax = 60
/** Retries without a pause: most conflicts are over once the winner is applied. */
const eagerRetries = 5
/** Longest pause before a retry, ms. */
const pauseMsMax = 100
/**
 * The longest wait to catch up, in ms. A node normally sees other nodes' commits within milliseconds. One that lags
 * further responds from its current state.
 */
const caughtUpMsMax = 1_000
/** The largest request whose messages are kept for a retry, in bytes. */
export const requestBytesMax = 1024 * 1024

const staleReadStates = /^(?:23503|23505|23P01|3F000|42P01|42P06|42P07|42701|42703|42704|42710|42723|42883|42501)$/

/**
 * Returns true for errors about a row, table or privilege that is missing or already exists. Another node may have
 * acknowledged a change to that object before this statement began, and this server applies it a few milliseconds
 * later.
 */
export const mayBeStaleReadError = ({ sqlState }: ErrorFields): boolean => staleReadStates.test(sqlState)

/** Waits until everything committed on any node is applied, for at most one second. A region that is cut off does not wait. */
export async function catchUpBriefly(
  nodeApi: Pick<NodeApi, 'catchUp' | 'isCutOff'>,
  signal?: AbortSignal,
  msMax: number = caughtUpMsMax,
): Promise<void> {
  if (nodeApi.isCutOff) return
  using limit = timeLimit(signal ?? new AbortController().signal, msMax)
  await nodeApi.catchUp(limit.signal).catch(() => undefined)
}

/**
 * After an error matched by {@link mayBeStaleReadError}, catches up for at most one second. Returns true if the node has
 * applied a commit that the statement did not see.
 */
export async function catchUpAfterError(core: Core, signal?: AbortSignal): Promise<boolean> {
  const early = core.request.lastTransaction?.early
  await catchUpBriefly(core.options.nodeApi, signal)
  return early === undefined || core.options.nodeApi.applied() > early
}

/** The client has the response, except for ReadyForQuery. */
interface Done {
  readonly kind: 'done'
  /** Set if the implicit transaction continues in the next request. */
  readonly staysOpen?: true
}

type Undone =
  /** Lost a conflict and rolled back. The client has received nothing yet. */
  | {
      readonly kind: 'conflict'
      readonly conflict: Conflict
      readonly retryable: boolean
      /** PostgreSQL itself has raised the error, so no conflict was counted. */
      readonly isServerError?: true
    }
  /** Failed with an error that a feature can remedy. The implicit transaction is rolled back, and the error is buffered. */
  | { readonly kind: 'remediable'; readonly remedy: Remedy }
  /**
   * Failed, possibly because this node had not applied an earlier remote commit. Rolled back; the client has received
   * nothing yet.
   */
  | { readonly kind: 'behind' }

/** The result of one attempt at a request. */
export type RequestResult = Done | Undone

export const done: Done = { kind: 'done' }

async function dropUnwantedNotifications(core: Core): Promise<void> {
  if (core.request.isInterrupted) return
  const { error, value } = await core.queryValue(selectChannels)
  if (!error && typeof value === 'string') core.channel.notifications.keepOnly(value)
}

/** Runs a request, with retries, and sends its response. */
export async function runRequest(core: Core, attempt: () => Promise<RequestResult>): Promise<void> {
  core.out.hasError = false
  core.channel.notifications.isInRequest = true
  const since = performance.now()
  let result: RequestResult
  try {
    result = await attempt()
  } catch (thrown) {
    result = await lostTo(core, thrown)
  }
  if (result.kind !== 'done') result = await runAgain(core, attempt, result, since)
  if (!result.staysOpen) {
    core.check(core.state !== 'implicit' && core.state !== 'submitted', 'a request has left its transaction open')
    core.step({ kind: 'end' })
  }
  // The client and its pool must learn of a changed read-only setting with this response.
  if (core.state === 'idle' && core.readOnlySetting.isUnsettled) await core.restoreSafeguards().catch(ignoreLoss)
  if (core.state === 'idle' && core.channel.notifications.mayBeUnwanted)
    await dropUnwantedNotifications(core).catch(ignoreLoss)
  const { readFrom } = core.request
  // A query outside a transaction has no COMMIT that could fail instead.
  const checking =
    readFrom === undefined || core.state !== 'idle' || core.out.hasError ? undefined : core.afterReads(readFrom)
  const refusal = checking && (await checking)
  if (refusal) core.out.push(errorFrame(refusal))
  core.out.release()
  if (!core.request.isInterrupted) core.ready()
  if (awaitsLockPosition(core)) await waitForLockPosition(core)
}

/** The client must receive the outcome of its request even if the backend has exited (RULES 2). */
function ignoreLoss(thrown: unknown): void {
  if (!(thrown instanceof BackendLost)) ignoreAbort(thrown)
}

/** Retries the request while that is worthwhile. If it stops, the client receives the error. */
async function runAgain(
  core: Core,
  attempt: () => Promise<RequestResult>,
  first: Undone,
  since: number,
): Promise<Done> {
  const reservation = new StatementReservation(core.options.nodeApi, core.backendPid)
  try {
    let result: RequestResult = first
    for (let tries = 1; result.kind !== 'done'; tries++) {
      const again =
        tries <= (core.request.hasDdl ? schemaChangeRetriesMax : retriesMax) &&
        core.mayRetry &&
        (await mayRunAgain(core, result, tries, reservation, since))
      if (again !== true) {
        core.out.release()
        if (core.out.hasError) return done
        if (again !== false) core.out.push(errorFrame(again))
        else if (result.kind === 'conflict')
          core.out.push(
            errorFrame(conflictError(result.conflict, core.request.procedureCommits, core.request.unrepeatableCall)),
          )
        return done
      }
      core.channel.undefer()
      core.out.drop()
      core.step({ kind: 'end' })
      core.request.isRetry ||= result.kind === 'conflict'
      if (result.kind === 'conflict' && !result.isServerError && core.options.user !== proxyRole)
        core.options.nodeApi.countRetry()
      result = await attempt().catch((thrown: unknown) => lostTo(core, thrown))
    }
    return result
  } finally {
    reservation.release()
  }
}

/** Converts an abort that an attempt threw into a conflict result. @throws any other error unchanged */
async function lostTo(core: Core, thrown: unknown): Promise<RequestResult> {
  if (!(thrown instanceof TransactionAborted)) throw thrown
  const conflict = await core.aborted()
  if (!conflict) throw thrown
  // An explicit transaction is now failed, and this request reports the conflict. An implicit transaction is already
  // rolled back.
  const retryable = core.state !== 'failed'
  if (!retryable) core.work.pendingConflict = undefined
  return { kind: 'conflict', conflict, retryable }
}

/**
 * Waits until a retry is worthwhile and returns true. Returns false if it is not, or an error if the client cancelled.
 */
async function mayRunAgain(
  core: Core,
  result: Undone,
  tries: number,
  reservation: StatementReservation,
  since: number,
): Promise<boolean | AllwriteError> {
  if (result.kind === 'remediable') return result.remedy()
  if (result.kind === 'conflict' && !result.retryable) return false
  if (core.request.isCancelledLate) return cancelledError()
  const { nodeApi, random = Math.random } = core.options
  const cancel = new AbortController()
  core.request.onCancel = () => cancel.abort()
  core.request.waitsFor = result.kind === 'behind' ? 'CatchUp' : 'ConflictRetry'
  try {
    if (result.kind === 'behind') {
      const again = await catchUpAfterError(core, cancel.signal)
      return again ? unlessCancelled(core, cancel.signal) : false
    }
    if (result.conflict.position !== undefined) await nodeApi.whenApplied(result.conflict.position, cancel.signal)
    for (const hook of core.hooks.beforeRetry) await hook(cancel.signal)
    const loss = { schemaChange: core.request.hasDdl, triedMs: performance.now() - since }
    if (await reservation.recordConflict(result.conflict, cancel.signal, loss))
      return unlessCancelled(core, cancel.signal)
    const pauseMs = tries <= eagerRetries ? 0 : Math.min(pauseMsMax, 2 ** (tries - eagerRetries)) * random()
    if (pauseMs > 0) await delay(pauseMs, undefined, { signal: cancel.signal })
  } catch (thrown) {
    if (!cancel.signal.aborted) throw thrown
  } finally {
    core.request.onCancel = core.request.waitsFor = undefined
  }
  return unlessCancelled(core, cancel.signal)
}

function unlessCancelled(core: Core, signal: AbortSignal): true | AllwriteError {
  core.assertAlive()
  return signal.aborted ? cancelledError() : true
}
