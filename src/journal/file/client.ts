/**
 * The agent's journal client: implements the `Journal` interface over the journal process's socket.
 *
 * Contract: the client uses one connection and reconnects if it is lost, with a backoff from 10 ms to 1 s. It resends
 * unacknowledged appends with the same ids in the same order, and resumes streams after the last entry received. Calls
 * have no timeout; pass a signal to bound them. An append cancelled through its signal may still be stored and is still
 * resent, because its number has been consumed.
 *
 * Failures: errors from the journal are passed to the caller. If the socket leads to a different journal than before,
 * or to one that has lost entries this client has seen, all calls fail permanently with `journal_corrupt`, because
 * continuing would cause divergence.
 *
 * @module
 */
import { connect } from 'node:net'
import type { Socket } from 'node:net'
import { AllwriteError, assert } from '../../core/errors.ts'
import type { NodeId, Position } from '../../core/ids.ts'
import type { AppendId } from '../../core/writeset.ts'
import { repeatWindow } from '../admission.ts'
import { whenAborted } from '../cancel.ts'
import { payloadBytesMax } from '../contract.ts'
import type { Journal, JournalTail, StoredEntry } from '../contract.ts'
import {
  appendHead,
  confirmFrame,
  creditFrame,
  decodeReply,
  FrameReader,
  helloFrame,
  MalformedFrame,
} from './frames.ts'
import { followFrame, originFrame, protocolVersion, reportFrame, tailFrame, unsubscribeFrame } from './frames.ts'
import type { Origin, Reply } from './frames.ts'
import type { Log } from './recover.ts'
import { ReadStream } from './read-stream.ts'

export interface ClientOptions {
  readonly socketPath: string
  readonly log?: Log
  /** Returns a number in [0, 1), used as jitter so that agents do not all reconnect at once. */
  readonly random?: () => number
  /** The identity that the journal must have. By default, the client accepts that of its first connection. */
  readonly identity?: Buffer
  /** The read-ahead of each stream. A long round trip needs more than the default. */
  readonly windowBytes?: number
  /** True if the client copies the journal to another machine. The RPO bound does not hold back its streams. */
  readonly isFollower?: boolean
}

/** The delay before the first reconnect, in ms. */
const backoffMsMin = 10
/**
 * The growth factor of the reconnect delay. After an outage, the client reconnects within about a quarter of the
 * outage's duration.
 */
const backoffGrowth = 1.25
/** The maximum delay between two connection attempts, in ms. */
const backoffMsMax = 1000

interface Pending {
  readonly id: AppendId
  readonly payload: Uint8Array
  readonly resolve: (position: Position) => void
  readonly reject: (error: AllwriteError) => void
}

/** A pending `tail`, `origin` or `confirm` request. It is resent on each new connection. */
interface PendingRequest {
  readonly frame: Buffer
  readonly resolve: (reply: Reply) => void
  readonly reject: (error: AllwriteError) => void
}

export interface FileJournal extends Journal {
  /**
   * Returns the starting point for a copy of the journal's newest entries.
   * @throws AllwriteError protocol (a standalone journal of a cluster without regions) | cancelled
   */
  origin(signal?: AbortSignal): Promise<Origin>
  /**
   * Returns the last position that a follower has on disk.
   * @throws AllwriteError unavailable (the journal is not following a primary) | cancelled
   */
  confirm(signal?: AbortSignal): Promise<number>
}

/** Creates a client of the journal process. It starts connecting immediately, in the background. */
export const connectFileJournal = (options: ClientOptions): FileJournal => new FileJournalClient(options)

class FileJournalClient implements FileJournal {
  readonly #options: ClientOptions
  readonly #log: Log
  #socket: Socket | undefined
  #open = false
  #corked = false
  #timer: NodeJS.Timeout | undefined
  #backoffMs = backoffMsMin
  #failure: AllwriteError | undefined
  #identity: Buffer | undefined
  /** The highest position that the journal has reported to this client as durable. */
  #seen = 0
  #nextRequest = 1
  /**
   * Unacknowledged appends in send order. At most {@link repeatWindow} are in flight, so that the journal can answer a
   * repeat of each.
   */
  readonly #sent = new Map<number, Pending>()
  #waiting: Pending[] = []
  readonly #requests = new Map<number, PendingRequest>()
  readonly #streams = new Map<number, ReadStream>()
  readonly #reports = new Map<NodeId, Position>()

  constructor(options: ClientOptions) {
    this.#options = options
    this.#identity = options.identity
    this.#log = options.log ?? (() => {})
    this.#connect()
  }

  append(id: AppendId, payload: Uint8Array, signal?: AbortSignal): Promise<Position> {
    return new Promise((resolve, reject) => {
      if (this.#failure !== undefined) return reject(this.#failure)
      if (payload.length > payloadBytesMax) {
        const message = `an append of ${payload.length} bytes exceeds the limit of ${payloadBytesMax}`
        return reject(new AllwriteError('too_large', message))
      }
      const stop = whenAborted(signal, reject)
      if (stop === undefined) return
      const pending = {
        id,
        payload,
        resolve: (position: Position) => {
          stop()
          resolve(position)
        },
        reject: (error: AllwriteError) => {
          stop()
          reject(error)
        },
      }
      if (this.#sent.size < repeatWindow && this.#waiting.length === 0) this.#sendAppend(pending)
      else this.#waiting.push(pending)
    })
  }

  async tail(signal?: AbortSignal): Promise<JournalTail> {
    const reply = await this.#ask(tailFrame, signal)
    assert(reply.kind === 'tailIs', 'the reply kind matches the request')
    return reply.tail
  }

  async origin(signal?: AbortSignal): Promise<Origin> {
    const reply = await this.#ask(originFrame, signal)
    assert(reply.kind === 'originIs', 'the reply kind matches the request')
    return reply
  }

  async confirm(signal?: AbortSignal): Promise<number> {
    const reply = await this.#ask(confirmFrame, signal)
    assert(reply.kind === 'confirmed', 'the reply kind matches the request')
    return reply.position
  }

  #ask(frameOf: (request: number) => Buffer, signal: AbortSignal | undefined): Promise<Reply> {
    return new Promise((resolve, reject) => {
      if (this.#failure !== undefined) return reject(this.#failure)
      const request = this.#request()
      const stop = whenAborted(signal, (error) => {
        this.#requests.delete(request)
        reject(error)
      })
      if (stop === undefined) return
      const done =
        <T>(settle: (value: T) => void) =>
        (value: T): void => {
          stop()
          this.#requests.delete(request)
          settle(value)
        }
      const frame = frameOf(request)
      this.#requests.set(request, { frame, resolve: done(resolve), reject: done(reject) })
      if (this.#open) this.#send(frame)
    })
  }

  async *read(
    from: Position,
    { to, signal }: { to?: Position; signal?: AbortSignal } = {},
  ): AsyncGenerator<readonly StoredEntry[]> {
    if (to !== undefined && to < from) return
    if (this.#failure !== undefined) throw this.#failure
    const id = this.#request()
    const grant = (credit: number): void => {
      if (this.#open) this.#send(creditFrame(id, credit))
    }
    const stream = new ReadStream(id, Math.max(from, 1), to ?? 0, grant, this.#options.windowBytes)
    this.#streams.set(id, stream)
    if (this.#open) this.#send(stream.subscribe())
    const stop = whenAborted(signal, (error) => stream.cancel(error))
    try {
      for (;;) {
        const batch = await stream.next()
        if (batch === undefined) return
        yield batch
      }
    } finally {
      stop?.()
      this.#streams.delete(id)
      if (this.#open && !stream.over) this.#send(unsubscribeFrame(id))
    }
  }

  report(node: NodeId, safe: Position): void {
    this.#reports.set(node, safe)
    if (this.#open) this.#send(reportFrame(node, safe))
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#fail(new AllwriteError('cancelled', 'the journal client was closed'))
  }

  #request(): number {
    // Request ids have 32 bits on the wire, so they wrap after four billion requests, long after the first was
    // answered.
    do this.#nextRequest = this.#nextRequest === 0xffff_ffff ? 1 : this.#nextRequest + 1
    while (this.#sent.has(this.#nextRequest) || this.#streams.has(this.#nextRequest))
    return this.#nextRequest
  }

  #sendAppend(pending: Pending): void {
    const request = this.#request()
    this.#sent.set(request, pending)
    if (this.#open) this.#send(appendHead(request, pending.id, pending.payload.length), pending.payload)
  }

  #connect(): void {
    const frames = new FrameReader()
    const socket = connect(this.#options.socketPath)
    this.#socket = socket
    socket.on('connect', () => socket.write(helloFrame()))
    socket.on('error', () => socket.destroy())
    socket.once('close', () => this.#lost(socket))
    socket.on('data', (chunk: Buffer) => {
      try {
        for (const frame of frames.push(chunk)) {
          if (socket.destroyed) return
          this.#handle(decodeReply(frame))
        }
      } catch (error) {
        if (!(error instanceof MalformedFrame || error instanceof RangeError)) throw error
        this.#log('error', `journal client: closed a connection that sent ${error.message}`)
        socket.destroy()
      }
    })
  }

  #lost(socket: Socket): void {
    if (this.#socket !== socket) return
    this.#socket = undefined
    if (this.#open) this.#log('warn', 'journal client: lost the connection; reconnecting')
    this.#open = false
    this.#corked = false
    if (this.#failure !== undefined) return
    const random = this.#options.random ?? Math.random
    this.#timer = setTimeout(() => this.#connect(), this.#backoffMs * (0.5 + 0.5 * random()))
    this.#backoffMs = Math.min(this.#backoffMs * backoffGrowth, backoffMsMax)
  }

  #handle(reply: Reply): void {
    switch (reply.kind) {
      case 'welcome':
        return this.#welcomed(reply)
      case 'appended': {
        this.#seen = Math.max(this.#seen, reply.position)
        this.#answered(reply.request)?.resolve(reply.position)
        return
      }
      case 'refused':
        return this.#refused(reply.request, reply.error)
      case 'entries': {
        // An unknown stream was cancelled while these entries were in flight.
        const stream = this.#streams.get(reply.stream)
        if (stream === undefined) return
        this.#seen = Math.max(this.#seen, stream.push(reply.first, reply.records))
        return
      }
      case 'tailIs':
        this.#seen = Math.max(this.#seen, reply.tail.last)
        this.#requests.get(reply.request)?.resolve(reply)
        return
      case 'confirmed':
      case 'originIs':
        this.#requests.get(reply.request)?.resolve(reply)
        return
      case 'ended':
        this.#streams.get(reply.stream)?.end()
    }
  }

  #welcomed({ version, identity, last }: Reply & { kind: 'welcome' }): void {
    if (version !== protocolVersion) throw new MalformedFrame(`protocol version ${version}`)
    if (this.#identity?.equals(identity) === false) {
      return this.#fail(new AllwriteError('journal_corrupt', 'the journal was replaced by another one'))
    }
    if (last < this.#seen) {
      const message = `the journal ends at position ${last}, but held ${this.#seen} before`
      return this.#fail(new AllwriteError('journal_corrupt', message))
    }
    this.#identity = identity
    this.#open = true
    this.#backoffMs = backoffMsMin
    if (this.#options.isFollower === true) this.#send(followFrame())
    for (const [node, safe] of this.#reports) this.#send(reportFrame(node, safe))
    for (const stream of this.#streams.values()) if (!stream.over) this.#send(stream.subscribe())
    for (const [request, { id, payload }] of this.#sent) this.#send(appendHead(request, id, payload.length), payload)
    for (const { frame } of this.#requests.values()) this.#send(frame)
  }

  #refused(request: number, error: AllwriteError): void {
    if (request === 0) return this.#fail(error)
    this.#answered(request)?.reject(error)
    this.#requests.get(request)?.reject(error)
    this.#streams.get(request)?.end(error)
  }

  /** Removes and returns an answered append, and sends queued appends if there is room. */
  #answered(request: number): Pending | undefined {
    const pending = this.#sent.get(request)
    if (pending === undefined) return undefined
    this.#sent.delete(request)
    if (this.#waiting.length > 0) {
      const free = repeatWindow - this.#sent.size
      // Refill a quarter of the window at a time, to avoid shifting the array for every append.
      if (free >= repeatWindow / 4 || this.#sent.size === 0) {
        for (const next of this.#waiting.splice(0, free)) this.#sendAppend(next)
      }
    }
    return pending
  }

  #fail(error: AllwriteError): void {
    if (this.#failure !== undefined) return
    this.#failure = error
    clearTimeout(this.#timer)
    this.#open = false
    this.#socket?.destroy()
    const appends = [...this.#sent.values(), ...this.#waiting]
    this.#sent.clear()
    this.#waiting = []
    for (const { reject } of [...appends, ...this.#requests.values()]) reject(error)
    for (const stream of this.#streams.values()) stream.end(error)
  }

  /** Sends buffers, coalescing everything sent in the current tick into one write. */
  #send(...buffers: Uint8Array[]): void {
    const socket = this.#socket
    if (socket === undefined || socket.destroyed) return
    if (!this.#corked) {
      this.#corked = true
      socket.cork()
      process.nextTick(() => {
        this.#corked = false
        socket.uncork()
      })
    }
    for (const buffer of buffers) socket.write(buffer)
  }
}
