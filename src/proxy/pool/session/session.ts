/**
 * A pooled client session, which borrows a server connection for each transaction. This module holds its state and
 * sends its output, and requests.ts drives it.
 *
 * @module
 */
import type { Socket } from 'node:net'
import { AllwriteError, assert, cancelledError } from '../../../core/errors.ts'
import { clientAddressMessage, clientAddressOf } from '../../../wire/pgwire/client-address.ts'
import type { Report } from '../../../wire/pgwire/report.ts'
import type { Traces } from '../../../wire/pgwire/traces.ts'
import { backendType, Part } from '../../../wire/pgwire/frames.ts'
import { parseErrorFields } from '../../../wire/pgwire/errors.ts'
import { readParameter, readTag, Status } from '../../../wire/pgwire/messages.ts'
import type { Target } from '../../contract.ts'
import { sendCancelRequest } from '../cancels.ts'
import { ClientInput, type ClientFrame } from '../../../login/client-input.ts'
import { ClientOutput } from '../../../login/client-output.ts'
import type { CurrentNode, PoolKey } from '../connections/connections.ts'
import { CarriedState } from '../carried/carried.ts'
import { endIfPartitioned } from '../carried/partition.ts'
import { immovablePins, pinsOf } from '../carried/mobility.ts'
import { readNotification } from '../carried/notification-cursor.ts'
import { SessionRouter } from '../router.ts'
import { errorFrame, readyFrame, restoreStateError, stateLostError, terminatedError } from '../errors.ts'
import { RequestForwarder } from './forward.ts'
import { mayReadData } from '../messages/frames.ts'
import type { ClientView } from '../messages/client-view.ts'
import { isReportedChange, Transaction, type Change } from '../transaction/transaction.ts'
import { summaryOf, TrailingNotices } from '../transaction/recording.ts'
import { prepareBackend } from '../state/restore-statements.ts'
import { keyOf } from '../statements/statements.ts'
import { ConnectionLost, type Borrower, type ServerConnection } from '../connections/server-connection.ts'
import { readSequenceValues, refreshSessionState } from '../state/read-state.ts'
import { sequenceChanges } from '../state/restore-state.ts'
import { discardSessionState, freshState, type SessionState } from '../state/state.ts'
import { SessionEnd, type SessionContext } from '../context.ts'
import { SessionAdmission } from '../admission/control.ts'
import { TimeSlice } from '../connections/time-slice.ts'
import type { Refusal } from './refusal.ts'

/** Undefined if the operation has already completed. */
export type Pending = Promise<void> | undefined

/** A pinned session's connection while the session uses another one, and the reasons for the pin. */
export interface SetAsideConnection {
  readonly server: ServerConnection
  readonly pins: SessionState['pins']
}

/** The tags of the frequent commands end with a row count, and need not be decoded. */
const hasRowCount = (buffer: Buffer, end: number): boolean => (buffer[end - 2] ?? 0) <= '9'.charCodeAt(0)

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
  readonly poolKey: PoolKey
  readonly context: SessionContext
  readonly state: SessionState
  /** The parameter values last reported to the client, by name. */
  readonly reportedParameters: Map<string, string>
  transaction = new Transaction(0)
  /** Sends the request that is running or being replayed. */
  #forwarder: RequestForwarder | undefined
  /** The amount of input that had arrived when the agent was last told which commits the session must see. */
  #placedBytes = 0
  readonly input: ClientInput
  readonly output: ClientOutput
  /** Resolves when the client's connection is closed. Never rejects. */
  readonly closed: Promise<void>
  server: ServerConnection | undefined
  setAside: SetAsideConnection | undefined
  /** The session's own node, on which it reads unless the router chooses another, and the node that it used last. */
  currentNode: CurrentNode | undefined
  node: number | undefined
  /** The transaction status that the client last received in ReadyForQuery. */
  status: number = Status.idle
  /** True if the client has received only part of a message. */
  partOpen = false
  /** The asynchronous messages that wait for the end of that one. A replay produces them before it continues the message. */
  #postponed: Buffer[] | undefined
  readonly router: SessionRouter = new SessionRouter(this)
  readonly carried: CarriedState = new CarriedState(this)
  readonly admission: SessionAdmission
  readonly slice = new TimeSlice()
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
  /** The connection that the session used last. */
  last: ServerConnection | undefined
  #settled: { readonly node: number; readonly load: number; readonly leave: () => void } | undefined
  /** True while messages are dropped up to the next Sync, because their request has already been answered. */
  dropping = false
  refusal: Refusal | undefined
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
    readonly poolKey: PoolKey
    readonly applicationName: string | undefined
    readonly parameters: ReadonlyMap<string, string>
    readonly context: SessionContext
    readonly serve: (session: PooledSession) => Promise<void>
    readonly abandon: (session: PooledSession, server: ServerConnection) => Promise<void>
  }) {
    this.client = options.client
    const address = clientAddressOf(this.client)
    this.addressMessage = address && clientAddressMessage(address)
    this.poolKey = options.poolKey
    this.state = freshState(options.applicationName)
    this.context = options.context
    this.admission = new SessionAdmission(this.context.admission, this)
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
    return this.state.pins.size > 0 || this.setAside !== undefined
  }

  /** True if the session can do without its connection. */
  get canLeaveServer(): boolean {
    return immovablePins(this).length === 0
  }

  /** True if the session's connection may have state that a rollback does not remove. */
  get hasStateOnServer(): boolean {
    return this.state.pins.size > 0 || this.transaction.changes.size > 0
  }

  get movable(): boolean {
    // Once the transaction has ended, the session state must still be read from this connection.
    return this.context.settings.replay && !this.pinned && !this.transaction.recording.lost && !this.transaction.ended
  }

  get mayHoldLocks(): boolean {
    return !this.transaction.ended && (!this.idle || this.canLeaveServer)
  }

  /** True if the recorded requests may already have committed a transaction, as a procedure or a long SQL string can. */
  get mayHaveCommitted(): boolean {
    if (this.transaction.changes.has('procedure') || this.server?.counted !== this.transaction.countedBefore)
      return true
    // A commit without replicated writes is not counted, but its replay could write.
    return this.transaction.recording.hasCommitTag
  }

  /** Returns true if the client is better off with a conflict's error than with a replay that may fail. */
  mustReportConflict(): boolean {
    const { request } = this.transaction
    if (request === undefined) return false
    // A replay that fails in the middle of a batch closes the connection.
    if (!request.view.awaitsReady && this.hasStateOnServer) return true
    if (!request.view.hasRows) return false
    // The replay would commit before the pool has compared the results that the client has.
    const { mayCommit, mayHaveSeveral } = summaryOf(request, this.state)
    if (!mayHaveSeveral && !request.view.hasResult) return false
    const { controlTags } = request
    return (
      mayCommit || controlTags.includes('ROLLBACK') || (this.status === Status.idle && !controlTags.includes('BEGIN'))
    )
  }

  /** True if the transaction may have changed the session's state. */
  get mayHaveChangedState(): boolean {
    const isUnknown = (what: Change): boolean =>
      what === 'incidental' ? this.poolKey.codeChangesSessions : !(isReportedChange(what) && this.carried.isKnown)
    return this.transaction.changes.values().some((what) => what !== 'confined' && isUnknown(what))
  }

  /** True if the session is waiting for a client request outside a transaction. */
  get idle(): boolean {
    return this.transaction.request === undefined && this.status === Status.idle
  }

  /** True if the session is waiting for a client request, inside or outside a transaction. */
  get silent(): boolean {
    return this.transaction.request === undefined && this.waiting === undefined
  }

  /**
   * Handles the client's CancelRequest. Resolves when it has been delivered to wherever the statement is. Never
   * rejects.
   */
  async cancel(): Promise<void> {
    // As in PostgreSQL, a cancel applies to the running statement. A session that is idle in a transaction has none.
    const isSilent = this.transaction.request === undefined && this.status !== Status.idle
    if (this.waiting && !isSilent) this.waiting.abort(cancelledError())
    // After the transaction has ended, only the pool's own queries run.
    else if (this.server?.busy && !this.transaction.ended) await sendCancelRequest(this.server)
  }

  /** Ends the session immediately. Its transaction is rolled back unless its COMMIT is already in progress. */
  kill(error: AllwriteError): void {
    this.killed = error
    this.wake()
    this.waiting?.abort(error)
    // Otherwise the node would run the statement to completion.
    if (this.server?.busy) void sendCancelRequest(this.server)
    this.server?.destroy(true)
  }

  /** The same for a client that must stop relying on its locks, even if the session is waiting for the outcome of a request. */
  killAtOnce(error: AllwriteError): void {
    this.kill(error)
    setImmediate(() => this.client.writableEnded || this.client.destroy())
  }

  // --- messages from the server connection ---

  onResponse(type: number, buffer: Buffer, start: number, end: number, part: number): void {
    if (type === backendType.ready) return this.#ready(buffer[end - 1] ?? 0, buffer, start, end)
    const { transaction } = this
    if (resultTypes.has(type) && this.carried.locks.settle()) transaction.lockChangeRequest = transaction.request
    // The client now relies on the lock. A replay would acquire it twice, or after another session has held it.
    if (transaction.hasChangedLocks && resultTypes.has(type)) transaction.recording.forbid('advisory lock')
    if (transaction.unreportedLock && type !== backendType.error && resultTypes.has(type)) transaction.recordResult()
    if (type === backendType.error) return this.onError(buffer.subarray(start, end))
    const request = transaction.comparison ? undefined : transaction.request
    if (type === backendType.complete && !hasRowCount(buffer, end)) {
      const tag = readTag(buffer, start, end)
      if (request) transaction.recordTag(request, tag)
      this.#recordTag(tag)
    }
    this.poolKey.traffic.sent += end - start
    this.#emit(type, buffer, start, end, part)
  }

  onError(frame: Buffer): void {
    const { conflicts, recording, lostError } = this.transaction
    const fields = parseErrorFields(frame.subarray(5))
    this.transaction.hasFailedRequest = true
    if (conflicts.intercept(this, fields)) return
    if (fields.sqlState === '57014') recording.forbid('cancel')
    else if (this.server?.exchange.isCopying) recording.forbid('failed copy')
    this.poolKey.traffic.sent += frame.length
    // The savepoints were lost with their transaction. The client must see the reason, so that it retries.
    if (lostError && fields.sqlState === '3B001') this.sendError(lostError)
    else this.#emit(backendType.error, frame, 0, frame.length)
  }

  #recordTag(tag: string): void {
    const { statements } = this.state
    if (tag === 'SET' || tag === 'RESET') statements.backend?.settingsMayChange()
    else if (tag === 'DEALLOCATE ALL') statements.deallocateAll()
    else if (tag === 'DEALLOCATE') {
      const name = this.#forwarder?.deallocations.shift()
      if (name !== undefined) statements.set(keyOf(name), undefined)
    } else if (tag === 'DISCARD ALL') {
      discardSessionState(this.state)
      this.server?.backend.applied.clear()
      if (this.server) this.server.backend.sequenceValues = ''
    }
  }

  onAsynchronous(frame: Buffer): void {
    if (frame[0] === backendType.parameter) {
      const [name, value] = readParameter(frame)
      const old = this.reportedParameters.get(name)
      if (old === value) return
      const before = this.transaction.request && (this.transaction.parametersBefore ??= new Map())
      if (before && old !== undefined && !before.has(name)) before.set(name, old)
      this.reportedParameters.set(name, value)
    } else if (frame[0] === backendType.notice && !this.#isNewNotice(frame)) return
    else if (frame[0] === backendType.notification && !this.carried.cursor.record(readNotification(frame))) return
    if (this.partOpen) (this.#postponed ??= []).push(frame)
    else this.output.push(frame)
  }

  /** Returns false if a replay repeats a notice. */
  #isNewNotice(frame: Buffer): boolean {
    const { comparison, request } = this.transaction
    if (comparison) return false
    return request === undefined || (request.notices ??= new TrailingNotices()).isNew(frame)
  }

  onReport(report: Report & Traces): void {
    this.transaction.recordReport(report)
    if (report.prepared) this.carried.recordPrepare(report.prepared)
    if (report.lockChange !== undefined) this.carried.locks.record(report.lockChange)
    if (report.pid && !this.setAside && this.carried.pid !== 'immovable') this.carried.pid = report.pid
    if (report.cpuMs !== undefined) this.admission.measured(report.cpuMs)
    if (report.change === 'discard sequences') this.state.sequences.forget()
    if (report.sequenceValues !== undefined) this.state.sequences.record(report.sequenceValues)
    if (report.deallocates !== undefined) this.#forwarder?.deallocations.push(report.deallocates)
    if (report.lockChange !== undefined) endIfPartitioned(this)
  }

  #ready(status: number, buffer: Buffer, start: number, end: number): void {
    const { server, transaction } = this
    const { conflicts, recording, comparison, request } = transaction
    this.#forwarder = undefined
    if (conflicts.isEnd(status)) {
      if (!comparison && !conflicts.isDeclined) conflicts.statusIfReported = status
      return
    }
    if (comparison) {
      this.#emit(backendType.ready, buffer, start, end)
      comparison.ready = status
      return
    }
    const { traffic } = this.poolKey
    const now = performance.now()
    traffic.queries++
    traffic.sent += end - start
    traffic.queryUs += (now - this.requestedAt) * 1000
    if (status !== Status.idle) {
      this.status = status
      this.#emit(backendType.ready, buffer, start, end)
      if (status === Status.failed && request && summaryOf(request, this.state).mayCommit)
        recording.forbid('failed request')
      request?.delivered.settle()
      transaction.request = conflicts.statusIfReported = undefined
      if (status === Status.open) transaction.lostError = undefined
      // The request has committed one transaction and begun another, as COMMIT AND CHAIN does.
      if (server && (recording.hasCommitTag || server.counted !== transaction.countedBefore)) {
        recording.forbid('commit')
        if (request?.controlTags.includes('COMMIT') || server.counted !== transaction.countedBefore)
          transaction.mayHaveCommittedState ||= this.mayHaveChangedState
        transaction.countedBefore = server.counted
      }
    } else if (transaction.changes.size > 0 || this.state.sequences.unreported || server === undefined) {
      transaction.ended = true
      if (request) request.isComplete = true
    } else {
      this.output.append(buffer, start, end)
      this.#release(server, now)
    }
  }

  terminated(server: ServerConnection): void {
    if ((server === this.last || this.carried.suspension) && this.server === undefined) this.kill(terminatedError())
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
    const isIdle = !this.#woken
    this.#woken = false
    return isIdle
  }

  beginRequest(): void {
    const { transaction } = this
    assert(transaction.request === undefined, 'a session runs one request at a time')
    this.requestedAt = performance.now()
    if (this.status === Status.idle) {
      transaction.beganAt = this.requestedAt
      this.enterTerm()
    }
    transaction.request = transaction.recording.begin()
  }

  /** Records on which node the transaction may take locks from now on. A spread read takes none. */
  enterTerm(): void {
    const { server, router, context } = this
    if (server && (server.hasClaimed || router.isBalanced || router.node === server.target.node))
      this.transaction.term = context.lockRecovery.enter(server.database, server.target.node)
  }

  /** Sends what must precede the first message of a request. @param isRepeated true if a lost connection may have run it */
  introduce(first: ClientFrame, isRepeated: boolean): void {
    const { server } = this
    if (server === undefined) return
    assert(server.borrower === this || server.lost, 'only the borrower uses a connection')
    prepareBackend(server, this.state, first)
    // The report of an external call may have been lost with the connection.
    if (isRepeated) server.markReplay()
    this.router.place(server, this.admission.needsMeasuring)
    this.#placedBytes = this.input.receivedBytes
    this.#forwarder = new RequestForwarder(server, this)
  }

  /** Sends one of the client's messages to the connection. @throws ConnectionLost */
  send(frame: ClientFrame): Pending {
    if (this.server === undefined || this.server.lost) throw new ConnectionLost()
    // A statement that follows a Flush must also see the commits since the start of its request.
    if (this.input.takenBytes > this.#placedBytes && mayReadData(frame.type)) {
      this.router.placeAgain(this.server)
      this.#placedBytes = this.input.receivedBytes
    }
    return (this.#forwarder ??= new RequestForwarder(this.server, this)).forward(frame)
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
  #emit(type: number, buffer: Buffer, from: number, end: number, part: number = Part.whole): void {
    const isDescription = type === backendType.description
    const { comparison, request } = this.transaction
    let start = from
    if (comparison) {
      start = comparison.take(buffer, from, end, isDescription)
      if (!comparison.open || !comparison.equal) return
      this.transaction.comparison = undefined
      this.state.statements.caughtUp()
      if (start === end) return
    }
    if (start === from && (part & Part.first) !== 0 && type !== backendType.ready) request?.view.received(type)
    if (request) request.notices = undefined
    request?.delivered.add(buffer, start, end, isDescription && start === from)
    this.output.append(buffer, start, end)
    this.partOpen = (part & Part.last) === 0
    if (this.partOpen || this.#postponed === undefined) return
    for (const frame of this.#postponed) this.output.push(frame)
    this.#postponed = undefined
  }

  /** Finishes a transaction once the client has its response and no session state remains to be read. */
  #release(server: ServerConnection, now: number): void {
    assert(server.status === Status.idle, 'a connection is released outside a transaction')
    const { beganAt } = this.transaction
    this.admission.timed(now - beganAt, this.status !== Status.idle, this.transaction.recording.requests[0]?.frames[0])
    this.status = Status.idle
    this.closeTransaction()
    const { traffic } = this.poolKey
    traffic.transactions++
    traffic.transactionUs += (now - beganAt) * 1000
    server.reportPins(pinsOf(this))
    if (this.state.pins.size === 0) {
      this.server = undefined
      if (server.backend.lastUser === this) this.last = server
      const keepMs = this.slice.released(now, now - beganAt)
      this.context.connections.release(server, this.state.statements.all.size > 1 ? keepMs : 0)
    }
  }

  /** Reads the session state that the transaction left, and then sends the final ReadyForQuery. */
  async endTransaction(): Promise<void> {
    const { server, state } = this
    if (server === undefined) throw new ConnectionLost()
    try {
      if (state.sequences.unreported) await readSequenceValues(server, state)
      if (this.transaction.changes.size > 0) await this.#readState(server)
    } catch (thrown) {
      // The client has not been told that the transaction ended, so treat it as still open.
      if (thrown instanceof ConnectionLost) this.transaction.ended = false
      throw thrown
    }
    if (!this.dropping) this.output.push(readyFrame(Status.idle))
    this.#release(server, performance.now())
  }

  async #readState(server: ServerConnection): Promise<void> {
    const { state, poolKey, carried } = this
    const { changes, hasFailedRequest } = this.transaction
    carried.locks.settle()
    // The agent has reported each lock function that has returned.
    if (carried.isKnown && !hasFailedRequest && !this.setAside && changes.values().every(isReportedChange))
      return carried.updatePins()
    await refreshSessionState(server, {
      state,
      changes,
      texts: this.#sentTexts(),
      poolKey,
      settings: this.context.settings,
    })
    if (this.setAside && state.pins.size > 0) {
      const error = restoreStateError('A transaction that imported a snapshot left state on a second connection.')
      throw new SessionEnd(errorFrame(error, 'FATAL'))
    }
    await carried.refresh(server)
    // RESET ALL clears the stored sequence values, which must survive it. DISCARD SEQUENCES keeps them, but must not.
    if (server.backend.sequenceValues !== '' && (changes.has('setting all') || changes.has('discard sequences'))) {
      server.backend.sequenceValues = undefined
      await Promise.all(sequenceChanges(server, state.sequences).map((sql) => server.runInternal(sql)))
    }
  }

  /** The SQL and the parameters that the transaction may have run, as far as they were kept. Decoded only if they are read. */
  *#sentTexts(): Generator<string> {
    yield* this.transaction.texts
    for (const { frames } of this.transaction.recording.requests)
      for (const { bytes } of frames) yield bytes.toString('latin1', 5)
    for (const { body } of this.state.statements.all.values()) yield body.toString('latin1')
  }

  /** Replaces the transaction's state with that for the next one. */
  closeTransaction(): void {
    const { server } = this
    const { countedBefore, hasFailedRequest, changes, recording } = this.transaction
    if (server) {
      const wrote = server.counted !== countedBefore || !this.context.settings.replay
      this.router.countTransaction(server.target.node, wrote)
      if (wrote || hasFailedRequest || changes.size > 0 || recording.lost || recording.requests.length > 1)
        server.backend.sequencesUsed = true
    }
    this.router.ended(server)
    this.admission.end()
    this.transaction.endLockRecovery?.()
    this.state.sequences.endTransaction()
    this.state.statements.endTransaction()
    this.transaction = new Transaction(server?.counted ?? 0)
  }

  /**
   * Ends the request and its transaction in place of a lost connection. @param error the reason if its response is incomplete
   * @throws SessionEnd if the transaction may have changed the session's state, which is lost too
   */
  finishLost(error?: AllwriteError): void {
    const isStateLost = this.mayHaveChangedState
    const { request } = this.transaction
    if (error && request) this.respondWithError(error, Status.idle, request.view)
    else {
      this.status = Status.idle
      if (request?.view.isReplacingUnnamed) this.state.statements.dropUnnamed()
      if (!request?.view.isAnswered) this.output.push(readyFrame(this.status))
      this.closeTransaction()
    }
    if (isStateLost)
      throw new SessionEnd(errorFrame(stateLostError('the transaction that changed it has committed'), 'FATAL'))
  }

  /** Sends an error from the pool, unless the request has one. */
  sendError(error: AllwriteError, view = this.transaction.request?.view): void {
    if (view?.isReplacingUnnamed) this.state.statements.dropUnnamed()
    if (view?.hasError) return
    view?.received(backendType.error)
    this.output.push(errorFrame(error, 'ERROR'))
  }

  /** Ends a request with an error. Its later messages get no response. @param status the one after the error */
  respondWithError(error: AllwriteError, status: number, view: ClientView): void {
    // No error can follow a part of a message.
    if (this.partOpen) throw new SessionEnd(undefined)
    const { isAnswered } = view
    if (!isAnswered) this.sendError(error, view)
    this.status = status
    this.transaction.request = undefined
    if (status === Status.idle) this.closeTransaction()
    if (isAnswered) this.transaction.pendingError = { error, status }
    else if (view.awaitsReady) this.output.push(readyFrame(status))
    else this.dropping = true
  }

  /** Releases the session's resources when it ends. */
  leave(): void {
    const { server, transaction } = this
    this.dropServer(false)
    this.carried.end(server, transaction.request !== undefined)
    this.setAside?.server.destroy()
    this.admission.end()
    this.transaction.endLockRecovery?.()
    this.context.connections.disown(this)
    this.#settled?.leave()
  }

  /**
   * Closes the server connection, which rolls back any open transaction.
   * @param keepsState false if its node may release the session's locks
   */
  dropServer(keepsState = true): void {
    const { server } = this
    this.server = undefined
    if (!server) return
    this.router.lost()
    server.borrower = undefined
    if (keepsState) this.carried.suspend(server, this.transaction.request !== undefined)
    else server.destroy()
  }
}
