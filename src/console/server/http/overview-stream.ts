/**
 * Sends the overview to all viewers as server-sent events. Each overview is built once, however many viewers there are.
 *
 * @module
 */
import type { ServerResponse } from 'node:http'
import type { Overview } from '../../api.ts'
import { HttpError } from './errors.ts'
import { securityHeaders } from './responses.ts'

const viewersMax = 256
/** Limits one role, so that it cannot use up the streams of the others. */
const viewersPerOwnerMax = 32
/** A viewer with more unread bytes than this is disconnected. Its browser then reconnects. */
const unreadBytesMax = 256 * 1024
/** Changes within this time are sent as one event, in ms. */
const gatherMs = 50
/** How often each viewer's rights are checked again, in ms. */
const recheckMs = 2_000

export class OverviewStream {
  /** The owner of each open response. */
  readonly #viewers = new Map<ServerResponse, string | null>()
  readonly #overview: () => Overview
  #pending: NodeJS.Timeout | undefined

  constructor(overview: () => Overview) {
    this.#overview = overview
  }

  /**
   * Keeps a response open until the browser disconnects or `authorize` rejects.
   * @param owner the viewer's role, or null after a login by link
   * @throws HttpError 503 if there are too many viewers
   */
  add(response: ServerResponse, owner: string | null, authorize: () => Promise<unknown>): void {
    const owned = [...this.#viewers.values()].filter((other) => other === owner).length
    if (this.#viewers.size >= viewersMax || owned >= viewersPerOwnerMax)
      throw new HttpError(503, 'too many consoles are open', 'Close another console tab.')
    if (response.req.socket.destroyed) return
    const first = this.#event()
    response.writeHead(200, { ...securityHeaders, 'content-type': 'text/event-stream', 'x-accel-buffering': 'no' })
    response.write(`retry: 1000\n${first}`)
    this.#viewers.set(response, owner)
    const remove = (): void => {
      clearInterval(timer)
      this.#viewers.delete(response)
      response.end()
    }
    const timer = setInterval(() => void authorize().catch(remove), recheckMs)
    response.on('error', remove).once('close', remove)
  }

  /** Sends a new overview soon. It does nothing if there is no viewer. */
  publish(): void {
    if (this.#viewers.size === 0) return
    this.#pending ??= setTimeout(() => {
      const event = this.#event()
      this.#pending = undefined
      for (const viewer of this.#viewers.keys()) {
        if (viewer.writableLength > unreadBytesMax) viewer.destroy()
        else viewer.write(event)
      }
    }, gatherMs)
  }

  close(): void {
    clearTimeout(this.#pending)
    for (const viewer of this.#viewers.keys()) viewer.destroy()
    this.#viewers.clear()
  }

  #event(): string {
    return `data: ${JSON.stringify(this.#overview())}\n\n`
  }
}
