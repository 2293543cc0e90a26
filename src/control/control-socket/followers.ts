/**
 * Sends this machine's reports and heartbeats to the other machines. They share the timers, so that each report is built once, and the
 * supervisor and the link wake up once for all of them.
 *
 * @module
 */
import { heartbeatMs } from '../../liveness/silence.ts'
import type { LineClient } from '../ipc/line-server.ts'

/** How often a follower receives the state of the nodes, in ms. */
const reportEveryMs = 250

export class Followers {
  readonly #report: () => object
  readonly #clients = new Set<LineClient>()
  #timers: NodeJS.Timeout[] = []

  constructor(report: () => object) {
    this.#report = report
  }

  /** Resolves when the client has gone. */
  async serve(client: LineClient): Promise<void> {
    client.send({ report: this.#report() })
    if (this.#clients.size === 0) {
      this.#timers = [
        setInterval(() => this.#send({ report: this.#report() }), reportEveryMs),
        setInterval(() => this.#send({ heartbeat: true }), heartbeatMs),
      ]
    }
    this.#clients.add(client)
    await client.gone
    this.#clients.delete(client)
    if (this.#clients.size === 0) for (const timer of this.#timers) clearInterval(timer)
  }

  #send(message: object): void {
    for (const client of this.#clients) client.send(message)
  }
}
