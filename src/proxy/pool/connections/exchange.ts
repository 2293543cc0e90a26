/**
 * Sends messages to an agent, and passes each response to whoever has asked for it: the client, or the pool itself.
 *
 * Contract
 * 1. The responses to *hidden* messages never reach the client, except for an error that makes the server skip the client's messages.
 * 2. When the connection ends, the waits for hidden responses are rejected with {@link ConnectionLost}.
 *
 * @module
 */
import type { Socket } from 'node:net'
import { BackendStream } from '../../../wire/pgwire/backend-stream.ts'
import { parseErrorFields } from '../../../wire/pgwire/errors.ts'
import { backendType as type, Part, type FrameSink } from '../../../wire/pgwire/frames.ts'
import { bindPlain, close, flush, sync } from '../../../wire/pgwire/messages.ts'
import { endsWithReady, ProtocolState, type MessageKind, type Outcome } from '../../../wire/pgwire/protocol-state.ts'
import {
  columnsOf,
  descriptionOf,
  emptyResponse,
  responseFrameRules,
  unusedStatementName,
  type Description,
  type InternalResponse,
} from '../messages/responses.ts'

/** Thrown when the server connection has been lost. */
export class ConnectionLost extends Error {
  constructor() {
    super('lost connection to the node')
    this.name = 'ConnectionLost'
  }
}

/** @param description the response to the Describe of a statement */
export type Done = (outcome: Outcome, description?: Description) => void

/**
 * Who receives a message's response:
 * - `client`;
 * - `errors`: the client, but only an error. The pool has added the message to the client's batch;
 * - `nobody`, and the same goes for any ReadyForQuery before the response;
 * - the pool, in this object.
 */
export type Receiver = 'client' | 'errors' | 'nobody' | InternalResponse

interface Sent {
  readonly kind: MessageKind
  readonly receiver: Receiver
  readonly done: Done | undefined
}

export interface ExchangeListener {
  /** Receives all or part of a response for the client. A ReadyForQuery has already changed the state, and other messages have not. */
  readonly response: FrameSink
  /** Receives a notice, notification, parameter or report. */
  asynchronous(type: number, frame: Buffer): void
  reading(): void
  read(): void
  broken(error: Error): void
  closed(): void
}

const isAsynchronous = (kind: number): boolean =>
  kind === type.report || kind === type.parameter || kind === type.notice || kind === type.notification

export class Exchange {
  readonly stream: BackendStream
  readonly protocol = new ProtocolState<Sent>((message, outcome) => this.#settle(message, outcome))
  /** True if a Sync followed the Execute of the running COPY. If the COPY fails, the server may respond to that Sync. */
  isSyncInDoubt = false
  /** The number of responses that have begun to arrive. */
  received = 0
  /** The number of commands that the pool has added to clients' batches. */
  hiddenCommands = 0
  readonly #listener: ExchangeListener
  /** The ParameterDescription of the running Describe, and then its result. */
  #parameters: Buffer | undefined
  #description: Description | undefined
  #rowParts: Buffer[] = []
  #onSettled: (() => void) | undefined

  constructor(socket: Socket, listener: ExchangeListener) {
    this.#listener = listener
    this.stream = new BackendStream(socket, responseFrameRules, {
      ...listener,
      frame: (kind, buffer, start, end, part) => this.receive(kind, buffer, start, end, part),
      read: () => {
        if (!this.busy || this.isCopying) this.#onSettled?.()
        listener.read()
      },
      closed: () => {
        for (const { receiver, done } of this.protocol.outstanding) if (typeof receiver === 'object') done?.('skipped')
        this.#onSettled?.()
        listener.closed()
      },
    })
  }

  /** True if a response is outstanding, and can still arrive. */
  get busy(): boolean {
    return this.protocol.current !== undefined && !this.stream.lost
  }

  /** True while the server expects CopyData. */
  get isCopying(): boolean {
    return this.protocol.phase === 'copying'
  }

  /** True if the client's request has been sent completely, and has not ended. */
  get awaitsReady(): boolean {
    const { last, phase } = this.protocol
    return phase === 'ready' && last?.receiver === 'client' && endsWithReady(last.kind)
  }

  /** True if the server is working for the pool. */
  get isInternal(): boolean {
    return typeof this.protocol.current?.receiver === 'object'
  }

  /** Queues a message for the next write. @param bytes undefined if they are already queued */
  send(kind: MessageKind, bytes: Buffer | undefined, receiver: Receiver = 'client', done?: Done): void {
    if (bytes) this.stream.add(bytes)
    this.protocol.send({ kind, receiver, done })
  }

  /** Queues a hidden message, and resolves with its response. @throws ConnectionLost */
  request(kind: MessageKind, bytes: Buffer, response = emptyResponse()): Promise<InternalResponse> {
    return new Promise((resolve, reject) => {
      const done: Done = (_, description) =>
        this.stream.lost ? reject(new ConnectionLost()) : resolve({ ...response, description })
      if (this.stream.lost) done('skipped')
      else this.send(kind, bytes, response, done)
    })
  }

  /** Resolves when the server has responded to all messages so far, or expects CopyData. @throws ConnectionLost */
  async settled(): Promise<void> {
    if (this.busy && !this.isCopying) {
      if (this.protocol.phase === 'batch') this.send('flush', flush)
      this.stream.send()
      await new Promise<void>((resolve) => (this.#onSettled = resolve))
      this.#onSettled = undefined
    }
    if (this.stream.lost) throw new ConnectionLost()
  }

  /** Makes the client's batch fail on the server, and hides the resulting error. */
  failBatch(): void {
    this.send('bind', bindPlain('', unusedStatementName), emptyResponse())
  }

  /** @throws AllwriteError protocol */
  receive(kind: number, buffer: Buffer, start: number, end: number, part: number): void {
    if (isAsynchronous(kind)) return this.#listener.asynchronous(kind, buffer.subarray(start, end))
    const { protocol } = this
    const receiver = protocol.current?.receiver
    this.received++
    if (kind === type.ready) {
      const status = buffer[end - 1] ?? 0
      if (typeof receiver === 'object') receiver.status = status
      if (receiver !== 'nobody') protocol.receive(kind, status)
    }
    if (typeof receiver === 'object') this.#keep(receiver, kind, buffer.subarray(start, end), part)
    else if (receiver === 'client' || (receiver === 'errors' && kind === type.error))
      this.#listener.response(kind, buffer, start, end, part)
    if (kind === type.ready || (part & Part.first) === 0) return
    const parameters = this.#parameters
    this.#description =
      parameters && kind !== type.error ? descriptionOf(parameters, buffer.subarray(start, end)) : undefined
    this.#parameters = kind === type.parameters ? buffer.subarray(start, end) : undefined
    protocol.receive(kind)
    if (kind === type.complete) this.isSyncInDoubt = false
    else if (kind === type.error && this.isSyncInDoubt) this.#resolveSync()
  }

  #settle({ kind, done }: Sent, outcome: Outcome): void {
    if (kind === 'sync' && outcome === 'skipped') this.isSyncInDoubt = true
    done?.(outcome, outcome === 'answered' ? this.#description : undefined)
  }

  /**
   * Handles a failed COPY whose Sync is in doubt. If the COPY has read that Sync, the server skips messages until the next one.
   * Otherwise it responds to it. A hidden Sync ends the batch in either case, a Close marks the end of the responses, and a hidden
   * error makes the server skip the rest of the client's batch.
   */
  #resolveSync(): void {
    this.isSyncInDoubt = false
    this.send('sync', sync, 'errors')
    this.send('close', close('S', unusedStatementName), 'nobody')
    this.failBatch()
    this.send('flush', flush)
    this.stream.send()
  }

  #keep(response: InternalResponse, kind: number, bytes: Buffer, part: number): void {
    if (kind === type.error) {
      response.errorFrame = bytes
      response.error = parseErrorFields(bytes.subarray(5))
    } else if (kind === type.row) {
      this.#rowParts.push(bytes)
      if ((part & Part.last) !== 0) response.rows.push(columnsOf(Buffer.concat(this.#rowParts.splice(0)).subarray(5)))
    }
  }
}
