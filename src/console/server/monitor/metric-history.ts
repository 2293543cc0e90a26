/**
 * Keeps the cluster's metrics for each second of the last hour, and for each minute of the last day. Pure.
 *
 * @module
 */
import { emptyBuckets, quantileMs } from '../../../core/latency.ts'
import type { MachineInfo, MetricHistory, MetricSample } from '../../api.ts'
import type { Delta } from './deltas.ts'
import { Intervals } from './intervals.ts'

const pointsMax = 360

/** The sums of some samples, or their extreme values. */
interface Sums {
  /** The time of the latest sample. */
  readonly time: number
  readonly samples: number
  readonly commitRate: number
  readonly conflictRate: number
  readonly latencyBuckets: readonly number[]
  readonly lagMax: number
  readonly cpuSamples: number
  readonly cpuPercent: number
  readonly diskFreeBytesMin: number
}

const none: Sums = {
  time: 0,
  samples: 0,
  commitRate: 0,
  conflictRate: 0,
  latencyBuckets: emptyBuckets(),
  lagMax: 0,
  cpuSamples: 0,
  cpuPercent: 0,
  diskFreeBytesMin: Infinity,
}

const merge = (earlier: Sums, later: Sums): Sums => ({
  time: later.time,
  samples: earlier.samples + later.samples,
  commitRate: earlier.commitRate + later.commitRate,
  conflictRate: earlier.conflictRate + later.conflictRate,
  latencyBuckets: earlier.latencyBuckets.map((count, index) => count + (later.latencyBuckets[index] ?? 0)),
  lagMax: Math.max(earlier.lagMax, later.lagMax),
  cpuSamples: earlier.cpuSamples + later.cpuSamples,
  cpuPercent: earlier.cpuPercent + later.cpuPercent,
  diskFreeBytesMin: Math.min(earlier.diskFreeBytesMin, later.diskFreeBytesMin),
})

const rounded = (value: number): number => Math.round(value * 100) / 100

export class MetricRecorder {
  readonly #intervals = new Intervals({ shortMs: 1_000, longMs: 60_000, create: () => ({ sums: none }) })
  #latest: Sums | undefined

  /** @param lagMax the largest lag of any node */
  add(
    { time, commitRates, conflictRate, latencyBuckets }: Delta,
    lagMax: number,
    machines: readonly MachineInfo[] = [],
  ): void {
    const percents = machines.flatMap(({ cpu }) => cpu?.percent ?? [])
    this.#latest = {
      time,
      samples: 1,
      commitRate: [...commitRates.values()].reduce((sum, rate) => sum + rate, 0),
      conflictRate,
      latencyBuckets,
      lagMax,
      cpuSamples: Math.min(percents.length, 1),
      cpuPercent: Math.max(0, ...percents),
      diskFreeBytesMin: Math.min(...machines.flatMap(({ disk }) => disk?.freeBytes ?? [])),
    }
    for (const interval of this.#intervals.at(time)) interval.sums = merge(interval.sums, this.#latest)
  }

  current(time: number): MetricSample {
    return pointOf(this.#latest ?? { ...none, time })
  }

  /** Returns the `seconds` that end at `now`. */
  history(seconds: number, now: number): MetricHistory {
    const { stepMs, steps } = this.#intervals.read({ seconds, to: now, now }, pointsMax)
    const points = steps
      .filter((step) => step.length > 0)
      .map((step) => pointOf(step.map(({ sums }) => sums).reduce(merge)))
    const column = <Field extends keyof MetricSample>(field: Field) => points.map((point) => point[field])
    return {
      stepMs,
      time: column('time'),
      commitsPerSecond: column('commitsPerSecond'),
      latencyP50Ms: column('latencyP50Ms'),
      latencyP99Ms: column('latencyP99Ms'),
      conflictsPerSecond: column('conflictsPerSecond'),
      lag: column('lag'),
      cpuPercent: column('cpuPercent'),
      diskFreeBytes: column('diskFreeBytes'),
    }
  }
}

/** Averages the rates, and computes the quantiles over all commits of the samples. */
function pointOf(sums: Sums): MetricSample {
  const quantile = (share: number): number | null => {
    const ms = quantileMs(sums.latencyBuckets, share)
    return ms === null ? null : rounded(ms)
  }
  return {
    time: sums.time,
    commitsPerSecond: rounded(sums.commitRate / (sums.samples || 1)),
    latencyP50Ms: quantile(0.5),
    latencyP99Ms: quantile(0.99),
    conflictsPerSecond: rounded(sums.conflictRate / (sums.samples || 1)),
    lag: sums.lagMax,
    cpuPercent: sums.cpuSamples === 0 ? null : rounded(sums.cpuPercent / sums.cpuSamples),
    diskFreeBytes: sums.diskFreeBytesMin === Infinity ? null : sums.diskFreeBytesMin,
  }
}
