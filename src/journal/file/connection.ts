/**
 * The server side of one client connection to the journal process: its appends, and its streams with their credit.
 *
 * Outbound flow control: a stream sends while it has credit, which the client grants as it consumes entries. However
 * slow the client is, a stream buffers at most its credit plus one frame in the socket.
 *
 * Inbound flow control: if a connection's unacknowledged appends exceed a limit, the server stops reading from it until
 * enough of them are acknowledged.
 *
 * @module
 */
import type { Socket } from 'node:net'
import { AllwriteError } from '../../core/errors.ts'
import type { Cursor } from './cursor.ts'
import { appendedFrame, decodeRequest, endedFrame, entriesHead, FrameReader, MalformedFrame } from './frames.ts'
import { confirmedFrame, originIsFrame, protocolVersion, refusedFrame, tailIsFrame, welcomeFrame } from './frames.ts'
import type { Request } from './frames.ts'
import { batchMs, DeliveryPacing } from './pacing.ts'
import type { Log } from './recover.ts'
import type { RecordRun } from './ring.ts'
import type { Appender, Store } from './store.ts'

/** The maximum number of streams per connection. An agent uses one, and a joiner or a tool may add another. */
const streamsMax = 16

/**
 * The maximum credit of a stream in bytes, whatever the client grants. With streamsMax it bounds a connection's memory
 * use.
 */
export const creditBytesMax = 8 * 1024 * 1024

/** The maximum bytes of records in one frame. A single larger record is still sent whole. */
const entriesBytesMax = 256 * 1024

/** The bytes of unacknowledged appends above which reading from a connection pauses. Two maximum-size appends fit. */
const unansweredBytesMax = 9 * 1024 * 1024

interface Stream {
  readonly id: number
  readonly cursor: Cursor
  readonly to: number
  credit: number
  /** True while a disk read is in progress. The read resumes sending when it completes. */
  reading: boolean
  closed: boolean
}

/** Serves one socket until it closes. */
export class Connection {
  readonly #socket: Socket
  readonly #store: Store
  readonly #appender: Appender
  readonly #log: Log
  readonly #frames = new FrameReader()
  readonly #streams = new Map<number, Stream>()
  readonly #pacing = new DeliveryPacing()
  /** Set while new entries wait to be delivered as one batch. */
  #batchTimer: NodeJS.Timeout | undefined
  #welcomed = false
  #isFollower = false
  #unansweredBytes = 0
  #corked = false

  constructor(socket: Socket, store: Store, appender: Appender, log: Log) {
    this.#socket = socket
    this.#store = store
    this.#appender = appender
    this.#log = log
    socket.on('data', (chunk: Buffer) => this.#take(chunk))
    socket.on('error', () => socket.destroy())
    socket.once('close', () => {
      clearTimeout(this.#batchTimer)
      for (const stream of this.#streams.values()) this.#drop(stream)
    })
  }

  /** Sends newly durable entries to the streams that are waiting for them, now or with the next batch. */
  pump(): void {
    if (this.#pacing.mayDelay(performance.now())) this.#batchTimer ??= setTimeout(() => this.#deliver(), batchMs)
    else this.#deliver()
  }

  /** Called when the client makes a request that it waits for. */
  #attend(): void {
    this.#pacing.asked(performance.now())
    if (this.#batchTimer !== undefined) this.#deliver()
  }

  #deliver(): void {
    clearTimeout(this.#batchTimer)
    this.#batchTimer = undefined
    for (const stream of this.#streams.values()) if (!stream.reading) this.#pump(stream)
  }

  /** Ends the connection. */
  destroy(): void {
    this.#socket.destroy()
  }

  #take(chunk: Buffer): void {
    try {
      for (const frame of this.#frames.push(chunk)) {
        if (this.#socket.destroyed) return
        this.#handle(decodeRequest(frame))
      }
    } catch (error) {
      if (!(error instanceof MalformedFrame)) throw error
      this.#log('warn', `journal: closed a connection that sent ${error.message}`)
      this.#socket.destroy()
    }
  }

  #handle(request: Request): void {
    if (!this.#welcomed && request.kind !== 'hello') throw new MalformedFrame('a request before its hello')
    switch (request.kind) {
      case 'hello':
        return this.#welcome(request.version)
      case 'append':
        this.#attend()
        return this.#append(request)
      case 'subscribe':
        return this.#subscribe(request)
      case 'credit': {
        const stream = this.#streams.get(request.stream)
        // An unknown stream ended while the credit was in flight.
        if (stream === undefined) return
        stream.credit = Math.min(stream.credit + request.credit, creditBytesMax)
        if (!stream.reading) this.#pump(stream)
        return
      }
      case 'unsubscribe': {
        const stream = this.#streams.get(request.stream)
        if (stream !== undefined) this.#drop(stream)
        return
      }
      case 'tail':
        this.#attend()
        return this.#appender.askTail((tail) => this.#send(tailIsFrame(request.request, tail)))
      case 'report':
        return this.#store.report(request.node, request.safe)
      case 'follow':
        this.#isFollower = true
        return
      case 'confirm':
        return this.#confirm(request.request)
      case 'origin':
        return void this.#sendOrigin(request.request)
    }
  }

  #welcome(version: number): void {
    if (version !== protocolVersion) {
      const message = `the journal uses protocol version ${protocolVersion}, not ${version}`
      this.#socket.end(refusedFrame(0, new AllwriteError('protocol', message)))
      return
    }
    this.#welcomed = true
    this.#send(welcomeFrame(this.#store.identity, this.#store.tail().last))
  }

  #append({ request, id, payload }: Request & { kind: 'append' }): void {
    const bytes = payload.length
    this.#unansweredBytes += bytes
    if (this.#unansweredBytes > unansweredBytesMax) this.#socket.pause()
    this.#appender.append(id, payload, (outcome) => {
      this.#unansweredBytes -= bytes
      if (this.#socket.isPaused() && this.#unansweredBytes <= unansweredBytesMax / 2) this.#socket.resume()
      // After a failed sync the append's outcome is unknown. Close without replying, so that the client resends it to
      // the next journal process.
      if (!outcome.ok && outcome.error.code === 'unavailable') return this.destroy()
      this.#send(outcome.ok ? appendedFrame(request, outcome.position) : refusedFrame(request, outcome.error))
    })
  }

  #confirm(request: number): void {
    const position = this.#appender.confirm?.()
    if (position !== undefined) return this.#send(confirmedFrame(request, position))
    this.#send(refusedFrame(request, new AllwriteError('unavailable', 'this journal is not following a primary')))
  }

  async #sendOrigin(request: number): Promise<void> {
    const { place } = this.#appender
    try {
      if (place === undefined) throw new AllwriteError('protocol', 'this journal is not a copy of one in etcd')
      this.#send(originIsFrame(request, { place, header: await this.#store.header() }))
    } catch (error) {
      this.#send(refusedFrame(request, AllwriteError.from(error)))
    }
  }

  #subscribe({ stream: id, from, to, credit }: Request & { kind: 'subscribe' }): void {
    if (this.#streams.has(id) || this.#streams.size >= streamsMax)
      throw new MalformedFrame('a duplicate subscription or too many subscriptions')
    const cursor = this.#store.cursor(from)
    const last = to === 0 ? Infinity : to
    const stream = { id, cursor, to: last, credit: Math.min(credit, creditBytesMax), reading: false, closed: false }
    this.#streams.set(id, stream)
    this.#pump(stream)
  }

  #pump(stream: Stream): void {
    if (!this.#isFollower && this.#appender.isBlocked?.() === true) return
    const { cursor } = stream
    while (!stream.closed && stream.credit > 0 && cursor.position <= stream.to && !cursor.atTail) {
      const run = cursor.fromMemory(stream.to, entriesBytesMax)
      if (run === undefined) return this.#pumpFromDisk(stream)
      this.#sendRun(stream, run)
    }
    if (!stream.closed && cursor.position > stream.to) {
      this.#drop(stream)
      this.#send(endedFrame(stream.id))
    }
  }

  #pumpFromDisk(stream: Stream): void {
    stream.reading = true
    void stream.cursor.fromDisk(stream.to, entriesBytesMax).then(
      (run) => {
        stream.reading = false
        if (stream.closed) return stream.cursor.close()
        this.#sendRun(stream, run)
        this.#pump(stream)
      },
      (thrown: unknown) => {
        stream.reading = false
        const error = AllwriteError.from(thrown, 'journal_corrupt')
        if (error.code === 'journal_corrupt') this.#log('error', `journal: ${error.message} (${error.detail ?? ''})`)
        if (!stream.closed) this.#send(refusedFrame(stream.id, error))
        this.#drop(stream)
      },
    )
  }

  #sendRun(stream: Stream, run: RecordRun): void {
    stream.credit -= run.bytes.length
    this.#send(entriesHead(stream.id, run.first, run.bytes.length), run.bytes)
  }

  #drop(stream: Stream): void {
    stream.closed = true
    this.#streams.delete(stream.id)
    // A read in progress still uses the file, and closes the cursor when it completes.
    if (!stream.reading) stream.cursor.close()
  }

  /** Sends buffers, coalescing all acknowledgements and entries sent in the current tick into one write. */
  #send(...buffers: Buffer[]): void {
    if (this.#socket.destroyed) return
    if (!this.#corked) {
      this.#corked = true
      this.#socket.cork()
      process.nextTick(() => {
        this.#corked = false
        this.#socket.uncork()
      })
    }
    for (const buffer of buffers) this.#socket.write(buffer)
  }
}
