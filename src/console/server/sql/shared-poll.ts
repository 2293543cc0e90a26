/**
 * Shares the result of an expensive query between all viewers. Nothing runs unless a viewer requests it.
 *
 * @module
 */

export class SharedPoll<Result> {
  readonly #reuseMs: number
  #latest: { readonly result: Promise<Result>; validUntilMs: number } | undefined

  /** @param reuseMs how long a result is reused after it has arrived. A failure is not reused */
  constructor(reuseMs: number) {
    this.#reuseMs = reuseMs
  }

  /** Returns the running or recent result, or calls `poll` if there is none. */
  get(poll: () => Promise<Result>): Promise<Result> {
    if (this.#latest !== undefined && performance.now() < this.#latest.validUntilMs) return this.#latest.result
    const latest = { result: poll(), validUntilMs: Infinity }
    this.#latest = latest
    latest.result.then(
      () => (latest.validUntilMs = performance.now() + this.#reuseMs),
      () => (latest.validUntilMs = 0),
    )
    return latest.result
  }

  /** Makes the next viewer poll again. */
  invalidate(): void {
    this.#latest = undefined
  }
}
