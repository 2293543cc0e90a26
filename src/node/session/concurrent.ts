/**
 * What a client can't run in a transaction, and every node has to do at one position: CREATE and DROP INDEX CONCURRENTLY
 * (index-builds.ts), commands that make, change or drop a database (database-commands.ts). Journaled as a row in a transaction of ours,
 * then waited for until this node has done it. Meanwhile the backend is in no transaction, so that nothing waits for it.
 *
 * @module
 */
import { randomUUID } from 'node:crypto'
import { AllwriteError } from '../../core/errors.ts'
import { noticeResponse } from '../../wire/pgwire/errors.ts'
import { commandComplete } from '../../wire/pgwire/messages.ts'
import { wantsNotices } from './shown.ts'
import type { Core } from './core.ts'
import { cancelOf } from './before-sending.ts'
import { awaited, errorOf, toldOf } from './outside.ts'
import type { BuildResult } from './session-options.ts'
import type { ConcurrentRequest, ConcurrentStatement, DatabaseRequest } from '../statement/contract.ts'
import { changeSubscription } from '../features/subscriptions/change.ts'

/**
 * Runs it to its answer, which is given here if it succeeds; an error is the caller's to tell, and to roll back for.
 * @param alone nothing else runs in its implicit transaction
 */
export async function runOutside(
  core: Core,
  statement: ConcurrentStatement,
  alone: boolean,
): Promise<AllwriteError | undefined> {
  if (!alone || core.state === 'client') {
    const { kind } = statement.request
    const concurrently = kind === 'database' || kind === 'subscription' ? '' : ' CONCURRENTLY'
    const text = `${statement.tag}${concurrently} cannot run inside a transaction block`
    return new AllwriteError('protocol', text, { sqlState: '25001' })
  }
  const { request } = statement
  if (request.kind === 'subscription') return changeSubscription(core, statement.tag, request)
  const left = request.kind === 'database' ? toBeLeft(request) : undefined
  const clear = left === undefined ? undefined : core.options.clearPools(left)
  const journaled = await journal(core, request)
    .catch((thrown: unknown) => {
      core.onCancel = undefined
      throw thrown
    })
    .finally(clear)
  if (journaled instanceof AllwriteError) return journaled
  const result =
    typeof journaled === 'string' ? skipped(journaled) : await awaited(core, journaled.result, journaled.cancel)
  if (result instanceof AllwriteError) return result
  const told = result.notices.length > 0 && (await wantsNotices(core)) ? result.notices : []
  for (const notice of told) core.out.push(noticeResponse({ severity: 'NOTICE', ...notice }))
  if (result.left !== undefined) await dropLeft(core, result.left)
  if (result.error) return result.error
  core.out.push(commandComplete(statement.tag))
  core.channel.undefer()
  return undefined
}

/** The database that nobody may be in. */
const toBeLeft = ({ command, name, template }: DatabaseRequest): string | undefined =>
  command === 'create' ? template : name

const skipped = (message: string): BuildResult => ({
  notices: message === '' ? [] : [{ message, sqlState: '00000' }],
})

interface Journaled {
  readonly result: Promise<BuildResult>
  readonly cancel: Promise<'cancelled'>
}

/** A text: nothing is to be done, and what to say of that. */
async function journal(
  core: Core,
  request: ConcurrentRequest | DatabaseRequest,
): Promise<AllwriteError | string | Journaled> {
  const { functions, journalSecret } = core.options
  const id = randomUUID()
  const ofDatabase = request.kind === 'database'
  const result = ofDatabase ? core.options.databaseResult(id) : core.options.buildResult(id)
  for (let tries = 1; ; tries++) {
    if (core.state === 'idle') await core.openWrap()
    else core.touch()
    const { error, value } = await core.call(ofDatabase ? functions.journalDatabase : functions.journalConcurrently, [
      journalSecret,
      id,
      JSON.stringify(request),
    ])
    if (error) return errorOf(error)
    if (value === '' && request.kind !== 'database') {
      const failed = await core.hidden(request.plain)
      if (failed.error) return errorOf(failed.error)
    } else if (typeof value === 'string') {
      await core.rollbackWrap()
      return value
    }
    // From here on: a cancel that comes while the journal decides would meet no statement of the server's.
    const cancel = cancelOf(core)
    const failure = await core.end()
    if (!failure && value !== '') return { result, cancel }
    core.onCancel = undefined
    if (!failure) return ''
    const told = await toldOf(core, failure, tries)
    if (told) return told
  }
}

/** The build failed here for what the rows are: the index, not valid, goes from all nodes. If that fails it stays, as in PostgreSQL. */
async function dropLeft(core: Core, index: string): Promise<void> {
  await core.openWrap()
  core.work.unseen = true
  const { error } = await core.hidden(`DROP INDEX IF EXISTS ${index}`)
  if (error) await core.rollbackWrap()
  else await core.end()
}
