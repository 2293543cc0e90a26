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
import { createHash } from 'node:crypto'
import { BackendStream } from '../../../wire/pgwire/backend-stream.ts'
import { parseErrorFields } from '../../../wire/pgwire/errors.ts'
import { backendType as type, Part } from '../../../wire/pgwire/frames.ts'
import { acceptsReplayMarkName, externalCallReport, replayMarkMessage } from '../../../wire/pgwire/external-calls.ts'
import { acceptsClientAddressName } from '../../../wire/pgwire/client-address.ts'
import { positionName, sequenceValuesName, terminatedName } from '../../../wire/pgwire/login-messages.ts'
import {
  bindPlain,
  close,
  describe,
  flush,
  query,
  readParameter,
  readTag,
  Status,
  sync,
} from '../../../wire/pgwire/messages.ts'
import { acceptsPlacementName, PlacementFlag, placementMessage, visibleName } from '../../../wire/pgwire/placement.ts'
import { announcementParameter, parseAnnouncement, type CommitAnnouncement } from '../../../login/outcome.ts'
import type { Target } from '../../contract.ts'
import {
  columnsOf,
  comparableDescription,
  comparableParameters,
  responseKindCompletedBy,
  emptyResponse,
  endsWithReady,
  unusedStatementName,
  buildParseMessage,
  responseFrameRules,
  type ResponseKind,
  type InternalResponse,
} from './responses.ts'
import type { VisiblePosition } from './commit-progress.ts'

/** The name of the ParameterStatus report with which an agent signals that a statement may change session state. */
export const sessionChangeParameter = 'allwrite.session'

/** Thrown when the server connection has been lost. */
export class ConnectionLost extends Error {
  constructor() {
    super('lost connection to the node')
    this.name = 'ConnectionLost'
  }
}

interface Expected {
  readonly kind: ResponseKind
  readonly hidden: InternalResponse | undefined
  /** True for a hidden message in the borrower's batch. An error in its place is that batch's only error. */
  readonly showsError?: boolean
  /** Called with true when the response arrives, or with false if the message was skipped after an error. */
  readonly done: ((answered: boolean, description: string | undefined) => void) | undefined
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
  /** The prepared statements by pool-assigned name, oldest first, each with the digest of its description if known. */
  readonly statements = new Map<string, string | undefined>()
  /** The forgotten statements that still exist, because the server skipped their Close after an error. */
  readonly #unclosed = new Set<string>()
  /** The object from which the connection's unnamed statement was prepared. */
  unnamed: object | undefined
  readonly sight: VisiblePosition | undefined
  /** The session that used the connection last, and whose sequence values it holds. */
  lastUser: object | undefined
  borrower: Borrower | undefined
  status: number = Status.idle
  /** True while the server expects CopyData. */
  copyIn = false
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
  readonly #onOldDefaults: (() => void) | undefined
  #expected: Expected[] = []
  #head = 0
  /** True after an error, while messages are skipped until the next Sync. */
  #skipping = false
  #parameters: Buffer | undefined
  /** True if the message that is arriving in parts goes to the borrower. */
  #partShown = false
  #rowParts: Buffer[] = []
  #readyDue = 0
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
  }) {
    const { socket } = options
    this.target = options.target
    this.id = options.id
    this.database = options.database
    this.pid = options.pid
    this.secret = options.secret
    this.sight = options.sight
    this.reported = new Map(options.parameters)
    this.acceptsPlacement = this.reported.delete(acceptsPlacementName)
    this.#acceptsAddress = this.reported.delete(acceptsClientAddressName)
    this.#acceptsReplayMark = this.reported.delete(acceptsReplayMarkName)
    this.#onClosed = options.onClosed
    this.#onBlockingDatabaseCommand = options.onBlockingDatabaseCommand ?? (() => undefined)
    this.#onOldDefaults = options.onOldDefaults
    // A borrower that releases the connection on its last message must still be woken to flush its output.
    let reader: Borrower | undefined
    this.#node = new BackendStream(socket, responseFrameRules, {
      frame: (kind, buffer, start, end, part) => this.#frame(kind, buffer, start, end, part),
      reading: () => (reader = this.borrower),
      read: () => reader?.wake(),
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
    return this.#readyDue
  }

  /** True if a response is outstanding. */
  get busy(): boolean {
    return this.#head < this.#expected.length
  }

  /** True if no request is in progress and no transaction is open. */
  get clean(): boolean {
    return !this.#node.lost && !this.busy && this.status === Status.idle && this.#node.atRest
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
    this.borrower = borrower
    const { addressMessage } = borrower
    if (!this.#acceptsAddress || addressMessage === undefined || addressMessage === this.#addressMessage) return
    this.#addressMessage = addressMessage
    this.#node.add(addressMessage)
  }

  /** Queues one of the borrower's messages. `kind` is undefined if the message has no response. */
  forward(kind: ResponseKind | undefined, bytes: Buffer, done?: Expected['done']): void {
    if (kind === 'query') this.unnamed = undefined
    this.#node.add(bytes)
    if (kind !== undefined) this.#expect({ kind, hidden: undefined, done })
  }

  /** Queues a call and its Sync (wire/pgwire/calls.ts). */
  forwardCall(bytes: Buffer, describes: boolean): void {
    this.#node.add(bytes)
    for (const expected of describes ? describedCall : plainCall) this.#expect(expected)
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
    const needed = wait || lacksSeen ? flags : flags & ~PlacementFlag.mayMove
    if (!this.acceptsPlacement || (needed === 0 && !lacksSeen && this.#hasPlaced)) return
    this.#hasPlaced = true
    sight.expect(seen)
    this.#node.add(placementMessage({ flags: needed, seen }))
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

  /** Like {@link runInternal}, but sends the statement with the next write. */
  queueInternal(sql: string): Promise<InternalResponse> {
    const hidden = emptyResponse()
    this.unnamed = undefined
    this.#node.add(query(sql))
    return this.#promise((done) => this.#expect({ kind: 'query', hidden, done }), hidden)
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
    else this.#closeStatement(name, hidden)
    this.#hide('parse', buildParseMessage(name, body), hidden)
    this.#node.add(describe('S', name))
    const answer = this.#promise((done) => this.#expect({ kind: 'describe', hidden, done }), hidden)
    this.#node.add(flush)
    this.flush()
    return answer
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
    for (const name of [...this.statements.keys(), ...this.#unclosed]) this.#closeStatement(name, hidden)
    this.#node.add(sync)
    const answer = this.#promise((done) => this.#expect({ kind: 'sync', hidden, done }), hidden)
    this.flush()
    await answer
  }

  /** Records a pool-named prepared statement, and evicts the oldest if there are too many. */
  remember(name: string, description: string | undefined): void {
    this.statements.delete(name)
    this.statements.set(name, description)
    if (this.statements.size <= statementsMax) return
    const [oldest] = this.statements.keys()
    if (oldest !== undefined) this.forget(oldest)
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
    const wasUnclosed = this.#unclosed.delete(name)
    if (!this.statements.delete(name) && !wasUnclosed) return
    this.#node.add(close('S', name))
    this.#expect({
      kind: 'close',
      hidden: hidden ?? emptyResponse(),
      showsError: hidden === undefined,
      done: (answered) => {
        if (!answered) this.#unclosed.add(name)
      },
    })
  }

  #hide(kind: ResponseKind, bytes: Buffer, hidden: InternalResponse): void {
    this.#node.add(bytes)
    this.#expect({ kind, hidden, done: undefined })
  }

  #promise(send: (done: () => void) => void, hidden: InternalResponse): Promise<InternalResponse> {
    return new Promise((resolve, reject) => {
      if (this.#node.lost) reject(new ConnectionLost())
      else send(() => (this.#node.lost ? reject(new ConnectionLost()) : resolve(hidden)))
    })
  }

  #expect(expected: Expected): void {
    if (expected.kind === 'sync') {
      // The server ignores Sync while it is receiving CopyData.
      if (this.copyIn) return
      this.#skipping = false
    } else if (this.#skipping) {
      expected.done?.(false, undefined)
      return
    }
    this.#expected.push(expected)
    if (!expected.hidden && endsWithReady(expected.kind)) this.#readyDue++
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
        this.borrower?.fact(buffer.subarray(start, end))
        return
      case type.notice:
        if (!this.#current?.hidden) this.borrower?.fact(buffer.subarray(start, end))
        return
      case type.ready:
        this.#ready(buffer[end - 1] ?? 0, buffer, start, end)
        return
      default:
    }
    const current = this.#current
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
      if (current.kind !== 'query' && current.kind !== 'call') this.#skip()
      return
    }
    if (kind === type.copyIn) {
      this.copyIn = true
      if (current.kind === 'execute') this.#dropSync()
      return
    }
    if (kind === type.complete) {
      this.copyIn = false
      if (!current.hidden && buffer[start + 5] === discardInitial) this.#discarded(readTag(buffer, start, end))
    }
    if (kind === type.parameters) this.#parameters = buffer.subarray(start, end)
    if (responseKindCompletedBy.get(kind) !== current.kind) return
    this.#head++
    const isAsked = current.hidden !== undefined || current.done !== undefined
    const description = current.kind === 'describe' && isAsked ? this.#described(buffer, start, end) : undefined
    if (current.hidden) current.hidden.description = description
    current.done?.(true, description)
  }

  #discarded(tag: string): void {
    if (tag !== 'DISCARD ALL' && tag !== 'DEALLOCATE ALL') return
    this.statements.clear()
    this.#unclosed.clear()
    this.unnamed = undefined
    if (tag === 'DISCARD ALL') {
      this.applied.clear()
      this.sequenceValues = ''
    }
    this.borrower?.discarded(tag)
  }

  /** Returns a digest of the ParameterDescription and RowDescription that is the same on every node. */
  #described(buffer: Buffer, start: number, end: number): string {
    const hash = createHash('sha256')
    if (this.#parameters) hash.update(comparableParameters(this.#parameters))
    this.#parameters = undefined
    const columns = buffer.subarray(start, end)
    return hash.update(columns[0] === type.description ? comparableDescription(columns) : columns).digest('base64')
  }

  /**
   * Handles an error in an extended-protocol batch. The server does not respond to the messages before the next Sync.
   */
  #skip(): void {
    this.#skipping = true
    for (let at = this.#head; at < this.#expected.length; at++) {
      const next = this.#expected[at]
      if (next?.kind === 'sync') {
        this.#skipping = false
        break
      }
      this.#head = at + 1
      next?.done?.(false, undefined)
    }
  }

  /** Stops expecting a response to a Sync that was sent before the COPY started, because the server ignored it. */
  #dropSync(): void {
    this.#expected.splice(this.#head + 1)
    this.#readyDue = 0
  }

  #ready(status: number, buffer: Buffer, start: number, end: number): void {
    const current = this.#current
    this.status = status
    this.copyIn = false
    this.announced = undefined
    this.#skipping = false
    if (!current) return
    this.#head++
    if (this.#head === this.#expected.length) {
      this.#expected = []
      this.#head = 0
    }
    if (current.hidden) {
      current.hidden.status = status
      current.done?.(true, undefined)
    } else {
      this.#readyDue--
      this.borrower?.ready(status, buffer, start, end)
    }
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
      // The report of an external call can overtake the responses to earlier, hidden messages.
      if (this.#current?.hidden && value !== externalCallReport) return
      this.mayBeSeeded = true
      this.borrower?.touched(value)
    } else if (name === sequenceValuesName) {
      this.sequencesUsed = true
      if (!this.#current?.hidden) this.borrower?.allocated(value)
    } else if (name === 'allwrite.transactions') this.counted = Number(value)
    else if (name === visibleName) this.visible = Number(value)
    else if (name === positionName) {
      this.visible = Math.max(this.visible, Number(value))
      this.sight?.update(Number(value))
    } else if (name === announcementParameter) this.announced = parseAnnouncement(value)
    else if (name === terminatedName) this.terminated = true
    else if (name === 'allwrite.in_the_way') this.#onBlockingDatabaseCommand()
    else if (name === 'allwrite.old_defaults') this.#onOldDefaults?.()
    else {
      this.reported.set(name, value)
      if (!this.#current?.hidden) this.borrower?.fact(frame)
    }
  }

  get #current(): Expected | undefined {
    return this.#expected[this.#head]
  }

  #close(): void {
    const open = this.#expected.slice(this.#head)
    this.#expected = []
    this.#head = 0
    for (const { hidden, done } of open) if (hidden) done?.(false, undefined)
    this.#onClosed()
    this.borrower?.wake()
  }
}

const discardInitial = 'D'.charCodeAt(0)
