/**
 * A client that sends exactly the given messages, and assigns each response to its message. It knows which responses are
 * due, and so detects a hang. It does not use the product's protocol state, because that is what it tests.
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import { connect, type Socket } from 'node:net'
import {
  AuthCode,
  cancelRequest,
  saslInitialResponse,
  saslResponse,
  startupMessage,
} from '../../wire/pgwire/login-messages.ts'
import { copyData, copyDone, copyFail, terminate } from '../../wire/pgwire/messages.ts'
import { scramClientFinal, scramClientFirst } from '../../wire/pgwire/scram-client.ts'
import { Failure, generalize } from '../differential/failure.ts'
import { disconnected, encodeMessage, encodeText, eventOf, hang, isFatal, stringsOf } from './codec.ts'
import { endsRequest, type Message, type Step } from './script.ts'

/** The events that each message of a step has received. */
export type Responses = readonly (readonly string[])[]

export interface SendOptions {
  /** Replaces the placeholders in a text. */
  readonly fill?: (text: string) => string
  readonly copy?: Step['copy']
  /** Is called before each message. If it returns a promise, the client sends the earlier messages and waits. */
  readonly atBoundary?: () => Promise<void> | undefined
}

/** The types of the responses that complete each message. */
const completedBy = { P: '1', B: '2', C: '3', D: 'Tn', E: 'CIs', S: 'Z', Q: 'Z', F: 'Z', H: '' }

export class WireSession {
  /** The transaction status in the last ReadyForQuery. */
  status = 'I'
  isClosed = false
  /** The payloads of all notifications. */
  readonly notifications: string[] = []
  readonly #url: URL
  readonly #hangMs: number
  readonly #socket: Socket
  readonly #scram = scramClientFirst(randomBytes(18))
  readonly #parameters = new Map<string, string>()
  #parametersAtReady = new Map<string, string>()
  #parametersAtIdle = new Map<string, string>()
  #due: { readonly message: Message; readonly events: string[] }[] = []
  /** Events that arrived while no response was due. They count for the next message. */
  readonly #unsolicited: string[] = []
  #skipsToSync = false
  /** The type of the message that has started a COPY, until the client sends the data. */
  #copyStartedBy: string | undefined
  #cancelRequest: Buffer = Buffer.alloc(0)
  #unread: Buffer = Buffer.alloc(0)
  #wake = (): void => undefined

  private constructor(url: URL, hangMs: number) {
    this.#url = url
    this.#hangMs = hangMs
    this.#socket = this.#connect()
    this.#socket.on('data', (chunk: Buffer) => this.#read(chunk))
    this.#socket.on('close', () => this.#abort(disconnected))
  }

  /**
   * @param url its query has the start-up parameters
   * @throws Failure if the login fails
   */
  static async open(url: URL, hangMs: number): Promise<WireSession> {
    const session = new WireSession(url, hangMs)
    const events: string[] = []
    session.#due.push({ message: ['S'], events })
    session.#socket.write(
      startupMessage([['user', url.username], ['database', url.pathname.slice(1)], ...url.searchParams]),
    )
    await session.#wait()
    if (session.isClosed) throw new Failure(`login: ${generalize(events.join(' '))}`, events.join(' '))
    return session
  }

  /** Sends the messages, and waits for their responses. A hang closes the session. */
  async send(messages: readonly Message[], options: SendOptions = {}): Promise<Responses> {
    const afterCopy = options.copy === undefined ? 0 : messages.findIndex(([type]) => type === 'E') + 1
    // Only Sync and Flush may precede the data of a COPY.
    if (afterCopy > 0 && messages.length > afterCopy + 1) {
      const first = await this.send([...messages.slice(0, afterCopy), ['H']], options)
      return [...first.slice(0, -1), ...(await this.send(messages.slice(afterCopy), options))]
    }
    const { fill = (text) => text, copy = { chunks: [], fails: false } } = options
    // A server may report a parameter at any time before ReadyForQuery.
    const encoding = this.#parametersAtReady.get('client_encoding') ?? 'UTF8'
    const bytesOf = (text: string): Buffer => encodeText(fill(text), encoding)
    const responses = messages.map((message) => {
      const events = this.#unsolicited.splice(0)
      if (message[0] === 'S') this.#skipsToSync = false
      if (message[0] !== 'H' && !this.#skipsToSync && !this.isClosed) this.#due.push({ message, events })
      return events
    })
    let frames = messages.map((message) => encodeMessage(message, bytesOf))
    for (;;) {
      await this.#write(frames, options)
      await this.#wait()
      if (this.#copyStartedBy === undefined) return responses
      frames = [...copy.chunks.map((chunk) => copyData(bytesOf(chunk))), copy.fails ? copyFail('stop') : copyDone]
      // The server has ignored the Sync or Flush that followed the Execute, so libpq sends another one.
      if (this.#copyStartedBy === 'E') frames.push(encodeMessage(messages.at(-1)!, bytesOf))
      this.#copyStartedBy = undefined
    }
  }

  cancel(): Promise<void> {
    const socket = this.#connect().resume()
    socket.write(this.#cancelRequest)
    return this.#waitForClose(socket)
  }

  /** PostgreSQL closes the connection after it has released the session's locks. */
  async end(): Promise<void> {
    if (this.isClosed) return
    this.isClosed = true
    await this.#waitForClose(this.#socket.end(terminate))
  }

  #connect(): Socket {
    return connect({ host: this.#url.hostname, port: Number(this.#url.port), noDelay: true }).on(
      'error',
      () => undefined,
    )
  }

  #waitForClose(socket: Socket): Promise<void> {
    socket.setTimeout(this.#hangMs, () => socket.destroy())
    return new Promise((resolve) => socket.once('close', () => resolve()))
  }

  async #write(frames: readonly Buffer[], { atBoundary }: SendOptions): Promise<void> {
    const unsent: Buffer[] = []
    for (const frame of frames) {
      const pause = atBoundary?.()
      if (pause !== undefined) {
        this.#socket.write(Buffer.concat(unsent.splice(0)))
        await pause
      }
      unsent.push(frame)
    }
    this.#socket.write(Buffer.concat(unsent))
  }

  async #wait(): Promise<void> {
    const timer = setTimeout(() => this.#abort(hang), this.#hangMs)
    while (this.#due.length > 0 && this.#copyStartedBy === undefined)
      await new Promise<void>((resolve) => (this.#wake = resolve))
    clearTimeout(timer)
  }

  #abort(event: string): void {
    const events = this.#due[0]?.events ?? this.#unsolicited
    if (!this.isClosed) events.push(event)
    this.isClosed = true
    this.#due = []
    this.#socket.destroy()
    this.#wake()
  }

  #read(chunk: Buffer): void {
    let bytes = Buffer.concat([this.#unread, chunk])
    while (!this.isClosed && bytes.length >= 5 && bytes.length > bytes.readUInt32BE(1)) {
      const end = 1 + bytes.readUInt32BE(1)
      this.#receive(bytes.toString('latin1', 0, 1), bytes.subarray(5, end))
      bytes = bytes.subarray(end)
    }
    this.#unread = bytes
    this.#wake()
  }

  #receive(type: string, body: Buffer): void {
    if (type === 'R') this.#authenticate(body.readUInt32BE(0), body.subarray(4))
    else if (type === 'K') this.#cancelRequest = cancelRequest(body.readInt32BE(0), body.subarray(4))
    else if (type === 'A') this.notifications.push(stringsOf(body.subarray(4))[1] ?? '')
    else if (type === 'S') this.#parameters.set(stringsOf(body)[0] ?? '', stringsOf(body)[1] ?? '')
    else this.#assign(type, type === 'Z' ? this.#ready(body.toString()) : eventOf(type, body))
  }

  /** Returns the event of a ReadyForQuery, with the parameters that have changed since the session was last idle. */
  #ready(status: string): string {
    const changed = [...this.#parameters].filter(([name, value]) => this.#parametersAtIdle.get(name) !== value)
    this.#parametersAtReady = new Map(this.#parameters)
    if (status === 'I') this.#parametersAtIdle = this.#parametersAtReady
    this.status = status
    return [`Z ${status}`, ...changed.map((pair) => pair.join('=')).toSorted()].join(' ')
  }

  #assign(type: string, event: string): void {
    if (isFatal(event)) return this.#abort(event)
    const [current] = this.#due
    // Drivers ignore an error that answers no message, so it must not match an accepted one.
    if (current === undefined) return void this.#unsolicited.push(type === 'E' ? `unsolicited ${event}` : event)
    current.events.push(event)
    if (type === 'G') this.#copyStartedBy = current.message[0]
    else if (completedBy[current.message[0]].includes(type)) this.#due.shift()
    else if (type === 'E' && !endsRequest(current.message)) {
      const next = this.#due.findIndex(({ message }) => message[0] === 'S')
      this.#skipsToSync = next < 0
      this.#due = next < 0 ? [] : this.#due.slice(next)
    }
  }

  #authenticate(code: number, data: Buffer): void {
    if (code === AuthCode.sasl) this.#socket.write(saslInitialResponse('SCRAM-SHA-256', this.#scram.message))
    if (code !== AuthCode.saslContinue) return
    const { message } = scramClientFinal(this.#scram.state, data, { kind: 'password', password: this.#url.password })
    this.#socket.write(saslResponse(message))
  }
}
