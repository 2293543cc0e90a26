/**
 * The session's connection to its backend. The backend responds to requests in order. Each round trip
 * ends with ReadyForQuery. The channel either forwards a round trip's messages to the client,
 * as slices of the received chunks, or drops them. It never blocks.
 *
 * Contract
 * 1. Every request ends with a message to which the server responds with ReadyForQuery: Query, FunctionCall or Sync.
 *    For COPY IN, the Sync is sent when the copy ends.
 * 2. Notifications and ParameterStatus reports reach the client even if the round trip is hidden. So do notices, unless they
 *    are filtered.
 * 3. A FATAL error is stored instead of forwarded. The session sends it once it knows the transaction's outcome.
 * 4. When the connection closes, open round trips are rejected with BackendLost. The locks are released by then, because
 *    PostgreSQL keeps the socket open until the process has exited.
 * 5. If a cancel or timeout hits one of the agent's requests, it was meant for the client statement that follows. That
 *    statement finds its transaction failed (25P02) or not started (25006), and the client receives the cancel error
 *    instead.
 * 6. The client's cancels are not passed on while only essential requests are open. Otherwise, frequent cancels could
 *    fail every attempt at such a request, and end the session.
 *
 * @module
 */
import type { Socket } from 'node:net'
import { assert } from '../../../core/errors.ts'
import { BackendStream } from '../../../wire/pgwire/backend-stream.ts'
import { isCancel, parseErrorFields, type ErrorFields } from '../../../wire/pgwire/errors.ts'
import { backendRules, backendType, Part, type FrameSink } from '../../../wire/pgwire/frames.ts'
import { readFunctionValue, readParameter, readTag, Status } from '../../../wire/pgwire/messages.ts'
import type { BufferedOutput } from '../protocol/output-buffer.ts'
import { HeldNotifications } from './held-notifications.ts'

/** The backend's connection is gone. */
export class BackendLost extends Error {
  constructor() {
    super('lost connection to the backend')
    this.name = 'BackendLost'
  }
}

/** Controls how a round trip's response is handled. */
export interface RoundTripOptions {
  /** Forward the round trip's messages to the client. */
  readonly show: boolean
  /** Also forward its ReadyForQuery, unless the round trip was discarded. Only the fast path does. */
  readonly ready?: boolean
  /** True for an agent request that must succeed and waits for no lock. */
  readonly isEssential?: boolean
  /** Store CommandComplete (or the function's result) in the answer instead of forwarding it. */
  readonly keepComplete?: boolean
  /**
   * Returns the frame to send for an error. If it returns undefined, the error and ReadyForQuery are withheld, and the
   * request handler responds.
   */
  readonly error?: (fields: ErrorFields, frame: Buffer) => Buffer | undefined
  /** Called on every error, forwarded or not, so that COPY IN can stop. */
  readonly failed?: () => void
  /** Returns the frame to send for a notice, or undefined to drop it. */
  readonly notice?: (fields: ErrorFields, frame: Buffer) => Buffer | undefined
  /**
   * Receives the messages that mark an extended batch's progress, whether `shown` or not: types 1, 2, 3, T, n, C, I, s and E,
   * and the first part of D. A returned buffer is forwarded in place of the message.
   */
  readonly track?: (type: number, shown: boolean) => Buffer | undefined
  /** CopyInResponse arrived: the backend reads CopyData now. */
  readonly copyIn?: () => void
  /** Drop the CopyInResponse, because the client is already sending its data. */
  readonly hidesCopyIn?: boolean
  /**
   * Receives results, command tags and notices that are not meant for this connection's client. A row may arrive in
   * parts. Errors and ReadyForQuery are reported in the answer.
   */
  readonly sink?: FrameSink
  /** True if the round trip may carry other clients' statements. */
  readonly isShared?: boolean
}

/** Returns a filter that drops notices with this SQLSTATE. */
export const withoutNotice =
  (sqlState: string): NonNullable<RoundTripOptions['notice']> =>
  (fields, frame) =>
    fields.sqlState === sqlState ? undefined : frame

/** Options for an agent request whose response is hidden from the client. */
export const hiddenRoundTrip: RoundTripOptions = { show: false }

/** Options for a hidden request that the client must not cancel. */
export const essentialRoundTrip: RoundTripOptions = { ...hiddenRoundTrip, isEssential: true }

/** The result of a round trip. */
export interface RoundTripResult {
  /** ReadyForQuery's status byte. */
  readonly status: number
  readonly error: ErrorFields | undefined
  /** The error as the server sent it. */
  readonly errorFrame: Buffer | undefined
  /** The last command tag. It is not recorded if the round trip's ReadyForQuery is for the client. */
  readonly tag: string | undefined
  /** A FunctionCall's value. */
  readonly value: string | null | undefined
  /** True if the ReadyForQuery was forwarded to the client. */
  readonly readyShown: boolean
  /** The withheld CommandComplete or FunctionCallResponse. */
  readonly complete: Buffer | undefined
}

/** Receives the result of a round trip, while its ReadyForQuery is being handled. */
export interface RoundTripListener {
  resolve(answer: RoundTripResult): void
  reject(error: BackendLost): void
}

interface RoundTrip {
  readonly options: RoundTripOptions
  result: { -readonly [Field in keyof RoundTripResult]: RoundTripResult[Field] }
  /** Set by `discard`. No further results of this round trip are forwarded. */
  discarded: boolean
  /** True if the request handler sends the error and the ReadyForQuery itself. */
  withheld: boolean
  readonly listener: RoundTripListener
}

/** Session callbacks for messages and events that are not specific to one round trip. */
export interface ChannelHooks {
  readonly request: { hiddenCancel: Buffer | undefined }
  /** Handles a notice that an Allwrite SQL function addressed to the agent. Returns false for any other notice. */
  handleAgentNotice(notice: ErrorFields): boolean
  /** Handles a ParameterStatus. Returns true if the client should receive it. */
  parameter(name: string, value: string): boolean
  /** Called before a notification is forwarded. It may change the message in place. */
  notified(frame: Buffer): void
  /** Called before a ReadyForQuery is forwarded that reports no open transaction. */
  beforeIdleReady(): void
  /** Called before the channel closes a backend that is still running. */
  closing?(): void
  /** Called on an error that does not end the backend. */
  onBackendError(): void
  /**
   * Called when all round trips are complete, while the last ReadyForQuery is handled and before its promise's callbacks
   * run.
   */
  idle(): void
  /** Called if the backend sends malformed data. The connection then closes. */
  broken(error: Error): void
  /** Called once, when the connection closes. `fatal` is the server's FATAL error, if it sent one. */
  closed(fatal: Buffer | undefined): void
}

export class Channel {
  readonly #backend: BackendStream
  readonly #out: BufferedOutput
  readonly #hooks: ChannelHooks
  #roundTrips: RoundTrip[] = []
  /** The number of round trips that have been started. */
  roundTripCount = 0
  /** True if the backend has closed the connection during a round trip, without an error. It may have crashed. */
  hasVanished = false
  /** True if a round trip was in progress when the connection closed. */
  wasBusy = false
  #isDestroyed = false
  #pauseWanted = false
  #ignoresBackPressure = false
  #corks = 0
  #deferred: Buffer[] | undefined
  readonly notifications: HeldNotifications = new HeldNotifications((frame) => this.#forwardAsynchronous(frame))
  #isInTransaction = false
  /** True if the last data read ended a round trip whose ReadyForQuery is not forwarded. */
  #hasWithheldReady = false
  /** True if the frame that is arriving in parts is being forwarded. */
  #partShown = false

  constructor(socket: Socket, out: BufferedOutput, hooks: ChannelHooks) {
    this.#out = out
    this.#hooks = hooks
    this.#backend = new BackendStream(socket, backendRules, {
      frame: (kind, buffer, start, end, part) => this.#frame(kind, buffer, start, end, part),
      read: () => this.#read(),
      broken: (error) => hooks.broken(error),
      closed: () => this.#close(),
    })
  }

  /** Processes the bytes left over from the login, and starts reading. */
  start(leftover: Buffer): void {
    this.#backend.start(leftover)
  }

  get lost(): boolean {
    return this.#backend.lost
  }

  /** True if the client has received the start of a message whose remainder has not arrived. */
  get midFrame(): boolean {
    return this.#partShown && this.#backend.midFrame
  }

  get busy(): boolean {
    return this.#roundTrips.length > 0
  }

  /** True if a request is open that the client may cancel. */
  get isCancellable(): boolean {
    return this.#roundTrips.some(({ options }) => !options.isEssential)
  }

  /** Closes the connection. The backend rolls back any open transaction when it detects that. */
  destroy(): void {
    if (!this.lost) this.#hooks.closing?.()
    this.#isDestroyed = true
    this.#backend.destroy()
  }

  /**
   * Applies back-pressure: while the client does not read, the channel does not read from the backend. This applies
   * only while the backend sends data for the client. The response to a COMMIT must not wait for the client, because
   * all later journal entries wait for that COMMIT.
   */
  setPaused(wanted: boolean): void {
    this.#pauseWanted = wanted
    this.#applyPause()
  }

  /** Overrides back-pressure while the node is waiting for the backend's next message. */
  overrideBackPressure(wanted: boolean): void {
    this.#ignoresBackPressure = wanted
    this.#applyPause()
  }

  #applyPause(): void {
    const roundTrip = this.#roundTrips[0]
    const paused =
      this.#pauseWanted &&
      !this.#ignoresBackPressure &&
      (roundTrip === undefined || (roundTrip.options.show && !roundTrip.discarded))
    this.#backend.setPaused(paused)
  }

  /** Opens a round trip for bytes that are sent by `write`. @throws (rejects) BackendLost */
  openRoundTrip(options: RoundTripOptions): Promise<RoundTripResult> {
    return new Promise((resolve, reject) => this.startRoundTrip(options, { resolve, reject }))
  }

  /** Like {@link openRoundTrip}, without a promise. */
  startRoundTrip(options: RoundTripOptions, listener: RoundTripListener): void {
    if (this.#backend.lost) return listener.reject(new BackendLost())
    const result = {
      status: 0,
      error: undefined,
      errorFrame: undefined,
      tag: undefined,
      value: undefined,
      readyShown: false,
      complete: undefined,
    }
    this.roundTripCount++
    this.#roundTrips.push({ options, result, discarded: false, withheld: false, listener })
    if (this.#pauseWanted) this.#applyPause()
  }

  /** Sends bytes. Returns false if the backend is slow; `drained` signals when to continue. */
  write(bytes: Buffer | readonly Buffer[]): boolean {
    this.#backend.add(bytes)
    return this.#corks > 0 || this.#backend.send()
  }

  /** Buffers writes until `uncork` and sends them together, so that the backend wakes up only once. */
  cork(): void {
    this.#corks += 1
  }

  uncork(): void {
    assert(this.#corks > 0, 'uncork follows cork')
    this.#corks -= 1
    if (this.#corks === 0) this.#backend.send()
  }

  /** Calls back once, when the backend has accepted the written bytes or has disconnected. */
  drained(callback: () => void): void {
    this.#backend.drained(callback)
  }

  /** Stops forwarding the results of the open round trips. A frame that the client has partly received is completed. */
  discard(): void {
    for (const roundTrip of this.#roundTrips) roundTrip.discarded = true
    this.#applyPause()
  }

  /**
   * Queues ParameterStatus reports and notifications until `undefer`, because they must follow a withheld
   * CommandComplete.
   */
  defer(): void {
    this.#deferred ??= []
  }

  undefer(): void {
    const deferred = this.#deferred
    this.#deferred = undefined
    if (deferred) for (const frame of deferred) this.#out.pushAsynchronous(frame)
  }

  #read(): void {
    // The session sends ReadyForQuery itself, usually in this tick. Delay the flush so that both go out in one write.
    if (this.#hasWithheldReady) setImmediate(() => this.#out.flush())
    else this.#out.flush()
    this.#hasWithheldReady = false
  }

  #frame(kind: number, buffer: Buffer, start: number, end: number, part: number): void {
    const roundTrip = this.#roundTrips[0]
    if (roundTrip?.options.sink !== undefined && isResult(kind)) {
      const isOurs =
        kind === backendType.notice && this.#hooks.handleAgentNotice(parseErrorFields(buffer.subarray(start + 5, end)))
      if (!isOurs) roundTrip.options.sink(kind, buffer, start, end, part)
      return
    }
    if ((part & Part.first) === 0) {
      if (this.#partShown) this.#out.append(buffer, start, end)
      return
    }
    const shown = roundTrip !== undefined && roundTrip.options.show && !roundTrip.discarded
    switch (kind) {
      case backendType.ready:
        this.#ready(buffer, start, end)
        return
      case backendType.complete:
        if (roundTrip && !roundTrip.options.ready) roundTrip.result.tag = readTag(buffer, start, end)
        if (!this.notifications.isEmpty) this.notifications.mayBeUnwanted = true
        break
      case backendType.value:
        if (roundTrip) roundTrip.result.value = readFunctionValue(buffer.subarray(start, end))
        break
      case backendType.error:
        this.#error(roundTrip, buffer.subarray(start, end))
        return
      case backendType.notice:
        this.#notice(roundTrip, buffer, start, end)
        return
      case backendType.notification:
        this.#hooks.notified(buffer.subarray(start, end))
        this.notifications.add(buffer.subarray(start, end), this.#isInTransaction)
        return
      case backendType.parameter: {
        const frame = buffer.subarray(start, end)
        const [name, value] = readParameter(frame)
        // They are in the previous encoding.
        if (name === 'client_encoding') this.notifications.release()
        if (this.#hooks.parameter(name, value)) this.#forwardAsynchronous(frame)
        return
      }
      case backendType.copyIn:
        roundTrip?.options.copyIn?.()
        if (roundTrip?.options.hidesCopyIn) return
        break
      default:
        break
    }
    const instead = roundTrip?.options.track && tracked[kind] === 1 ? roundTrip.options.track(kind, shown) : undefined
    this.#partShown = shown
    if (!shown) return
    if (roundTrip.options.keepComplete && (kind === backendType.complete || kind === backendType.value)) {
      roundTrip.result.complete = instead ?? buffer.subarray(start, end)
      this.defer()
      return
    }
    if (instead) {
      this.#partShown = false
      if (instead.length > 0) this.#out.push(instead)
    } else this.#out.append(buffer, start, end)
  }

  #ready(buffer: Buffer, start: number, end: number): void {
    const roundTrip = this.#roundTrips.shift()
    if (!roundTrip) return
    roundTrip.result.status = buffer[end - 1] ?? 0
    this.#isInTransaction = roundTrip.result.status !== Status.idle
    // If a cancel has hit the agent's BEGIN, its further statements succeed outside a transaction.
    if (!roundTrip.result.error && (roundTrip.options.show || roundTrip.result.status === Status.open))
      this.#hooks.request.hiddenCancel = undefined
    this.#hasWithheldReady = !roundTrip.options.ready
    if (roundTrip.options.ready && !roundTrip.discarded && !roundTrip.withheld) {
      roundTrip.result.readyShown = true
      if (roundTrip.result.status === Status.idle) this.#hooks.beforeIdleReady()
      this.#out.append(buffer, start, end)
    }
    roundTrip.listener.resolve(roundTrip.result)
    if (this.#pauseWanted) this.#applyPause()
    if (this.#roundTrips.length === 0) this.#hooks.idle()
  }

  #error(roundTrip: RoundTrip | undefined, frame: Buffer): void {
    const fields = parseErrorFields(frame.subarray(5))
    if (!roundTrip) return
    if (!roundTrip.options.isShared) {
      if (this.#hooks.request.hiddenCancel && (fields.sqlState === '25P02' || fields.sqlState === '25006'))
        return this.#error(roundTrip, this.#hooks.request.hiddenCancel)
      this.#hooks.request.hiddenCancel = !roundTrip.options.show && isCancel(fields) ? frame : undefined
    }
    roundTrip.result.error = fields
    roundTrip.result.errorFrame = frame
    this.#hooks.onBackendError()
    roundTrip.options.track?.(backendType.error, !roundTrip.discarded)
    roundTrip.options.failed?.()
    if (!roundTrip.options.show || roundTrip.discarded) return
    const shown = roundTrip.options.error ? roundTrip.options.error(fields, frame) : frame
    if (shown) this.#out.push(shown)
    else roundTrip.withheld = true
  }

  #notice(roundTrip: RoundTrip | undefined, buffer: Buffer, start: number, end: number): void {
    const fields = parseErrorFields(buffer.subarray(start + 5, end))
    if (this.#hooks.handleAgentNotice(fields) || roundTrip?.discarded) return
    const hook = roundTrip?.options.notice
    if (!hook) return this.#out.append(buffer, start, end)
    const frame = hook(fields, buffer.subarray(start, end))
    if (frame) this.#out.push(frame)
  }

  #forwardAsynchronous(frame: Buffer): void {
    if (this.#deferred) this.#deferred.push(frame)
    else this.#out.pushAsynchronous(frame)
  }

  #close(): void {
    const roundTrips = this.#roundTrips
    this.#roundTrips = []
    this.wasBusy = roundTrips.length > 0
    this.hasVanished = this.wasBusy && !this.#isDestroyed && this.#backend.fatal === undefined
    this.#hooks.closed(this.#backend.fatal)
    for (const roundTrip of roundTrips) roundTrip.listener.reject(new BackendLost())
  }
}

/** Returns true for the message types that make up a successful statement's result. */
const isResult = (kind: number): boolean =>
  kind !== backendType.ready &&
  kind !== backendType.error &&
  kind !== backendType.parameter &&
  kind !== backendType.notification

/** Types that `track` sees. */
const tracked = new Uint8Array(256)
for (const kind of [
  backendType.parseComplete,
  backendType.bindComplete,
  backendType.closeComplete,
  backendType.complete,
  backendType.description,
  backendType.noData,
  backendType.row,
  backendType.empty,
  backendType.suspended,
]) {
  tracked[kind] = 1
}
