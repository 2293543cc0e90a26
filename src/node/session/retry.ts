/**
 * Runs a unit of the client's again when its single-statement transaction lost to another node: as if it had come a moment
 * later. Only what was wholly held back is run again (RULES 13); bounded (RULES 16).
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError, cancelledError } from '../../core/errors.ts'
import { timeLimit } from '../../journal/cancel.ts'
import type { ErrorFields } from '../../wire/pgwire/errors.ts'
import { conflictError, errorFrame } from './answers.ts'
import type { Conflict, NodeGate } from './contract.ts'
import type { Core } from './core.ts'
import { newRange } from '../features/sequences/session.ts'
import { TransactionAborted } from './transaction.ts'
import { WantedTurn } from './turn.ts'

/** How often a unit is run again before its client hears of the conflict. */
export const retriesMax = 20
/**
 * The same for a schema change. It loses to each record of its tables that other nodes append between its capture and its own
 * append, a few milliseconds: under their steady load most attempts lose, until the others give it a turn (turn.ts).
 */
export const schemaChangeRetriesMax = 60
/** Retries without a pause: most conflicts are over once the winner is applied. */
const eagerRetries = 5
/** Longest pause before a retry, ms. */
const pauseMsMax = 100
/** A node takes some milliseconds to hear what others have committed. Who is further behind says what it knows, ms. */
const caughtUpMsMax = 1_000
/** Units whose messages are kept for a retry, bytes. */
export const unitBytesMax = 1024 * 1024

const ofOthers = /^(?:23503|23505|23P01|3F000|42P01|42P06|42P07|42701|42703|42704|42710|42723|42883|42501)$/

/**
 * A row, a table or a right is missing, or is there. Another client may have been told at another node, before this statement began, that it has changed just
 * that: the server hears of it some milliseconds later.
 */
export const tellsOfOthers = ({ sqlState }: ErrorFields): boolean => ofOthers.test(sqlState)

/** Waits for all that was committed anywhere, or a second. */
export async function catchUpBriefly(gate: Pick<NodeGate, 'catchUp'>, signal?: AbortSignal): Promise<void> {
  using limit = timeLimit(signal ?? new AbortController().signal, caughtUpMsMax)
  await gate.catchUp(limit.signal).catch(() => undefined)
}

/**
 * After such an error: whether something was committed that the statement has not read. Once that is applied here, or a second later.
 */
export async function hasNews(core: Core, signal?: AbortSignal): Promise<boolean> {
  const { early } = core.work
  await catchUpBriefly(core.options.gate, signal)
  return early === undefined || core.options.gate.applied() > early
}

/** Answered up to ReadyForQuery; `answered`: that too. */
interface Done {
  readonly kind: 'done'
  readonly answered: boolean
}

type Undone =
  /** Lost and rolled back; nothing said yet. */
  | { readonly kind: 'conflict'; readonly conflict: Conflict; readonly retryable: boolean }
  /** A sequence's range ended and the wrap is rolled back; its error is held. */
  | { readonly kind: 'exhausted'; readonly fields: ErrorFields }
  /** Refused for what may have changed elsewhere before it began; rolled back, and nothing said yet. */
  | { readonly kind: 'behind' }

/** What one run of a unit came to. */
export type UnitResult = Done | Undone

export const answered: Done = { kind: 'done', answered: true }
export const unanswered: Done = { kind: 'done', answered: false }

/** Runs a unit to its answer. */
export async function runUnit(core: Core, attempt: () => Promise<UnitResult>): Promise<void> {
  core.schemaChange = false
  core.hasLost = false
  const since = performance.now()
  let result: UnitResult
  try {
    result = await attempt()
  } catch (thrown) {
    result = await lostTo(core, thrown)
  }
  if (result.kind !== 'done') result = await runAgain(core, attempt, result, since)
  core.out.release()
  if (result.answered) core.out.flush()
  else core.ready()
}

/** As often as makes sense; where it does not, the client is told why the unit failed. */
async function runAgain(core: Core, attempt: () => Promise<UnitResult>, first: Undone, since: number): Promise<Done> {
  const turn = new WantedTurn(core.options.gate)
  try {
    let result: UnitResult = first
    for (let tries = 1; result.kind !== 'done'; tries++) {
      const again =
        tries <= (core.schemaChange ? schemaChangeRetriesMax : retriesMax) &&
        core.out.holding &&
        (await mayRunAgain(core, result, tries, turn, since))
      if (again !== true) {
        core.out.release()
        if (again !== false) core.out.push(errorFrame(again))
        else if (result.kind === 'conflict') core.out.push(errorFrame(conflictError(result.conflict)))
        return unanswered
      }
      core.channel.undefer()
      core.out.drop()
      core.hasLost ||= result.kind === 'conflict'
      result = await attempt().catch((thrown: unknown) => lostTo(core, thrown))
    }
    return result
  } finally {
    turn.release()
  }
}

/** What an attempt that threw came to. @throws what is no abort */
async function lostTo(core: Core, thrown: unknown): Promise<UnitResult> {
  if (!(thrown instanceof TransactionAborted)) throw thrown
  const conflict = await core.aborted()
  if (!conflict) throw thrown
  // A client's transaction is failed now, and hears of it here; a wrap is gone.
  const retryable = core.state !== 'failed'
  if (!retryable) core.owed = undefined
  return { kind: 'conflict', conflict, retryable }
}

/** Waits until a retry makes sense. False: it does not; an error: the client gave up. */
async function mayRunAgain(
  core: Core,
  result: Undone,
  tries: number,
  turn: WantedTurn,
  since: number,
): Promise<boolean | AllwriteError> {
  if (result.kind === 'exhausted') return newRange(core, result.fields)
  if (result.kind === 'conflict' && !result.retryable) return false
  const { gate, random = Math.random } = core.options
  const cancel = new AbortController()
  core.onCancel = () => cancel.abort()
  try {
    if (result.kind === 'behind') {
      const again = await hasNews(core, cancel.signal)
      return again ? wanted(core, cancel.signal) : false
    }
    if (result.conflict.position !== undefined) await gate.whenApplied(result.conflict.position, cancel.signal)
    await core.options.tables.settled(cancel.signal)
    const loss = { schemaChange: core.schemaChange, triedMs: performance.now() - since }
    if (await turn.lost(result.conflict, cancel.signal, loss)) return wanted(core, cancel.signal)
    const pauseMs = tries <= eagerRetries ? 0 : Math.min(pauseMsMax, 2 ** (tries - eagerRetries)) * random()
    if (pauseMs > 0) await delay(pauseMs, undefined, { signal: cancel.signal })
  } catch (thrown) {
    if (!cancel.signal.aborted) throw thrown
  } finally {
    core.onCancel = undefined
  }
  return wanted(core, cancel.signal)
}

function wanted(core: Core, signal: AbortSignal): true | AllwriteError {
  core.assertWanted()
  return signal.aborted ? cancelledError() : true
}
