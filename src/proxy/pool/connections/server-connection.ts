/**
 * A pooled connection to an agent. It passes responses to the session that has borrowed it, and keeps what the agent has reported
 * about the connection (wire/pgwire/report.ts). The pool decides which session may use it.
 *
 * @module
 */
import type { Socket } from 'node:net'
import { isAgentParameter, takeAgentGreeting, useReportsMessage } from '../../../wire/pgwire/agent-greeting.ts'
import { withoutServer } from '../../../wire/pgwire/client-address.ts'
import { backendType as type, Part, type FrameSink } from '../../../wire/pgwire/frames.ts'
import {
  bindPlain,
  execute,
  parse,
  query,
  readParameter,
  Status,
  sync,
  terminate,
} from '../../../wire/pgwire/messages.ts'
import { noPins, pinsMessage, PlacementFlag, placementMessage, type Pins } from '../../../wire/pgwire/placement.ts'
import {
  readReport,
  replayMarkMessage,
  type CommitAnnouncement,
  type ConnectionEvent,
  type Report,
} from '../../../wire/pgwire/report.ts'
import type { Traces } from '../../../wire/pgwire/traces.ts'
import type { Target } from '../../contract.ts'
import { BackendState, isCustomName, ownMarkOf, pathsMax, type SessionTraces } from './backend-state.ts'
import { VisiblePosition, type CommitProgress } from './commit-progress.ts'
import { Exchange } from './exchange.ts'
import { emptyResponse, framesOf, type InternalResponse } from '../messages/responses.ts'

export { ConnectionLost } from './exchange.ts'

/** The session that is using a connection. */
export interface Borrower {
  /** If true, the session leaves a stalled node with all others. Otherwise it can wait until the node recovers or is down. */
  readonly mayHoldLocks: boolean
  /** True if the session keeps the connection between transactions. */
  readonly pinned?: boolean
  /** The message that tells the agent the client's address. */
  readonly addressMessage?: Buffer | undefined
  readonly state?: SessionTraces
  /** Closes the connection because the pool is leaving its node. If a request is running, fences it first. */
  readonly abandon: (connection: ServerConnection) => void
  /** Receives all or part of a message that responds to the borrower's request. */
  readonly onResponse: FrameSink
  /** Receives a notice, notification or parameter. These are valid regardless of the request's outcome. */
  onAsynchronous(frame: Buffer): void
  onReport(report: Report & Traces): void
  /** Called if a user terminates the backend that the session has used last, while the session is idle. */
  terminated?(connection: ServerConnection): void
  /** Called when received data has been processed, the socket has drained, or the connection is lost. */
  wake(): void
}

interface ConnectionOptions {
  readonly socket: Socket
  readonly leftover: Buffer
  readonly target: Target
  readonly id: string | undefined
  readonly database: string
  readonly pid: number
  readonly secret: Buffer
  readonly parameters: ReadonlyMap<string, string>
  readonly progress?: CommitProgress
  readonly onClosed: () => void
  readonly onEvent?: (event: ConnectionEvent) => void
  /** Called if the agent violates the protocol. The connection then closes. */
  readonly onViolation?: (error: Error) => void
}

const mayRunCode = ({ change }: Report): boolean =>
  change !== undefined && !/^(?:locks|pid|setting |discard )/.test(change)

export class ServerConnection {
  readonly target: Target
  /** The ID under which the connection's commits are counted (ADR 29), or undefined if they are not counted. */
  readonly id: string | undefined
  readonly database: string
  readonly pid: number
  readonly secret: Buffer
  /** The current values of the reported parameters, by name. */
  readonly reported: Map<string, string>
  readonly exchange: Exchange
  readonly backend = new BackendState()
  borrower: Borrower | undefined
  /** The session for which the pool keeps the connection. */
  owner: Borrower | undefined
  /** True if the agent counts the connection as using it as the write node (session/claim.ts). */
  hasClaimed = false
  /** True if no other node had claims at that time, so that this one has all commits of its predecessors. */
  isClaimFinal = false
  /** True if the node is draining, or has stopped being the write node since the claim. */
  isLeaving = false
  /** If set, receives the notifications instead of the borrower. */
  onNotification: ((frame: Buffer) => void) | undefined
  /** Cancel requests in flight. They must not hit the next borrower's statement. */
  readonly cancels = new Set<Promise<void>>()
  /** The `performance.now()` times at which the connection was opened and last released. */
  readonly openedAt = performance.now()
  usedAt = this.openedAt
  /** The number of this connection's write transactions that are known to have committed (ADR 29). */
  counted = 0
  /** The result of fencing the connection, once the pool has started that. See `SessionContext.outcome`. */
  outcome: Promise<number | undefined> | undefined
  /** True once a borrower has used a session-level advisory lock. The cluster may still list the connection for it (ADR 119). */
  hasLocked = false
  /** True if the pool has closed it with a Terminate message, so that a running node releases its locks. */
  isDismissed = false
  /** True if a session takes its locks to another connection. */
  isCarried = false
  /** True if a user has terminated the connection's backend, as with pg_terminate_backend(). */
  terminated = false
  /** The signal with which the backend has crashed during a request, if it has. */
  crashSignal: number | undefined
  /** True if the pool has left the node because it did not respond. */
  hasStalled = false
  /** See `AgentGreeting.reportsTraces`. */
  readonly reportsTraces: boolean
  #pins = noPins
  /** The newest position whose changes a transaction on this connection may have seen. */
  visible = 0
  #hasPlaced = false
  /** The address that the agent has last been sent. */
  #addressMessage: Buffer | undefined
  readonly #progress: CommitProgress | undefined
  readonly #position: VisiblePosition | undefined
  readonly #onEvent: ConnectionOptions['onEvent']
  /** The last announcement, and the number of responses that preceded it. */
  #announcement: (CommitAnnouncement & { readonly received: number }) | undefined
  #clientBlocked = false
  #fencing = false

  constructor(options: ConnectionOptions) {
    const { socket, progress, onClosed, onViolation } = options
    this.target = options.target
    this.id = options.id
    this.database = options.database
    this.pid = options.pid
    this.secret = options.secret
    this.#onEvent = options.onEvent
    this.reported = new Map(options.parameters)
    const greeting = takeAgentGreeting(this.reported)
    this.reportsTraces = greeting?.reportsTraces === true
    this.#progress = progress
    if (progress && greeting) this.#position = new VisiblePosition(progress, this.target.node, greeting.position)
    // A borrower that releases the connection on its last message must still be woken to flush its output.
    let reader: Borrower | undefined
    this.exchange = new Exchange(socket, {
      response: (kind, buffer, start, end, part) => this.borrower?.onResponse(kind, buffer, start, end, part),
      asynchronous: (kind, frame) => this.#onAsynchronous(kind, frame),
      reading: () => (reader = this.borrower),
      read: () => reader?.wake(),
      broken: (error) => onViolation?.(error),
      closed: () => {
        onClosed()
        if (this.terminated && this.borrower === undefined) this.owner?.terminated?.(this)
        this.borrower?.wake()
      },
    })
    socket.on('drain', () => this.borrower?.wake())
    if (greeting?.reportsTraces === false) this.#node.add(useReportsMessage)
    this.flush()
    this.#node.start(options.leftover)
  }

  get #node(): Exchange['stream'] {
    return this.exchange.stream
  }

  get lost(): boolean {
    return this.#node.lost
  }

  /** The FATAL error that the server sent before closing, if any. */
  get fatal(): Buffer | undefined {
    return this.#node.fatal
  }

  get status(): number {
    return this.exchange.protocol.status
  }

  get busy(): boolean {
    return this.exchange.busy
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
    this.borrower = this.owner = borrower
    const { addressMessage } = borrower
    if (addressMessage === undefined || addressMessage === this.#addressMessage) return
    this.#addressMessage = addressMessage
    this.#node.add(this.reportsTraces ? addressMessage : withoutServer(addressMessage))
  }

  /**
   * Tells the agent which commits the next request must see, and under which conditions it may run.
   * @param seen a position that the session has seen on another node
   */
  place(flags: number, seen: number): void {
    const position = this.#position
    if (position === undefined) return
    const lacksSeen = position.lacks(seen)
    const wait = position.takeWaitMessage()
    if (wait) this.#node.add(wait)
    // Without a wait, the request cannot be declined for lag.
    const needed = wait || lacksSeen || (flags & PlacementFlag.latest) !== 0 ? flags : flags & ~PlacementFlag.mayMove
    if (needed === 0 && !lacksSeen && this.#hasPlaced) return
    this.#hasPlaced = true
    position.expect(seen)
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
    if (pins.mobility === this.#pins.mobility && pins.reasons === this.#pins.reasons) return
    this.#pins = pins
    this.#node.add(pinsMessage(pins))
    this.flush()
  }

  /** Tells the agent that the next request may already have run on a lost connection. */
  markReplay(): void {
    this.#node.add(replayMarkMessage)
  }

  /** Records a trace that the borrower has left on the backend. */
  mark(mark: string): void {
    this.backend.marks.add(mark)
    this.borrower?.state?.marks.add(mark)
  }

  /** Keeps all sessions except the borrower from the backend. */
  markAsOwn(): void {
    this.mark(ownMarkOf(this.borrower?.state))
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
    const { exchange } = this
    const response = emptyResponse()
    this.backend.statements.copies.delete('')
    exchange.send('parse', parse('', sql.toString('latin1'), undefined, 'latin1'), response)
    exchange.send('bind', bindPlain('', ''), response)
    exchange.send('execute', execute(''), response)
    const answer = exchange.request('sync', sync, response)
    this.flush()
    return answer
  }

  /** Like {@link runInternal}, but sends the statement with the next write. */
  queueInternal(sql: string): Promise<InternalResponse> {
    this.backend.statements.copies.delete('')
    return this.exchange.request('query', query(sql))
  }

  /** Closes the connection if a hidden request fails on which later requests rely. */
  require(answer: Promise<InternalResponse>): void {
    answer.then(
      ({ error }) => error && this.destroy(),
      () => undefined,
    )
  }

  /** Returns the rest of the response to the running request, if the agent has announced it for the commit with this number. */
  announced(count: number | undefined): Buffer | undefined {
    const last = this.#announcement
    const isCurrent = last !== undefined && last.count === count && last.received === this.exchange.received
    return isCurrent ? Buffer.from(last.response, 'base64') : undefined
  }

  /** After the connection is lost, delivers responses as if the agent had sent them. @throws AllwriteError protocol */
  deliver(responses: Buffer, borrower: Borrower): void {
    this.borrower = borrower
    for (const one of framesOf(responses)) this.exchange.receive(one.type, responses, one.start, one.end, Part.whole)
    this.borrower = undefined
  }

  /**
   * Closes the connection, which rolls back any open transaction.
   * @param releasesLocks if false, the node gives the pool time to park the borrower's advisory locks (ADR 119)
   */
  destroy(releasesLocks = this.borrower === undefined): void {
    this.isDismissed ||= releasesLocks && !this.lost
    this.#node.destroy(releasesLocks ? terminate : undefined)
  }

  /** Makes the connection count as lost, but keeps its backend until {@link destroy}. */
  detach(): void {
    this.#node.detach()
  }

  /** Calls `call` when the connection closes, or immediately if it is already closed. */
  onceClosed(call: () => void): void {
    if (this.#node.lost) call()
    else this.#node.socket.once('close', call)
  }

  #onAsynchronous(kind: number, frame: Buffer): void {
    if (kind === type.report) return this.#onReport(readReport(frame, 0, frame.length))
    if (kind === type.notification && this.onNotification) return this.onNotification(Buffer.from(frame))
    if (kind === type.parameter) {
      const [name, value] = readParameter(frame)
      // Until an agent of release 0.5.0 has read `useReportsMessage`, it sends the events that retire a connection in this form.
      if (isAgentParameter(name)) return this.#onEvent?.('oldDefaults')
      this.reported.set(name, value)
    }
    if (kind === type.notification || !this.exchange.isInternal) this.borrower?.onAsynchronous(frame)
  }

  #onReport(report: Report & Traces): void {
    const { position, announcement, event } = report
    this.counted = report.commits ?? this.counted
    this.visible = Math.max(report.visible ?? this.visible, position ?? 0)
    if (report.visible !== undefined) this.#progress?.see(report.visible)
    if (position !== undefined) this.#position?.update(position)
    if (announcement) this.#announcement = { ...announcement, received: this.exchange.received }
    if (report.sequenceValues !== undefined) this.backend.sequencesUsed = true
    this.backend.schemaChangedAt = report.schemaChangedAt ?? this.backend.schemaChangedAt
    this.crashSignal ??= report.crashSignal
    if (report.folds && this.borrower?.state) this.markAsOwn()
    if (event === 'terminated') this.terminated = true
    else if (event) this.#onEvent?.(event)
    // An urgent report can overtake the responses to hidden messages.
    if (this.exchange.isInternal && (report.effect ?? report.lockChange ?? report.pid) === undefined) return
    if (report.change ?? report.effect) {
      this.backend.mayBeSeeded = true
      this.backend.statements.settingsMayChange()
    }
    if (report.lockChange) this.hasLocked = true
    if (report.plans) this.backend.plannedFor = this.borrower
    if (report.catalogVersion !== undefined || mayRunCode(report)) this.#recordCode(report.catalogVersion)
    if (report.defines !== undefined && isCustomName(report.defines)) this.mark(report.defines)
    this.borrower?.onReport(report)
  }

  #recordCode(catalogVersion: number | undefined): void {
    const { backend, borrower } = this
    backend.plannedFor = borrower
    backend.catalogVersion = catalogVersion ?? backend.catalogVersion
    // The role decides what "$user" means.
    const path = `${backend.applied.get('role') ?? ''} ${this.reported.get('search_path')}`
    for (const paths of [backend.paths, borrower?.state?.paths]) if (paths && paths.size < pathsMax) paths.add(path)
  }
}
