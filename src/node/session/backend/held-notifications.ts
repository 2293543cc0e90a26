/**
 * PostgreSQL delivers notifications only when a request ends outside a transaction, and only for the channels on which the session
 * listens then. The backend gets a request's statements separately, so it delivers them after each transaction. They wait here.
 *
 * @module
 */

/** Beyond this size, notifications are delivered early. */
const heldBytesMax = 1024 * 1024
/** The offset of the channel in a NotificationResponse. */
const channelAt = 9

/** Returns the argument of `keepOnly`. */
export const selectChannels = `SELECT ARRAY(
  SELECT pg_catalog.encode(pg_catalog.convert_to(name, pg_catalog.pg_client_encoding()), 'hex')
  FROM pg_catalog.pg_listening_channels() AS name)`

export class HeldNotifications {
  readonly #deliver: (frame: Buffer) => void
  #frames: Buffer[] = []
  #bytes = 0
  /** True during a request that may run several transactions. */
  isInRequest = false
  /** True if a statement, which may have run UNLISTEN, has ended since the first of the notifications arrived. */
  mayBeUnwanted = false

  constructor(deliver: (frame: Buffer) => void) {
    this.#deliver = deliver
  }

  get isEmpty(): boolean {
    return this.#frames.length === 0
  }

  /** @param endsTransaction false if the backend was idle before */
  add(frame: Buffer, endsTransaction: boolean): void {
    if (this.isEmpty && !(this.isInRequest && endsTransaction)) return this.#deliver(frame)
    this.#frames.push(Buffer.from(frame))
    this.#bytes += frame.length
    if (this.#bytes > heldBytesMax) this.release()
  }

  keepOnly(channels: string): void {
    const wanted = new Set(channels.slice(1, -1).split(','))
    this.#frames = this.#frames.filter((frame) =>
      wanted.has(frame.toString('hex', channelAt, frame.indexOf(0, channelAt))),
    )
  }

  release(): void {
    if (this.#bytes === 0) return
    for (const frame of this.#frames.splice(0)) this.#deliver(frame)
    this.#bytes = 0
    this.mayBeUnwanted = false
  }
}
