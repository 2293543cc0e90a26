/**
 * The core of a session: its transaction state, the backend round trips that change it, and the participant that the
 * node commits or aborts. Statements are handled in executor.ts, and transactions end in commit.ts and abort.ts.
 *
 * Contract
 * 1. The backend runs one operation at a time, and each request awaits it. Only `abort` can intervene: it lets the
 *    running round trip end and starts the rollback at that moment, before the request continues.
 * 2. No client statement runs between an abort and its error report. After an explicit transaction is aborted, the
 *    backend is put into a real failed transaction, so that the server itself responds as PostgreSQL does (RULES 13).
 *    It leaves that transaction only for messages that prepare statements and execute nothing (`prepare`).
 * 3. After `submit`, the session does not close the backend until the outcome is known (RULES 2).
 *
 * @module
 */
import { AllwriteError, assert } from '../../../core/errors.ts'
import { isParseSetting } from '../../../wire/pgwire/parse-settings.ts'
import type { Position } from '../../../core/ids.ts'
import { isCancel, type ErrorFields } from '../../../wire/pgwire/errors.ts'
import type { SessionChange } from '../../../wire/pgwire/report.ts'
import { functionCall, readyForQuery, Status, type TextEncoding } from '../../../wire/pgwire/messages.ts'
import { DdlReservation } from './ddl-reservation.ts'
import { ConnectionRow } from './connection-row.ts'
import { BruteForceAbort } from './abort.ts'
import {
  BackendLost,
  essentialRoundTrip,
  hiddenRoundTrip,
  withoutNotice,
  type RoundTripResult,
  Channel,
  type ChannelHooks,
  type RoundTripOptions,
} from '../backend/channel.ts'
import type { ClientDescription, Conflict, Participant, TableReservation } from '../../contract.ts'
import { encodeAgentStatement, failingStatement } from '../backend/agent-statements.ts'
import type { ClientInput } from '../../../login/client-input.ts'
import type { BufferedOutput } from '../protocol/output-buffer.ts'
import { SettingsCache } from '../backend/settings-cache.ts'
import { StatementNames } from '../protocol/names.ts'
import { AgentPreparedStatements } from '../backend/prepared.ts'
import type { SessionInit, Session, SessionOptions } from './session-options.ts'
import { SharedStatus } from './shared-status.ts'
import { RequestPlacement } from './placement.ts'
import { ProvenCode } from './proven-code.ts'
import { isTransactionLockNotice, recordLock, SessionLockChanges } from './session-locks.ts'
import { readPidNotice } from '../backend/pid-notice.ts'
import { SchemaVersionCheck } from './schema-version-check.ts'
import { guardName } from '../../statement/settings/read-only-guard.ts'
import type { TransactionModes } from '../../statement/contract.ts'
import { beginText } from '../../statement/transaction.ts'
import {
  eventOfStatus,
  Transaction,
  statusOfState,
  nextState,
  TransactionAborted,
  type Committer,
  type EndResult,
  type RunningProcedure,
  type TransactionEvent,
  type TransactionState,
} from './state.ts'
import type { SessionHandle } from './handle.ts'
import { RequestedReadOnly, restoreGuardSql } from './read-only-setting.ts'
import { type HookLists } from '../../util/hooks.ts'
import { groupSessionHooks, type SessionHooks } from './hooks.ts'
import { IdleTimeouts } from '../backend/idle-timeouts.ts'
import { noTransaction, step, type ImplicitEvent } from './implicit.ts'
import { backendType, type FrameSink } from '../../../wire/pgwire/frames.ts'
import { foldsReport } from '../../../wire/pgwire/traces.ts'
import { Request } from './request.ts'
import { reportNotifyPosition } from './pool-reports.ts'

/** The maximum number of attempts for an agent statement that must succeed. Each late cancel can fail one attempt. */
const triesMax = 10

/** The agent may send ROLLBACK when no transaction is open. The client must not see the resulting warning. */
const rollbackRoundTrip: RoundTripOptions = { ...essentialRoundTrip, notice: withoutNotice('25P01') }

/** The bytes of a DataRow before its first value: the type, the length, the column count and the value's length. */
const rowHeaderBytes = 11

const readyFrames = new Map<number, Buffer>(Object.values(Status).map((status) => [status, readyForQuery(status)]))

export class Core implements Participant, SessionHandle, ChannelHooks {
  readonly options: SessionOptions
  readonly out: BufferedOutput
  readonly input: ClientInput
  readonly channel: Channel
  readonly backendPid: number
  /** The result of pg_backend_pid(), once the session has called that. */
  #clusterPid: number | undefined
  readonly row: ConnectionRow | undefined
  readonly readOnlySetting: RequestedReadOnly
  readonly names = new StatementNames()
  #state: TransactionState = 'idle'
  readonly #status: SharedStatus
  work = new Transaction()
  request = new Request()
  /** The client's implicit transaction. Only {@link step} changes it. */
  implicit = noTransaction
  readonly idleTimeouts: IdleTimeouts
  /** True if `allwrite.consistency` or the default isolation level may have been changed in the open transaction. */
  consistencyTouched = false
  /** True if the running statement ends the client's transaction without involving the node. */
  leaving = false
  /** True if the running messages only prepare statements and execute nothing. */
  preparing = false
  /** True if the session lost its backend state. It ends after the current response. */
  stateLost = false
  /** True once the database's new transactions may run on another write node. */
  isOnPreviousWriteNode = false
  temporaryObjects = false
  standardStrings = true
  clientEncoding = 'UTF8'
  encoding: TextEncoding = 'utf8'
  /** The client's running or latest statement, for monitoring. */
  latestSql = ''
  /** The number of further requests that do not pipeline their capture call. */
  unpipelinedRequests = 0
  /** True if the session was asked to end. Pending waits give up. */
  ended = false
  /** The reason for ending the session, if the client should receive it. */
  endedFor: AllwriteError | undefined
  /** The clean-up after the last transaction, which the next statement must wait for. */
  #cleanUp: Promise<void> | undefined
  /**
   * True after failed DDL, when the backend's later writes may still be excluded from decoding (catalog/sql/ddl/decoding-exclusion.sql).
   */
  #mayBeExcluded = false
  readonly bruteForce: BruteForceAbort
  /** Ends the open transaction (`Commit.end`). */
  readonly end: CoreParts['end']
  /** See `Consistency.beforeStatement`. */
  readonly beforeStatement: CoreParts['beforeStatement']
  /** See `Consistency.afterReads`. */
  readonly afterReads: CoreParts['afterReads']
  readonly clientAddress: CoreParts['clientAddress']
  readonly settings: SettingsCache
  readonly schemaCheck: SchemaVersionCheck
  readonly provenCode: ProvenCode = new ProvenCode(this)
  readonly placement: RequestPlacement = new RequestPlacement(this)
  /** The agent's own prepared statements on the backend. */
  readonly prepared: AgentPreparedStatements
  /** The tables that the open transaction has reserved. */
  readonly reservation: TableReservation
  readonly ddlReservation: DdlReservation = new DdlReservation(this)
  /** Set while a procedure that ends its own transactions is running. */
  procedure: RunningProcedure | undefined
  /** Set while a COMMIT may pause (transaction/paused-commit.ts). */
  onCommitStep: Session['handleCommitStep'] | undefined
  readonly hooks: HookLists<SessionHooks>
  readonly answered = (): Promise<void> => new Promise((resolve) => (this.request.onAnswered = resolve))
  readonly #gone = Promise.withResolvers<void>()
  /** Resolves when the backend connection has closed. */
  readonly gone = this.#gone.promise
  /** The server's FATAL error, if it has sent one. */
  fatal: Buffer | undefined

  /** The key of the connection's row. Undefined unless the client is a pool. */
  get pooled(): string | undefined {
    return this.row?.key
  }

  get state(): TransactionState {
    return this.#state
  }

  set state(next: TransactionState) {
    if (next === this.#state) return
    this.#state = this.#status.state = next
    this.#status.openSince = this.openSince
  }

  constructor(options: SessionOptions, start: SessionInit, parts: CoreParts) {
    this.#status = options.status ?? new SharedStatus()
    this.options = options
    this.backendPid = start.backendPid
    this.row = start.pooled === undefined ? undefined : new ConnectionRow(start.pooled)
    this.readOnlySetting = new RequestedReadOnly(start.requestedReadOnly, options.binding === 'reader')
    this.input = parts.input
    this.out = parts.out
    this.bruteForce = new BruteForceAbort(this)
    this.end = parts.end
    this.beforeStatement = parts.beforeStatement
    this.afterReads = parts.afterReads
    this.clientAddress = parts.clientAddress
    this.reservation = options.reservation ?? options.nodeApi.createReservation(start.backendPid)
    this.settings = new SettingsCache(
      () => options.catalogState() + (options.settingsVersion?.() ?? 0),
      () => this.raw(this.callMessage('known_settings', []), hiddenRoundTrip),
    )
    this.prepared = new AgentPreparedStatements(this.names)
    this.schemaCheck = new SchemaVersionCheck(options.nodeApi)
    this.settings.mayBeReplica = start.replicaRole ?? false
    for (const [name, value] of start.parameters) if (name !== guardName) this.parameter(name, value)
    this.channel = new Channel(start.backend, this.out, this)
    this.idleTimeouts = new IdleTimeouts(this.channel)
    this.hooks = groupSessionHooks(parts.openHooks(this))
  }

  // --- round trips ---

  /**
   * Sends bytes whose answer ends with ReadyForQuery.
   * @throws TransactionAborted before a byte is sent, or after the answer, if the node has aborted the transaction
   * @throws BackendLost
   */
  async exchange(bytes: Buffer | readonly Buffer[], options: RoundTripOptions): Promise<RoundTripResult> {
    if (this.bruteForce.active) throw new TransactionAborted()
    const answer = await this.raw(bytes, options)
    if (this.bruteForce.active) throw new TransactionAborted()
    return answer
  }

  /**
   * Like exchange, for messages that execute nothing: Parse, Close and Describe of a statement. An abort lets them
   * finish and their responses remain valid, but an error during the abort is hidden. While a conflict error is
   * pending, they run outside any transaction, because the server would reject them in a failed one. To the client, its
   * transaction still appears open.
   * @throws TransactionAborted before a byte is sent, or after an error while the node aborts the transaction
   * @throws BackendLost
   */
  async prepare(bytes: Buffer | readonly Buffer[], options: RoundTripOptions): Promise<RoundTripResult> {
    if (this.bruteForce.active) throw new TransactionAborted()
    let hidden = false
    const filtered: RoundTripOptions = {
      ...options,
      error: (fields, frame) => {
        hidden = this.bruteForce.active
        return hidden ? undefined : options.error?.(fields, frame)
      },
    }
    this.preparing = true
    try {
      const answer = await (this.work.pendingConflict ? this.#outside(bytes, filtered) : this.raw(bytes, filtered))
      if (hidden) throw new TransactionAborted()
      return answer
    } finally {
      this.preparing = false
    }
  }

  /**
   * Leaves the failed transaction, sends the messages and opens a new failed transaction. All go in one write, so that
   * no other statement can run in between.
   */
  async #outside(bytes: Buffer | readonly Buffer[], options: RoundTripOptions): Promise<RoundTripResult> {
    this.channel.cork()
    const rolledBack = this.raw(encodeAgentStatement('ROLLBACK', this.names.unnamedLive), rollbackRoundTrip)
    const guarded = this.readOnlySetting.onBackend ? undefined : this.queryValue(restoreGuardSql, essentialRoundTrip)
    const answer = this.raw(bytes, options)
    const failed = this.openFailed()
    this.channel.uncork()
    const [, result] = await Promise.all([rolledBack, answer, failed, guarded])
    return result
  }

  /**
   * Opens a failed transaction in place of the client's aborted one, so that the server itself responds as PostgreSQL
   * does.
   */
  async openFailed(): Promise<void> {
    const keep = this.names.unnamedLive
    for (let tries = 0; tries < triesMax; tries++) {
      const [, failed] = await Promise.all([
        this.raw(encodeAgentStatement(beginText(this.work.modes), keep), essentialRoundTrip),
        this.raw(encodeAgentStatement(failingStatement, keep), essentialRoundTrip),
      ])
      // The client's own cancel, or its statement_timeout, may have hit the BEGIN.
      if (failed.status === Status.failed) return
    }
    await this.#giveUp('could not begin a transaction; closing the backend connection')
  }

  /**
   * Runs an exchange that ends the client's transaction without the node, which makes a concurrent abort unnecessary.
   * @throws BackendLost
   */
  async leave<T>(exchange: () => Promise<T>): Promise<T> {
    // Send the statement in the same tick as the last check: a ROLLBACK must never fail with a conflict.
    while (this.aborting) await this.aborted()
    this.leaving = true
    try {
      return await exchange()
    } finally {
      this.leaving = false
    }
  }

  /**
   * Runs an agent statement that is hidden from the client.
   * @param keep preserve the client's unnamed statement and portal, from which it may have fetched only some rows
   * @throws as exchange
   */
  runHidden(sql: string, keep = this.names.unnamedLive): Promise<RoundTripResult> {
    return this.exchange(encodeAgentStatement(sql, keep), hiddenRoundTrip)
  }

  /** Like {@link runHidden}, for a statement that the client's cancels must not hit. @throws as exchange */
  async runEssential(sql: string, keep = this.names.unnamedLive): Promise<RoundTripResult> {
    if (this.bruteForce.passing) await this.bruteForce.passing
    return this.exchange(encodeAgentStatement(sql, keep), essentialRoundTrip)
  }

  /** Reads a setting into the answer's `value`. Unlike a function call, this takes no snapshot. @throws as exchange */
  show(name: string): Promise<RoundTripResult> {
    return this.queryValue(`SHOW ${name}`, hiddenRoundTrip, 'exchange')
  }

  /** Runs a hidden statement that returns at most one row with one column, which becomes the answer's `value`. */
  async queryValue(sql: string, options = hiddenRoundTrip, via: 'raw' | 'exchange' = 'raw'): Promise<RoundTripResult> {
    const parts: Buffer[] = []
    const sink: FrameSink = (type, buffer, start, end) => {
      if (type === backendType.row) parts.push(Buffer.from(buffer.subarray(start, end)))
    }
    const keep = this.names.unnamedLive || this.names.hasUnnamedPortal || options.isEssential === true
    const answer = await this[via](encodeAgentStatement(sql, keep), { ...options, sink })
    return { ...answer, value: Buffer.concat(parts).toString(this.encoding, rowHeaderBytes) }
  }

  /** Calls an Allwrite SQL function in the client's transaction. @throws as exchange */
  call(name: string, args: readonly string[]): Promise<RoundTripResult> {
    return this.exchange(this.callMessage(name, args), hiddenRoundTrip)
  }

  /** Returns the message that {@link call} sends. */
  callMessage(name: string, args: readonly string[]): Buffer {
    const oid = this.options.functions(name, args.length)
    assert(oid !== undefined, 'the SQL function is installed')
    return functionCall(oid, args, this.encoding)
  }

  /** Like exchange, but also allowed during an abort. For statements that end the transaction. @throws BackendLost */
  raw(bytes: Buffer | readonly Buffer[], options: RoundTripOptions): Promise<RoundTripResult> {
    const roundTrip = this.channel.openRoundTrip(options)
    // A COPY would consume the Flush.
    this.channel.write(this.state === 'implicit' && !options.copyIn ? this.idleTimeouts.protect(bytes) : bytes)
    return roundTrip
  }

  /**
   * Advances the transaction state. @throws AllwriteError internal if the server's status contradicts the statement's
   * classification
   */
  follow(event: TransactionEvent): void {
    const next = nextState(this.state, event)
    this.check(next !== undefined, 'transaction status does not match the statement', event)
    if (next === 'idle') this.readOnlySetting.ended(false)
    if (next === 'idle' && this.state !== 'idle') {
      this.names.transactionEnded()
      this.reservation.release()
      this.#startCleanUp()
      this.request.lastTransaction = this.work
      this.began()
    }
    if (next === 'failed') this.work.savepoints.at(-1)?.restoreSetting()
    // Without a savepoint, the error has released the transaction's locks and undone its settings.
    if (next === 'failed' && this.work.savepoints.length === 0) {
      this.reservation.release()
      this.readOnlySetting.ended(false)
    }
    if (next === 'idle' || next === 'failed') this.options.upcalls.transactionEnded?.()
    this.state = next
  }

  /** Asserts an invariant that depends on the client or the server. A violation ends only this session. */
  check(holds: boolean, violation: string, event?: TransactionEvent): asserts holds {
    if (holds) return
    this.options.log.error({ state: this.state, event, pid: this.backendPid }, violation)
    throw new AllwriteError('internal', violation)
  }

  #startCleanUp(): void {
    this.#cleanUp ??= this.work.cleanUp?.()
    this.#cleanUp?.catch(() => undefined)
    this.work.cleanUp = undefined
  }

  /** Advances the implicit transaction. An explicit transaction has none. */
  step(event: ImplicitEvent): void {
    this.implicit = this.inExplicit ? noTransaction : step(this.implicit, event)
  }

  get inExplicit(): boolean {
    return this.state === 'explicit' || this.state === 'failed'
  }

  /** True if the next statement runs in a transaction that the agent opens or has opened. */
  get inImplicit(): boolean {
    return this.state === 'implicit' || (this.state === 'idle' && this.implicit.needsBegin)
  }

  /** Updates the transaction state from the ReadyForQuery after a client statement. */
  followStatus(answer: RoundTripResult): void {
    // The statements ran in the server's own implicit transaction, which has committed.
    if (this.state === 'idle' && answer.status === Status.idle && !answer.error) this.readOnlySetting.ended(true)
    this.follow(eventOfStatus(answer.status))
  }

  /** Called before the client's next message is classified. */
  beginRequest(): void {
    this.#status.idleSince = undefined
    this.schemaCheck.begin(this.work)
    if (this.options.foldsContext?.()) this.out.report(foldsReport)
    // The request may be a ROLLBACK, which does not undo all session state.
    if (this.state !== 'idle') this.provenCode.recheck()
  }

  /** Called after a request. A transaction that stays open records whether the schema changed meanwhile. */
  endRequest(): void {
    this.schemaCheck.end(this.work)
    this.placement.requestEnded()
    if (this.state === 'idle') {
      this.reservation.release()
      this.#status.busySince = undefined
    } else this.#status.idleSince = performance.now()
    for (const hook of this.hooks.onRequestEnd) hook(this.state !== 'idle')
    this.request.onAnswered?.()
    if (this.request.isInterrupted) this.request.isInterrupted = false
    else this.request = new Request()
  }

  /** True if the client has received none of the response, and a rollback undoes all effects of the request. */
  get mayRetry(): boolean {
    return this.out.holding && this.request.unrepeatableCall === undefined
  }

  /**
   * Records the transaction's early read position before a statement runs in it (docs/design/README.md, Certification).
   */
  recordEarlyPosition(): void {
    const { work } = this
    const { nodeApi } = this.options
    nodeApi.writes(this)
    if (work.early === undefined) {
      work.early = nodeApi.applied()
      work.since = nodeApi.walPassed()
      // locking-statements.ts has normally waited for `held` to be applied. If not, dropping it can only cause a false conflict.
    } else if (work.held !== undefined && work.held > nodeApi.applied()) work.held = undefined
    this.#status.openSince = this.openSince
  }

  get openSince(): Position | undefined {
    return this.state === 'idle' ? undefined : this.work.early
  }

  /** Records the start of a transaction. @param modes those that AND CHAIN passes on; otherwise the session's default */
  began(modes: TransactionModes = { readOnly: this.readOnlySetting.value }): void {
    this.work = new Transaction(modes)
  }

  /**
   * Sends the BEGIN of an implicit transaction. The caller sends the statements in the same tick, and then calls {@link
   * reopenImplicitIfCancelled}.
   */
  sendImplicitBegin(): Promise<RoundTripResult> {
    // The BEGIN would not be sent, and an abort that has already rolled back would not reset the state again.
    if (this.aborting) return Promise.reject(new TransactionAborted())
    const begin = this.readOnlySetting.value ? 'BEGIN READ ONLY' : 'BEGIN READ WRITE'
    this.began()
    this.recordEarlyPosition()
    this.follow('openedImplicit')
    return this.exchange(encodeAgentStatement(begin, this.names.unnamedLive), hiddenRoundTrip)
  }

  /**
   * Opens the implicit transaction again if a cancel hit its BEGIN. The backend then has no transaction, so the
   * read-only guard rejects writes. Any statement that ran anyway finished before the cancel could stop it, and the
   * request continues in a new transaction.
   * @param last the latest answer since that BEGIN, or the answer to the BEGIN itself
   * @throws as exchange
   */
  async reopenImplicitIfCancelled(last: RoundTripResult): Promise<RoundTripResult> {
    if (last.status !== Status.idle) return last
    const { status } = await this.runEssential(beginText(this.work.modes))
    return { ...last, status }
  }

  /** Opens an implicit transaction in a round trip of its own. @throws as exchange */
  async openImplicit(): Promise<void> {
    await this.reopenImplicitIfCancelled(await this.sendImplicitBegin())
  }

  /**
   * Waits for the client's cancels in flight. Call it before a COMMIT, which a cancel would turn into a local rollback.
   * @throws TransactionAborted
   */
  async waitForCancels(): Promise<void> {
    await this.bruteForce.passing
    if (this.aborting) throw new TransactionAborted()
  }

  /** Sends an agent-generated ReadyForQuery, preceded by any pending ParameterStatus. */
  ready(): void {
    this.channel.notifications.isInRequest = false
    if (this.state === 'idle') this.channel.notifications.release()
    this.channel.undefer()
    const report = this.readOnlySetting.report()
    if (report) this.out.pushAsynchronous(report)
    if (this.state === 'idle') this.placement.reportTransactionEnd()
    // Until the conflict is reported, the client must see its transaction as open.
    const status = this.work.pendingConflict || this.implicit.needsBegin ? Status.open : statusOfState(this.state)
    this.out.push(readyFrames.get(status) ?? readyForQuery(status))
    this.out.flush()
  }

  /** Records that the next statement may change session state, and reports that to the pool if the client is one. */
  reportSessionChange(change: SessionChange): void {
    this.settings.invalidate()
    this.prepared.forget()
    this.out.report({ change })
  }

  // --- messages from the backend ---

  parameter(name: string, value: string): boolean {
    this.settings.reported.set(name, value)
    if (isParseSetting(name)) this.names.parseSettingsChanged()
    if (name === guardName) this.readOnlySetting.onBackend = value === 'on'
    else if (name === 'standard_conforming_strings') this.standardStrings = value === 'on'
    else if (name === 'client_encoding') {
      // The server reports canonical names, except for this alias.
      this.clientEncoding = value === 'UNICODE' ? 'UTF8' : value.toUpperCase()
      this.encoding = this.clientEncoding === 'UTF8' ? 'utf8' : 'latin1'
    }
    return name !== guardName
  }

  handleAgentNotice(notice: ErrorFields): boolean {
    const announced = readPidNotice(notice)
    if (announced) {
      this.#clusterPid = announced.pid ?? this.#clusterPid
      this.out.reportNow({ pid: announced.isMovable ? 'movable' : 'immovable' })
      this.reportSessionChange('pid')
      return true
    }
    if (isTransactionLockNotice(notice)) recordLock(this, 'advisory')
    // The report overtakes buffered output, because the pool needs it even if this node dies during the commit.
    this.request.sessionLocks ??= new SessionLockChanges((report) => this.out.reportNow(report))
    return this.request.sessionLocks.handleNotice(notice) || this.options.upcalls.handleNotice(notice)
  }

  notified(frame: Buffer): void {
    // Clients recognise their own notifications by comparing the sender with pg_backend_pid().
    const sender = frame.readInt32BE(5)
    const kept = sender === this.backendPid ? this.#clusterPid : undefined
    frame.writeInt32BE(kept ?? sender + (this.options.pidOffset ?? 0), 5)
    reportNotifyPosition(this)
  }

  beforeIdleReady(): void {
    this.channel.notifications.release()
    this.placement.reportTransactionEnd()
  }

  broken(error: Error): void {
    this.options.log.warn(
      { pid: this.backendPid, error: String(error) },
      'session ended by a malformed backend response',
    )
  }

  /** Called on every backend error. */
  onBackendError(): void {
    const { mayHaveUndecodedWrites, mayHaveExcluded, savepoints } = this.work
    // After ROLLBACK TO, a needless safeguard could take the transaction's snapshot, for example before a LOCK TABLE.
    const isNeedless = savepoints.length > 0 && !mayHaveExcluded
    if ((this.request.hasDdl || mayHaveUndecodedWrites) && !isNeedless) this.#mayBeExcluded = true
  }

  /** Call it before excluding the backend's writes from decoding. However the request ends, `restoreSafeguards` then follows. */
  expectDecodingExclusion(): void {
    this.#mayBeExcluded = true
  }

  /**
   * Restores the read-only guard if it was turned off (RULES 4), and makes the backend's writes visible to decoding
   * again. Must run before any other statement.
   */
  async restoreSafeguards(): Promise<void> {
    if (this.state === 'failed') return
    if (this.#cleanUp) await this.#cleanUp
    this.#cleanUp = undefined
    if (this.#mayBeExcluded) await this.#restoreSafeguard('SELECT allwrite.end_quiet()')
    this.#mayBeExcluded = false
    if (this.state !== 'idle' || !this.readOnlySetting.isUnsettled) return
    if (await this.readOnlySetting.settle((sql) => this.#restoreSafeguard(sql)))
      this.reportSessionChange(`setting ${guardName}`)
  }

  /**
   * Runs a statement that restores a safeguard. @throws AllwriteError internal, which ends the session, since nothing
   * may run without the safeguard
   */
  async #restoreSafeguard(sql: string): Promise<unknown> {
    for (let tries = 0; tries < triesMax; tries++) {
      await this.bruteForce.passing
      const { error, status, value } = await this.queryValue(sql, essentialRoundTrip, 'exchange')
      if (!error) return value
      if (!isCancel(error) || status !== Status.idle) break
    }
    throw new AllwriteError('internal', 'could not restore the safeguards of the session', { detail: `${sql} failed.` })
  }

  /** True if {@link restoreSafeguards} has work to do. */
  get needsSafeguards(): boolean {
    if (this.state === 'failed') return false
    return (
      this.#mayBeExcluded || this.#cleanUp !== undefined || (this.state === 'idle' && this.readOnlySetting.isUnsettled)
    )
  }

  // --- abort and end ---

  get aborting(): boolean {
    return this.bruteForce.active
  }

  /** True if an abort has hit the client's implicit transaction. No failed transaction replaces that, so a request must report it. */
  get hasLostImplicit(): boolean {
    return this.aborting && this.implicit.needsBegin
  }

  /** Waits for the active abort to finish. Returns its conflict, only once. @throws BackendLost */
  aborted(): Promise<Conflict | undefined> {
    return this.bruteForce.takeConflict()
  }

  abort(conflict: Conflict): Promise<void> {
    if (this.state === 'submitted' && !this.channel.lost) return this.#committer.abortSubmitted(conflict)
    return this.bruteForce.abort(conflict)
  }

  endFor(error: AllwriteError): void {
    this.endedFor = error
    this.ended = true
    this.request.onCancel?.()
    this.channel.destroy()
  }

  get #committer(): Committer {
    assert(this.state === 'submitted' && this.work.committer, 'the node ends only a submitted transaction')
    return this.work.committer
  }

  commit(): Promise<boolean> {
    return this.#committer.commit()
  }

  /** True if the session's records depend on more than their rows. */
  get hasConditions(): boolean {
    return this.options.binding !== undefined || this.options.upcalls.hasConditions
  }

  /** Called when all round trips are complete. */
  idle(): void {
    this.options.upcalls.idle()
    this.bruteForce.idle()
  }

  closing(): void {
    this.options.status?.markClosing()
  }

  /** Called when the backend has exited, which releases its locks. */
  closed(fatal: Buffer | undefined): void {
    this.fatal = fatal
    this.#gone.resolve()
    this.input.wake()
    this.options.upcalls.closed()
    this.bruteForce.closed()
    this.#startCleanUp()
    this.reservation.release()
    this.request.onCancel?.()
  }

  /** Sends ROLLBACK until the backend is idle. A late cancel can hit the ROLLBACK itself. */
  async rollback(): Promise<void> {
    for (let tries = 0; tries < triesMax; tries++) {
      const answer = await this.raw(encodeAgentStatement('ROLLBACK', this.names.unnamedLive), rollbackRoundTrip)
      if (answer.status === Status.idle) return
    }
    await this.#giveUp('could not roll back; closing the backend connection')
  }

  /** @throws BackendLost always */
  async #giveUp(why: string): Promise<never> {
    this.options.log.error({ pid: this.backendPid }, why)
    this.channel.destroy()
    await this.gone
    throw new BackendLost()
  }

  /** Fails the open transaction, as any error would, after a statement failed without reaching the server. */
  async failTransaction(): Promise<void> {
    if (this.state === 'explicit') this.followStatus(await this.runHidden(failingStatement))
    else if (this.state === 'implicit') await this.rollbackImplicit()
  }

  /** Rolls back the implicit transaction. */
  async rollbackImplicit(): Promise<void> {
    assert(this.state === 'implicit' || this.aborting, 'an implicit transaction must be open')
    this.provenCode.recheck()
    if (this.aborting) throw new TransactionAborted()
    await this.rollback()
    if (this.aborting) throw new TransactionAborted()
    this.follow('ended')
  }

  /**
   * Checks, after an interrupted wait, that the session is still alive. If not, the client gets the session's final
   * error instead of a cancel error. @throws BackendLost
   */
  assertAlive(): void {
    if (this.channel.lost || this.ended) throw new BackendLost()
  }

  /**
   * Handles the client's cancel request. It has no effect on a submitted transaction, whose outcome only the journal
   * decides. Resolves when the server has accepted it.
   */
  async cancel(): Promise<void> {
    if (this.request.onCancel) this.request.onCancel()
    else if (this.state === 'submitted') {
      this.request.isCancelledLate = true
      this.procedure?.afterCommit(() => void this.cancel())
    } else if (this.channel.isCancellable) await this.bruteForce.passCancel()
  }
}

/** The parts of a session that depend on its core. */
interface CoreParts {
  readonly clientAddress: () => ClientDescription['address']
  readonly input: ClientInput
  readonly out: BufferedOutput
  readonly openHooks: (core: Core) => readonly SessionHooks[]
  readonly end: (chain?: boolean, last?: readonly Buffer[]) => Promise<EndResult>
  readonly beforeStatement: () => Promise<void> | undefined
  readonly afterReads: (early: Position, work?: Transaction) => Promise<AllwriteError | undefined> | undefined
}
