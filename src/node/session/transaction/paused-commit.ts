/**
 * A COMMIT that starts before its transaction is captured: one that runs WITH HOLD cursors or writing triggers (ADR 68), or one
 * inside a procedure (ADR 48). The backend captures the transaction and pauses inside the COMMIT (paused-commit.sql).
 *
 * Contract
 * 1. Until the capture, the COMMIT is an ordinary running statement. It is outside the commit order, and it can fail,
 *    be cancelled or be aborted.
 * 2. The backend commits a captured transaction only after `permit(true)`. An agent that has exited permits nothing.
 * 3. The cursors survive a rollback after the capture. If the transaction does not commit, call {@link closeCursors}.
 *
 * @module
 */
import { AllwriteError, assert } from '../../../core/errors.ts'
import { formatLsn, type Position } from '../../../core/ids.ts'
import { sampleLate } from '../../contract.ts'
import { parse } from '../../parser/parser.ts'
import { encodeAgentStatement } from '../backend/agent-statements.ts'
import { essentialRoundTrip, hiddenRoundTrip, type RoundTripResult } from '../backend/channel.ts'
import type { Core } from '../core/core.ts'

/** The capture call's result if the transaction must be captured inside its COMMIT. */
export const captureDeferred = 'deferred'

/**
 * Returns true if the deferred triggers must fire inside the COMMIT. The agent otherwise fires them with SET CONSTRAINTS,
 * which would also end the deferral for their own writes.
 * @param calls the result of `allwrite.deferrable_triggers()`
 */
export function mayTriggersWrite(core: Core, calls: string): boolean {
  if (core.temporaryObjects || core.work.schemaChanged || core.provenCode.isOutdated) return true
  const parsed = parse(calls)
  const query = parsed.kind === 'statements' ? parsed.pieces[0]?.node : undefined
  return query === undefined || core.options.catalogFacts().effectsOf?.(query)?.mayWrite !== false
}

export interface PausedCapture {
  readonly kind: 'captured'
  readonly late: Position
  /** False if a procedure continues after the COMMIT. */
  readonly isLast: boolean
  /** The result of `count_transaction()`, if the COMMIT has called it. */
  readonly count: string | undefined
  /** In the form that the capture call returns. */
  readonly value: string
}

/** The COMMIT has failed, or has committed a transaction that wrote nothing. */
interface Ended {
  readonly kind: 'ended'
  readonly answer: RoundTripResult
}

export class PausedCommit {
  readonly #core: Core
  readonly #captured = Promise.withResolvers<PausedCapture>()
  readonly #permission = Promise.withResolvers<boolean>()
  readonly #probeRequested = Promise.withResolvers<false>()
  readonly #probed = Promise.withResolvers<boolean>()
  #answer: Promise<RoundTripResult> | undefined
  #late: Position | undefined
  #isUnwritten = false
  /** Identifies the transaction's cursors. Undefined until the COMMIT is sent. */
  cursorsSince: string | undefined

  constructor(core: Core) {
    this.#core = core
  }

  /**
   * Sends the COMMIT, and waits until it has paused or ended.
   * @param pool the name under which the transaction must still be counted, if any
   * @throws as Core.exchange; AllwriteError internal if the backend has committed without the agent
   */
  async start(commitText: string, nonce: string, pool = ''): Promise<PausedCapture | Ended> {
    const core = this.#core
    const queued = await core.call('defer_capture', [
      core.options.journalSecret,
      nonce,
      formatLsn(core.work.since),
      pool,
    ])
    if (queued.error) return { kind: 'ended', answer: queued }
    this.cursorsSince = queued.value ?? undefined
    await core.waitForCancels()
    core.onCommitStep = (words) => this.step(words)
    this.#answer = core.raw(encodeAgentStatement(commitText, core.names.unnamedLive), hiddenRoundTrip)
    // A backend that has lost its connection would wait for a response forever, and keep its locks.
    this.#answer.catch(() => core.options.terminateBackend()).catch(() => undefined)
    const ended = this.#answer
      .finally(() => (core.onCommitStep = undefined))
      .then((answer): Ended => ({ kind: 'ended', answer }))
    const result = await Promise.race([this.#captured.promise, ended])
    if (result.kind === 'ended' && result.answer.tag === 'COMMIT' && !this.#isUnwritten)
      throw new AllwriteError('internal', 'the server committed a transaction that was not captured')
    return result
  }

  /** Handles an upcall. Resolves to true if the backend may continue. */
  async step([step, ...words]: readonly string[]): Promise<boolean> {
    if (step === 'unwritten') this.#isUnwritten = true
    else if (step === 'ending') this.#late = await sampleLate(this.#core.options.nodeApi)
    else if (step === 'probed') {
      this.#probed.resolve(words[0] === 'true')
      return this.#permission.promise
    } else {
      const [place, count, ...value] = words
      assert(this.#late !== undefined, 'the late position is sampled before the capture')
      const counted = count === '-' ? undefined : count
      this.#captured.resolve({
        kind: 'captured',
        late: this.#late,
        isLast: place === 'last',
        count: counted,
        value: value.join(' '),
      })
      return Promise.race([this.#permission.promise, this.#probeRequested.promise])
    }
    return true
  }

  /** Resolves when the backend has captured the transaction. */
  get captured(): Promise<PausedCapture> {
    return this.#captured.promise
  }

  /**
   * Runs `allwrite.has_current_reads()` in a captured SERIALIZABLE transaction.
   * @param ended settles when the statement has ended. The result is then false
   */
  probe(ended: Promise<unknown> | undefined = this.#answer): Promise<boolean> {
    assert(ended, 'only a COMMIT that was sent is probed')
    this.#probeRequested.resolve(false)
    return Promise.race([this.#probed.promise, ended.then(() => false)])
  }

  /** Lets the COMMIT commit or fail, if it has paused or does so later. Only the first call has an effect. */
  permit(commits: boolean): void {
    this.#permission.resolve(commits)
  }

  /** Like {@link permit}, and returns the response to the COMMIT that {@link start} has sent. @throws BackendLost */
  resume(commits: boolean): Promise<RoundTripResult> {
    assert(this.#answer, 'only a COMMIT that was sent is resumed')
    this.permit(commits)
    return this.#answer
  }
}

/**
 * Closes the cursors of a transaction that did not commit. Call it outside a transaction. If they cannot be closed, the
 * session ends, because they may contain rows that were rolled back.
 * @param since the result of `allwrite.queue_capture()`
 * @throws BackendLost
 */
export async function closeCursors(core: Core, since: string): Promise<void> {
  await core.bruteForce.passing
  const { error } = await core.raw(core.callMessage('close_cursors', [since]), essentialRoundTrip)
  if (error) core.endFor(new AllwriteError('internal', 'could not close the cursors of a failed transaction'))
}
