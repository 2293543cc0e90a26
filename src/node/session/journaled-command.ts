/**
 * Runs commands that cannot run in a transaction block but that every node must execute at the same position: CREATE
 * and DROP INDEX CONCURRENTLY (index-builds.ts), and CREATE, ALTER and DROP DATABASE (database-commands.ts). The agent
 * journals the command as a row in its own transaction, then waits until this node has executed it. The backend has no
 * open transaction during the wait, so it blocks nothing.
 *
 * @module
 */
import { randomUUID } from 'node:crypto'
import { AllwriteError } from '../../core/errors.ts'
import { noticeResponse } from '../../wire/pgwire/errors.ts'
import { commandComplete } from '../../wire/pgwire/messages.ts'
import { escapeIdentifiers, rejectIfConverted } from './core/client-encoding.ts'
import { wantsNotices } from './transaction/response-rewriting.ts'
import type { SessionHandle } from './core/handle.ts'
import { whenCancelled } from './core/cancellable-wait.ts'
import { awaitUnlessCancelled, errorOf, commitErrorOrRetry } from './transaction/non-transactional-steps.ts'
import type { BuildResult } from './core/session-options.ts'
import type { ConcurrentRequest, DatabaseRequest } from '../statement/contract.ts'

const duplicateTable = '42P07'

export interface JournaledCommand {
  readonly tag: string
  readonly request: ConcurrentRequest | DatabaseRequest
  /** The SQL function that journals the request. */
  readonly journal: string
  /** Returns this node's result for the command with this id. It is called before the command is journaled, and `signal` aborts when the result is no longer needed. */
  readonly result: (id: string, signal: AbortSignal) => Promise<BuildResult>
  /** True if it is one step of the client's command. After a failover, a pool then repeats that command. */
  readonly isIntermediate?: boolean
  /** Called when the attempt to journal the command has ended. */
  readonly onJournaled?: (() => void) | undefined
}

/**
 * Runs the command and sends the response if it succeeds. Otherwise returns the error, which the caller must report and
 * roll back for.
 */
export async function runJournaled(
  session: SessionHandle,
  command: JournaledCommand,
): Promise<AllwriteError | undefined> {
  return respond(session, command.tag, await executeJournaled(session, command))
}

/** Runs the command without responding to the client. */
export async function executeJournaled(
  session: SessionHandle,
  command: JournaledCommand,
): Promise<BuildResult | AllwriteError> {
  const over = new AbortController()
  try {
    const journaled = await journal(session, command, over.signal)
      .catch((thrown: unknown) => {
        session.request.onCancel = undefined
        throw thrown
      })
      .finally(command.onJournaled)
    if (journaled instanceof AllwriteError) return journaled
    if (typeof journaled === 'string') return skipped(journaled)
    return await awaitUnlessCancelled(session, journaled.result, journaled.cancel)
  } finally {
    over.abort()
  }
}

/** Implements {@link JournaledCommand.result} for an executor that resolves the entries of `asked`. */
export function awaitResult(
  asked: Map<string, PromiseWithResolvers<BuildResult>>,
  id: string,
  signal: AbortSignal,
): Promise<BuildResult> {
  const waiting = Promise.withResolvers<BuildResult>()
  asked.set(id, waiting)
  signal.addEventListener('abort', () => {
    asked.delete(id)
    waiting.resolve({ notices: [] })
  })
  return waiting.promise
}

/** Sends the response for a command's result, or returns its error. */
export async function respond(
  session: SessionHandle,
  tag: string,
  result: BuildResult | AllwriteError,
): Promise<AllwriteError | undefined> {
  if (result instanceof AllwriteError) return result
  const notices = result.notices.length > 0 && (await wantsNotices(session)) ? result.notices : []
  for (const notice of notices) session.out.push(noticeResponse({ severity: 'NOTICE', ...notice }))
  if (result.left !== undefined) await dropLeft(session, result.left)
  if (result.error) return result.error
  session.request.hasSkippedCommand =
    result.isSkipped ?? result.notices.some(({ sqlState }) => sqlState === duplicateTable)
  session.out.push(commandComplete(tag))
  session.channel.undefer()
  return undefined
}

const skipped = (message: string): BuildResult => ({
  isSkipped: true,
  notices: message === '' ? [] : [{ message, sqlState: '00000' }],
})

interface Journaled {
  readonly result: Promise<BuildResult>
  readonly cancel: Promise<'cancelled'>
}

/**
 * Journals the request. A string result means that nothing remains to be done, and is the notice to send ('' for none).
 */
async function journal(
  session: SessionHandle,
  command: JournaledCommand,
  signal: AbortSignal,
): Promise<AllwriteError | string | Journaled> {
  const { request } = command
  const id = randomUUID()
  const result = command.result(id, signal)
  for (let tries = 1; ; tries++) {
    if (session.state === 'idle') await session.openImplicit()
    else session.recordEarlyPosition()
    const { error, value } = await session.call(command.journal, [
      session.options.journalSecret,
      id,
      JSON.stringify(request),
    ])
    if (error) return errorOf(error)
    if (value === '' && request.kind !== 'database') {
      const converted = rejectIfConverted(session, request.plain)
      if (converted) return converted
      const failed = await session.runHidden(request.plain)
      if (failed.error) return errorOf(failed.error)
    } else if (typeof value === 'string') {
      await session.rollbackImplicit()
      return value
    }
    // Catch cancels from here on: while the journal decides, the server has no statement to cancel.
    const cancel = whenCancelled(session)
    session.work.isIntermediate = command.isIntermediate === true
    const failure = await session.end()
    if (!failure && value !== '') return { result, cancel }
    session.request.onCancel = undefined
    if (!failure) return ''
    const notices = await commitErrorOrRetry(session, failure, tries)
    if (notices) return notices
  }
}

/**
 * Drops the invalid index on all nodes after the build failed here because of the table's data. If the drop fails, the
 * index remains, as in PostgreSQL.
 */
async function dropLeft(session: SessionHandle, index: string): Promise<void> {
  await session.openImplicit()
  session.work.mayHaveUndecodedWrites = session.work.isIntermediate = true
  const { error } = await session.runHidden(`DROP INDEX IF EXISTS ${escapeIdentifiers(index)}`)
  if (error) await session.rollbackImplicit()
  else await session.end()
}
