/**
 * A remote proxy's connections to one address: a channel to the supervisor, which it reopens until it is disposed, and streams to nodes.
 *
 * @module
 */
import type { Socket } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import * as v from 'valibot'
import { AllwriteError } from '../../../core/errors.ts'
import type { Address } from '../../../link/guest.ts'
import { hungMsMax, silentMsMax } from '../../../liveness/silence.ts'
import { afterSilence, watchSilence } from '../../../liveness/timers.ts'
import { openChannel, type Channel } from '../channel.ts'
import { openStream, type StreamRequest } from '../handshake.ts'
import { heartbeatEveryMs, loginSchema, reportSchema, type LoginConfig, type Report } from '../protocol.ts'
import { cancelSchema } from '../../control-socket/cancels.ts'
import type { Heartbeat } from '../../model/remote-proxies.ts'
import type { ProxyToken } from '../token.ts'

export interface ContactOptions {
  readonly instance: string
  readonly token: () => ProxyToken
  readonly heartbeat: () => Heartbeat
  /** Returns true if one of this proxy's sessions has the key. */
  readonly cancel: (pid: number, secret: Buffer) => Promise<boolean>
  /** Called after each report, and after each failure. */
  readonly onChange: () => void
}

/** What a supervisor has sent on a channel that is still open. */
export interface Feed {
  readonly channel: Channel
  readonly report: Report
  readonly login: LoginConfig
  /** The difference between this host's clock and the machine's. */
  readonly skewMs: number
}

const againMs = 500
/** The time of three reports. */
const overdueMs = 750

export class Contact implements Disposable {
  feed: Feed | undefined
  /** The latest report, however old it is. */
  lastReport: Report | undefined
  /** The reason why the last channel failed. Undefined until one has. */
  problem: string | undefined
  readonly address: Address
  readonly #options: ContactOptions
  readonly #streams = new Set<Socket>()
  /** The silence of the machine's link. A handshake ends it too, so the streams to nodes outlive the supervisor. */
  readonly #silence = watchSilence((ms) => {
    if (ms >= hungMsMax) this.#closeStreams()
  })
  #token: ProxyToken | undefined
  #isClosed = false

  constructor(address: Address, options: ContactOptions) {
    this.address = address
    this.#options = options
    void this.#run()
  }

  get isOverdue(): boolean {
    return this.#silence.ms >= overdueMs
  }

  get isReachable(): boolean {
    return this.#token !== undefined && this.#silence.ms < hungMsMax
  }

  /** Opens a stream to a node. It uses the token of the channel, whose heartbeats renew its lease. @throws as `openStream` */
  connect(target: StreamRequest['target']): Promise<Socket> {
    return this.#open(this.#token ?? this.#options.token(), target)
  }

  async #open(token: ProxyToken, target?: StreamRequest['target']): Promise<Socket> {
    const stream = await openStream(this.address, token, { instance: this.#options.instance, target })
    if (this.#isClosed) stream.destroy()
    if (stream.destroyed) throw new AllwriteError('unavailable', 'connection closed')
    this.#streams.add(stream)
    return stream.once('close', () => this.#streams.delete(stream))
  }

  async #run(): Promise<void> {
    while (!this.#isClosed) {
      this.problem = await this.#follow().catch((thrown: unknown) => AllwriteError.from(thrown).message)
      this.feed = undefined
      if (!this.#isClosed) this.#options.onChange()
      await delay(againMs, undefined, { ref: false })
    }
  }

  /** Returns the reason why the channel has closed. */
  async #follow(): Promise<string> {
    const { heartbeat, cancel, onChange } = this.#options
    const token = this.#options.token()
    const stream = await this.#open(token)
    this.#token = token
    this.#silence.end()
    using silence = afterSilence(silentMsMax, () => stream.destroy())
    let login: LoginConfig | undefined
    const channel: Channel = openChannel(stream, {
      login: (body) => void (login = v.parse(loginSchema, body)),
      report: (body) => {
        const report = (this.lastReport = v.parse(reportSchema, body))
        this.feed = login && { channel, report, login, skewMs: Date.now() - report.clockMs }
        silence.end()
        this.#silence.end()
        onChange()
      },
      cancel: (body) => {
        const { pid, secret } = v.parse(cancelSchema, body)
        return cancel(pid, Buffer.from(secret, 'hex'))
      },
    })
    channel.notify('heartbeat', heartbeat())
    const timer = setInterval(() => channel.notify('heartbeat', heartbeat()), heartbeatEveryMs)
    await new Promise((resolve) => void stream.once('close', resolve))
    clearInterval(timer)
    return stream.errored?.message ?? 'the machine is not responding'
  }

  #closeStreams(): void {
    for (const stream of this.#streams) stream.destroy()
  }

  [Symbol.dispose](): void {
    this.#isClosed = true
    this.#silence[Symbol.dispose]()
    this.#closeStreams()
  }
}
