/**
 * Keeps one sample of the cluster's metrics for each second of the last hour. Pure.
 *
 * @module
 */
import { emptyBuckets, quantileMs } from '../../../core/latency.ts'
import type { MetricHistory, MetricSample } from '../../api.ts'
import type { Delta } from './deltas.ts'

export const historySecondsMax = 3_600
const pointsMax = 360

interface Sample {
  readonly time: number
  readonly commitRate: number
  readonly conflictRate: number
  readonly latencyBuckets: readonly number[]
  readonly lag: number
}

const rounded = (value: number): number => Math.round(value * 100) / 100

export class MetricRecorder {
  readonly #samples: Sample[] = []

  /** @param lag the largest lag of any node */
  add({ time, commitRates, conflictRate, latencyBuckets }: Delta, lag: number): void {
    // If the clock was set back, drop the samples that are now in the future, so that the times keep increasing.
    while ((this.#samples.at(-1)?.time ?? 0) >= time) this.#samples.pop()
    const commitRate = [...commitRates.values()].reduce((sum, rate) => sum + rate, 0)
    this.#samples.push({ time, commitRate, conflictRate, latencyBuckets, lag })
    if (this.#samples.length > historySecondsMax) this.#samples.shift()
  }

  current(time: number): MetricSample {
    return merge(this.#samples.slice(-1), time)
  }

  /** Returns the `seconds` that end at `time`. */
  history(seconds: number, time: number): MetricHistory {
    const stepMs = Math.ceil(seconds / pointsMax) * 1000
    const recent = this.#samples.filter((sample) => sample.time > time - seconds * 1000)
    // Steps are aligned to the clock, so that a point does not change between two requests.
    const steps = new Map<number, Sample[]>()
    for (const sample of recent) {
      const step = stepMs === 1000 ? sample.time : Math.floor(sample.time / stepMs)
      steps.set(step, [...(steps.get(step) ?? []), sample])
    }
    const points = [...steps.values()].slice(-pointsMax).map((samples) => merge(samples, time))
    const column = <Field extends keyof MetricSample>(field: Field) => points.map((point) => point[field])
    return {
      stepMs,
      time: column('time'),
      commitsPerSecond: column('commitsPerSecond'),
      latencyP50Ms: column('latencyP50Ms'),
      latencyP99Ms: column('latencyP99Ms'),
      conflictsPerSecond: column('conflictsPerSecond'),
      lag: column('lag'),
    }
  }
}

/** Averages the rates, takes the largest lag, and computes the quantiles over all commits of the samples. */
function merge(samples: readonly Sample[], timeIfEmpty: number): MetricSample {
  const sumOf = (value: (sample: Sample) => number): number => samples.reduce((sum, one) => sum + value(one), 0)
  const buckets = emptyBuckets().map((_, index) => sumOf(({ latencyBuckets }) => latencyBuckets[index] ?? 0))
  const quantile = (share: number): number | null => {
    const ms = quantileMs(buckets, share)
    return ms === null ? null : rounded(ms)
  }
  return {
    time: samples.at(-1)?.time ?? timeIfEmpty,
    commitsPerSecond: rounded(sumOf(({ commitRate }) => commitRate) / (samples.length || 1)),
    latencyP50Ms: quantile(0.5),
    latencyP99Ms: quantile(0.99),
    conflictsPerSecond: rounded(sumOf(({ conflictRate }) => conflictRate) / (samples.length || 1)),
    lag: Math.max(0, ...samples.map(({ lag }) => lag)),
  }
}
