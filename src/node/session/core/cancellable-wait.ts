/**
 * Waits in the agent before a statement is sent. The client sees a running statement and can cancel it, although the
 * server has nothing to cancel yet.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import type { AgentWait } from '../../../core/activity/load.ts'
import { sumDurationTerms } from '../../../core/duration.ts'
import { AllwriteError, cancelledError } from '../../../core/errors.ts'
import { errorFrame } from '../protocol/errors.ts'
import type { SessionHandle } from './handle.ts'

/** Resolves when the client cancels. */
export const whenCancelled = (session: SessionHandle): Promise<'cancelled'> =>
  new Promise((resolve) => {
    session.request.onCancel = () => resolve('cancelled')
  })

/**
 * Waits for `waited`, and returns true if the client cancels first. In that case the client has received the error, its
 * transaction has failed, and the caller must send nothing. The awaited operation continues in the background.
 * @throws as Core.exchange
 */
export async function waitOrCancel(session: SessionHandle, event: AgentWait, waited: Promise<void>): Promise<boolean> {
  session.request.waitsFor = event
  const outcome = await Promise.race([waited, whenCancelled(session)]).finally(
    () => (session.request.onCancel = session.request.waitsFor = undefined),
  )
  return outcome === 'cancelled' && fail(session, errorFrame(cancelledError()))
}

/** A wait that is shorter than this, in ms, does not read the session's timeouts. */
const briefMs = 50

const lockTimeout = { name: 'lock_timeout', message: 'canceling statement due to lock timeout', sqlState: '55P03' }
const statementTimeout = {
  name: 'statement_timeout',
  message: 'canceling statement due to statement timeout',
  sqlState: '57014',
}

/** Applies `statement_timeout` to a command of several steps, as a cancel of whichever wait is running or comes next. */
export async function withStatementTimeout(
  session: SessionHandle,
  run: () => Promise<AllwriteError | undefined>,
): Promise<AllwriteError | undefined> {
  const { name, message, sqlState } = statementTimeout
  const ms = sumDurationTerms((await session.show(name)).value ?? '')
  if (!ms) return run()
  let isExpired = false
  const expire = (): void => {
    isExpired = true
    session.request.onCancel?.()
    timer = setTimeout(expire, briefMs)
  }
  let timer = setTimeout(expire, ms)
  const error = await run().finally(() => clearTimeout(timer))
  return isExpired && error?.sqlState === sqlState
    ? new AllwriteError('postgres', message, { sqlState, detail: error.detail })
    : error
}

/** Like {@link waitOrCancel}, for a wait that one server would spend in a lock queue. The session's timeouts apply. */
export async function waitAsForLock(session: SessionHandle, waited: Promise<void>): Promise<boolean> {
  const over = new AbortController()
  const after = <T>(ms: number, value: T): Promise<T> => delay(Math.max(0, ms), value, { signal: over.signal })
  const ends = [waited.then(() => undefined), whenCancelled(session).then(() => cancelledError())]
  session.request.waitsFor = 'Reservation'
  try {
    if ((await Promise.race([...ends, after(briefMs, 'long')])) === 'long') {
      const timeouts: [ms: number, error: AllwriteError][] = []
      for (const { name, message, sqlState } of [lockTimeout, statementTimeout]) {
        const { value, errorFrame: failure } = await session.show(name)
        if (failure) return await fail(session, failure)
        const ms = sumDurationTerms(value ?? '')
        if (ms) timeouts.push([ms, new AllwriteError('postgres', message, { sqlState })])
      }
      for (const [ms, error] of timeouts) ends.push(after(ms - briefMs, error))
    }
    const error = await Promise.race(ends)
    session.request.onCancel = undefined
    return error !== undefined && (await fail(session, errorFrame(error)))
  } finally {
    session.request.onCancel = session.request.waitsFor = undefined
    over.abort()
  }
}

async function fail(session: SessionHandle, frame: Buffer): Promise<true> {
  session.assertAlive()
  session.out.push(frame)
  await session.failTransaction()
  return true
}
