/**
 * Decides when a reader receives new entries. Under a steady stream of commits, a reader that only follows receives
 * them in batches, so that its agent and apply worker wake up once per batch instead of once per commit (ADR 71).
 *
 * A reader is never delayed if the journal is not busy, or if the reader has recently appended or asked for the end of
 * the journal. An agent does the latter whenever a client waits for an entry that it has not received.
 *
 * @module
 */

/** The longest delay of an entry, in ms. */
export const batchMs = 50
/** How long a reader is served without delay after its latest request, in ms. */
export const attentiveMs = 1_000
/** The journal is busy if it announced new entries at least {@link busyAnnouncementsMin} times in the previous window. */
const windowMs = 250
const busyAnnouncementsMin = 8

export class DeliveryPacing {
  #askedMs = -Infinity
  #windowStartMs = -Infinity
  #announcements = 0
  #isBusy = false

  /** Records that the reader has appended or asked for the end of the journal. */
  asked(nowMs: number): void {
    this.#askedMs = nowMs
  }

  /** Records that new entries are durable. Returns true if their delivery may wait for {@link batchMs}. */
  mayDelay(nowMs: number): boolean {
    const elapsedMs = nowMs - this.#windowStartMs
    if (elapsedMs >= windowMs) {
      this.#isBusy = elapsedMs < 2 * windowMs && this.#announcements >= busyAnnouncementsMin
      this.#windowStartMs = nowMs
      this.#announcements = 0
    }
    this.#announcements++
    return this.#isBusy && nowMs - this.#askedMs >= attentiveMs
  }
}
