/**
 * Tracks the last moment at which a secondary region was known to have the whole journal. Pure: the caller supplies the
 * times, all from the primary's monotonic clock.
 *
 * A confirmation counts from the time at which it was requested, not from its arrival. One that the network has delayed
 * therefore cannot extend the bound, which makes the bound a lease.
 *
 * @module
 */

/** When there are more samples than this, every second one is dropped, which only makes the bound stricter. */
const samplesMax = 1_024

export class Confirmations {
  /** The journal's last position at each unconfirmed request, in ascending order. */
  #samples: { readonly ms: number; readonly last: number }[] = []
  #confirmedMs = -Infinity

  /** Records that a confirmation was requested at `ms`, when the journal ended at `last`. */
  requested(ms: number, last: number): void {
    this.#samples.push({ ms, last })
    if (this.#samples.length > samplesMax) this.#samples = this.#samples.filter((_, at) => at % 2 === 0)
  }

  /** Records that a secondary answered the request of `requestedMs` with the position that it has on disk. */
  confirmed(requestedMs: number, position: number): void {
    const count = this.#samples.findLastIndex(({ ms, last }) => ms <= requestedMs && last <= position) + 1
    this.#confirmedMs = this.#samples.splice(0, count).at(-1)?.ms ?? this.#confirmedMs
  }

  /** Returns true if a secondary had the whole journal at some time within the last `boundMs`. */
  isWithin(boundMs: number, nowMs: number): boolean {
    return nowMs - this.#confirmedMs <= boundMs
  }
}
