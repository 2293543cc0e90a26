/**
 * A pooled connection to an agent. It tracks outstanding requests, transaction status, and the state that sessions have
 * left on it. The pool decides which session may use it.
 *
 * Contract
 * 1. Every message that has a response is registered with its kind, and responses arrive in that order. Responses to
 *    hidden messages never reach the client, except for an error that makes the server skip the client's messages.
 * 2. `ready` passes each visible ReadyForQuery to the borrower, which is responsible for forwarding it.
 * 3. When the connection ends, the borrower is notified once, and outstanding hidden requests are rejected with {@link
 *    ConnectionLost}.
 *
 * @module
 */
import type { Socket } from 'node:net'
import { BackendStream } from '../../../wire/pgwire/backend-stream.ts'
import { parseErrorFields } from '../../../wire/pgwire/errors.ts'
import { backendType as type, Part } from '../../../wire/pgwire/frames.ts'
import { acceptsReplayMarkName, externalCallReport, replayMarkMessage } from '../../../wire/pgwire/external-calls.ts'
import { locksChangedReport, locksRestoredReport } from '../../../wire/pgwire/session-locks.ts'
import { acceptsClientAddressName } from '../../../wire/pgwire/client-address.ts'
import { positionName, sequenceValuesName, terminatedName } from '../../../wire/pgwire/login-messages.ts'
import {
  bindPlain,
  close,
  describe,
  execute,
  flush,
  parse,
  query,
  readParameter,
  readTag,
  Status,
  sync,
} from '../../../wire/pgwire/messages.ts'
import {
  acceptsClaimsValue,
  acceptsPlacementName,
  noPins,
  pinsMessage,
  PlacementFlag,
  placementMessage,
  visibleName,
  type Pins,
} from '../../../wire/pgwire/placement.ts'
import { announcementParameter, parseAnnouncement, type CommitAnnouncement } from '../../../login/outcome.ts'
import type { Target } from '../../contract.ts'
import {
  columnsOf,
  descriptionOf,
  responseKindCompletedBy,
  emptyResponse,
  endsWithReady,
  unusedStatementName,
  buildParseMessage,
  responseFrameRules,
  type Description,
  type ResponseKind,
  type InternalResponse,
} from './responses.ts'
import { ExpectedResponses, type Done, type Expected } from './expected-responses.ts'
import type { VisiblePosition } from './commit-progress.ts'

/** The name of the ParameterStatus report with which an agent signals that a statement may change session state. */
export const sessionChangeParameter = 'allwrite.session'
/** The values of that parameter that can overtake the responses to earlier, hidden messages. */
const overtakingReports: ReadonlySet<string> = new Set([externalCallReport, locksChangedReport, locksRestoredReport])

/** Thrown when the server connection has been lost. */
export class ConnectionLost extends Error {
  constructor() {
    super('lost connection to the node')
    this.name = 'ConnectionLost'
  }
}

/** A pool-named prepared statement on a connection. */
export interface StatementCopy {
  description: Description | undefined
  /** The only statement that may use it, because the server may have analyzed it under one session's own settings. */
  owner: object | undefined
  /** True if it must be prepared again, because an error has left it unknown whether it exists, or with which SQL. */
  isStale: boolean
}

const expectedOf = (...kinds: ResponseKind[]): readonly Expected[] =>
  kinds.map((kind) => ({ kind, hidden: undefined, done: undefined }))
const plainCall = expectedOf('bind', 'execute', 'sync')
const describedCall = expectedOf('bind', 'describe', 'execute', 'sync')

/** The session that is using a connection. */
export interface Borrower {
  /** True if the session leaves a node that is unresponsive but may recover. Otherwise it waits until the node is down. */
  readonly failsOverEarly: boolean
  /** True if the session keeps the connection between transactions. */
  readonly pinned?: boolean
  /** The message that tells the agent the client's address. */
  readonly addressMessage?: Buffer | undefined
  /** Closes the connection because the pool is leaving its node. If a request is running, fences it first. */
  readonly abandon: (connection: ServerConnection) => void
  /** Receives all or part of a message that responds to the borrower's request. */
  visible(type: number, buffer: Buffer, start: number, end: number, part: number): void
  /** Receives a ReadyForQuery, which lies between `start` and `end`. */
  ready(status: number, buffer: Buffer, start: number, end: number): void
  /** Receives a notice, notification or parameter report. These are valid regardless of the request's outcome. */
  fact(frame: Buffer): void
  /**
   * Receives the agent's report that session state may have changed: `setting NAME`, `prepare`, `discard WHAT`, `code`
   * or `incidental`. The report `effect` announces a call to an external service.
   */
  touched(what: string): void
  /** Receives the agent's report on the session's sequence values (session/sequence-values.ts). */
  allocated(report: string): void
  /** Receives the tag of a successful command that drops all prepared statements. */
  discarded(tag: string): void
  /** Receives the name of a statement that a successful DEALLOCATE has dropped. */
  deallocated(name: string): void
  /** Called if a user terminates the backend that the session has used last, while the session is idle. */
  terminated?(connection: ServerConnection): void
  /** Called when received data has been processed, the socket has drained, or the connection is lost. */
  wake(): void
}

/**
 * The maximum number of prepared statements per connection. Each uses about a kilobyte of server memory, or more if it
 * is large.
 */
const statementsMax = 1_000

export class ServerConnection {
  readonly target: Target
  /** The ID under which the connection's commits are counted (ADR 29), or undefined if they are not counted. */
  readonly id: string | undefined
  readonly database: string
  readonly pid: number
  readonly secret: Buffer
  /** The current values of the reported parameters, by name. */
  readonly reported: Map<string, string>
  /** The settings that a session has left on the connection, by name. */
  readonly applied = new Map<string, string>()
  /** The settings that `InitQuery` has made. Every session starts with them. */
  initial: ReadonlyMap<string, string> = new Map()
  /** The last session left a setting that is not in `applied`. */
  hasUnknownSettings = false
  /** The last session may have seeded the random number generator. */
  mayBeSeeded = false
  /** The prepared statements by pool-assigned name, oldest first. */
  readonly statements = new Map<string, StatementCopy>()
  /** True if the server has run SET or RESET in this transaction, or anything else that may change a setting. */
  settingsChanged = false
  /** A portal whose SQL may drop prepared statements. `done` is set if the pool must drop one itself. */
  deallocating: { readonly portal: string; readonly done: Done | undefined } | undefined
  /** True if such a portal has been executed, and its outcome may still be outstanding. */
  hasDeallocated = false
  /** The object from which the connection's unnamed statement was prepared. */
  unnamed: object | undefined
  readonly sight: VisiblePosition | undefined
  /** The session that used the connection last, and whose sequence values it holds. */
  lastUser: object | undefined
  borrower: Borrower | undefined
  /** The session for which the pool keeps the connection. */
  owner: Borrower | undefined
  /** True if the agent counts the connection as using it as the write node (routing/claim.ts). */
  hasClaimed = false
  /** True if no other node had claims at that time, so that this one has all commits of its predecessors. */
  isClaimFinal = false
  /** True if the node is draining, or has stopped being the write node since the claim. */
  isLeaving = false
  /** If set, receives the notifications instead of the borrower. */
  onNotification: ((frame: Buffer) => void) | undefined
  status: number = Status.idle
  /** True while the server expects CopyData. */
  copyIn = false
  /** True if a Sync followed the Execute of the running COPY. If the COPY fails, the server may respond to that Sync. */
  isSyncInDoubt = false
  /** True if the connection may hold a session's sequence values, which the next session could read with currval(). */
  sequencesUsed = false
  /** The connection's `allwrite.sequence_values`, or undefined if it is unknown. */
  sequenceValues: string | undefined = ''
  /** Cancel requests in flight. They must not hit the next borrower's statement. */
  readonly cancels = new Set<Promise<void>>()
  /** The `performance.now()` times at which the connection was opened and last released. */
  readonly openedAt = performance.now()
  usedAt = this.openedAt
  /** The number of this connection's write transactions that are known to have committed (ADR 29). */
  counted = 0
  /**
   * The rest of the running request's response, up to its ReadyForQuery, as it will be if the transaction commits (ADR
   * 29). It is cleared when the response itself begins to arrive.
   */
  announced: CommitAnnouncement | undefined
  /** The result of fencing the connection, once the pool has started that. See `SessionContext.outcome`. */
  outcome: Promise<number | undefined> | undefined
  /** True if a user has terminated the connection's backend, as with pg_terminate_backend(). */
  terminated = false
  /** True if the agent accepts placements, and reports {@link visible}. */
  readonly acceptsPlacement: boolean
  readonly acceptsClaims: boolean
  #pins = noPins
  /** The newest position whose changes a transaction on this connection may have seen. */
  visible = 0
  #hasPlaced = false
  readonly #acceptsAddress: boolean
  readonly #acceptsReplayMark: boolean
  /** The address that the agent has last been sent. */
  #addressMessage: Buffer | undefined
  readonly #node: BackendStream
  readonly #onClosed: () => void
  readonly #onBlockingDatabaseCommand: () => void
  readonly #onShortage: (() => void) | undefined
  readonly #onOldDefaults: (() => void) | undefined
  readonly #expected = new ExpectedResponses()
  /** True if the borrower has sent a part of a batch, but not its Sync. */
  #isInBatch = false
  /** True if the running Query has failed. */
  #queryFailed = false
  /** True if the first command tag of the outstanding Query is not for the borrower. */
  #hidesTag = false
  #parameters: Buffer | undefined
  /** For each copy that the running request has used, what to do if the request turns out to change settings. */
  readonly #ifSettingsChange = new Map<StatementCopy, () => void>()
  #onSettled: (() => void) | undefined
  /** True if the message that is arriving in parts goes to the borrower. */
  #partShown = false
  #rowParts: Buffer[] = []
  #clientBlocked = false
  #fencing = false

  constructor(options: {
    readonly socket: Socket
    readonly leftover: Buffer
    readonly target: Target
    readonly id: string | undefined
    readonly database: string
    readonly pid: number
    readonly secret: Buffer
    readonly parameters: ReadonlyMap<string, string>
    readonly sight?: VisiblePosition | undefined
    readonly onClosed: () => void
    /** Called when the database is about to be dropped or copied. A pool with no clients in it should disconnect. */
    readonly onBlockingDatabaseCommand?: () => void
    /** Called when the node reports that a new connection would get different defaults or be rejected. */
    readonly onOldDefaults?: () => void
    /** Called when another login on the node has hit a connection limit. */
    readonly onShortage?: () => void
  }) {
    const { socket } = options
    this.target = options.target
    this.id = options.id
    this.database = options.database
    this.pid = options.pid
    this.secret = options.secret
    this.sight = options.sight
    this.reported = new Map(options.parameters)
    this.acceptsClaims = this.reported.get(acceptsPlacementName) === acceptsClaimsValue
    this.acceptsPlacement = this.reported.delete(acceptsPlacementName)
    this.#acceptsAddress = this.reported.delete(acceptsClientAddressName)
    this.#acceptsReplayMark = this.reported.delete(acceptsReplayMarkName)
    this.#onClosed = options.onClosed
    this.#onBlockingDatabaseCommand = options.onBlockingDatabaseCommand ?? (() => undefined)
    this.#onShortage = options.onShortage
    this.#onOldDefaults = options.onOldDefaults
    // A borrower that releases the connection on its last message must still be woken to flush its output.
    let reader: Borrower | undefined
    this.#node = new BackendStream(socket, responseFrameRules, {
      frame: (kind, buffer, start, end, part) => this.#frame(kind, buffer, start, end, part),
      reading: () => (reader = this.borrower),
      read: () => {
        if (this.#onSettled && (!this.busy || this.copyIn)) this.#onSettled()
        reader?.wake()
      },
      closed: () => this.#close(),
    })
    socket.on('drain', () => this.borrower?.wake())
    this.#node.start(options.leftover)
  }

  get lost(): boolean {
    return this.#node.lost
  }

  /** The FATAL error that the server sent before closing, if any. */
  get fatal(): Buffer | undefined {
    return this.#node.fatal
  }

  /** The number of ReadyForQuery messages that the borrower is waiting for. */
  get readyDue(): number {
    return this.#expected.readyDue
  }

  /** True if a response is outstanding. */
  get busy(): boolean {
    return this.#expected.current !== undefined
  }

  /** True if no request is in progress and no transaction is open. */
  get clean(): boolean {
    return !this.#node.lost && !this.busy && this.status === Status.idle && this.#node.atRest
  }

  /** The number of pool-named prepared statements that are known to exist. */
  get statementCount(): number {
    return [...this.statements.values()].filter(({ isStale }) => !isStale).length
  }

  /** True if the socket's write buffer is full. */
  get blocked(): boolean {
    return this.#node.socket.writableNeedDrain
  }

  /** The socket, for monitoring. */
  get socket(): Socket {
    return this.#node.socket
  }

  /** Pauses reading while the borrower's client is not reading. */
  setPaused(paused: boolean): void {
    this.#clientBlocked = paused
    this.#node.setPaused(this.#clientBlocked || this.#fencing)
  }

  /** Pauses reading while the pool is fencing the connection. */
  setFencing(fencing: boolean): void {
    this.#fencing = fencing
    this.#node.setPaused(this.#clientBlocked || this.#fencing)
  }

  /** Sets the borrower. If it has changed, its address is sent with the next write. */
  lendTo(borrower: Borrower): void {
    this.borrower = this.owner = borrower
    const { addressMessage } = borrower
    if (!this.#acceptsAddress || addressMessage === undefined || addressMessage === this.#addressMessage) return
    this.#addressMessage = addressMessage
    this.#node.add(addressMessage)
  }

  /** Queues one of the borrower's messages. `kind` is undefined if the message has no response. */
  forward(kind: ResponseKind | undefined, bytes: Buffer, done?: Done): void {
    if (kind === 'query') this.unnamed = undefined
    this.#node.add(bytes)
    if (kind === undefined) return
    this.#isInBatch = !endsWithReady(kind)
    this.#expected.add({ kind, hidden: undefined, done })
  }

  /** Queues a Query for the borrower that begins with another command. The borrower does not see that command's tag. */
  forwardAfterCommand(command: string, sql: string, done: Done | undefined): void {
    this.#hidesTag = true
    this.forward('query', query(`${command}; ${sql}`), (outcome) => {
      this.#hidesTag = false
      done?.(outcome)
    })
  }

  /** Resolves when the server has responded to all of the batch so far, or expects CopyData. @throws ConnectionLost */
  async settled(): Promise<void> {
    if (this.busy && !this.copyIn) {
      if (this.#isInBatch) this.#node.add(flush)
      this.flush()
      await new Promise<void>((resolve) => (this.#onSettled = resolve))
      this.#onSettled = undefined
    }
    if (this.lost) throw new ConnectionLost()
  }

  /** Calls `call` if the transaction has changed settings, now or by the end of the running request. */
  ifSettingsChange(copy: StatementCopy, call: () => void): void {
    if (this.settingsChanged) call()
    else if (!this.#ifSettingsChange.has(copy)) this.#ifSettingsChange.set(copy, call)
  }

  /** Queues a call and its Sync (wire/pgwire/calls.ts). */
  forwardCall(bytes: Buffer, describes: boolean): void {
    this.#node.add(bytes)
    this.#isInBatch = false
    for (const expected of describes ? describedCall : plainCall) this.#expected.add(expected)
  }

  /**
   * Tells the agent which commits the next request must see, and under which conditions it may run.
   * @param seen a position that the session has seen on another node
   */
  place(flags: number, seen: number): void {
    const { sight } = this
    if (sight === undefined) return
    const lacksSeen = sight.lacks(seen)
    const wait = sight.takeWaitMessage()
    if (wait) this.#node.add(wait)
    // Without a wait, the request cannot be declined for lag.
    const needed = wait || lacksSeen || (flags & PlacementFlag.latest) !== 0 ? flags : flags & ~PlacementFlag.mayMove
    if (!this.acceptsPlacement || (needed === 0 && !lacksSeen && this.#hasPlaced)) return
    this.#hasPlaced = true
    sight.expect(seen)
    this.#node.add(placementMessage({ flags: needed, seen }))
  }

  /** Asks the agent to count the connection as using it as the write node. @throws ConnectionLost */
  claim(): Promise<InternalResponse> {
    this.#node.add(placementMessage({ flags: PlacementFlag.claims, seen: 0 }))
    // The alias keeps it apart from clients' queries in pg_stat_statements.
    return this.runInternal('SELECT 1 FROM (SELECT) AS allwrite_claim')
  }

  /** Tells the agent whether the borrower could leave the node, if that has changed. Call it between requests. */
  reportPins(pins: Pins): void {
    if (!this.acceptsClaims || (pins.mobility === this.#pins.mobility && pins.reasons === this.#pins.reasons)) return
    this.#pins = pins
    this.#node.add(pinsMessage(pins))
    this.flush()
  }

  /** Tells the agent that the next request may already have run on a lost connection. */
  markReplay(): void {
    if (this.#acceptsReplayMark) this.#node.add(replayMarkMessage)
  }

  /** Called when the client has ended its CopyData, after which the server responds to Sync again. */
  copyEnded(): void {
    this.copyIn = false
  }

  /** Sends all queued messages in one write. */
  flush(): void {
    this.#node.send()
  }

  /** Runs an internal statement that the borrower does not see. @throws ConnectionLost */
  runInternal(sql: string): Promise<InternalResponse> {
    const answer = this.queueInternal(sql)
    this.flush()
    return answer
  }

  /** Like {@link runInternal}, for SQL in the client's encoding. The server rejects it unless it is one statement. */
  runSingle(sql: Buffer): Promise<InternalResponse> {
    const hidden = emptyResponse()
    this.unnamed = undefined
    this.#hide('parse', parse('', sql.toString('latin1'), undefined, 'latin1'), hidden)
    this.#hide('bind', bindPlain('', ''), hidden)
    this.#hide('execute', execute(''), hidden)
    return this.#sync(hidden)
  }

  #sync(hidden: InternalResponse): Promise<InternalResponse> {
    this.#node.add(sync)
    const answer = this.#promise((done) => this.#expected.add({ kind: 'sync', hidden, done }), hidden)
    this.flush()
    return answer
  }

  /** Like {@link runInternal}, but sends the statement with the next write. */
  queueInternal(sql: string): Promise<InternalResponse> {
    const hidden = emptyResponse()
    this.unnamed = undefined
    this.#node.add(query(sql))
    return this.#promise((done) => this.#expected.add({ kind: 'query', hidden, done }), hidden)
  }

  /**
   * Prepares and describes a statement without the borrower seeing it. If the borrower has begun a batch, this becomes
   * part of it, so an error skips everything up to the batch's Sync.
   * @param body the bytes of a Parse message after the name
   * @throws ConnectionLost
   */
  prepare(name: string, body: Buffer): Promise<InternalResponse> {
    const hidden = emptyResponse()
    if (name === '') this.unnamed = undefined
    else {
      this.#closeStatement(name, hidden)
      this.remember(name, undefined).isStale = true
    }
    this.#hide('parse', buildParseMessage(name, body), hidden)
    this.#node.add(describe('S', name))
    const answer = this.#promise((done) => this.#expected.add({ kind: 'describe', hidden, done }), hidden)
    this.#node.add(flush)
    this.flush()
    return answer
  }

  /** Describes a statement in the borrower's batch, without the borrower seeing it. */
  describeInternal(name: string, done: Done | undefined): void {
    this.#hideInBatch('describe', describe('S', name), done)
  }

  /** Replaces a statement that no session uses, in the borrower's batch. Without `sql`, only closes it. */
  replaceInternal(name: string, sql?: string): void {
    this.#hideInBatch('close', close('S', name))
    if (sql !== undefined) this.#hideInBatch('parse', parse(name, sql))
  }

  /** Makes the borrower's batch fail on the server, and hides the resulting error. */
  forwardFailure(): void {
    this.#hide('bind', bindPlain('', unusedStatementName), emptyResponse())
  }

  /** Closes a pool-named prepared statement, as part of the borrower's current or next batch. */
  forget(name: string): void {
    this.#closeStatement(name, undefined)
  }

  /** Closes all pool-named prepared statements. Call it outside a batch. @throws ConnectionLost */
  async forgetAll(): Promise<void> {
    const hidden = emptyResponse()
    for (const name of this.statements.keys()) this.#closeStatement(name, hidden)
    await this.#sync(hidden)
  }

  /** Records a new pool-named prepared statement, and evicts the oldest if there are too many. */
  remember(name: string, description: Description | undefined): StatementCopy {
    const copy = { description, owner: undefined, isStale: false }
    // The server skips the statement's Parse too.
    if (this.#expected.skipping) return copy
    this.statements.delete(name)
    this.statements.set(name, copy)
    for (const oldest of this.statements.keys()) {
      if (this.statements.size <= statementsMax) break
      this.forget(oldest)
    }
    return copy
  }

  /** Closes the connection, which rolls back any open transaction. */
  destroy(): void {
    this.#node.destroy()
  }

  /** Calls `call` when the connection closes, or immediately if it is already closed. */
  onceClosed(call: () => void): void {
    if (this.#node.lost) call()
    else this.#node.socket.once('close', call)
  }

  /** @param hidden receives an error; if undefined, the borrower does */
  #closeStatement(name: string, hidden: InternalResponse | undefined): void {
    if (!this.statements.delete(name)) return
    this.#node.add(close('S', name))
    this.#expected.add({
      kind: 'close',
      hidden: hidden ?? emptyResponse(),
      showsError: hidden === undefined,
      done: (outcome) => {
        if (outcome !== 'answered')
          this.statements.set(name, { description: undefined, owner: undefined, isStale: true })
      },
    })
  }

  #hide(kind: ResponseKind, bytes: Buffer, hidden: InternalResponse): void {
    this.#node.add(bytes)
    this.#expected.add({ kind, hidden, done: undefined })
  }

  #hideInBatch(kind: ResponseKind, bytes: Buffer, done?: Done): void {
    this.#node.add(bytes)
    this.#expected.add({ kind, hidden: emptyResponse(), showsError: true, done })
  }

  #promise(send: (done: () => void) => void, hidden: InternalResponse): Promise<InternalResponse> {
    return new Promise((resolve, reject) => {
      if (this.#node.lost) reject(new ConnectionLost())
      else send(() => (this.#node.lost ? reject(new ConnectionLost()) : resolve(hidden)))
    })
  }

  /**
   * Handles a failed COPY whose Sync is in doubt. If the COPY has read that Sync, the server skips messages until the
   * next one. Otherwise it responds to it. A hidden Sync ends the batch in either case, a Close marks the end of the
   * responses, and a hidden error makes the server skip the rest of the borrower's batch.
   */
  #resolveSync(): void {
    this.isSyncInDoubt = this.#expected.skipping = false
    this.#node.add([sync, close('S', unusedStatementName)])
    this.#expected.add({ kind: 'close', hidden: emptyResponse(), followsReady: true, done: undefined })
    this.forwardFailure()
    this.#node.add(flush)
    this.flush()
  }

  #frame(kind: number, buffer: Buffer, start: number, end: number, part: number): void {
    if ((part & Part.first) === 0) {
      if (this.#partShown) this.borrower?.visible(kind, buffer, start, end, part)
      else this.#keepPart(buffer.subarray(start, end), part)
      return
    }
    switch (kind) {
      case type.parameter:
        this.#parameter(buffer.subarray(start, end))
        return
      case type.notification:
        if (this.onNotification) this.onNotification(Buffer.from(buffer.subarray(start, end)))
        else this.borrower?.fact(buffer.subarray(start, end))
        return
      case type.notice:
        if (!this.#isInternal) this.borrower?.fact(buffer.subarray(start, end))
        return
      case type.ready:
        this.#ready(buffer[end - 1] ?? 0, buffer, start, end)
        return
      default:
    }
    const current = this.#current
    if (this.#hidesTag && kind === type.complete && current?.kind === 'query' && !current.hidden) {
      this.#hidesTag = false
      return
    }
    const hidden = kind === type.error && current?.showsError ? undefined : current?.hidden
    this.#partShown = hidden === undefined && current !== undefined
    if (this.#partShown) this.announced = undefined
    if (hidden) this.#keep(hidden, kind, buffer.subarray(start, end), part)
    else if (current) this.borrower?.visible(kind, buffer, start, end, part)
    if (current) this.#advance(current, kind, buffer, start, end)
  }

  #advance(current: Expected, kind: number, buffer: Buffer, start: number, end: number): void {
    if (kind === type.error) {
      this.copyIn = false
      if (current.kind === 'query' || current.kind === 'call') this.#queryFailed = true
      else this.#expected.skipToSync()
      if (this.isSyncInDoubt) this.#resolveSync()
      return
    }
    if (kind === type.copyIn) {
      this.copyIn = true
      if (current.kind !== 'execute') return
      this.isSyncInDoubt = this.#expected.dropSync()
      this.#isInBatch = true
      return
    }
    if (kind === type.complete) {
      this.copyIn = this.isSyncInDoubt = false
      if (!current.hidden && mayChangeSession(buffer, start, end)) this.#completed(readTag(buffer, start, end))
    }
    if (kind === type.parameters) this.#parameters = buffer.subarray(start, end)
    if (responseKindCompletedBy.get(kind) !== current.kind) return
    this.#expected.shift()
    const parameters = this.#parameters
    this.#parameters = undefined
    const isAsked = current.hidden !== undefined || current.done !== undefined
    const description = parameters && isAsked ? descriptionOf(parameters, buffer.subarray(start, end)) : undefined
    if (current.hidden) current.hidden.description = description
    current.done?.('answered', description)
  }

  #completed(tag: string): void {
    if (tag === 'SET' || tag === 'RESET') this.settingsChanged = true
    if (tag !== 'DISCARD ALL' && tag !== 'DEALLOCATE ALL') return
    // A statement that is later in the batch survives the command.
    if (this.#expected.outstanding.some(({ kind }) => kind === 'parse'))
      for (const copy of this.statements.values()) copy.isStale = true
    else this.statements.clear()
    if (tag === 'DISCARD ALL') {
      this.applied.clear()
      this.sequenceValues = ''
    }
    this.borrower?.discarded(tag)
  }

  #ready(status: number, buffer: Buffer, start: number, end: number): void {
    const current = this.#current
    this.status = status
    this.copyIn = false
    this.announced = undefined
    this.#expected.skipping = false
    if (!current || current.followsReady) return
    this.#expected.shift()
    if (current.hidden) current.hidden.status = status
    current.done?.(this.#queryFailed ? 'failed' : 'answered')
    this.#queryFailed = false
    if (current.hidden) return
    if (this.#ifSettingsChange.size > 0) {
      if (this.settingsChanged) for (const call of this.#ifSettingsChange.values()) call()
      this.#ifSettingsChange.clear()
    }
    if (status === Status.idle) {
      this.settingsChanged = false
      this.deallocating = undefined
    }
    this.borrower?.ready(status, buffer, start, end)
  }

  #keep(hidden: InternalResponse, kind: number, frame: Buffer, part: number): void {
    if (kind === type.error) {
      hidden.errorFrame = frame
      hidden.error = parseErrorFields(frame.subarray(5))
    } else if (kind === type.row && part === Part.whole) hidden.rows.push(columnsOf(frame.subarray(5)))
    else if (kind === type.row) this.#rowParts = [frame]
  }

  /** Collects the remaining parts of a hidden row that spans several chunks. */
  #keepPart(bytes: Buffer, part: number): void {
    this.#rowParts.push(bytes)
    if ((part & Part.last) === 0) return
    this.#current?.hidden?.rows.push(columnsOf(Buffer.concat(this.#rowParts).subarray(5)))
    this.#rowParts = []
  }

  #parameter(frame: Buffer): void {
    const [name, value] = readParameter(frame)
    if (name === sessionChangeParameter) {
      if (this.#isInternal && !overtakingReports.has(value)) return
      this.mayBeSeeded = this.settingsChanged = true
      this.borrower?.touched(value)
    } else if (name === sequenceValuesName) {
      this.sequencesUsed = true
      if (!this.#isInternal) this.borrower?.allocated(value)
    } else if (name === 'allwrite.transactions') this.counted = Number(value)
    else if (name === visibleName) this.visible = Number(value)
    else if (name === positionName) {
      this.visible = Math.max(this.visible, Number(value))
      this.sight?.update(Number(value))
    } else if (name === announcementParameter) {
      const announced = parseAnnouncement(value)
      this.announced = announced && { ...announced, answer: this.#expected.shownPartOf(announced.answer) }
    } else if (name === terminatedName) this.terminated = true
    else if (name === 'allwrite.in_the_way' && value === 'limit') this.#onShortage?.()
    else if (name === 'allwrite.in_the_way') this.#onBlockingDatabaseCommand()
    else if (name === 'allwrite.old_defaults') this.#onOldDefaults?.()
    else {
      this.reported.set(name, value)
      if (!this.#isInternal) this.borrower?.fact(frame)
    }
  }

  get #current(): Expected | undefined {
    return this.#expected.current
  }

  /** True if the server is working for the pool. During the borrower's batch, all reports are the borrower's. */
  get #isInternal(): boolean {
    const current = this.#current
    return current?.hidden !== undefined && current.showsError !== true && current.followsReady !== true
  }

  #close(): void {
    this.#expected.abandon()
    this.#onSettled?.()
    this.#onClosed()
    if (this.terminated && this.borrower === undefined) this.owner?.terminated?.(this)
    this.borrower?.wake()
  }
}

const discardInitial = 'D'.charCodeAt(0)
/** The size of the CommandComplete of RESET. */
const resetBytes = 11

/** A prefilter for the CommandComplete of SET, RESET, DISCARD and DEALLOCATE. */
const mayChangeSession = (buffer: Buffer, start: number, end: number): boolean =>
  end - start <= resetBytes || buffer[start + 5] === discardInitial
