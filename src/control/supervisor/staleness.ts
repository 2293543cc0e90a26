/**
 * Measures how old a node's data is, on this machine's clock alone. Pure: the caller supplies the times.
 *
 * @module
 */

/** When there are more samples than this, every second one is dropped. Old data then counts as slightly older still. */
const samplesMax = 1_024

export class Staleness {
  /** The times at which the journal was first seen to end at each position, in ascending order. */
  #samples: { readonly position: number; readonly ms: number }[] = []
  #confirmedMs: number | undefined
  /** The lowest end that has been observed. Data before it may have any age. */
  #earliest = Infinity

  /** Records that the journal ended at `position` at the time `ms`. */
  observe(position: number, ms: number): void {
    this.#confirmedMs = Math.max(this.#confirmedMs ?? ms, ms)
    this.#earliest = Math.min(this.#earliest, position)
    // A failover can move the journal's end backwards.
    while ((this.#samples.at(-1)?.position ?? 0) > position) this.#samples.pop()
    if (this.#samples.at(-1)?.position !== position) this.#samples.push({ position, ms })
    if (this.#samples.length <= samplesMax) return
    this.#samples = this.#samples.flatMap((sample, index, all) =>
      index % 2 === 0 ? { position: (all[index + 1] ?? sample).position, ms: sample.ms } : [],
    )
  }

  /**
   * Returns the time since data at `position` was last known to be current, in ms. Returns undefined if the journal's end
   * has never been seen at or before that position.
   */
  of(position: number, nowMs: number): number | undefined {
    if (position < this.#earliest) return undefined
    const since = this.#samples.find((sample) => sample.position > position)?.ms ?? this.#confirmedMs
    return since === undefined ? undefined : Math.max(0, Math.round(nowMs - since))
  }
}
