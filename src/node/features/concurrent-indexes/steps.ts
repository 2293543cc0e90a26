/**
 * The steps that a session takes for an index command that needs several transactions.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../../core/errors.ts'
import {
  awaitUnlessCancelled,
  commitErrorOrRetry,
  rejectIfConverted,
  executeJournaled,
  StatementReservation,
  TransactionAborted,
  whenCancelled,
  type BuildResult,
  type ConcurrentRequest,
  type Failure,
  type RoundTripResult,
  type SessionHandle,
} from '../../feature-api.ts'
import type { BegunIndex, IndexBuilds } from './index-builds.ts'
import { quoteQualifiedName, type IndexName } from './repair.ts'

/** The start of each notice that a command has run without CONCURRENTLY. */
export const ignoredPrefix = 'CONCURRENTLY is ignored: '

/** The interval at which the nodes are asked about their builds, in ms. */
const pollMs = 100

export interface IndexServices {
  readonly result: IndexBuilds['result']
  readonly begun: IndexBuilds['begun']
  readonly clusterVersion: () => number
  /** Resolves to true if this node, or one that DDL waits for, has not finished the index. */
  readonly isBuilding: (name: IndexName, begunAt: number) => Promise<boolean>
}

export type Outcome = BuildResult | AllwriteError

type Step = () => Promise<RoundTripResult>

/** Runs DDL in a transaction of its own. Resolves to the value of its answer if it commits. */
async function attempt(session: SessionHandle, step: Step): Promise<Failure | Pick<RoundTripResult, 'value'>> {
  try {
    await session.openImplicit()
    session.work.mayHaveUndecodedWrites = session.request.hasDdl = true
    // The search for duplicates needs a new snapshot once it has the lock.
    await session.runHidden('SET TRANSACTION ISOLATION LEVEL READ COMMITTED')
    const { error, errorFrame, value } = await step()
    if (!error || !errorFrame) return (await session.end()) ?? { value }
    await session.rollbackImplicit()
    return { kind: 'error', fields: error, frame: errorFrame }
  } catch (thrown) {
    const conflict = thrown instanceof TransactionAborted ? await session.aborted() : undefined
    if (conflict === undefined) throw thrown
    return { kind: 'conflict', conflict }
  }
}

/** Repeats {@link attempt} after conflicts. The session cannot, because it has already sent output to the client. */
export async function commitDdl(session: SessionHandle, step: Step): Promise<RoundTripResult['value'] | AllwriteError> {
  const reservation = new StatementReservation(session.options.nodeApi, session.backendPid)
  const since = performance.now()
  try {
    for (let tries = 1; ; tries++) {
      const result = await attempt(session, step)
      if (!('kind' in result)) return result.value
      const error = await commitErrorOrRetry(session, result, tries)
      if (error !== undefined) return error
      if (result.kind === 'error') continue
      const lost = { schemaChange: true, triedMs: performance.now() - since }
      await reservation.recordConflict(result.conflict, new AbortController().signal, lost)
    }
  } finally {
    reservation.release()
  }
}

/** Runs the command without CONCURRENTLY, in the client's session. */
export async function runPlainly(
  session: SessionHandle,
  { plain }: ConcurrentRequest,
  notice: string,
): Promise<Outcome> {
  const failure = rejectIfConverted(session, plain) ?? (await commitDdl(session, () => session.runHidden(plain)))
  return failure instanceof AllwriteError ? failure : { notices: [{ message: notice, sqlState: '00000' }] }
}

/** Waits until the nodes have built the index. Returns false if the client has cancelled. */
export async function awaitBuilds(session: SessionHandle, name: IndexName, services: IndexServices): Promise<boolean> {
  const begunAt = session.options.nodeApi.applied()
  const over = new AbortController()
  const poll = async (): Promise<true> => {
    while (!over.signal.aborted && (await services.isBuilding(name, begunAt))) await delay(pollMs)
    return true
  }
  return (await awaitUnlessCancelled(session, poll(), whenCancelled(session)).finally(() => over.abort())) === true
}

/**
 * Journals a command, and waits for this node's result. After a cancel, it still waits until the command has begun.
 * @returns `index` if the command has created or removed one
 */
export async function startCommand(
  session: SessionHandle,
  request: ConcurrentRequest,
  services: Pick<IndexServices, 'result' | 'begun'>,
): Promise<{ readonly outcome: Outcome; readonly index: BegunIndex | undefined }> {
  const over = new AbortController()
  let begun: Promise<BegunIndex | undefined> | undefined
  try {
    const outcome = await executeJournaled(session, {
      tag: request.kind === 'create' ? 'CREATE INDEX' : 'DROP INDEX',
      request,
      journal: 'journal_concurrently',
      result(id, signal) {
        begun = services.begun(id, over.signal).catch(() => undefined)
        return services.result(id, signal)
      },
      isIntermediate: request.plain === '',
    })
    const isJournaled = outcome instanceof AllwriteError ? outcome.code === 'cancelled' : outcome.isSkipped !== true
    return { outcome, index: isJournaled ? await begun : undefined }
  } finally {
    over.abort()
  }
}

/**
 * Drops the index of a command that has failed, on all nodes, and stops its builds. After a cancel, it waits only until the
 * name is free, and not for open transactions.
 */
export async function dropIndex(
  session: SessionHandle,
  { schema, index }: IndexName,
  services: IndexServices,
  cause: AllwriteError | undefined,
): Promise<void> {
  const statement = `DROP INDEX CONCURRENTLY IF EXISTS ${quoteQualifiedName(schema, index)}`
  const request = { kind: 'drop', schema, name: index, missingOk: true, statement, plain: '' } as const
  const result = cause?.sqlState === '57014' ? () => Promise.resolve({ notices: [] }) : services.result
  await startCommand(session, request, { ...services, result })
  if (session.state === 'implicit') await session.rollbackImplicit()
}
