/**
 * Executes CREATE, ALTER and DROP SUBSCRIPTION outside explicit transactions (ADR 41). The command is first validated
 * in a transaction that is rolled back. The agent then contacts the publisher while no transaction is open. Finally,
 * the command is committed on all nodes.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { noticeResponse } from '../../../wire/pgwire/errors.ts'
import { commandComplete } from '../../../wire/pgwire/messages.ts'
import type { PublisherResult, Publishers, SubscriptionFacts } from './contract.ts'
import {
  awaitUnlessCancelled,
  commitErrorOrRetry,
  errorOf,
  rejectIfConverted,
  wantsNotices,
  whenCancelled,
  type SessionHandle,
  type SessionHooks,
  type SubscriptionRequest,
} from '../../feature-api.ts'

/** A request together with the publisher's table list. */
type Request = SubscriptionRequest & Pick<PublisherResult, 'published'>

/** The result of a command. It is undefined if the subscription does not exist and the command allows that. */
type Changed = SubscriptionFacts | undefined | AllwriteError

/** Runs the command in the client's backend, and returns the outcome from the journal or the server. */
async function change(session: SessionHandle, request: Request, commits: boolean): Promise<Changed> {
  const { journalSecret } = session.options
  for (let tries = 1; ; tries++) {
    if (session.state === 'idle') await session.openImplicit()
    else session.recordEarlyPosition()
    session.work.mayHaveUndecodedWrites = session.work.mayHaveExcluded = true
    session.request.hasDdl = true
    const { error, value } = await session.call('change_subscription', [journalSecret, JSON.stringify(request)])
    if (error) return errorOf(error)
    // The agent uses the names and the connection string itself.
    const converted = rejectIfConverted(session, JSON.stringify(request), value)
    if (converted) return converted
    const facts = typeof value === 'string' ? (JSON.parse(value) as SubscriptionFacts) : undefined
    if (!commits || facts === undefined) {
      await session.rollbackImplicit()
      return facts
    }
    const failure = await session.end()
    if (!failure) return facts
    const refusal = await commitErrorOrRetry(session, failure, tries)
    if (refusal) return refusal
  }
}

/**
 * Waits for the publisher.
 * @throws ClientGone
 */
const asked = <Result>(session: SessionHandle, work: Promise<Result>): Promise<Result | AllwriteError> =>
  awaitUnlessCancelled(
    session,
    work.catch((thrown: unknown) => AllwriteError.from(thrown)),
    whenCancelled(session),
  )

const done: PublisherResult = { notices: [] }

/**
 * Drops the slot on the publisher. The subscription is disabled first, so that no runner streams from the slot. It
 * stays disabled if the drop fails.
 */
async function dropAtPublisher(
  session: SessionHandle,
  publishers: Publishers,
  facts: SubscriptionFacts,
): Promise<PublisherResult | AllwriteError> {
  if (facts.slot === null) return done
  if (facts.enabled) {
    const disabled = await change(session, disable(facts.name), true)
    if (disabled instanceof AllwriteError) return disabled
  }
  return asked(
    session,
    publishers.dropSlot(facts).then(() => done),
  )
}

const disable = (name: string): Request => ({
  kind: 'subscription',
  command: 'disable',
  name,
  statement: '',
  tables: 'none',
  copyData: false,
  createsSlot: false,
})

/**
 * Executes the command and sends the response if it succeeds. Otherwise returns the error, and the caller must report
 * it and roll back.
 */
async function changeSubscription(
  session: SessionHandle,
  publishers: Publishers,
  tag: string,
  request: SubscriptionRequest,
): Promise<AllwriteError | undefined> {
  const facts = await change(session, request, false)
  if (facts instanceof AllwriteError) return facts
  if (facts !== undefined) {
    const preparing = request.command === 'drop' ? undefined : publishers.prepare(request, facts)
    const there =
      preparing === undefined ? await dropAtPublisher(session, publishers, facts) : await asked(session, preparing)
    if (there instanceof AllwriteError) {
      // The slot may still be created after the client has stopped waiting for it.
      if (request.createsSlot) preparing?.then(() => publishers.dropSlot(facts)).catch(() => undefined)
      return there
    }
    const { published, notices } = there
    const changed = await change(session, published === undefined ? request : { ...request, published }, true)
    if (changed instanceof AllwriteError) {
      if (request.createsSlot) await publishers.dropSlot(facts).catch(() => undefined)
      return changed
    }
    const wanted = notices.length === 0 || (await wantsNotices(session))
    for (const notice of notices)
      if (wanted || notice.severity === 'WARNING') session.out.push(noticeResponse({ sqlState: '00000', ...notice }))
  } else if (await wantsNotices(session)) {
    const message = `subscription "${request.name}" does not exist, skipping`
    session.out.push(noticeResponse({ severity: 'NOTICE', sqlState: '00000', message }))
  }
  session.out.push(commandComplete(tag))
  session.channel.undefer()
  return undefined
}

export const subscriptionHooks = (session: SessionHandle, publishers: Publishers): SessionHooks => ({
  runCommand: ({ tag, request }) =>
    request.kind === 'subscription' ? changeSubscription(session, publishers, tag, request) : undefined,
})
