/**
 * A client session. It handles the client's protocol on one side and owns one backend on the other, so that **no write
 * commits without the node** and the client sees a single PostgreSQL server.
 *
 * Contract
 * 1. Requests (a Query, an extended batch or a function call) run one at a time, in order. Later input waits in a
 *    bounded buffer.
 * 2. Any statement that may write runs in a transaction. That transaction commits only through the node (contract.ts),
 *    unless it wrote nothing.
 * 3. The client receives *committed* if and only if that is the outcome, whatever happened to the backend (RULES 2).
 * 4. Results, tags, notices, errors and status bytes are the same as PostgreSQL's. docs/sql.md lists the known
 *    differences.
 *
 * Failure cases
 * - The client disconnects: as in PostgreSQL, the requests that it sent are executed, as long as they need no more
 *   input and produce no large output. Then the backend is closed, which rolls back any open transaction.
 * - The backend exits: the client first receives the response to a pending COMMIT. It then receives the server's FATAL
 *   error (57P01 if there was none, 40001 after a brute-force abort), and the connection closes.
 * - The node stops between submission and outcome: the client receives FATAL 08007, because the outcome is unknown
 *   here.
 * - A malformed frame or an unexpected transaction status ends this session with a FATAL error. An InvariantError ends
 *   the process.
 *
 * Each statement becomes a *plan* (statement/plan.ts), which lists its requirements, effects and follow-up. One
 * executor runs all plans (executor.ts), and the simple and extended protocols only frame them (simple-query.ts,
 * pipeline.ts). There are two fast paths: plain statements (fast-path.ts), and autocommit writes that are batched
 * with those of other clients (batching/queue.ts).
 *
 * These build on core.ts (transaction state and round trips), channel.ts (the backend connection), commit.ts and
 * abort.ts. Features take part through hooks.ts.
 *
 * @module
 */
import { AllwriteError, InvariantError } from '../../core/errors.ts'
import { position } from '../../core/ids.ts'
import { poolRules, typeByte } from '../../wire/pgwire/frames.ts'
import { readMinPosition } from '../../wire/pgwire/messages.ts'
import { noPins, readPins, readPlacement } from '../../wire/pgwire/placement.ts'
import { clientAddressOf, readClientAddress, type ClientAddress } from '../../wire/pgwire/client-address.ts'
import { crashError, type ConnectionEvent } from '../../wire/pgwire/report.ts'
import {
  noQuorumError,
  errorFrame,
  cancelTimeoutError,
  killedError,
  sessionLostError,
  stateLostError,
} from './protocol/errors.ts'
import { BackendLost } from './backend/channel.ts'
import { Consistency } from './transaction/consistency.ts'
import { ClientGone } from './transaction/copy.ts'
import { classifyAhead } from './requests/long-sql.ts'
import { activityOf } from './core/activity.ts'
import { Core } from './core/core.ts'
import { Departure, surrenderLocks } from './departure.ts'
import { Commit, OutcomeUnknown } from './transaction/commit.ts'
import { ignoreAbort } from './core/state.ts'
import { ClientInput, waitForClientClose, type ClientFrame } from '../../login/client-input.ts'
import { BufferedOutput } from './protocol/output-buffer.ts'
import { batchTypes, isCleanUp, isExtended } from './transaction/batch.ts'
import { runPipeline } from './requests/pipeline.ts'
import { FastPath, type FastPathHost } from './requests/fast-path.ts'
import type { SessionInit, Session, SessionOptions } from './core/session-options.ts'
import type { BatchQueues } from './batching/queue.ts'
import { SessionBatching } from './batching/session.ts'
import { runFunctionCall, runSimpleQuery } from './requests/simple-query.ts'
import { TemporaryObjects } from './transaction/temporary-objects.ts'
import type { SessionHandle } from './core/handle.ts'
import type { SessionHooks } from './core/hooks.ts'
import { ProcedureRunner } from './procedures/runner.ts'
import type { ProcedureServices } from './procedures/services.ts'
import { wasKilled } from './transaction/killed.ts'
import { admitExternalCall } from './transaction/external-calls.ts'
import { clientErrorOf, type ClientDescription } from '../contract.ts'

export type { SessionInit, Session, SessionLog, SessionOptions } from './core/session-options.ts'

/** The features' hooks for one session, and the services for its procedures. */
export interface SessionFeatures {
  readonly hooks: (session: SessionHandle) => readonly SessionHooks[]
  readonly procedures: ProcedureServices
}

const type = {
  ...batchTypes,
  atLeast: typeByte('w'),
  clientAddress: typeByte('a'),
  replayMark: typeByte('r'),
  placement: typeByte('o'),
  pins: typeByte('m'),
  useReports: typeByte('v'),
} as const

/**
 * Starts a session, and takes over the two logged-in connections synchronously.
 * @param batching batches the session's autocommit statements with those of other clients; without it they run alone
 */
export const runSession = (
  start: SessionInit,
  options: SessionOptions,
  features: SessionFeatures,
  batching?: BatchQueues,
): Session => new ClientSession(start, options, features, batching)

class ClientSession implements Session, FastPathHost {
  readonly closed: Promise<void>
  readonly describe: () => ClientDescription
  readonly consistency: Consistency
  readonly #client: SessionInit['client']
  readonly #core: Core
  readonly #procedures: ProcedureRunner
  readonly #batching: SessionBatching
  readonly #temporary: TemporaryObjects
  readonly #fastPath: FastPath
  #address: ClientDescription['address']
  /** The other end of the connection, which may be a pool. */
  readonly #peer: ClientDescription['address']
  readonly #isPool: boolean
  /** Set once the session must leave the node. */
  #departure: Departure | undefined
  #pins = noPins
  #hasOldDefaults = false

  constructor(start: SessionInit, options: SessionOptions, features: SessionFeatures, batching?: BatchQueues) {
    const { client, pooled } = start
    const out = new BufferedOutput(
      client,
      (blocked) => core.channel.setPaused(blocked),
      () => this.#release(),
    )
    out.isForPool = pooled !== undefined
    const core: Core = new Core(options, start, {
      input: new ClientInput(client, start.clientLeftover, {
        rules: pooled === undefined ? undefined : poolRules,
        offer: (chunk) => this.#fastPath.offer(chunk),
        intercept: (frame) => this.#handlePoolMessage(frame),
      }),
      out,
      clientAddress: () => this.#address,
      openHooks: (owner) => [...features.hooks(owner), { editError: (frame) => this.#procedures.editError(frame) }],
      end: (chain, last) => new Commit(core).end(chain, last),
      beforeStatement: () => this.consistency.beforeStatement(),
      afterReads: (early, work) => this.consistency.afterReads(early, work),
    })
    this.#client = client
    this.#core = core
    this.#procedures = new ProcedureRunner(core, features.procedures)
    this.consistency = new Consistency(core, start)
    this.#batching = new SessionBatching(core, batching)
    this.#temporary = new TemporaryObjects(core)
    this.#fastPath = new FastPath(core, this)
    this.#address = this.#peer = clientAddressOf(client)
    this.#isPool = pooled !== undefined
    this.describe = () => ({ address: this.#address, activity: activityOf(core, start, batching) })
    client.on('error', () => undefined)
    // Stop a running procedure, which would otherwise keep committing.
    client.on('close', () => core.procedure && this.#release())
    const unregister = options.nodeApi.register(core)
    core.channel.start(start.backendLeftover)
    this.closed = this.#run(unregister)
  }

  async #run(unregister: () => void): Promise<void> {
    const core = this.#core
    const { channel, out, options } = core
    const reason = await this.#serve().then(
      () => (core.stateLost || channel.lost || core.ended || this.#departure ? finalErrorOf(core) : undefined),
      (thrown: unknown) => finalErrorAfter(core, thrown),
    )
    const isBusy = core.state !== 'idle' || channel.wasBusy
    const signal = channel.hasVanished ? await options.crashSignal?.(core.latestSql) : undefined
    // An idle session loses nothing, so a pool may replace its backend.
    const isKilled = options.status?.isTerminated || (isBusy && (await wasKilled(core)))
    const last = signal === undefined ? reason : errorFrame(crashError(signal), 'FATAL')
    // Send nothing after a partial row, because the client would read it as the rest of that row.
    const isCut = channel.midFrame && !out.holding
    if (channel.midFrame) out.drop()
    out.release()
    if (last && isCut) {
      const cause = 'loss of the backend connection in the middle of a row'
      options.log.warn({ pid: core.backendPid }, `session ended by ${cause}; no error can be sent to the client`)
    } else if (last) {
      if (isKilled) out.report({ event: 'terminated' })
      if (signal !== undefined) out.report({ crashSignal: signal })
      out.push(last)
    }
    out.flush()
    core.request.onAnswered?.()
    this.#closeBackend()
    this.#client.end()
    await core.gone
    options.nodeApi.wrote(core)
    unregister()
    await waitForClientClose(this.#client)
  }

  async #serve(): Promise<void> {
    const core = this.#core
    while (!core.channel.lost && !core.stateLost && !core.ended) {
      const frame = core.input.take()
      if (frame?.type === type.terminate) return core.options.status?.markDismissed()
      if (frame === undefined && core.input.exhausted) return
      if (this.#departure?.isDue(frame)) return
      const open = core.state === 'idle' ? undefined : core.work
      await (frame ? this.#handleRequest(frame) : this.#fastPath.serveUntilWoken())
      if (open && open !== core.work && core.state === 'explicit' && this.#departure?.isDueInChain()) return
    }
  }

  /** Returns false if the message is part of PostgreSQL's protocol. */
  #handlePoolMessage({ type: kind, bytes }: ClientFrame): boolean {
    const core = this.#core
    if (kind === type.atLeast) this.consistency.atLeast(position(readMinPosition(bytes)))
    else if (kind === type.placement) this.consistency.setPlacement(readPlacement(bytes))
    else if (kind === type.replayMark) core.request.isReplay = true
    else if (kind === type.clientAddress) this.#setAddress(readClientAddress(bytes))
    else if (kind === type.pins) {
      this.#pins = readPins(bytes)
      core.options.pool?.setPins(this.#pins)
      this.#departure?.setMobility(this.#pins.mobility)
    } else return kind === type.useReports
    return true
  }

  #setAddress(address: ClientAddress): void {
    this.#address = address
    this.#core.options.logClient?.(address)
  }

  /** Mirrors the conditions that `#serve` and `#handleRequest` check before a request. */
  hasWorkDue(): boolean {
    const { ended, stateLost, bruteForce, schemaCheck } = this.#core
    if (this.#departure || ended || stateLost || bruteForce.passing !== undefined) return true
    return this.consistency.due || this.consistency.checksReads || this.#temporary.due || schemaCheck.reloading
  }

  async #handleRequest(first: ClientFrame): Promise<void> {
    const core = this.#core
    core.request.first = first
    core.request.start = Date.now()
    if (this.#address && !(this.#isPool && this.#address === this.#peer)) core.options.logClient?.(this.#address)
    core.request.consistentBytes = core.input.receivedBytes
    core.idleTimeouts.suspend()
    if (core.bruteForce.passing) await core.bruteForce.passing
    if (core.aborting && !core.hasLostImplicit) await core.aborted()
    if (this.consistency.due) await this.consistency.beforeRequest(first)
    if (core.needsSafeguards) await core.restoreSafeguards().catch(ignoreAbort)
    if (this.#temporary.due) await this.#temporary.refresh()
    const classifying = classifyAhead(core, first)
    if (classifying) await classifying
    if (core.state === 'explicit' && core.schemaCheck.reloading) await core.schemaCheck.settled()
    // An abort can arrive during any of these waits. The request then reports it as a pending conflict.
    if (core.aborting && !core.hasLostImplicit) await core.aborted()
    core.beginRequest()
    const seemsOpen = core.state === 'explicit' || core.work.pendingConflict !== undefined
    const onFastPath = this.consistency.checksReads ? undefined : this.#fastPath.runQueued(first)
    if (onFastPath) return onFastPath
    if (await this.#batching.batch(first)) core.ready()
    else await this.#dispatch(first)
    // Drivers ignore the errors of their clean-up, and would then take the tag ROLLBACK of a COMMIT for a success.
    if (seemsOpen && core.state === 'failed' && core.work.abortedBy && isCleanUp(core, first))
      core.work.pendingConflict = core.work.abortedBy
    this.requestEnded()
  }

  #dispatch(first: ClientFrame): Promise<void> | undefined {
    const { type: kind } = first
    if (kind === type.query) return runSimpleQuery(this.#core, first, this.#batching, this.#procedures)
    if (kind === type.call) return runFunctionCall(this.#core, first, this.#procedures)
    if (isExtended(kind)) return runPipeline(this.#core, first, this.#procedures)
    // Drop the remaining messages of a COPY that failed on the server, as PostgreSQL does.
    if (kind === type.copyData || kind === type.copyDone || kind === type.copyFail) return undefined
    throw new AllwriteError('protocol', `invalid frontend message type ${kind}`)
  }

  requestEnded(): void {
    const core = this.#core
    if (!core.request.isInterrupted) this.consistency.requestEnded()
    core.endRequest()
    this.#departure?.requestEnded()
    core.options.nodeApi.wrote(core)
    if (this.#hasOldDefaults) this.reportOldDefaults()
    core.idleTimeouts.resume()
  }

  /** Closes the backend, unless a transaction is submitted. The backend must then stay for its COMMIT. */
  #release(): void {
    if (this.#core.state !== 'submitted') this.#closeBackend()
    else this.#core.procedure?.afterCommit(() => this.#closeBackend())
    this.#core.request.onCancel?.()
  }

  #closeBackend(): void {
    if (this.#core.channel.busy) void this.cancel()
    this.#core.channel.destroy()
  }

  #reportIfIdle(event: ConnectionEvent): boolean {
    const isIdle = this.#core.state === 'idle' && !this.#core.channel.busy
    if (isIdle) this.#core.out.reportNow({ event })
    return isIdle
  }

  cancelWait(beforeMs: number): void {
    const { request, channel } = this.#core
    if ((request.start ?? Infinity) <= beforeMs && !channel.busy) request.onCancel?.()
  }

  readonly cancel = (): Promise<void> => this.#core.cancel()
  readonly blocksDatabaseCommand = (): void => void this.#reportIfIdle('blocksDatabaseCommand')
  readonly reportShortage = (): void => void this.#reportIfIdle('shortage')
  readonly surrenderLocks = (): Promise<void> => surrenderLocks(this.#core)

  reportOldDefaults(): void {
    this.#hasOldDefaults = !this.#reportIfIdle('oldDefaults')
  }

  admitExternalCall(call: string, repeatable: boolean): AllwriteError | undefined {
    return admitExternalCall(this.#core, call, repeatable)
  }

  async handleCommitStep(words: readonly string[]): Promise<boolean> {
    return (await this.#core.onCommitStep?.(words)) ?? false
  }

  drop(): void {
    this.#client.destroy()
    this.#release()
  }

  abandon(): void {
    const client = this.#client
    if (this.#core.state !== 'submitted' || client.destroyed) return
    if (this.#core.channel.midFrame) client.destroy()
    else client.end(errorFrame(noQuorumError(), 'FATAL'), () => client.destroy())
    this.#release()
  }

  leave(): void {
    this.#departure ??= new Departure(this.#core, this.#isPool, this.#pins.mobility)
    this.#core.input.wake()
  }

  end(): void {
    const core = this.#core
    core.ended = true
    // Interrupt a wait before a retry, and a wait for more client input. Either could last indefinitely.
    core.request.onCancel?.()
    if (core.state !== 'submitted') core.input.stop()
    else core.input.wake()
  }
}

function finalErrorOf({ endedFor, stateLost, bruteForce, fatal }: Core): Buffer {
  if (endedFor) return errorFrame(endedFor, 'FATAL')
  if (stateLost) return errorFrame(stateLostError(), 'FATAL')
  if (bruteForce.killedFor) return errorFrame(killedError(bruteForce.killedFor), 'FATAL')
  if (bruteForce.gaveUp) return errorFrame(cancelTimeoutError(), 'FATAL')
  return fatal ?? errorFrame(sessionLostError(), 'FATAL')
}

function finalErrorAfter(core: Core, thrown: unknown): Buffer | undefined {
  if (thrown instanceof InvariantError) throw thrown
  if (thrown instanceof BackendLost) return finalErrorOf(core)
  if (thrown instanceof ClientGone) return core.ended ? finalErrorOf(core) : undefined
  if (thrown instanceof OutcomeUnknown) return thrown.frame
  core.options.log.warn({ pid: core.backendPid, error: String(thrown) }, 'session ended by an error')
  return errorFrame(core.endedFor ?? clientErrorOf(thrown), 'FATAL')
}
