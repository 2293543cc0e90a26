/**
 * Latency histograms with fixed buckets, so that the histograms of several nodes can be added.
 *
 * @module
 */

/** The inclusive upper bounds of the buckets, in ms. One more bucket counts the values above the last bound. */
export const latencyBoundsMs: readonly number[] = [
  0.25, 0.5, 1, 1.5, 2, 3, 5, 7.5, 10, 15, 25, 50, 100, 250, 500, 1_000, 2_500, 10_000,
]

export interface LatencyHistogram {
  /** The number of values in each bucket. The counts are not cumulative. */
  readonly buckets: readonly number[]
  readonly sumMs: number
}

export const emptyBuckets = (): number[] => Array.from({ length: latencyBoundsMs.length + 1 }, () => 0)

/** Returns the index of the bucket that counts this latency. */
export function bucketOf(ms: number): number {
  let index = 0
  while (ms > (latencyBoundsMs[index] ?? Infinity)) index++
  return index
}

/**
 * Estimates a quantile by linear interpolation within its bucket, like Prometheus's `histogram_quantile`.
 * @param share above 0 and at most 1
 * @returns the latency in ms, at most the last bound; null if the histogram is empty
 */
export function quantileMs(buckets: readonly number[], share: number): number | null {
  let rank = share * buckets.reduce((sum, count) => sum + count, 0)
  for (const [index, count] of buckets.entries()) {
    if (count > 0 && rank <= count) {
      const lower = latencyBoundsMs[index - 1] ?? 0
      return lower + (((latencyBoundsMs[index] ?? lower) - lower) * rank) / count
    }
    rank -= count
  }
  return null
}
