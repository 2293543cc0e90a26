/**
 * CREATE UNIQUE INDEX CONCURRENTLY (ADR 21). A unique index produces certification keys, so it must take effect at one position.
 *
 * 1. All nodes build a _provisional_ index concurrently. It is not unique, and has a name of the agent's.
 * 2. The session waits until the nodes have finished, so that no build delays their commit order.
 * 3. One transaction proves that the table has no duplicates, and renames the index and marks it as unique (unique.sql).
 *
 * Failure: after an error in the last step, the provisional index is dropped. After a cancel or a crash it remains, and the next
 * attempt uses it.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError, cancelledError } from '../../../core/errors.ts'
import { quoteIdentifier } from '../../../core/quote.ts'
import {
  awaitUnlessCancelled,
  commitErrorOrRetry,
  errorOf,
  executeJournaled,
  respond,
  StatementReservation,
  TransactionAborted,
  whenCancelled,
  type BuildResult,
  type ConcurrentRequest,
  type Failure,
  type JournaledCommand,
  type RoundTripResult,
  type SessionHandle,
} from '../../feature-api.ts'
import { quoteQualifiedName, type IndexName } from './repair.ts'

export const ignoredNotice = 'CONCURRENTLY is ignored: a unique index takes effect on all nodes atomically'

/** The interval at which the nodes are asked about their builds, in ms. */
const pollMs = 100

export interface UniqueIndexServices {
  readonly result: JournaledCommand['result']
  /** Returns true if all nodes can replay the last step. */
  readonly isSupported: () => boolean
  /** Resolves to true if this node, or one that DDL waits for, has not finished the index. */
  readonly isBuilding: (name: IndexName, begunAt: number) => Promise<boolean>
}

/** The result of `allwrite.plan_unique()`. */
interface Plan extends IndexName {
  readonly exists: boolean
  readonly provisional: string
}

type Outcome = BuildResult | AllwriteError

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
async function commitDdl(session: SessionHandle, step: Step): Promise<RoundTripResult['value'] | AllwriteError> {
  const reservation = new StatementReservation(session.options.nodeApi, session.backendPid)
  const since = performance.now()
  try {
    for (let tries = 1; ; tries++) {
      const result = await attempt(session, step)
      if (!('kind' in result)) return result.value
      const error = await commitErrorOrRetry(session, result, tries)
      if (error !== undefined || result.kind === 'error') return error
      const lost = { schemaChange: true, triedMs: performance.now() - since }
      await reservation.recordConflict(result.conflict, new AbortController().signal, lost)
    }
  } finally {
    reservation.release()
  }
}

async function createPlainly(session: SessionHandle, { plain }: ConcurrentRequest): Promise<Outcome> {
  const failure = await commitDdl(session, () => session.runHidden(plain))
  return failure instanceof AllwriteError ? failure : { notices: [{ message: ignoredNotice, sqlState: '00000' }] }
}

/** Waits until the nodes have built the index. Returns false if the client has cancelled. */
async function awaitBuilds(session: SessionHandle, name: IndexName, services: UniqueIndexServices): Promise<boolean> {
  const begunAt = session.options.nodeApi.applied()
  const over = new AbortController()
  const poll = async (): Promise<true> => {
    while (!over.signal.aborted && (await services.isBuilding(name, begunAt))) await delay(pollMs)
    return true
  }
  return (await awaitUnlessCancelled(session, poll(), whenCancelled(session)).finally(() => over.abort())) === true
}

async function create(
  session: SessionHandle,
  request: ConcurrentRequest,
  services: UniqueIndexServices,
  isRepeated = false,
): Promise<Outcome> {
  if (session.state === 'idle') await session.openImplicit()
  const planned = await session.call('plan_unique', [JSON.stringify(request)])
  if (planned.error) return errorOf(planned.error)
  await session.rollbackImplicit()
  if (typeof planned.value !== 'string' || !services.isSupported()) return createPlainly(session, request)
  const { schema, index, exists, provisional } = JSON.parse(planned.value) as Plan
  if (exists) {
    const message = `relation "${index}" already exists`
    return request.ifNotExists === true
      ? { notices: [{ message: `${message}, skipping`, sqlState: '42P07' }] }
      : new AllwriteError('postgres', message, { sqlState: '42P07' })
  }

  const execute = (tag: string, command: ConcurrentRequest): Promise<Outcome> =>
    executeJournaled(session, {
      tag,
      request: command,
      journal: 'journal_concurrently',
      result: services.result,
      isIntermediate: true,
    })
  const statement = `CREATE INDEX CONCURRENTLY IF NOT EXISTS ${quoteIdentifier(provisional)} ${request.uniqueOn}`
  const { name } = request
  const built = await execute('CREATE INDEX', {
    kind: 'create',
    schema,
    name,
    index: provisional,
    statement,
    plain: '',
  })
  if (built instanceof AllwriteError || built.error) return built

  if (!(await awaitBuilds(session, { schema, index: provisional }, services))) return cancelledError()

  const qualified = quoteQualifiedName(schema, provisional)
  const args = [session.options.journalSecret, qualified, index]
  const finished = await commitDdl(session, () => session.call('finish_unique', args))
  if (finished === 't') return { notices: [] }
  if (finished instanceof AllwriteError && finished.sqlState === '57014') return finished
  const drop = `DROP INDEX CONCURRENTLY IF EXISTS ${qualified}`
  await execute('DROP INDEX', { kind: 'drop', schema, name: provisional, missingOk: true, statement: drop, plain: '' })
  if (!(finished instanceof AllwriteError)) return createPlainly(session, request)
  // Another session may have run the same command at the same time.
  const isOvertaken = !isRepeated && (finished.sqlState === '42P01' || finished.sqlState === '42P07')
  return isOvertaken ? create(session, request, services, true) : finished
}

/** Runs the command, with the same contract as `runJournaled`. */
export const createUniqueIndex = async (
  session: SessionHandle,
  request: ConcurrentRequest,
  services: UniqueIndexServices,
): Promise<AllwriteError | undefined> => respond(session, 'CREATE INDEX', await create(session, request, services))
