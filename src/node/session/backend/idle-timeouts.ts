/**
 * Suspends `idle_in_transaction_session_timeout` and `idle_session_timeout` during a request. The backend is idle while
 * the agent waits for the rest of a batch, a reservation or the journal, but the client's session is not.
 *
 * PostgreSQL starts these timers when it sends ReadyForQuery, and stops them at the next message. A Flush therefore
 * stops them and has no other effect, and a Sync starts them again.
 *
 * @module
 */
import { flush, sync } from '../../../wire/pgwire/messages.ts'
import { essentialRoundTrip, type Channel } from './channel.ts'

/** The longest time for which the timers run during a request, in ms. A shorter request costs no message. */
const checkMs = 50

export class IdleTimeouts {
  readonly #channel: Channel
  #timer: NodeJS.Timeout | undefined
  #isWanted = false
  /** The channel's number of round trips when the last Flush was sent. */
  #stoppedAt: number | undefined
  /** True once a statement has set `idle_in_transaction_session_timeout`. */
  mayBeShort = false

  constructor(channel: Channel) {
    this.#channel = channel
  }

  suspend(): void {
    this.#isWanted = true
    this.#timer = this.#timer?.refresh() ?? setTimeout(() => this.#check(), checkMs).unref()
  }

  /**
   * Returns what to send for the round trip that has just been opened in an implicit transaction. If the agent gets no CPU,
   * its check may come too late for a short timeout.
   */
  protect(bytes: Buffer | readonly Buffer[]): Buffer | readonly Buffer[] {
    if (!this.mayBeShort || !this.#isWanted) return bytes
    this.#stoppedAt = this.#channel.roundTripCount
    return [bytes, flush].flat()
  }

  resume(): void {
    const channel = this.#channel
    this.#isWanted = false
    if (this.#stoppedAt !== channel.roundTripCount) return
    channel.openRoundTrip(essentialRoundTrip).catch(() => undefined)
    channel.write(sync)
  }

  #check(): void {
    const channel = this.#channel
    if (!this.#isWanted || channel.lost) return
    this.#timer?.refresh()
    if (channel.busy || this.#stoppedAt === channel.roundTripCount) return
    this.#stoppedAt = channel.roundTripCount
    channel.write(flush)
  }
}
