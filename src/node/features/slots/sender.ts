/**
 * Streams a cluster slot to a replication client, as a WAL sender does (PostgreSQL manual, "Streaming Replication
 * Protocol"). It runs in the client's session thread.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../../core/errors.ts'
import { keepalive, postgresTimestamp } from '../../../wire/pgoutput/copy-stream.ts'
import { typeByte } from '../../../wire/pgwire/frames.ts'
import { commandComplete, copyDone, frame } from '../../../wire/pgwire/messages.ts'
import type { ReplicationSession } from '../../feature-api.ts'
import { greatest, least } from './labels.ts'
import type { ReadEvent } from './reader.ts'

/** Each confirmation is a commit. This is the least time between two of them, in ms. */
const confirmEveryMs = 100
const checkEveryMs = 1_000
/** How long an orderly end waits for the client to confirm what it has received, in ms. */
const finishMsMax = 1_500
const finishPollMs = 10

const copyBothResponse = frame('W', Buffer.alloc(3))

export interface SenderOptions {
  readonly session: ReplicationSession
  readonly start: bigint
  /** The client's `wal_sender_timeout`, or 0 for none. */
  readonly timeoutMs: number
  readonly read: (signal: AbortSignal) => AsyncIterable<readonly ReadEvent[]>
  readonly confirm: (lsn: bigint) => Promise<void>
}

function xlogData(lsn: bigint, data: Buffer): readonly Buffer[] {
  const head = Buffer.alloc(30)
  head.write('d')
  head.writeUInt32BE(head.length - 1 + data.length, 1)
  head.write('w', 5)
  head.writeBigUInt64BE(lsn, 6)
  head.writeBigUInt64BE(lsn, 14)
  head.writeBigInt64BE(postgresTimestamp(Date.now()), 22)
  return [head, data]
}

export class Sender {
  readonly #options: SenderOptions
  readonly #stop = new AbortController()
  /** The client has been sent all transactions before the first, has flushed those before the second, and the cluster knows the third. */
  #sent: bigint
  #flushed = 0n
  #confirmed = 0n
  #confirming: Promise<void> | undefined
  #isInTransaction = false
  #isStreaming = false
  #isFinishing = false
  #heardMs = performance.now()
  #askedMs = 0

  constructor(options: SenderOptions) {
    this.#options = options
    this.#sent = options.start
  }

  /** Streams until the client ends the copy. The client's last confirmation is committed before this settles. */
  async run(): Promise<void> {
    const { session, read } = this.#options
    const abort = (): void => this.#stop.abort(session.signal.reason)
    const timer = setInterval(() => this.#checkClient(), checkEveryMs)
    session.signal.addEventListener('abort', abort)
    const stopped = new Promise<void>((resolve) => this.#stop.signal.addEventListener('abort', () => resolve()))
    try {
      session.signal.throwIfAborted()
      await Promise.race([this.#forward(read(this.#stop.signal)), stopped])
      if (this.#stop.signal.reason !== copyDone) throw this.#stop.signal.reason
    } finally {
      this.#stop.abort()
      clearInterval(timer)
      session.signal.removeEventListener('abort', abort)
      await this.#confirming
    }
    await session.send(Buffer.concat([copyDone, commandComplete('COPY 0'), commandComplete('START_REPLICATION')]))
  }

  receive(message: Buffer): void {
    this.#heardMs = performance.now()
    if (message[0] === typeByte('c')) return this.#stop.abort(copyDone)
    if (message[5] !== typeByte('r') || message.length < 39 || this.#stop.signal.aborted) return
    // A client can confirm only what it was sent.
    this.#flushed = greatest(this.#flushed, least(message.readBigUInt64BE(14), this.#sent))
    if (this.#flushed > this.#confirmed) this.#confirming ??= this.#confirm()
    if (message[38] === 1) this.#sendKeepalive(false)
  }

  /** Stops after the current transaction, and waits for its confirmation, so that the client's next connection repeats nothing. */
  async finish(): Promise<void> {
    this.#isFinishing = true
    if (!this.#isInTransaction) this.#sendKeepalive(true)
    const deadline = performance.now() + finishMsMax
    const isPending = (): boolean => this.#isInTransaction || this.#confirmed < this.#sent
    while (this.#isStreaming && isPending() && !this.#stop.signal.aborted && performance.now() < deadline)
      await delay(finishPollMs)
  }

  async #forward(batches: AsyncIterable<readonly ReadEvent[]>): Promise<void> {
    for await (const events of batches) {
      if (this.#stop.signal.aborted) return
      const messages = this.#isStreaming ? [] : [copyBothResponse, keepalive(this.#sent, Date.now(), false)]
      this.#isStreaming = true
      for (const event of events) if (this.#isInTransaction || !this.#isFinishing) messages.push(...this.#encode(event))
      if (messages.length > 0) await this.#options.session.send(Buffer.concat(messages))
    }
  }

  #encode(event: ReadEvent): readonly Buffer[] {
    if (event.kind === 'notice') return [event.message]
    if (event.kind === 'progress') {
      if (event.lsn <= this.#sent) return []
      this.#sent = event.lsn
      return [keepalive(event.lsn, Date.now(), false)]
    }
    this.#isInTransaction = event.kind !== 'commit'
    const messages = xlogData(event.kind === 'description' ? 0n : event.lsn, event.data)
    if (this.#isInTransaction) return messages
    this.#sent = event.lsn
    return this.#isFinishing ? [...messages, keepalive(event.lsn, Date.now(), true)] : messages
  }

  #sendKeepalive(wantsReply: boolean): void {
    if (this.#isStreaming && !this.#stop.signal.aborted)
      void this.#options.session.send(keepalive(this.#sent, Date.now(), wantsReply))
  }

  #checkClient(): void {
    const { timeoutMs } = this.#options
    const silentMs = performance.now() - this.#heardMs
    if (timeoutMs === 0 || silentMs < timeoutMs / 2) return
    if (this.#askedMs < this.#heardMs) {
      this.#askedMs = performance.now()
      this.#sendKeepalive(true)
    } else if (silentMs > timeoutMs)
      this.#options.session.end(
        new AllwriteError('unavailable', 'terminating walsender process due to replication timeout'),
      )
  }

  async #confirm(): Promise<void> {
    try {
      while (this.#confirmed < this.#flushed) {
        const lsn = this.#flushed
        await this.#options.confirm(lsn)
        this.#confirmed = lsn
        await delay(confirmEveryMs, undefined, { signal: this.#stop.signal }).catch(() => undefined)
      }
    } catch (error) {
      this.#stop.abort(error)
    }
    this.#confirming = undefined
  }
}
