/**
 * The fast path for requests that need no agent involvement (ADR 71). The client's bytes go to the backend unchanged,
 * and the response comes straight back. Outside a transaction, this applies to provably read-only statements. In an
 * explicit transaction, it also applies to plain writes, which are captured at COMMIT.
 *
 * Contract
 * 1. The client receives the same bytes as from the general path (simple-query.ts, pipeline.ts).
 * 2. A request is accepted or declined before a byte of it is sent.
 * 3. While the session waits for input, a request that arrives in one chunk is forwarded inside the socket's read
 *    callback, and so is its response. The session's loop stays asleep unless something unusual happens.
 *
 * @module
 */
import { assert } from '../../../core/errors.ts'
import { position } from '../../../core/ids.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import { joinBytesMax } from '../../../wire/direct-io.ts'
import { calledName, callEnd, isFinalSync, messageEnd } from '../../../wire/pgwire/calls.ts'
import { backendType, typeByte } from '../../../wire/pgwire/frames.ts'
import { minPositionBytes, readMinPosition, Status } from '../../../wire/pgwire/messages.ts'
import { placementBytes, readPlacement } from '../../../wire/pgwire/placement.ts'
import type { ClassifiedStatement } from '../../statement/contract.ts'
import { planOf, type Plan } from '../../statement/plan.ts'
import { sentText } from '../../statement/sent-text.ts'
import { firstResult } from '../../util/hooks.ts'
import { type RoundTripListener, type RoundTripOptions, type RoundTripResult } from '../backend/channel.ts'
import { isCertainlySingleStatement } from '../transaction/single-statement.ts'
import type { Core } from '../core/core.ts'
import type { UnnamedStatement } from '../protocol/names.ts'
import { recordEffects } from '../transaction/effects.ts'
import { runRequest } from '../transaction/retry.ts'
import { TransactionAborted } from '../core/state.ts'
import { batchTypes as type } from '../transaction/batch.ts'
import { hasCodedParameters, isStillReadOnly, withParameterTypes } from '../core/bound-statement.ts'
import { decodeAndClassify } from '../core/decode-sql.ts'
import { errorForClient, withheldError } from '../transaction/response-rewriting.ts'
import { noTransaction, requiresBegin } from '../core/implicit.ts'
import { recordStatement } from '../core/activity.ts'
import type { Consistency } from '../transaction/consistency.ts'

const minPositionType = typeByte('w')
const placementType = typeByte('o')

/** Queued batches with more frames take the general path. */
const framesMax = 64
/** Longer SQL takes the general path, because it would be parsed twice if it were declined here. */
const sqlBytesMax = 8 * 1024

/** The parts of the session that surround a request. */
export interface FastPathHost {
  /** Returns true if the session has work to do before its next request. */
  hasWorkDue(): boolean
  readonly consistency: Consistency
  requestEnded(): void
}

/** Runs one session's requests on the fast path. */
export class FastPath implements RoundTripListener {
  readonly #core: Core
  readonly #host: FastPathHost
  readonly #options: RoundTripOptions
  /** True while the session's loop waits for input. */
  #asleep = false
  #running = false
  /** Called when the running request's round trip ends, if the session's loop waits for that. */
  #onRoundTripEnd: (() => void) | undefined
  /** The rest of a request that did not end normally. The session's loop runs it. */
  #rest: (() => Promise<void>) | undefined

  constructor(core: Core, host: FastPathHost) {
    this.#core = core
    this.#host = host
    this.#options = { show: true, ready: true, error: (fields, frame) => errorForClient(core, 0, fields, frame) }
  }

  /**
   * Waits as `ClientInput.wait` does, and meanwhile serves the requests that {@link offer} accepts. When it resolves, no
   * request is running. @throws BackendLost
   */
  async serveUntilWoken(): Promise<void> {
    this.#asleep = true
    await this.#core.input.wait()
    this.#asleep = false
    if (this.#running || this.#rest) await this.#finish()
  }

  /** Takes a chunk of client input if it is exactly one eligible request. No earlier input may be waiting. */
  offer(chunk: Buffer): boolean {
    if (!this.#asleep || this.#running || this.#rest) return false
    let start = 0
    if (messageEnd(chunk, 0, minPositionType) === minPositionBytes) {
      this.#host.consistency.atLeast(position(readMinPosition(chunk)))
      start = minPositionBytes
    }
    if (messageEnd(chunk, start, placementType) === start + placementBytes) {
      this.#host.consistency.setPlacement(readPlacement(chunk, start))
      start += placementBytes
    }
    const request = start === 0 ? chunk : chunk.subarray(start)
    if (!this.#isUndisturbed || this.#host.hasWorkDue()) return false
    this.#core.beginRequest()
    switch (request[0]) {
      case type.bind:
        return this.#sendCalls(request, 0)
      case type.parse:
        return this.#sendParse(request)
      case type.query:
        return this.#sendQuery(request)
      default:
        return false
    }
  }

  /**
   * Runs and ends the queued batch of calls that begins with `first`. Returns undefined, without sending or consuming
   * anything, if the batch is not eligible.
   */
  runQueued(first: ClientFrame): Promise<void> | undefined {
    const { input } = this.#core
    if (first.type !== type.bind || !this.#isUndisturbed) return undefined
    const slices = [first.bytes]
    let bytes = first.bytes.length
    for (let next: ClientFrame | undefined = first; next.type !== type.sync;) {
      next = input.peek(slices.length - 1)
      if (next === undefined || slices.length === framesMax) return undefined
      slices.push(next.bytes)
      bytes += next.bytes.length
    }
    if (bytes > joinBytesMax || !this.#sendCalls(Buffer.concat(slices, bytes), 0)) return undefined
    for (let left = slices.length - 1; left > 0; left--) input.take()
    return this.#finish()
  }

  get #isUndisturbed(): boolean {
    const core = this.#core
    return (
      (core.state === 'idle' || core.state === 'explicit') &&
      core.work.pendingConflict === undefined &&
      core.request.failure === undefined &&
      core.implicit === noTransaction &&
      !core.readOnlySetting.isChanged &&
      !core.needsSafeguards &&
      !core.aborting &&
      !core.settings.mayBeReplica
    )
  }

  // --- recognizing requests ---

  /**
   * Sends the request if the bytes from `from` on are calls of eligible statements, and a Sync.
   * @param parsed the unnamed statement, if the bytes before `from` parse it
   */
  #sendCalls(request: Buffer, from: number, parsed?: UnnamedStatement): boolean {
    const core = this.#core
    const plans: Plan[] = []
    let name = ''
    for (let at = from; at === from || !isFinalSync(request, at);) {
      const end = callEnd(request, at)
      if (end === 0) return false
      name = calledName(request, at)
      if (name === '' && !parsed && core.names.isUnnamedDeferred) return false
      const plan = this.#planOf(parsed && name === '' ? parsed.statement : core.names.statement(name))
      if (plan === undefined) return false
      plans.push(plan)
      at = end
    }
    if (parsed) {
      core.names.forget('')
      core.names.parsing('', parsed.statement, parsed.types)
    }
    // In a transaction block, the portal survives the Sync.
    if (core.state === 'explicit') core.names.bind('', core.names.statement(name))
    this.#send(request, plans, parsed ? this.#optionsForParse(parsed) : this.#options)
    return true
  }

  /** Sends a request that parses the unnamed statement and calls it, as drivers do for a query with parameters. */
  #sendParse(request: Buffer): boolean {
    const end = messageEnd(request, 0, type.parse)
    const sqlEnd = request.indexOf(0, 6)
    if (end === 0 || request[5] !== 0 || sqlEnd < 0 || sqlEnd >= end || callEnd(request, end) === 0) return false
    const { text, statement } = this.#classify(request.subarray(6, sqlEnd))
    if (statement === undefined || !this.#planOf(statement) || sentText(statement, text, false) !== text) return false
    const [message, types] = [request.subarray(0, end), request.subarray(sqlEnd + 1, end)]
    return this.#sendCalls(request, end, { statement: withParameterTypes(statement, types), message, types })
  }

  #optionsForParse(unnamed: UnnamedStatement): RoundTripOptions {
    const { names } = this.#core
    const track = (kind: number, shown: boolean): undefined => {
      if (shown && kind === backendType.parseComplete) names.parsedUnnamed(unnamed)
    }
    return { ...this.#options, track }
  }

  #sendQuery(request: Buffer): boolean {
    const core = this.#core
    const end = request.length
    if (messageEnd(request, 0, type.query) !== end || request.indexOf(0, 5) !== end - 1) return false
    const { text, statement } = this.#classify(request.subarray(5, end - 1))
    if (statement === undefined || !isCertainlySingleStatement(request)) return false
    const plan = this.#planOf(statement)
    if (plan === undefined || sentText(statement, text, false) !== text) return false
    core.names.queried()
    this.#send(request, [plan], this.#options)
    return true
  }

  /** Returns the only statement in the SQL. Leaves autocommit DML, which is never eligible, unclassified. */
  #classify(sql: Buffer): { readonly text: string; readonly statement?: ClassifiedStatement | undefined } {
    const core = this.#core
    if (sql.length > sqlBytesMax || (core.state === 'idle' && dmlInitials.has(sql[0]))) return { text: '' }
    const { text, statements } = decodeAndClassify(core, sql)
    return { text, statement: statements.length === 1 ? statements[0] : undefined }
  }

  /** Returns the statement's plan if it is eligible for the fast path. */
  #planOf(statement: ClassifiedStatement | undefined): Plan | undefined {
    const { state, hooks, placement } = this.#core
    if (placement.isConditional && placement.declines([statement])) return undefined
    if (statement?.kind === 'write') {
      const { locksOnly, schemaTables, shownTag, notice } = statement
      if (locksOnly || schemaTables !== undefined || hasCodedParameters(this.#core, statement)) return undefined
      if (shownTag !== undefined || notice !== undefined) return undefined
    } else if (statement?.kind !== 'readOnly' || !isStillReadOnly(this.#core, statement)) return undefined
    if (firstResult(hooks.delays, statement)) return undefined
    const plan = planOf(statement)
    if (state === 'idle' && requiresBegin(noTransaction, plan)) return undefined
    return plan.kind === 'run' && !plan.changes && !plan.readOnlyEffect && !plan.followUp && !plan.needsBlock
      ? plan
      : undefined
  }

  // --- running a request ---

  #send(request: Buffer, plans: readonly Plan[], options: RoundTripOptions): void {
    const core = this.#core
    const { channel } = core
    if (core.state === 'explicit') {
      core.recordEarlyPosition()
      for (const plan of plans) recordEffects(core, plan)
    }
    recordStatement(core, plans[0]?.statement)
    this.#running = true
    channel.startRoundTrip(options, this)
    channel.write(request)
  }

  /** Called when the running request's ReadyForQuery has arrived. */
  resolve(answer: RoundTripResult): void {
    const core = this.#core
    core.names.settled()
    const isNormal = answer.readyShown && answer.status === (core.state === 'idle' ? Status.idle : Status.open)
    if (isNormal) this.#host.requestEnded()
    this.#stopRunning(isNormal ? undefined : () => this.#conclude(answer))
  }

  /** Called when the backend is lost. */
  reject(error: Error): void {
    this.#stopRunning(() => Promise.reject(error))
  }

  #stopRunning(rest: (() => Promise<void>) | undefined): void {
    this.#running = false
    this.#rest = rest
    if (this.#onRoundTripEnd) this.#onRoundTripEnd()
    else if (rest) this.#core.input.wake()
  }

  /** Waits until the running request has ended. */
  async #finish(): Promise<void> {
    if (this.#running) await new Promise<void>((resolve) => (this.#onRoundTripEnd = resolve))
    const rest = this.#rest
    this.#onRoundTripEnd = undefined
    this.#rest = undefined
    if (rest === undefined) return
    await rest()
    this.#host.requestEnded()
  }

  /** Ends a request that failed or was aborted. */
  async #conclude(answer: RoundTripResult): Promise<void> {
    const core = this.#core
    if (answer.readyShown) return core.followStatus(answer)
    // The node has aborted either a read that blocked DDL or the client's whole transaction.
    if (core.aborting) return runRequest(core, () => Promise.reject(new TransactionAborted()))
    const { error, errorFrame } = answer
    assert(error && errorFrame, 'only an error is withheld')
    core.followStatus(answer)
    core.out.push(await withheldError(core, error, errorFrame))
    core.ready()
  }
}

/** The first letters of INSERT, UPDATE and DELETE. */
const dmlInitials: ReadonlySet<number | undefined> = new Set(Buffer.from('iIuUdD'))
