/**
 * A pooled client session, which borrows a server connection for each transaction. This module holds its state and
 * sends its output, and requests.ts drives it.
 *
 * @module
 */
import type { Socket } from 'node:net'
import { AllwriteError, cancelledError } from '../../../core/errors.ts'
import { clientAddressMessage, clientAddressOf } from '../../../wire/pgwire/client-address.ts'
import { externalCallReport } from '../../../wire/pgwire/external-calls.ts'
import { locksChangedReport, locksRestoredReport } from '../../../wire/pgwire/session-locks.ts'
import { backendType, Part } from '../../../wire/pgwire/frames.ts'
import { parseErrorFields } from '../../../wire/pgwire/errors.ts'
import { readParameter, readTag, Status } from '../../../wire/pgwire/messages.ts'
import type { Target } from '../../contract.ts'
import { sendCancelRequest } from '../cancels.ts'
import { ClientInput, singleFramesOf, type ClientFrame } from '../../../login/client-input.ts'
import { ClientOutput } from '../../../login/client-output.ts'
import type { CurrentNode, PoolKey } from '../connections/connections.ts'
import { pinsOf } from '../move/mobility.ts'
import { ConflictMasker } from '../replay/conflict.ts'
import { sqlOfFrame } from '../routing/frame-sql.ts'
import { SessionRouter } from '../routing/router.ts'
import { errorFrame, readyFrame, restoreStateError, stateLostError, terminatedError } from '../errors.ts'
import { endsRequest, forward, forwardCall, frontend, type Forwarded } from './forward.ts'
import { Recording, summaryOf, type ReplayComparison, type RecordedRequest } from '../replay/recording.ts'
import { ConnectionLost, type Borrower, type ServerConnection } from '../connections/server-connection.ts'
import { readSequenceValues, refreshSessionState } from './read-state.ts'
import { sequenceChanges } from './restore-state.ts'
import { discardSessionState, freshState, type SessionState } from './state.ts'
import { SessionEnd, type SessionContext } from './context.ts'

/** Undefined if the operation has already completed. */
export type Pending = Promise<void> | undefined

/** A pinned session's connection while the session uses another one, and the reasons for the pin. */
export interface ParkedConnection {
  readonly server: ServerConnection
  readonly pins: SessionState['pins']
}

/**
 * The age at which a transaction counts as long, in ms. A short transaction that a node's failure has interrupted is
 * younger when the node is reported as unresponsive.
 */
const longTransactionMs = 2_500

/** The sizes of the CommandComplete messages that {@link PooledSession} looks for. */
const controlTagSizes: ReadonlySet<number> = new Set(
  ['BEGIN', 'START TRANSACTION', 'COMMIT', 'ROLLBACK', 'SAVEPOINT'].map(({ length }) => length + 6),
)

/** The messages from which a client learns that a function call has returned or failed. */
const resultTypes: ReadonlySet<number> = new Set([
  backendType.row,
  backendType.complete,
  backendType.value,
  backendType.error,
])

export class PooledSession implements Borrower {
  readonly client: Socket
  readonly addressMessage: Buffer | undefined
  readonly kind: PoolKey
  readonly context: SessionContext
  readonly state: SessionState
  /** The parameter values last reported to the client, by name. */
  readonly reportedParameters: Map<string, string>
  readonly recording = new Recording()
  readonly input: ClientInput
  readonly output: ClientOutput
  /** Resolves when the client's connection is closed. Never rejects. */
  readonly closed: Promise<void>
  server: ServerConnection | undefined
  parked: ParkedConnection | undefined
  /** The session's own node, on which it reads unless the router chooses another, and the node that it used last. */
  currentNode: CurrentNode | undefined
  node: number | undefined
  /** The transaction status that the client last received in ReadyForQuery. */
  status: number = Status.idle
  /** The running request. */
  unit: RecordedRequest | undefined
  /** The prepared statements at the start of the transaction, if the transaction has changed them. */
  statementsBefore: SessionState['statements'] | undefined
  unnamedBefore: SessionState['unnamed']
  /** The prepared statements that the client knows of, saved when a replay starts. */
  statementsKnown: Pick<SessionState, 'statements' | 'unnamed'> | undefined
  /** The pending error of a transaction that was lost between requests. The next request receives it. */
  pendingError: AllwriteError | undefined
  /** The error of a lost transaction, while a failed transaction replaces it. */
  lostError: AllwriteError | undefined
  /** During a replay, the comparison with the request's original response. */
  comparison: ReplayComparison | undefined
  /** True if the client has received only part of a message. */
  partOpen = false
  /** The effects that agents have reported in this transaction. See {@link Borrower.touched}. */
  readonly touches = new Set<string>()
  readonly conflicts = new ConflictMasker()
  readonly router: SessionRouter = new SessionRouter(this)
  /** The `performance.now()` times at which the session opened, last became idle, and started its last request. */
  readonly openedAt = performance.now()
  idleSince = this.openedAt
  requestedAt = this.openedAt
  /** The `performance.now()` time at which the session started to wait for a connection. */
  waitingSince: number | undefined
  /**
   * Set while an internal operation runs on behalf of the client's request. It aborts, with a reason, if the result is
   * no longer needed.
   */
  waiting: AbortController | undefined
  #transactionBegan = 0
  /** The connection that the session used last. */
  last: ServerConnection | undefined
  #settled: { readonly node: number; readonly load: number; readonly leave: () => void } | undefined
  /** The statements of this transaction that may name a custom setting. */
  readonly texts = new Set<string>()
  #sawError = false
  /** The connection's commit count before the current transaction. */
  countedBefore = 0
  /** The type of the last message read from the client. A replay does not change it. */
  lastTaken = 0
  /** The number of connections that this transaction has lost. */
  losses = 0
  /** True if the transaction has ended and its last ReadyForQuery is withheld until the session state has been read. */
  ended = false
  /** True while messages are dropped up to the next Sync, because their request has already been answered. */
  dropping = false
  /** True once the client has been warned that its session is pinned away from the write node. */
  isWarnedOfSplit = false
  #wake: (() => void) | undefined
  #woken = false
  /** The error with which the session was killed, if it was. */
  killed: AllwriteError | undefined
  readonly abandon: Borrower['abandon']

  constructor(options: {
    readonly client: Socket
    readonly leftover: Buffer
    readonly kind: PoolKey
    readonly applicationName: string | undefined
    readonly parameters: ReadonlyMap<string, string>
    readonly context: SessionContext
    readonly serve: (session: PooledSession) => Promise<void>
    readonly abandon: (session: PooledSession, server: ServerConnection) => Promise<void>
  }) {
    this.client = options.client
    const address = clientAddressOf(this.client)
    this.addressMessage = address && clientAddressMessage(address)
    this.kind = options.kind
    this.state = freshState(options.applicationName)
    this.context = options.context
    this.abandon = (server) => void options.abandon(this, server)
    this.reportedParameters = new Map(options.parameters)
    this.client.on('error', () => undefined)
    // As in PostgreSQL, requests that the client has already sent still run.
    this.client.on('close', () => this.wake())
    this.output = new ClientOutput(
      this.client,
      (blocked) => this.server?.setPaused(blocked),
      () => this.kill(new AllwriteError('unavailable', 'connection to client lost')),
    )
    this.input = new ClientInput(this.client, options.leftover, { onMore: () => this.wake(), joinsCalls: true })
    this.closed = options.serve(this)
  }

  get pinned(): boolean {
    return this.state.pins.size > 0 || this.parked !== undefined
  }

  /** True if the session's connection may have state that a rollback does not remove. */
  get hasStateOnServer(): boolean {
    return this.state.pins.size > 0 || this.touches.size > 0
  }

  /** True if the transaction may have changed the session-level advisory locks, which a rollback does not undo. */
  get hasChangedLocks(): boolean {
    return this.touches.has(locksChangedReport)
  }

  get movable(): boolean {
    // Once the transaction has ended, the session state must still be read from this connection.
    return this.context.settings.replay && !this.pinned && !this.recording.lost && !this.ended
  }

  get failsOverEarly(): boolean {
    // A long or large transaction may itself have stalled the node. Its replay would be expensive, would stall the next
    // node too, and might fail.
    const isLong = !this.idle && performance.now() - this.#transactionBegan > longTransactionMs
    return this.movable && !isLong && !this.recording.changedManyRows
  }

  /** True if the recorded requests may already have committed a transaction, as a procedure or a long SQL string can. */
  get mayHaveCommitted(): boolean {
    if (this.touches.has('procedure') || this.server?.counted !== this.countedBefore) return true
    // A commit without replicated writes is not counted, but its replay could write.
    if (this.recording.hasCommitTag) return true
    // If replay is off, commits are not counted.
    const mayEnd = (frame: ClientFrame): boolean => /\b(?:commit|end)\b/i.test(sqlOfFrame(frame, this.state))
    return !this.context.settings.replay && this.recording.units.some(({ frames }) => frames.some(mayEnd))
  }

  /**
   * Returns true if the client is better off with a conflict's error than with a replay that may fail.
   * @param isFromServer true if one PostgreSQL would report it too
   */
  mustReportConflict(isFromServer: boolean): boolean {
    const { unit, state } = this
    if (unit === undefined) return false
    // The client can still roll back to a savepoint, which a failed replay would remove.
    if (isFromServer && this.recording.hasSavepoint) return true
    // A replay that fails in the middle of a batch closes the connection.
    if (!endsRequest(this.lastTaken) && this.hasStateOnServer) return true
    if (!isFromServer && !unit.hasRows) return false
    // The replay would commit before the pool has compared the results that the client has.
    const { mayCommit, mayHaveSeveral } = summaryOf(unit, state)
    return mayHaveSeveral && (mayCommit || unit.hasRolledBack || (this.status === Status.idle && !unit.hasBegun))
  }

  /** True if the transaction may have changed the session's state. */
  get mayHaveChangedState(): boolean {
    return [...this.touches].some((what) => what !== 'incidental' || this.kind.codeChangesSessions)
  }

  /** True if the session is waiting for a client request outside a transaction. */
  get idle(): boolean {
    return this.unit === undefined && this.status === Status.idle
  }

  /** True if the session is waiting for a client request, inside or outside a transaction. */
  get silent(): boolean {
    return this.unit === undefined && this.waiting === undefined
  }

  /**
   * Handles the client's CancelRequest. Resolves when it has been delivered to wherever the statement is. Never
   * rejects.
   */
  async cancel(): Promise<void> {
    // As in PostgreSQL, a cancel applies to the running statement. A session that is idle in a transaction has none.
    const isSilent = this.unit === undefined && this.status !== Status.idle
    if (this.waiting && !isSilent) this.waiting.abort(cancelledError())
    // After the transaction has ended, only the pool's own queries run.
    else if (this.server?.busy && !this.ended) await sendCancelRequest(this.server)
  }

  /** Ends the session immediately. Its transaction is rolled back unless its COMMIT is already in progress. */
  kill(error: AllwriteError): void {
    this.killed = error
    this.wake()
    this.waiting?.abort(error)
    // Otherwise the node would run the statement to completion.
    if (this.server?.busy) void sendCancelRequest(this.server)
    this.server?.destroy()
  }

  // --- messages from the server connection ---

  visible(type: number, buffer: Buffer, start: number, end: number, part: number): void {
    if (type === backendType.error) this.#sawError = true
    // The client now relies on the lock. A replay would acquire it twice, or after another session has held it.
    if (this.hasChangedLocks && resultTypes.has(type)) this.recording.forbid('advisory lock')
    if (this.conflicts.intercept(this, type, buffer, start, end)) return
    if (type === backendType.error) {
      const { sqlState } = part === Part.whole ? parseErrorFields(buffer.subarray(start + 5, end)) : { sqlState: '' }
      if (sqlState === '57014') this.recording.forbid('cancel')
      else if (this.server?.copyIn) this.recording.forbid('failed copy')
      // The savepoints were lost with their transaction. The client must see the reason, so that it retries.
      if (this.lostError && sqlState === '3B001') return this.output.push(errorFrame(this.lostError, 'ERROR'))
    } else if (this.unit && !this.comparison) this.#recordResult(this.unit, type, buffer, start, end)
    this.kind.traffic.sent += end - start
    this.partOpen = (part & Part.last) === 0
    this.show(type, buffer, start, end)
  }

  #recordResult(unit: RecordedRequest, type: number, buffer: Buffer, start: number, end: number): void {
    if (type === backendType.row) unit.hasRows = true
    if (type !== backendType.complete || !controlTagSizes.has(end - start)) return
    const tag = readTag(buffer, start, end)
    if (tag === 'COMMIT') this.recording.hasCommitTag = true
    else if (tag === 'SAVEPOINT') this.recording.hasSavepoint = true
    else if (tag === 'ROLLBACK') unit.hasRolledBack = true
    else if (tag === 'BEGIN' || tag === 'START TRANSACTION') unit.hasBegun = true
  }

  /** Sends all or part of a message to the client. */
  show(type: number, buffer: Buffer, start: number, end: number): void {
    this.emit(buffer, start, end, type === backendType.description)
  }

  fact(frame: Buffer): void {
    if (frame[0] === backendType.parameter) {
      const [name, value] = readParameter(frame)
      if (this.reportedParameters.get(name) === value) return
      this.reportedParameters.set(name, value)
    }
    // During a replay, the client has already received the notices.
    else if (this.comparison && frame[0] === backendType.notice) return
    this.output.push(frame)
  }

  touched(what: string): void {
    if (what === externalCallReport) this.recording.forbid('external call')
    else if (what !== locksRestoredReport) this.touches.add(what)
    // If an earlier request has changed a lock, the recording is lost, and that change remains.
    else if (!this.recording.lost) this.touches.delete(locksChangedReport)
    if (what === 'discard sequences') this.state.sequences.forget()
  }

  allocated(report: string): void {
    this.state.sequences.record(report)
  }

  discarded(tag: string): void {
    this.statementsBefore ??= this.state.statements
    discardSessionState(this.state, tag)
  }

  deallocated(name: string): void {
    this.statementsBefore ??= new Map(this.state.statements)
    this.state.statements.delete(name)
  }

  ready(status: number, buffer: Buffer, start: number, end: number): void {
    const { server } = this
    if (this.conflicts.isEnd(status)) {
      if (!this.comparison && !this.conflicts.isDeclined) this.conflicts.statusIfReported = status
      return
    }
    if (this.comparison) {
      this.emit(buffer, start, end)
      if (this.comparison) this.comparison.ready = status
      return
    }
    const { traffic } = this.kind
    const now = performance.now()
    traffic.queries++
    traffic.sent += end - start
    traffic.queryUs += (now - this.requestedAt) * 1000
    if (status !== Status.idle) {
      this.status = status
      this.emit(buffer, start, end)
      if (status === Status.failed && this.unit && summaryOf(this.unit, this.state).mayCommit)
        this.recording.forbid('failed request')
      this.unit?.delivered.settle()
      this.unit = undefined
      this.conflicts.statusIfReported = undefined
      if (status === Status.open) this.lostError = undefined
      // The request has committed one transaction and begun another, as COMMIT AND CHAIN does.
      if (server && (this.recording.hasCommitTag || server.counted !== this.countedBefore)) {
        this.recording.forbid('commit')
        this.countedBefore = server.counted
      }
    } else if (this.touches.size > 0 || this.state.sequences.unreported || server === undefined) this.ended = true
    else {
      this.output.append(buffer, start, end)
      this.#over(server, now)
    }
  }

  terminated(server: ServerConnection): void {
    if (server === this.last && this.server === undefined) this.kill(terminatedError())
  }

  wake(): void {
    const wake = this.#wake
    this.#wake = undefined
    if (wake) wake()
    else this.#woken = true
  }

  // --- request processing ---

  /** Flushes pending output, then waits for the next event. */
  sleep(): Pending {
    if (!this.#flush()) return undefined
    return new Promise<void>((resolve) => {
      this.#wake = resolve
    })
  }

  /**
   * Like {@link sleep}, but the next event calls `resume` synchronously. Returns false if an event has already occurred;
   * `resume` is then not called.
   */
  suspend(resume: () => void): boolean {
    if (!this.#flush()) return false
    this.#wake = resume
    return true
  }

  /** Sends pending output in both directions. Returns true if no event has occurred since the last wait. */
  #flush(): boolean {
    this.server?.flush()
    this.output.flush()
    const isQuiet = !this.#woken
    this.#woken = false
    return isQuiet
  }

  beginRequest(): void {
    this.requestedAt = performance.now()
    if (this.status === Status.idle) {
      this.#transactionBegan = this.requestedAt
      this.unnamedBefore = this.state.unnamed
      this.statementsBefore = undefined
    }
    this.unit = this.recording.begin()
  }

  /** Sends one of the client's messages to the connection. @throws ConnectionLost */
  send(frame: ClientFrame): Pending {
    const server = this.server
    if (server === undefined || server.lost) throw new ConnectionLost()
    if (frame.isCall) return forwardCall(frame.bytes, this.state, server) ? undefined : this.#sendSingly(frame)
    const forwarded = forward(frame, this.state, server)
    if (forwarded instanceof Promise) return forwarded.then((later) => this.#sent(frame, server, later))
    this.#sent(frame, server, forwarded)
    return undefined
  }

  async #sendSingly(call: ClientFrame): Promise<void> {
    for (const frame of singleFramesOf(call)) await this.send(frame)
  }

  #sent({ type }: ClientFrame, server: ServerConnection, forwarded: Forwarded): void {
    if (type === frontend.copyDone || type === frontend.copyFail) server.copyEnded()
    if (forwarded === 'sent') return
    const { errorFrame: error } = forwarded
    if (!this.conflicts.intercept(this, backendType.error, error, 0, error.length)) this.emit(error, 0, error.length)
  }

  /** Sets the node for the next transaction. */
  moveTo(target: Target): void {
    this.countLoadOn(target)
    this.currentNode = this.context.connections.currentNodeFor(target)
  }

  /** Counts the session as load on the target from now on. */
  countLoadOn(target: Target, load: 0 | 1 = 1): void {
    if (this.#settled?.node === target.node && this.#settled.load === load) return
    this.#settled?.leave()
    this.#settled = { node: target.node, load, leave: this.context.routes.opened(target, load) }
  }

  /** Sends bytes to the client. During a replay, sends only those that it has not received yet. */
  emit(buffer: Buffer, from: number, end: number, isDescription = false): void {
    const { comparison } = this
    let start = from
    if (comparison) {
      start = comparison.take(buffer, from, end, isDescription)
      if (!comparison.open || !comparison.equal) return
      this.comparison = this.statementsKnown = undefined
      if (start === end) return
    }
    this.unit?.delivered.add(buffer, start, end, isDescription && start === from)
    this.output.append(buffer, start, end)
  }

  /** Finishes a transaction once the client has its response and no session state remains to be read. */
  #over(server: ServerConnection, now: number): void {
    this.status = Status.idle
    this.closeTransaction()
    const { traffic } = this.kind
    traffic.transactions++
    traffic.transactionUs += (now - this.#transactionBegan) * 1000
    server.reportPins(pinsOf(this.state, server, this.context.routes.kind))
    if (this.state.pins.size === 0) {
      this.server = undefined
      if (server.lastUser === this) this.last = server
      this.context.connections.release(server)
    }
  }

  /** Reads the session state that the transaction left, and then sends the final ReadyForQuery. */
  async endTransaction(): Promise<void> {
    const { server, touches, state } = this
    if (server === undefined) throw new ConnectionLost()
    try {
      if (state.sequences.unreported) await readSequenceValues(server, state)
      if (touches.size > 0) await this.#readState(server)
    } catch (thrown) {
      // The client has not been told that the transaction ended, so treat it as still open.
      if (thrown instanceof ConnectionLost) this.ended = false
      throw thrown
    }
    this.ended = false
    this.output.push(readyFrame(Status.idle))
    this.#over(server, performance.now())
  }

  async #readState(server: ServerConnection): Promise<void> {
    const { state, touches, kind } = this
    await refreshSessionState(server, {
      state,
      touches,
      texts: this.#sentTexts(),
      kind,
      settings: this.context.settings,
    })
    if (this.parked && state.pins.size > 0) {
      const error = restoreStateError('A transaction that imported a snapshot left state on a second connection.')
      throw new SessionEnd(errorFrame(error, 'FATAL'))
    }
    // RESET ALL clears the stored sequence values, which must survive it. DISCARD SEQUENCES keeps them, but must not.
    if (server.sequenceValues !== '' && (touches.has('setting all') || touches.has('discard sequences'))) {
      server.sequenceValues = undefined
      await Promise.all(sequenceChanges(server, state.sequences).map((sql) => server.runInternal(sql)))
    }
  }

  /** The SQL and the parameters that the transaction may have run, as far as they were kept. Decoded only if they are read. */
  *#sentTexts(): Generator<string> {
    yield* this.texts
    for (const { frames } of this.recording.units) for (const { bytes } of frames) yield bytes.toString('latin1', 5)
    for (const { body } of this.state.statements.values()) yield body.toString('latin1')
  }

  /** Clears the per-transaction state. */
  closeTransaction(): void {
    const { server } = this
    if (server) {
      const wrote = server.counted !== this.countedBefore || !this.context.settings.replay
      this.router.countTransaction(server.target.node, wrote)
      if (wrote || this.#sawError || this.touches.size > 0 || this.recording.lost || this.recording.units.length > 1)
        server.sequencesUsed = true
      this.countedBefore = server.counted
    }
    this.router.ended(server)
    this.state.sequences.endTransaction()
    this.#sawError = false
    this.touches.clear()
    this.texts.clear()
    this.recording.clear()
    this.statementsBefore = undefined
    this.statementsKnown = undefined
    this.lostError = undefined
    this.unit = undefined
    this.comparison = undefined
    this.losses = 0
    this.conflicts.clear()
    this.ended = false
  }

  /** Ends the transaction after a COMMIT or ROLLBACK whose response was lost, and sends `answers` instead. */
  finishWithResponses(answers: readonly Buffer[]): void {
    for (const answer of answers) this.output.push(answer)
    this.status = Status.idle
    const changed = this.mayHaveChangedState
    this.closeTransaction()
    if (changed)
      throw new SessionEnd(errorFrame(stateLostError('the transaction that changed it has committed'), 'FATAL'))
  }

  /**
   * Responds to a request with an error from the pool.
   * @param status the transaction status after the error
   * @param frame the type of the request's last message read so far. Later messages up to the Sync get no response.
   * @throws SessionEnd if the client has received only part of a message, so that no error can be sent
   */
  respondWithError(error: AllwriteError, status: number, frame: number): void {
    if (this.partOpen) throw new SessionEnd(undefined)
    this.output.push(errorFrame(error, 'ERROR'))
    this.status = status
    this.unit = undefined
    if (status === Status.idle) this.closeTransaction()
    if (endsRequest(frame)) this.output.push(readyFrame(status))
    else this.dropping = true
  }

  /** Releases the session's resources when it ends. */
  leave(): void {
    this.dropServer()
    this.parked?.server.destroy()
    this.context.connections.disown(this)
    this.#settled?.leave()
  }

  /** Closes the server connection, which rolls back any open transaction. */
  dropServer(): void {
    const { server } = this
    this.server = undefined
    if (!server) return
    this.router.lost()
    server.borrower = undefined
    server.destroy()
  }
}
